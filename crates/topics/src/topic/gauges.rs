//! Gauges of a topic partition that can be read without a request to its actor.
//!
//! The actor stores them in atomics at most once a second, and never while idle, so listing
//! thousands of topics wakes none of them. Values are read individually and may come from different
//! updates.

use danube_core::Tick;
use std::sync::atomic::Ordering::{Acquire, Relaxed, Release};
use std::sync::atomic::{AtomicBool, AtomicU64};

/// How long a measured rate stays valid, in milliseconds. An idle topic is not measured, so older
/// rates read as 0.
const RATE_AGE_MAX_MS: u64 = 2_500;

/// Totals over all subscriptions of a topic partition.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct SubscriptionTotals {
    pub subscriptions: u64,
    /// Number of consumers with an open stream.
    pub consumers: u64,
    /// Number of messages that subscriptions have not finished processing.
    pub backlog: u64,
    /// Number of subscriptions that have a backlog but no consumer.
    pub unattended: u64,
    pub in_flight: u64,
    pub waiting: u64,
    pub blocked: u64,
    /// Number of messages being copied to the dead-letter topic.
    pub dead_lettering: u64,
    /// Number of messages finished since the start of the log. Only differences between readings
    /// are meaningful.
    pub(crate) finished: u64,
}

/// A snapshot of a topic partition's gauges.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct TopicGaugeSnapshot {
    pub sums: SubscriptionTotals,
    pub producers: u64,
    /// Publish rate, in messages per 1,000 seconds.
    pub published_rate: u64,
    pub finished_rate: u64,
}

/// A topic partition's gauges, written by its actor and readable from any thread.
#[derive(Debug, Default)]
pub struct TopicGauges {
    subscriptions: AtomicU64,
    consumers: AtomicU64,
    backlog: AtomicU64,
    unattended: AtomicU64,
    in_flight: AtomicU64,
    waiting: AtomicU64,
    blocked: AtomicU64,
    dead_lettering: AtomicU64,
    producers: AtomicU64,
    published_rate: AtomicU64,
    finished_rate: AtomicU64,
    measured_at: AtomicU64,
    /// Whether the actor is idle, with no deadline pending.
    is_idle: AtomicBool,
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

    /// Returns the most recent gauge values. Rates older than [`RATE_AGE_MAX_MS`] read as 0.
    pub fn read(&self, now: Tick) -> TopicGaugeSnapshot {
        let is_fresh = now.0.saturating_sub(self.measured_at.load(Relaxed)) <= RATE_AGE_MAX_MS;
        let rate = |rate: &AtomicU64| if is_fresh { rate.load(Relaxed) } else { 0 };
        TopicGaugeSnapshot {
            sums: SubscriptionTotals {
                subscriptions: self.subscriptions.load(Relaxed),
                consumers: self.consumers.load(Relaxed),
                backlog: self.backlog.load(Relaxed),
                unattended: self.unattended.load(Relaxed),
                in_flight: self.in_flight.load(Relaxed),
                waiting: self.waiting.load(Relaxed),
                blocked: self.blocked.load(Relaxed),
                dead_lettering: self.dead_lettering.load(Relaxed),
                finished: 0,
            },
            producers: self.producers.load(Relaxed),
            published_rate: rate(&self.published_rate),
            finished_rate: rate(&self.finished_rate),
        }
    }
}

/// The counter values at the previous gauge update, from which the actor computes rates.
#[derive(Debug)]
pub(super) struct RateBaseline {
    published: u64,
    finished: u64,
    subscriptions: u64,
}

impl RateBaseline {
    /// Records the baseline counters from which the next rates are computed.
    pub(super) fn start(published: u64, sums: &SubscriptionTotals) -> RateBaseline {
        RateBaseline { published, finished: sums.finished, subscriptions: sums.subscriptions }
    }

    /// Stores the current gauge values. Rates are the counter increases since the previous update,
    /// divided by `span_ms`.
    pub(super) fn write(
        &mut self,
        gauges: &TopicGauges,
        now: Tick,
        span_ms: u64,
        published: u64,
        producers: u64,
        sums: &SubscriptionTotals,
    ) {
        // An increase beyond `u32::MAX` is the offset gap left by a failover, not real messages.
        let rate =
            |count: u64| u32::try_from(count).map_or(0, u64::from) * 1_000_000 / span_ms.max(1);
        let published_rate = rate(published.saturating_sub(self.published));
        // Adding or removing a subscription changes the finished total although no message was
        // processed.
        let finished_rate = if sums.subscriptions == self.subscriptions {
            rate(sums.finished.saturating_sub(self.finished))
        } else {
            0
        };
        *self = RateBaseline::start(published, sums);
        for (to, value) in [
            (&gauges.subscriptions, sums.subscriptions),
            (&gauges.consumers, sums.consumers),
            (&gauges.backlog, sums.backlog),
            (&gauges.unattended, sums.unattended),
            (&gauges.in_flight, sums.in_flight),
            (&gauges.waiting, sums.waiting),
            (&gauges.blocked, sums.blocked),
            (&gauges.dead_lettering, sums.dead_lettering),
            (&gauges.producers, producers),
            (&gauges.published_rate, published_rate),
            (&gauges.finished_rate, finished_rate),
            (&gauges.measured_at, now.0),
        ] {
            to.store(value, Relaxed);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rates_cover_the_last_interval_and_expire() {
        let gauges = TopicGauges::default();
        let sums = |finished, subscriptions| SubscriptionTotals {
            finished,
            subscriptions,
            ..SubscriptionTotals::default()
        };
        let mut baseline = RateBaseline::start(100, &sums(10, 1));
        baseline.write(&gauges, Tick(5_000), 1_000, 600, 2, &sums(30, 1));
        let read = gauges.read(Tick(5_000));
        assert_eq!((read.published_rate, read.finished_rate, read.producers), (500_000, 20_000, 2));
        let later = gauges.read(Tick(8_000));
        assert_eq!((later.published_rate, later.finished_rate), (0, 0));
        // A new subscription at the end of the log counts all earlier messages as finished.
        baseline.write(&gauges, Tick(9_000), 1_000, 600, 2, &sums(630, 2));
        assert_eq!(gauges.read(Tick(9_000)).finished_rate, 0);
        // Rewinding a cursor does not count as finishing messages.
        baseline.write(&gauges, Tick(9_500), 1_000, 600, 2, &sums(40, 2));
        assert_eq!(gauges.read(Tick(9_500)).finished_rate, 0);
    }
}
