//! A message that the broker publishes again and again, and when.
//!
//! What this leaves to others: publishing it, and remembering how far that has come.
//!
//! Law: nominal times follow from the schedule alone, so every broker names a firing the same.

use croner::Cron;
use croner::parser::{CronParser, FixedTimeRule};
use danube_core::fault::Fault;
use danube_core::ids::WallMs;
use danube_core::quantity::duration_ms;
use danube_core::task::Task;
use jiff::Timestamp;
use jiff::tz::{TimeZone, TimeZoneDatabase};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// Schedules of one topic.
pub(crate) const SCHEDULES_MAX: usize = 256;
/// Bytes of all that one of them says.
const SCHEDULE_LEN_MAX: usize = 16 << 10;
const NAME_LEN_MAX: usize = 128;
/// Across a daylight saving change, lists and ranges are times of day like single values. Only `*`
/// and `/` make an interval.
const FIRING_RULE: FixedTimeRule = FixedTimeRule::NoWildcard;
/// Validation is replayed from stored catalog logs, so its rule must never change.
const VALIDATION_RULE: FixedTimeRule = FixedTimeRule::SingleValue;

/// When, and what.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Schedule {
    /// Five fields, or six with seconds first.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub cron: Option<String>,
    /// Instead: at every multiple of this duration since 1970.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub every: Option<String>,
    /// That of `cron`; UTC unless it is said.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub timezone: Option<String>,
    /// The payload.
    pub message: String,
    /// The routing key.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub key: Option<String>,
    /// The attributes.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub attributes: BTreeMap<String, String>,
}

enum Timing {
    Cron(Box<Cron>, TimeZone),
    Every(u64),
}

impl Schedule {
    /// Checks that it can fire under this name.
    ///
    /// # Errors
    /// [`Invalid`](crate::FaultKind::Invalid), with what to write.
    pub fn check(&self, name: &str) -> Result<(), Fault> {
        let refuse =
            |why: String| Fault::invalid(format!("schedule `{}`: {why}", name.escape_debug()));
        let is_word = name.bytes().all(|it| it.is_ascii_alphanumeric() || b"-_".contains(&it));
        if !is_word || !(1..=NAME_LEN_MAX).contains(&name.len()) {
            return Err(refuse(format!(
                "a name has 1 to {NAME_LEN_MAX} letters, digits, `-` and `_`"
            )));
        }
        let texts =
            self.attributes.iter().flat_map(<[_; 2]>::from).chain(&self.key).chain(&self.cron);
        if texts.map(String::len).sum::<usize>() + self.message.len() > SCHEDULE_LEN_MAX {
            return Err(refuse(format!(
                "it has more than {SCHEDULE_LEN_MAX} bytes; let its message say where the rest is"
            )));
        }
        for (name, value) in &self.attributes {
            Task::default().read(name, value).map_err(|fault| refuse(fault.message))?;
        }
        let first = self.timing(VALIDATION_RULE).map_err(refuse)?.after(WallMs(0));
        first.map(drop).ok_or_else(|| refuse("no calendar has such a day".to_owned()))
    }

    /// When it fires, in words. One that is given other times begins anew.
    pub fn when(&self) -> String {
        match (&self.cron, &self.every) {
            (Some(cron), _) => format!("{cron} {}", self.timezone.as_deref().unwrap_or("UTC")),
            (None, every) => format!("every {}", every.as_deref().unwrap_or_default()),
        }
    }

    /// The first nominal time after `at`.
    pub fn after(&self, at: WallMs) -> Option<WallMs> {
        self.timing(FIRING_RULE).ok()?.after(at)
    }

    /// The nominal time to fire for at `now`, if it has fired for all up to `last`. Of several that were missed it is the latest.
    pub fn due(&self, last: WallMs, now: WallMs) -> Option<WallMs> {
        let timing = self.timing(FIRING_RULE).ok()?;
        let is_due = |after: u64| timing.after(WallMs(after)).is_some_and(|next| next <= now);
        // Halves the time in which the last of them is, so that one rule says what the nominal times are.
        let (mut low, mut high) = (Some(last.0).filter(|last| is_due(*last))?, now.0);
        while high - low > 1 {
            let middle = low.midpoint(high);
            *(if is_due(middle) { &mut low } else { &mut high }) = middle;
        }
        timing.after(WallMs(low))
    }

    fn timing(&self, rule: FixedTimeRule) -> Result<Timing, String> {
        match (&self.cron, &self.every, self.timezone.as_deref()) {
            (Some(cron), None, zone) => {
                let parser = CronParser::builder().fixed_time_rule(rule).build();
                let cron = parser.parse(cron).map_err(|error| {
                    format!("`{cron}` is not cron, such as `30 6 * * MON-FRI`: {error}")
                })?;
                let find = |name| {
                    let unknown = |_| format!("`{name}` is not a time zone, such as Europe/Vienna");
                    TimeZoneDatabase::bundled().get(name).map_err(unknown)
                };
                Ok(Timing::Cron(Box::new(cron), zone.map_or(Ok(TimeZone::UTC), find)?))
            }
            (None, Some(every), None) => match duration_ms(every) {
                Ok(ms @ 1_000..) => Ok(Timing::Every(ms)),
                _ => Err(format!("`{every}` is not a duration from 1s on, such as 30s, 5m or 1d")),
            },
            _ => Err("say either `every`, or `cron` and perhaps its `timezone`".to_owned()),
        }
    }
}

