//! The last hour of some metrics, one sample every ten seconds.
//!
//! A series keeps only samples at which it changed, so a topic without traffic costs nothing, and
//! twenty thousand of them cost what those with series of their own do (`chosen.rs`). What is left to
//! others: when a sample is taken, and by whom (one task of the broker).
//!
//! Law: pure; times come in as arguments, and a series that went away is a gap, not a line.

use super::Selector;
use super::figures::Value;
use super::list::{KEPT, METRICS, Metric, Source};
use super::scrape::Scrape;
use super::shelf::Row;
use danube_core::WallMs;
use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

/// Pause between two samples.
pub const PAUSE: Duration = Duration::from_secs(10);
/// Samples that are kept: an hour of them.
const SAMPLES_MAX: usize = 360;

/// What a series is: its metric, and its labels in their order.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Series {
    pub name: &'static str,
    pub labels: Vec<(&'static str, String)>,
}

/// A series at one moment.
#[derive(Debug, Clone)]
pub(super) struct Found {
    series: Series,
    value: f64,
    /// What it has is not from now.
    is_back: bool,
}

/// A series with its past.
#[derive(Debug, Clone, PartialEq)]
pub struct Told {
    pub series: Series,
    /// `counter` or `gauge`.
    pub kind: &'static str,
    /// As it is now, or was last.
    pub value: f64,
    /// When it was what, in milliseconds since 1970.
    pub history: Vec<(u64, f64)>,
}

/// The samples at which a series changed, by number; not a number where it went away.
type Changes = VecDeque<(u32, f64)>;

/// The last hour.
#[derive(Debug, Default)]
pub(super) struct History {
    /// When each sample was taken, in milliseconds since 1970.
    times: VecDeque<u64>,
    /// The number of the first of them: as many have been forgotten.
    first: u32,
    series: BTreeMap<Series, Changes>,
}

impl History {
    /// Takes in what there was at `at`.
    pub(super) fn take(&mut self, at: WallMs, sample: Vec<Found>) {
        if self.times.len() == SAMPLES_MAX {
            self.times.pop_front();
            self.first += 1;
        }
        let (first, number) = (self.first, self.first + self.times.len() as u32);
        self.times.push_back(at.0);
        let mut sample: BTreeMap<Series, Found> =
            sample.into_iter().map(|found| (found.series.clone(), found)).collect();
        self.series.retain(|series, changes| {
            let found = sample.remove(series);
            match (found, changes.back()) {
                (None, Some((_, last))) if !last.is_nan() => changes.push_back((number, f64::NAN)),
                (Some(found), Some((_, last))) if last.is_nan() => found.begin(changes, number),
                (Some(found), Some((_, last))) if *last != found.value => {
                    changes.push_back((number, found.value));
                }
                _ => {}
            }
            while changes.get(1).is_some_and(|(since, _)| *since <= first) {
                changes.pop_front();
            }
            changes.len() > 1 || changes.front().is_some_and(|(_, last)| !last.is_nan())
        });
        for (series, found) in sample {
            let mut changes = Changes::new();
            found.begin(&mut changes, number);
            if !changes.is_empty() {
                self.series.insert(series, changes);
            }
        }
    }

    /// The series that `selectors` name, with what is kept of them since `since`; `now` is how they
    /// stand.
    pub(super) fn tell(&self, now: Vec<Found>, selectors: &[Selector], since: WallMs) -> Vec<Told> {
        let known = self.series.iter().map(|(series, changes)| {
            let last = changes.iter().rev().find(|(_, value)| !value.is_nan());
            (series.clone(), last.map_or(0.0, |(_, value)| *value))
        });
        let now = now.into_iter().map(|found| (found.series, found.value));
        let all: BTreeMap<Series, f64> = known.chain(now).collect();
        let wanted = all.into_iter().filter(|(series, _)| {
            selectors.is_empty() || selectors.iter().any(|selector| selector.takes(series))
        });
        let told = wanted.map(|(series, value)| Told {
            kind: kept().find(|metric| metric.name == series.name).map_or("", Metric::kind),
            history: self.past(&series, since),
            series,
            value,
        });
        told.collect()
    }

    /// One value for each sample since `since` at which the series was there.
    fn past(&self, series: &Series, since: WallMs) -> Vec<(u64, f64)> {
        let mut changes = self.series.get(series).into_iter().flatten().copied().peekable();
        let (mut value, mut past) = (f64::NAN, Vec::new());
        for (number, at) in (self.first..).zip(&self.times) {
            while let Some((_, changed)) = changes.next_if(|(since, _)| *since <= number) {
                value = changed;
            }
            if *at >= since.0 && !value.is_nan() {
                past.push((*at, value));
            }
        }
        past
    }
}

impl Found {
    /// Begins a series, or begins it again.
    fn begin(&self, changes: &mut Changes, number: u32) {
        let is_quiet = self.value == 0.0 && self.series.labels.iter().any(|(of, _)| *of == "topic");
        if is_quiet {
            return;
        }
        // What is new was nothing before: else its first messages would be in no difference.
        if !self.is_back && number > 0 {
            changes.pop_back_if(|(since, _)| *since == number - 1);
            changes.push_back((number - 1, 0.0));
        }
        changes.push_back((number, self.value));
    }
}

/// The metrics that are kept.
fn kept() -> impl Iterator<Item = &'static Metric> {
    METRICS.iter().filter(|metric| KEPT.contains(&metric.name))
}

