//! Schedules: recurring messages that the broker publishes by cron expression or fixed interval.
//! This module validates them and computes firing times; the broker publishes and tracks progress.
//!
//! Invariant: firing times depend only on the schedule, so every broker identifies a firing by the
//! same timestamp.
//!
//! Invariant: applying a catalog change reads no cron expression and no time zone, because their
//! libraries change from release to release. They are checked before a change is proposed.

use croner::Cron;
use croner::parser::{CronParser, FixedTimeRule};
use danube_core::clock::is_in_future;
use danube_core::fault::Fault;
use danube_core::ids::WallMs;
use danube_core::input;
use danube_core::quantity::stored_duration_ms;
use danube_core::task::TaskOptions;
use jiff::Timestamp;
use jiff::tz::{TimeZone, TimeZoneDatabase};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// Maximum number of schedules on one topic.
pub(crate) const SCHEDULES_MAX: usize = 256;
/// Maximum combined size of a schedule's payload, key, attributes and cron expression, in bytes.
const SCHEDULE_LEN_MAX: usize = 16 << 10;
const NAME_LEN_MAX: usize = 128;
/// If the clock is set back by less than this, a schedule does not repeat its only firing of that
/// period. Vixie cron has the same limit.
const SETBACK_MS_MAX: u64 = 3 * 3_600_000;
/// How cron expressions fire across a daylight saving change: lists and ranges count as fixed times
/// of day, like single values. Only `*` and `/` count as intervals.
const FIRING_RULE: FixedTimeRule = FixedTimeRule::NoWildcard;
/// The daylight saving rule used to validate cron expressions. Brokers of 0.4.0 use it when they
/// apply a change, so in a mixed cluster no other expression may be proposed.
const VALIDATION_RULE: FixedTimeRule = FixedTimeRule::SingleValue;

/// A message that the broker publishes to a topic repeatedly, and its timing.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Schedule {
    /// A cron expression: five fields, or six with seconds first.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub cron: Option<String>,
    /// A fixed interval, as an alternative to `cron`. The schedule fires at every multiple of it
    /// since the Unix epoch.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub every: Option<String>,
    /// The time zone of the cron expression; UTC by default.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub timezone: Option<String>,
    /// The payload of the published message.
    pub message: String,
    /// The routing key of the published message.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub key: Option<String>,
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub attributes: BTreeMap<String, String>,
}

enum Timing {
    Cron(Box<Cron>, TimeZone),
    Every(u64),
}

impl Schedule {
    /// Converts the interval and the attributes from what a user typed to their stored form. Call
    /// it before [`Schedule::check`], which reports the values that could not be converted.
    #[must_use]
    pub fn into_stored(mut self) -> Schedule {
        self.every = self.every.map(|every| input::stored_duration(&every).unwrap_or(every));
        for (name, value) in &mut self.attributes {
            *value = input::attribute_value(name, value, None);
        }
        self
    }

    /// Validates the schedule and its name, and checks that it fires at least once.
    ///
    /// # Errors
    /// [`Invalid`](crate::FaultKind::Invalid), describing the expected form.
    pub fn check(&self, name: &str) -> Result<(), Fault> {
        self.check_stored(name)?;
        let timing = self.timing(VALIDATION_RULE).map_err(|why| refusal(name, &why))?;
        let first = timing.after(WallMs(0));
        first.map(drop).ok_or_else(|| refusal(name, "the cron expression matches no date"))
    }

    /// Validates all but the cron expression and its time zone.
    pub(crate) fn check_stored(&self, name: &str) -> Result<(), Fault> {
        let refuse = |why: String| refusal(name, &why);
        let is_word =
            name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_".contains(&byte));
        if !is_word || !(1..=NAME_LEN_MAX).contains(&name.len()) {
            return Err(refuse(format!(
                "the name must consist of 1 to {NAME_LEN_MAX} letters, digits, `-` and `_`"
            )));
        }
        let texts =
            self.attributes.iter().flat_map(<[_; 2]>::from).chain(&self.key).chain(&self.cron);
        if texts.map(String::len).sum::<usize>() + self.message.len() > SCHEDULE_LEN_MAX {
            return Err(refuse(format!(
                "the schedule is larger than {SCHEDULE_LEN_MAX} bytes; store the data \
                 elsewhere and put a reference in the message"
            )));
        }
        for (name, value) in &self.attributes {
            TaskOptions::default()
                .apply_attribute(name, value)
                .map_err(|fault| refuse(fault.message))?;
        }
        if self.cron.is_some() && self.every.is_none() {
            return Ok(());
        }
        self.timing(VALIDATION_RULE).map(drop).map_err(refuse)
    }

