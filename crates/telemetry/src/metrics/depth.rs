//! The gauges of each subscription's depth (its backlog by state), which is counted for each
//! scrape.
//!
//! The subscriptions with the most ready messages get their own series, because a queue without a
//! worker has no traffic by which it could be ranked.

use super::block_registry::REST;
use super::broker_stats::{BrokerWideStats, Sample, SampleValue};
use danube_core::delivery::Depth;
use danube_core::task::TaskState;
use danube_core::{SubscriptionName, TopicName};
use std::cmp::Reverse;

/// The depth of one subscription in one partition.
#[derive(Debug, Clone)]
pub struct DepthRow {
    pub topic: TopicName,
    /// The subscription, or `None` for the backlog of a queue that has no subscription yet.
    pub subscription: Option<SubscriptionName>,
    pub depth: Depth,
}

/// The backlogs of all subscriptions, as counted for one scrape.
#[derive(Debug, Clone, Default)]
pub struct DepthStats {
    own: Vec<DepthRow>,
    /// The total backlog of the subscriptions that have no series of their own.
    rest: Depth,
}

impl DepthStats {
    pub(super) fn new(mut rows: Vec<DepthRow>, own_max: usize) -> DepthStats {
        rows.sort_by_key(|row| Reverse((row.depth.ready, row.depth.total())));
        let rest = rows.drain(own_max.min(rows.len())..).map(|row| row.depth).sum();
        DepthStats { own: rows, rest }
    }

    /// Returns one sample for each subscription with its own series, and one for all the others.
    fn samples(&self, value: impl Fn(&Depth) -> SampleValue) -> Vec<Sample> {
        let sample = |topic: &str, subscription: &str, depth: &Depth| Sample {
            labels: vec![("topic", topic.to_owned()), ("subscription", subscription.to_owned())],
            value: value(depth),
        };
        let own = self.own.iter().map(|row| {
            let subscription = row.subscription.as_ref().map_or("", |name| name.as_str());
            sample(row.topic.as_str(), subscription, &row.depth)
        });
        own.chain([sample(REST, REST, &self.rest)]).collect()
    }
}

impl BrokerWideStats {
    pub(super) fn depth_messages(&self) -> Vec<Sample> {
        let of_state = |state: &str, count: fn(&Depth) -> u64| {
            let mut samples = self.depth.samples(|depth| SampleValue::Integer(count(depth)));
            for sample in &mut samples {
                sample.labels.push(("state", state.to_owned()));
            }
            samples
        };
        let states = [
            of_state("ready", |depth| depth.ready),
            of_state(TaskState::Running.as_str(), |depth| depth.running),
            of_state(TaskState::Delayed.as_str(), |depth| depth.delayed),
            of_state(TaskState::Parked.as_str(), |depth| depth.parked),
            of_state(TaskState::Blocked.as_str(), |depth| depth.blocked),
            of_state("paused", |depth| depth.paused),
        ];
        states.concat()
    }

    pub(super) fn depth_unattended(&self) -> Vec<Sample> {
        self.depth.samples(|depth| SampleValue::Integer(depth.unattended))
    }

    pub(super) fn depth_held(&self) -> Vec<Sample> {
        self.depth.samples(|depth| SampleValue::Integer(depth.held))
    }

    pub(super) fn depth_incomplete(&self) -> Vec<Sample> {
        self.depth.samples(|depth| SampleValue::Integer(depth.is_estimate.into()))
    }

    pub(super) fn depth_oldest_ready(&self) -> Vec<Sample> {
        self.depth.samples(|depth| SampleValue::Float(depth.oldest_ready_ms as f64 / 1_000.0))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_deepest_queues_have_their_own_series_and_the_rest_is_summed() {
        let row = |ready: u64| DepthRow {
            topic: TopicName::parse(&format!("/default/q{ready}")).expect("a name"),
            subscription: None,
            depth: Depth { ready, oldest_ready_ms: 10 - ready, ..Depth::default() },
        };
        let stats = DepthStats::new([1, 9, 2, 7].map(row).into(), 2);
        let own: Vec<_> = stats.own.iter().map(|row| row.topic.as_str()).collect();
        assert_eq!(own, ["/default/q9", "/default/q7"]);
        assert_eq!(stats.rest, Depth { ready: 3, oldest_ready_ms: 9, ..Depth::default() });
    }
}