/// What a scrape says of them.
pub(super) fn sample(scrape: &Scrape) -> Vec<Found> {
    let of_rows = |metric: &'static Metric, rows: &[Row], value: &dyn Fn(&Row) -> f64| {
        let found = rows.iter().map(|row| Found {
            series: Series {
                name: metric.name,
                labels: metric.labels.iter().copied().zip(row.names.iter().cloned()).collect(),
            },
            value: value(row),
            is_back: row.is_back,
        });
        found.collect::<Vec<_>>()
    };
    let of = |metric: &'static Metric| match &metric.source {
        Source::TopicCounters([(_, counter)]) => {
            of_rows(metric, &scrape.topics, &|row| row.counted.counters[*counter as usize] as f64)
        }
        Source::SubscriptionCounters([(_, counter)]) => {
            of_rows(metric, &scrape.subscriptions, &|row| {
                row.counted.counters[*counter as usize] as f64
            })
        }
        Source::SubscriptionGauge(gauge) => {
            of_rows(metric, &scrape.subscriptions, &|row| row.gauges[*gauge as usize])
        }
        source => {
            let found = scrape.of_broker(source).into_iter().map(|sample| Found {
                series: Series { name: metric.name, labels: sample.labels },
                value: match sample.value {
                    Value::Whole(value) => value as f64,
                    Value::Broken(value) => value,
                    Value::Classed(_, sum) => sum,
                },
                is_back: false,
            });
            found.collect()
        }
    };
    kept().flat_map(of).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    const IN: &str = "danube_topic_messages_in_total";

    fn series(topic: &str) -> Series {
        Series { name: IN, labels: vec![("topic", topic.to_owned())] }
    }

    fn found(topic: &str, value: f64) -> Found {
        Found { series: series(topic), value, is_back: false }
    }

    fn values(history: &History, topic: &str) -> Vec<(u64, f64)> {
        history.past(&series(topic), WallMs(0))
    }

    #[test]
    fn a_series_begins_at_nothing_and_ends_with_a_gap() {
        let mut history = History::default();
        for (at, sample) in [
            (10, vec![found("/n/a", 0.0)]),
            (20, vec![found("/n/a", 5.0)]),
            (30, vec![found("/n/a", 5.0)]),
            (40, vec![]),
            (50, vec![found("/n/a", 0.0)]),
            (60, vec![found("/n/a", 2.0)]),
        ] {
            history.take(WallMs(at), sample);
        }
        let all = [(10, 0.0), (20, 5.0), (30, 5.0), (50, 0.0), (60, 2.0)];
        assert_eq!(values(&history, "/n/a"), all);
        assert_eq!(history.past(&series("/n/a"), WallMs(30)), all[2..]);
        // One that was shown before, was not for an hour and is again has not done it all just now.
        let back = Found { is_back: true, ..found("/n/b", 900.0) };
        history.take(WallMs(70), vec![back]);
        assert_eq!(values(&history, "/n/b"), [(70, 900.0)]);
    }

    #[test]
    fn a_quiet_topic_costs_nothing_and_an_hour_is_all_there_is() {
        let mut history = History::default();
        let quiet = |index| found(&format!("/n/{index}"), 0.0);
        for at in 0..1_000 {
            let busy = found("/n/busy", (at + 1) as f64);
            let steady = found("/n/steady", 7.0);
            let once = (at == 0).then(|| found("/n/once", 1.0));
            let sample = (0..100).map(quiet).chain([busy, steady]).chain(once);
            history.take(WallMs(at), sample.collect());
        }
        let names: Vec<_> = history.series.keys().map(|series| &*series.labels[0].1).collect();
        assert_eq!(names, ["/n/busy", "/n/steady"]);
        assert_eq!(history.series[&series("/n/steady")].len(), 1);
        assert!(history.series[&series("/n/busy")].len() <= SAMPLES_MAX);
        let busy = values(&history, "/n/busy");
        assert_eq!((busy.len(), busy[0]), (SAMPLES_MAX, (640, 641.0)));
        assert_eq!(values(&history, "/n/steady").len(), SAMPLES_MAX);
    }

    #[test]
    fn what_is_told_is_what_was_asked_for_and_stands_as_it_is_now() {
        let mut history = History::default();
        history.take(WallMs(10), vec![found("/n/gone", 3.0), found("/n/a", 1.0)]);
        let only = Selector::parse(&format!("{IN}{{topic=\"/n/a\"}}")).expect("well formed");
        let told = history.tell(vec![found("/n/a", 2.0)], &[only], WallMs(0));
        let a =
            Told { series: series("/n/a"), kind: "counter", value: 2.0, history: vec![(10, 1.0)] };
        assert_eq!(told, [a]);
        let all = history.tell(vec![found("/n/a", 2.0)], &[], WallMs(11));
        let all: Vec<_> = all.iter().map(|told| (told.value, told.history.len())).collect();
        assert_eq!(all, [(2.0, 0), (3.0, 0)]);
    }

    #[test]
    fn what_is_kept_is_in_the_list_and_one_number() {
        assert_eq!(kept().count(), KEPT.len());
        for metric in kept() {
            let is_one = match metric.source {
                Source::Calls | Source::TopicHistogram(_) | Source::SubscriptionHistogram(_) => {
                    false
                }
                Source::TopicCounters(parts) => parts.len() == 1,
                Source::SubscriptionCounters(parts) => parts.len() == 1,
                _ => true,
            };
            assert!(is_one, "{}", metric.name);
        }
    }
}