    /// Returns why this version cannot tell when the stored schedule fires, if it cannot.
    pub fn unreadable(&self) -> Option<String> {
        self.stored_timing().err()
    }

    /// Returns the schedule's timing as text. When this text changes, the schedule starts afresh.
    pub fn timing_text(&self) -> String {
        match (&self.cron, &self.every) {
            (Some(cron), _) => format!("{cron} {}", self.timezone.as_deref().unwrap_or("UTC")),
            (None, every) => format!("every {}", every.as_deref().unwrap_or_default()),
        }
    }

    /// Returns the first scheduled firing time after `at`.
    pub fn after(&self, at: WallMs) -> Option<WallMs> {
        self.stored_timing().ok()?.after(at)
    }

    /// Returns whether the schedule must continue from `now`, because a clock that was ahead has
    /// recorded its `last` firing. Waiting for that time would skip the firings before it.
    pub fn restarts(&self, last: WallMs, now: WallMs) -> bool {
        is_in_future(last, now)
            && (last.0 - now.0 > SETBACK_MS_MAX || self.after(now).is_some_and(|next| next < last))
    }

    /// Returns the firing time that is due at `now`, given that all firings up to `last` are done.
    /// If several were missed, returns only the latest.
    pub fn due(&self, last: WallMs, now: WallMs) -> Option<WallMs> {
        let timing = self.stored_timing().ok()?;
        let is_due = |after: u64| timing.after(WallMs(after)).is_some_and(|next| next <= now);
        // Binary search for the latest firing, so that `Timing::after` remains the only definition
        // of firing times.
        let mut low = Some(last.0).filter(|last| is_due(*last))?;
        let mut high = now.0;
        while high - low > 1 {
            let middle = low.midpoint(high);
            *(if is_due(middle) { &mut low } else { &mut high }) = middle;
        }
        timing.after(WallMs(low))
    }

    fn stored_timing(&self) -> Result<Timing, String> {
        self.timing(FIRING_RULE).or_else(|why| {
            let Some(cron) = &self.cron else { return Err(why) };
            let cron = Some(as_read_before_0_4(cron));
            let earlier = Schedule { cron, timezone: self.timezone.clone(), ..Schedule::default() };
            earlier.timing(FIRING_RULE).or(Err(why))
        })
    }

    fn timing(&self, rule: FixedTimeRule) -> Result<Timing, String> {
        match (&self.cron, &self.every, self.timezone.as_deref()) {
            (Some(cron), None, zone) => {
                let parser = CronParser::builder().fixed_time_rule(rule).build();
                let cron = parser.parse(cron).map_err(|error| {
                    format!(
                        "`{cron}` is not a valid cron expression, such as `30 6 * * MON-FRI`: \
                         {error}"
                    )
                })?;
                let find = |name| {
                    let unknown = |_| format!("`{name}` is not a time zone, such as Europe/Vienna");
                    TimeZoneDatabase::bundled().get(name).map_err(unknown)
                };
                Ok(Timing::Cron(Box::new(cron), zone.map_or(Ok(TimeZone::UTC), find)?))
            }
            (None, Some(every), None) => match stored_duration_ms(every) {
                Some(ms @ 1_000..) => Ok(Timing::Every(ms)),
                _ => Err(format!(
                    "`{every}` is not a duration of at least 1s, such as 30s, 5m or 1d"
                )),
            },
            _ => Err("set either `every`, or `cron` with an optional `timezone`".to_owned()),
        }
    }
}

fn refusal(name: &str, why: &str) -> Fault {
    Fault::invalid(format!("schedule `{}`: {why}", name.escape_debug()))
}

