//! Keeps one hour of history for selected metrics, sampled every ten seconds.
//!
//! A series stores only the samples at which its value changed, so idle topics use no memory. A
//! period in which a series did not exist is a gap in its history.

use super::Selector;
use super::figures::Value;
use super::list::{KEPT, METRICS, Metric, Source};
use super::scrape::Scrape;
use super::shelf::Row;
use danube_core::WallMs;
use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

/// Interval between two samples of the metric history.
pub const PAUSE: Duration = Duration::from_secs(10);
/// Number of samples in the metric history, which covers one hour.
const SAMPLES_MAX: usize = 360;

/// Identifies a time series by metric name and ordered labels.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Series {
    pub name: &'static str,
    pub labels: Vec<(&'static str, String)>,
}

/// The value of one time series at one sampling time.
#[derive(Debug, Clone)]
pub(super) struct Found {
    series: Series,
    value: f64,
    /// Whether the series resumes after a gap, so that its value includes older counts.
    is_back: bool,
}

/// A time series with its latest value and its recorded history.
#[derive(Debug, Clone, PartialEq)]
pub struct Told {
    pub series: Series,
    /// The metric type: `counter` or `gauge`.
    pub kind: &'static str,
    /// The current value, or the last recorded one if the series no longer exists.
    pub value: f64,
    /// Samples as pairs of time, in milliseconds since the Unix epoch, and value.
    pub history: Vec<(u64, f64)>,
}

/// The changes of a series, as sample number and new value. NaN marks the start of a gap.
type Changes = VecDeque<(u32, f64)>;

/// The last hour of samples of the metrics in [`HISTORY_METRICS`].
#[derive(Debug, Default)]
pub(super) struct History {
    /// Time of each sample, in milliseconds since the Unix epoch.
    times: VecDeque<u64>,
    /// Number of the oldest retained sample, which equals the count of evicted samples.
    first: u32,
    series: BTreeMap<Series, Changes>,
}

impl History {
    /// Records the values sampled at time `at`, and evicts the oldest sample if the history is
    /// full.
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

    /// Returns the series that match `selectors` (all, if it is empty) with their history since
    /// `since`. `now` supplies the current values.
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

    /// Returns the time and value of each sample since `since` at which the series existed.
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
    /// Records the first value of a new or resumed series. Per-topic series are skipped while they
    /// are 0.
    fn begin(&self, changes: &mut Changes, number: u32) {
        let is_quiet = self.value == 0.0 && self.series.labels.iter().any(|(of, _)| *of == "topic");
        if is_quiet {
            return;
        }
        // Give a new series a preceding zero, so that its first counts appear in a rate.
        if !self.is_back && number > 0 {
            changes.pop_back_if(|(since, _)| *since == number - 1);
            changes.push_back((number - 1, 0.0));
        }
        changes.push_back((number, self.value));
    }
}

/// Returns the metrics for which history is kept.
fn kept() -> impl Iterator<Item = &'static Metric> {
    METRICS.iter().filter(|metric| KEPT.contains(&metric.name))
}

/// Extracts from a scrape the current values of the metrics for which history is kept.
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
        // A resumed series gets no preceding zero, because its counts are not recent.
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