impl Timing {
    fn after(&self, at: WallMs) -> Option<WallMs> {
        let next = match self {
            Timing::Every(ms) => (at.0 - at.0 % ms).checked_add(*ms)?,
            Timing::Cron(cron, zone) => {
                let second = Timestamp::from_second(i64::try_from(at.0 / 1_000).ok()?).ok()?;
                let next = cron
                    .find_next_occurrence(&second.to_zoned_datetime(zone.clone()), false)
                    .ok()?;
                u64::try_from(next.timestamp().as_millisecond()).ok()?
            }
        };
        Some(WallMs(next)).filter(|next| at < *next)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use danube_core::position::Rfc3339;
    use expect_test::expect;

    fn time(text: &str) -> WallMs {
        text.parse::<Rfc3339>().expect("a time").0
    }

    fn cron(cron: &str) -> Schedule {
        Schedule {
            cron: Some(cron.into()),
            timezone: Some("Europe/Vienna".into()),
            ..Schedule::default()
        }
    }

    /// What fires where a broker looks every seven minutes.
    fn firings(schedule: &Schedule, from: &str, hours: u64) -> String {
        let mut last = time(from);
        let looks = (last.0..last.0 + hours * 3_600_000).step_by(420_000);
        let fired =
            looks.filter_map(|now| schedule.due(last, WallMs(now)).inspect(|it| last = *it));
        fired.map(|it| format!("{}\n", Rfc3339(it))).collect()
    }

    #[test]
    fn g8_a_daily_schedule_fires_once_on_the_days_when_clocks_change() {
        expect![[r#"
            2027-03-27T01:30:00.000Z
            2027-03-28T01:00:00.000Z
            2027-03-29T00:30:00.000Z
        "#]]
        .assert_eq(&firings(&cron("30 2 * * *"), "2027-03-27T00:00:00Z", 60));
        expect![[r#"
            2027-10-30T00:30:00.000Z
            2027-10-31T00:30:00.000Z
            2027-11-01T01:30:00.000Z
        "#]]
        .assert_eq(&firings(&cron("30 2 * * *"), "2027-10-30T00:00:00Z", 60));
        assert_eq!(firings(&cron("*/30 * * * *"), "2027-10-30T23:10:00Z", 4).lines().count(), 8);
    }

    #[test]
    fn lists_and_ranges_of_times_fire_once_when_clocks_change() {
        let (spring, autumn) = ("2027-03-27T23:10:00Z", "2027-10-30T22:10:00Z");
        for (pattern, from, expected) in [
            ("30 2,14 * * *", spring, &["01:00", "12:30"][..]),
            ("30 2,14 * * *", autumn, &["00:30", "13:30"]),
            ("15 1-3 * * *", spring, &["00:15", "01:00", "01:15"]),
            ("15 1-3 * * *", autumn, &["23:15", "00:15", "02:15"]),
            ("10,40 2 * * *", spring, &["01:00"]),
            ("10,40 2 * * *", autumn, &["00:10", "00:40"]),
            ("*/30 2 * * *", spring, &[]),
            ("*/30 2 * * *", autumn, &["00:00", "00:30", "01:00", "01:30"]),
        ] {
            let fired = firings(&cron(pattern), from, 20);
            let utc: Vec<&str> = fired.lines().map(|line| &line[11..16]).collect();
            assert_eq!(utc, expected, "{pattern} from {from}");
        }
    }

    #[test]
    fn g8_of_missed_times_the_latest_fires_and_none_again_when_the_clock_goes_back() {
        let hourly = Schedule { every: Some("1h".into()), ..Schedule::default() };
        for schedule in [hourly, cron("0 * * * *")] {
            let (last, latest) = (time("2026-01-01T00:00:00Z"), time("2026-12-25T09:00:00Z"));
            assert_eq!(schedule.due(last, time("2026-12-25T09:59:59.999Z")), Some(latest));
            assert_eq!(schedule.due(last, latest), Some(latest));
            assert_eq!([schedule.due(latest, latest), schedule.due(latest, last)], [None; 2]);
        }
    }

    #[test]
    fn what_cannot_fire_is_refused() {
        let wrong = [
            cron("every day"),
            cron("0 0 30 2 *"),
            Schedule { timezone: Some("Vienna".into()), ..cron("* * * * *") },
            Schedule { every: Some("5ms".into()), ..Schedule::default() },
            Schedule::default(),
        ];
        expect![[r#"
            schedule `s`: `every day` is not cron, such as `30 6 * * MON-FRI`: Invalid pattern: Pattern must have between 5 and 7 fields.
            schedule `s`: no calendar has such a day
            schedule `s`: `Vienna` is not a time zone, such as Europe/Vienna
            schedule `s`: `5ms` is not a duration from 1s on, such as 30s, 5m or 1d
            schedule `s`: say either `every`, or `cron` and perhaps its `timezone`"#]]
            .assert_eq(&wrong.map(|it| it.check("s").expect_err("wrong").message).join("\n"));
    }
}