/// Rewrites a cron expression to what it meant to releases before 0.4.0. They ignored any text
/// between a weekday and a final `L`, so that `5#2L` and `5LL` were the month's last Friday.
fn as_read_before_0_4(cron: &str) -> String {
    let mut fields = Vec::from_iter(cron.split_whitespace().map(str::to_ascii_uppercase));
    let index = if fields.len() == 5 { 4 } else { 5 };
    if let Some(weekdays) = fields.get_mut(index) {
        let entries = weekdays.split(',').map(|entry| match entry.split_once(['#', 'L']) {
            Some((weekday, _)) if entry.ends_with('L') => format!("{weekday}#L"),
            _ => entry.to_owned(),
        });
        *weekdays = Vec::from_iter(entries).join(",");
    }
    fields.join(" ")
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

    #[test]
    fn a_firing_in_the_future_does_not_stop_a_schedule() {
        let now = time("2027-01-04T00:30:00Z");
        let daily = cron("0 2 * * *");
        let minutely = cron("* * * * *");
        for (schedule, last, restarts) in [
            (&minutely, "2027-01-03T00:30:00Z", false),
            // Another broker's clock may be a little ahead.
            (&minutely, "2027-01-04T00:31:00Z", false),
            (&minutely, "2027-01-04T01:30:00Z", true),
            (&daily, "2027-01-04T01:00:00Z", false),
            (&daily, "2027-01-05T01:00:00Z", true),
        ] {
            assert_eq!(schedule.restarts(time(last), now), restarts, "{last}");
        }
    }

    /// Returns the firing times that a broker finds when it polls every seven minutes.
    fn firings(schedule: &Schedule, from: &str, hours: u64) -> String {
        let mut last = time(from);
        let polls = (last.0..last.0 + hours * 3_600_000).step_by(420_000);
        let fired =
            polls.filter_map(|now| schedule.due(last, WallMs(now)).inspect(|time| last = *time));
        fired.map(|time| format!("{}\n", Rfc3339(time))).collect()
    }

    #[test]
    fn a_daily_schedule_fires_once_on_daylight_saving_days() {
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
        let spring = "2027-03-27T23:10:00Z";
        let autumn = "2027-10-30T22:10:00Z";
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
    fn only_the_latest_missed_time_fires_and_a_clock_rollback_repeats_none() {
        let hourly = Schedule { every: Some("1h".into()), ..Schedule::default() };
        for schedule in [hourly, cron("0 * * * *")] {
            let last = time("2026-01-01T00:00:00Z");
            let latest = time("2026-12-25T09:00:00Z");
            assert_eq!(schedule.due(last, time("2026-12-25T09:59:59.999Z")), Some(latest));
            assert_eq!(schedule.due(last, latest), Some(latest));
            assert_eq!([schedule.due(latest, latest), schedule.due(latest, last)], [None; 2]);
        }
    }

    #[test]
    fn invalid_schedules_are_rejected() {
        let wrong = [
            cron("every day"),
            cron("0 0 30 2 *"),
            Schedule { timezone: Some("Vienna".into()), ..cron("* * * * *") },
            Schedule { every: Some("5ms".into()), ..Schedule::default() },
            Schedule::default(),
        ];
        expect![[r#"
            schedule `s`: `every day` is not a valid cron expression, such as `30 6 * * MON-FRI`: Invalid pattern: Pattern must have between 5 and 7 fields.
            schedule `s`: the cron expression matches no date
            schedule `s`: `Vienna` is not a time zone, such as Europe/Vienna
            schedule `s`: `5ms` is not a duration of at least 1s, such as 30s, 5m or 1d
            schedule `s`: set either `every`, or `cron` with an optional `timezone`"#]]
            .assert_eq(
                &wrong.map(|schedule| schedule.check("s").expect_err("wrong").message).join("\n")
            );
    }

    #[test]
    fn a_stored_expression_that_is_now_refused_keeps_its_meaning() {
        let now = time("2027-01-04T00:00:00Z");
        for pattern in ["0 0 * * 5#2L", "0 0 * * 5LL", "0 0 0 * * fri#2l"] {
            let stored = cron(pattern);
            assert!(stored.check("s").is_err(), "{pattern}");
            assert_eq!((stored.check_stored("s"), stored.unreadable()), (Ok(()), None));
            assert_eq!(stored.after(now), Some(time("2027-01-28T23:00:00Z")), "{pattern}");
        }
    }

    #[test]
    fn a_stored_schedule_that_cannot_be_read_says_why() {
        let elsewhere = Schedule { timezone: Some("Mars/Gale".into()), ..cron("* * * * *") };
        for (stored, why) in [(cron("every day"), "cron expression"), (elsewhere, "time zone")] {
            assert_eq!(stored.check_stored("s"), Ok(()));
            assert!(stored.unreadable().is_some_and(|text| text.contains(why)), "{why}");
        }
    }

    #[test]
    fn a_typed_interval_is_accepted_only_after_conversion() {
        let typed = Schedule { every: Some("1h30m".to_owned()), ..Schedule::default() };
        assert!(typed.check("s").is_err());
        let stored = typed.into_stored();
        assert_eq!((stored.check("s"), stored.every.as_deref()), (Ok(()), Some("90m")));
    }
}
