//! Gauges of a topic partition that can be read without a request to its actor.
//!
//! The actor stores them in atomics at most once a second, and never while idle, so listing
//! thousands of topics wakes none of them. Values are read individually and may come from different
//! updates.

use super::rate_meter::{Rate, RateMeter};
use danube_core::Tick;
use danube_wire::proto::control::TaskTimes;
use parking_lot::Mutex;
use std::sync::atomic::Ordering::{Acquire, Relaxed, Release};
use std::sync::atomic::{AtomicBool, AtomicU32, AtomicU64};

/// Totals over all subscriptions of a topic partition.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct SubscriptionTotals {
    pub subscriptions: u64,
    /// Number of consumers with an open stream.
    pub consumers: u64,
    /// How many of `consumers` represent pull requests. All pulls of a subscription count as one
    /// consumer.
    pub pull_consumers: u64,
    /// Number of messages that subscriptions have not finished processing.
    pub backlog: u64,
    /// Number of subscriptions that have a backlog but no consumer.
    pub unattended: u64,
    pub in_flight: u64,
    pub waiting: u64,
    pub blocked: u64,
    /// Number of messages being copied to the dead-letter topic.
    pub dead_lettering: u64,
    /// The wait and run times of recent attempts. `None` unless the topic is a task queue in which
    /// a task has started.
    pub task_times: Option<TaskTimes>,
    /// Number of messages finished since the start of the log. Only differences between readings
    /// are meaningful.
    pub(crate) finished: u64,
}

/// For how many seconds a finished message shows that delivery makes progress.
const FINISHING_S: u64 = 3;

/// A snapshot of a topic partition's gauges.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct TopicGaugeSnapshot {
    pub sums: SubscriptionTotals,
    pub producers: u64,
    /// Publish rate, in messages per 1,000 seconds.
    pub published_rate: u64,
    pub finished_rate: u64,
    /// Whether a message has finished in the last few seconds. A low `finished_rate` stays above
    /// zero for much longer.
    pub is_finishing: bool,
}

/// A topic partition's gauges, written by its actor and readable from any thread.
#[derive(Debug, Default)]
pub struct TopicGauges {
    subscriptions: AtomicU64,
    consumers: AtomicU64,
    pull_consumers: AtomicU64,
    backlog: AtomicU64,
    unattended: AtomicU64,
    in_flight: AtomicU64,
    waiting: AtomicU64,
    blocked: AtomicU64,
    dead_lettering: AtomicU64,
    producers: AtomicU64,
    published_rate: RateGauge,
    finished_rate: RateGauge,
    /// The time at which `is_finishing` becomes false, in seconds of the broker's clock.
    finishing_until_s: AtomicU32,
    task_times: Mutex<Option<Box<TaskTimes>>>,
    /// Whether the actor is idle, with no deadline pending.
    is_idle: AtomicBool,
}

/// A [`Rate`] that any thread can read.
#[derive(Debug, Default)]
struct RateGauge {
    per_1000_s: AtomicU64,
    valid_until: AtomicU64,
}

impl RateGauge {
    fn read(&self, now: Tick) -> u64 {
        if now.0 <= self.valid_until.load(Relaxed) { self.per_1000_s.load(Relaxed) } else { 0 }
    }

    fn update(&self, measured: Option<Rate>) {
        if let Some(Rate { per_1000_s, valid_until }) = measured {
            self.per_1000_s.store(per_1000_s, Relaxed);
            self.valid_until.store(valid_until.0, Relaxed);
        }
    }
}

impl TopicGauges {
    /// Records whether the actor is idle, with no deadline or gauge update pending.
    pub(super) fn set_idle(&self, is_idle: bool) {
        self.is_idle.store(is_idle, Release);
    }

    /// Returns whether the actor is idle, the backlog is empty, and exactly `unpinned_consumers`
    /// consumers are connected. Pass the number of consumers that do not keep the topic loaded.
    pub fn is_quiescent(&self, unpinned_consumers: u64) -> bool {
        self.is_idle.load(Acquire)
            && self.consumers.load(Relaxed) == unpinned_consumers
            && self.backlog.load(Relaxed) == 0
    }

