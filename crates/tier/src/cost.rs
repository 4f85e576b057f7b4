//! Attributes object store writes and uploaded bytes to topics.
//!
//! One uploaded object holds data of many topics. Its write request is split, in proportion to
//! bytes, among the topics whose producers wait for the upload, or among all its topics if none
//! waits.

use danube_core::TopicId;
use danube_store::ChunkTopic;
use parking_lot::Mutex;
use std::collections::HashMap;
use std::time::{Duration, Instant};

/// Object store usage attributed to one topic.
#[derive(Debug, Clone, Copy, Default, PartialEq)]
pub struct TopicStorageCost {
    /// Write requests. Fractional, because topics share requests.
    pub writes: f64,
    /// Bytes uploaded for the topic.
    pub bytes: u64,
}

/// Object store usage per topic since the uploader started.
#[derive(Debug)]
pub struct StorageCosts {
    started_at: Instant,
    by_topic: Mutex<HashMap<TopicId, TopicStorageCost>>,
}

impl Default for StorageCosts {
    fn default() -> StorageCosts {
        StorageCosts { started_at: Instant::now(), by_topic: Mutex::default() }
    }
}

impl StorageCosts {
    /// Returns the time since counting started.
    pub fn age(&self) -> Duration {
        self.started_at.elapsed()
    }

    /// Returns up to `limit` topics with the most object store writes, highest first.
    pub fn most_expensive(&self, limit: usize) -> Vec<(TopicId, TopicStorageCost)> {
        let mut all: Vec<_> = self.by_topic.lock().iter().map(|(id, cost)| (*id, *cost)).collect();
        all.sort_by(|(a, one), (b, other)| {
            other.writes.total_cmp(&one.writes).then(other.bytes.cmp(&one.bytes)).then(a.cmp(b))
        });
        all.truncate(limit);
        all
    }

    /// Records one uploaded object, given each topic's share of its bytes.
    pub(crate) fn add(&self, shares: &[ChunkTopic]) {
        let any_waits = shares.iter().any(|share| share.has_waiters);
        let is_charged = |share: &&ChunkTopic| share.has_waiters || !any_waits;
        let charged_bytes: u64 = shares.iter().filter(is_charged).map(|share| share.bytes).sum();
        let mut by_topic = self.by_topic.lock();
        for share in shares {
            let cost = by_topic.entry(share.topic).or_default();
            cost.bytes += share.bytes;
            if is_charged(&share) {
                cost.writes += share.bytes as f64 / charged_bytes.max(1) as f64;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn write_is_charged_to_waiting_topics_or_else_to_all() {
        let share =
            |topic, bytes, waits| ChunkTopic { topic: TopicId(topic), bytes, has_waiters: waits };
        let costs = StorageCosts::default();
        costs.add(&[share(1, 300, false), share(2, 100, false)]);
        costs.add(&[share(1, 800, false), share(2, 50, true), share(3, 150, true)]);
        let cost = |writes, bytes| TopicStorageCost { writes, bytes };
        let expected = [
            (TopicId(1), cost(0.75, 1100)),
            (TopicId(3), cost(0.75, 150)),
            (TopicId(2), cost(0.5, 150)),
        ];
        assert_eq!(costs.most_expensive(9), expected);
        assert_eq!(costs.most_expensive(1), expected[..1]);
    }
}