    /// Returns the most recent gauge values. Rates that have expired read as 0.
    pub fn read(&self, now: Tick) -> TopicGaugeSnapshot {
        TopicGaugeSnapshot {
            sums: SubscriptionTotals {
                subscriptions: self.subscriptions.load(Relaxed),
                consumers: self.consumers.load(Relaxed),
                pull_consumers: self.pull_consumers.load(Relaxed),
                backlog: self.backlog.load(Relaxed),
                unattended: self.unattended.load(Relaxed),
                in_flight: self.in_flight.load(Relaxed),
                waiting: self.waiting.load(Relaxed),
                blocked: self.blocked.load(Relaxed),
                dead_lettering: self.dead_lettering.load(Relaxed),
                task_times: self.task_times.lock().as_deref().copied(),
                finished: 0,
            },
            producers: self.producers.load(Relaxed),
            published_rate: self.published_rate.read(now),
            finished_rate: self.finished_rate.read(now),
            is_finishing: now.0 / 1_000 < u64::from(self.finishing_until_s.load(Relaxed)),
        }
    }
}

/// The counter values at the previous gauge update, from which the actor computes rates.
#[derive(Debug)]
pub(super) struct RateBaseline {
    published: u64,
    finished: u64,
    subscriptions: u64,
    published_meter: RateMeter,
    finished_meter: RateMeter,
}

impl RateBaseline {
    /// Records the baseline counters from which the next rates are computed.
    pub(super) fn start(published: u64, sums: &SubscriptionTotals) -> RateBaseline {
        RateBaseline {
            published,
            finished: sums.finished,
            subscriptions: sums.subscriptions,
            published_meter: RateMeter::default(),
            finished_meter: RateMeter::default(),
        }
    }

    /// Stores the current gauge values. The counters have increased since the previous update
    /// within the last `span_ms`.
    pub(super) fn write(
        &mut self,
        gauges: &TopicGauges,
        now: Tick,
        span_ms: u64,
        published: u64,
        producers: u64,
        sums: &SubscriptionTotals,
    ) {
        // Ignore an increase beyond `u32::MAX`. It comes from skipped offsets that the log no
        // longer tracks, not from real messages.
        let increase =
            |after: u64, before: u64| u32::try_from(after.saturating_sub(before)).unwrap_or(0);
        let new_messages = increase(published, self.published);
        gauges.published_rate.update(self.published_meter.add(now, new_messages, span_ms));
        // Adding or removing a subscription changes the finished total although no message was
        // processed.
        if sums.subscriptions == self.subscriptions {
            let finished = increase(sums.finished, self.finished);
            gauges.finished_rate.update(self.finished_meter.add(now, finished, span_ms));
            if finished > 0 {
                let until_s = u32::try_from(now.0 / 1_000 + FINISHING_S).unwrap_or(u32::MAX);
                gauges.finishing_until_s.store(until_s, Relaxed);
            }
        }
        self.published = published;
        self.finished = sums.finished;
        self.subscriptions = sums.subscriptions;
        *gauges.task_times.lock() = sums.task_times.map(Box::new);
        for (to, value) in [
            (&gauges.subscriptions, sums.subscriptions),
            (&gauges.consumers, sums.consumers),
            (&gauges.pull_consumers, sums.pull_consumers),
            (&gauges.backlog, sums.backlog),
            (&gauges.unattended, sums.unattended),
            (&gauges.in_flight, sums.in_flight),
            (&gauges.waiting, sums.waiting),
            (&gauges.blocked, sums.blocked),
            (&gauges.dead_lettering, sums.dead_lettering),
            (&gauges.producers, producers),
        ] {
            to.store(value, Relaxed);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rates_count_only_processed_messages_and_expire() {
        let gauges = TopicGauges::default();
        let sums = |finished, subscriptions| SubscriptionTotals {
            finished,
            subscriptions,
            ..SubscriptionTotals::default()
        };
        let mut baseline = RateBaseline::start(100, &sums(10, 1));
        baseline.write(&gauges, Tick(5_000), 1_000, 600, 2, &sums(30, 1));
        let read = gauges.read(Tick(5_000));
        assert_eq!((read.published_rate, read.finished_rate, read.producers), (499_000, 19_000, 2));
        let later = gauges.read(Tick(8_600));
        assert!(read.is_finishing && !later.is_finishing);
        assert_eq!((later.published_rate, later.finished_rate), (0, 0));
        // A new subscription at the end of the log counts all earlier messages as finished.
        baseline.write(&gauges, Tick(9_000), 1_000, 600, 2, &sums(630, 2));
        assert_eq!(gauges.read(Tick(9_000)).finished_rate, 0);
        // Rewinding a cursor does not count as finishing messages.
        baseline.write(&gauges, Tick(9_500), 1_000, 600, 2, &sums(40, 2));
        assert_eq!(gauges.read(Tick(9_500)).finished_rate, 0);
    }
}
