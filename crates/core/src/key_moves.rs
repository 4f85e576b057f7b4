//! Keeps each key's order when partitions are added to a topic, which moves keys between them.
//!
//! A key's *stays* are the partitions that it has had, one after another, numbered from 0. A
//! message of a later stay waits while another partition has an unfinished message of an earlier
//! one. All of this follows from the partitions' creation times, logs and progress, so nothing is
//! stored for it, and it holds again after a restart, a move or a seek.
//!
//! Invariant: waits form no cycle. Within a key they lead to earlier stays. Where a waiting message
//! holds back its whole partition, only messages that were stored after it wait for those behind
//! it.

use crate::ids::{FNV_OFFSET_BASIS, WallMs, fnv1a_64};
use std::collections::{BTreeMap, BTreeSet};

/// For how long after partitions are added a key's messages may still reach its former partition
/// and keep their order, in milliseconds. This is for producers that do not declare their partition
/// count, such as upstream clients. The others are refused there at once.
pub const PRODUCERS_FOLLOW_MS: u64 = 300_000;
/// Maximum number of awaited keys that a subscription remembers for one partition. Beyond that, all
/// keys from the partitions with further ones wait.
pub const EARLIER_KEYS_MAX: usize = 262_144;

/// The hash by which [`partition_of`](crate::ids::partition_of) places a routing key.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct RoutingHash(pub u64);

impl RoutingHash {
    pub fn of(key: &str) -> RoutingHash {
        RoutingHash(fnv1a_64(FNV_OFFSET_BASIS, key.as_bytes()))
    }
}

/// A number of partitions, and since when the topic has had it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct PartitionCount {
    pub count: u32,
    pub since: WallMs,
}

#[derive(Debug, Clone, Copy)]
struct Stay {
    number: u32,
    partition: u32,
    since: WallMs,
}

/// The partition counts that a topic has had, oldest first.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct PartitionHistory(pub Vec<PartitionCount>);

impl PartitionHistory {
    /// Derives the history from each partition's creation time. A partition that was created within
    /// `together_ms` of the one before it belongs to the same change.
    pub fn of(created: impl IntoIterator<Item = WallMs>, together_ms: u64) -> PartitionHistory {
        let mut counts: Vec<PartitionCount> = Vec::new();
        let mut previous = WallMs(0);
        for (count, at) in (1..).zip(created) {
            match counts.last_mut() {
                Some(last) if at.0.abs_diff(previous.0) <= together_ms => last.count = count,
                _ => counts.push(PartitionCount { count, since: at }),
            }
            previous = at;
        }
        PartitionHistory(counts)
    }

    /// Returns the time after which no message is awaited by another partition.
    pub fn settled_at(&self) -> WallMs {
        let latest = self.0.iter().map(|change| change.since.0).max();
        WallMs(latest.unwrap_or(0).saturating_add(PRODUCERS_FOLLOW_MS))
    }

    fn stays(&self, key: RoutingHash) -> impl Iterator<Item = Stay> {
        let mut latest: Option<Stay> = None;
        self.0.iter().filter_map(move |change| {
            let partition = (key.0 % u64::from(change.count.max(1))) as u32;
            if latest.is_some_and(|stay| stay.partition == partition) {
                return None;
            }
            let number = latest.map_or(0, |stay| stay.number + 1);
            latest = Some(Stay { number, partition, since: change.since });
            latest
        })
    }

    /// Returns the key's latest stay in `partition`, or `None` if the key never belonged there.
    pub fn latest_stay(&self, key: RoutingHash, partition: u32) -> Option<u32> {
        self.stays(key).filter(|stay| stay.partition == partition).last().map(|stay| stay.number)
    }

    /// Returns the stay of a message of `key` in `partition`. The time when it was `stored` matters
    /// only if the key has left that partition and returned.
    pub fn stay(&self, key: RoutingHash, partition: u32, stored: WallMs) -> Option<u32> {
        let here = self.stays(key).filter(|stay| stay.partition == partition);
        let stay =
            here.reduce(|earlier, later| if later.since <= stored { later } else { earlier });
        stay.map(|stay| stay.number)
    }

    /// Returns the partitions from which keys can have moved to `target`.
    pub fn sources(&self, target: u32) -> impl Iterator<Item = u32> {
        // A hash has both remainders only if they agree modulo the counts' greatest common divisor.
        let can_move = move |source: &u32| {
            self.0.iter().enumerate().any(|(position, before)| {
                let is_reached = |after: &PartitionCount| {
                    let divisor = greatest_common_divisor(before.count, after.count).max(1);
                    target < after.count && source % divisor == target % divisor
                };
                *source < before.count && self.0[position + 1..].iter().any(is_reached)
            })
        };
        let count = self.0.last().map_or(0, |latest| latest.count);
        (0..count).filter(move |source| *source != target).filter(can_move)
    }
}

fn greatest_common_divisor(a: u32, b: u32) -> u32 {
    if b == 0 { a } else { greatest_common_divisor(b, a % b) }
}

/// An unfinished message with a routing key.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct KeyedMessage {
    pub key: RoutingHash,
    pub stored: WallMs,
}

#[derive(Debug, Clone, Copy)]
struct Awaited {
    stay: u32,
    /// When the first message was stored that is ahead in the same partition and may itself wait.
    behind: Option<WallMs>,
}

/// The unfinished messages in other partitions for which the partition `target` must wait.
#[derive(Debug, Clone)]
pub struct EarlierKeys {
    history: PartitionHistory,
    target: u32,
    /// The first unfinished message of each key in each source partition.
    awaited: BTreeMap<(RoutingHash, u32), Awaited>,
    /// For each source partition, when its first unfinished message of a later stay was stored.
    first_moved: BTreeMap<u32, WallMs>,
    unknown_sources: BTreeSet<u32>,
}

impl EarlierKeys {
    pub fn new(history: PartitionHistory, target: u32) -> EarlierKeys {
        EarlierKeys {
            history,
            target,
            awaited: BTreeMap::new(),
            first_moved: BTreeMap::new(),
            unknown_sources: BTreeSet::new(),
        }
    }

    /// Adds the next unfinished message of `source`, and returns whether it changed anything.
    pub fn add(&mut self, source: u32, message: KeyedMessage) -> bool {
        let KeyedMessage { key, stored } = message;
        let Some(stay) = self.history.stay(key, source, stored) else { return false };
        let is_first_moved = stay > 0 && !self.first_moved.contains_key(&source);
        let behind = self.first_moved.get(&source).copied();
        if is_first_moved {
            self.first_moved.insert(source, stored);
        }
        // A later stay is recorded too if the key has returned, because it hides those behind it.
        let first_stay = self.history.stay(key, source, WallMs(0));
        let is_awaited = self.history.latest_stay(key, self.target) > first_stay;
        if !is_awaited || self.awaited.contains_key(&(key, source)) {
            return is_first_moved;
        }
        if self.awaited.len() < EARLIER_KEYS_MAX {
            self.awaited.insert((key, source), Awaited { stay, behind });
        } else if stay == 0 {
            self.set_unknown(source);
        }
        true
    }

    /// Notes that the messages of `source` could not all be examined.
    pub fn set_unknown(&mut self, source: u32) {
        self.unknown_sources.insert(source);
    }

    pub fn is_unknown(&self, source: u32) -> bool {
        self.unknown_sources.contains(&source)
    }

    /// Returns whether no message has to wait.
    pub fn is_empty(&self) -> bool {
        self.awaited.is_empty() && self.unknown_sources.is_empty()
    }

    /// Returns whether a message of the target partition must wait. `is_per_key` says whether a
    /// waiting message holds back only its own key.
    pub fn holds_back(&self, message: KeyedMessage, is_per_key: bool) -> bool {
        let KeyedMessage { key, stored } = message;
        let Some(own) = self.history.stay(key, self.target, stored) else { return false };
        let earlier = self.history.stays(key).take(own as usize);
        earlier.map(|stay| stay.partition).filter(|source| *source != self.target).any(|source| {
            let is_first = |awaited: &Awaited| {
                let is_stored_later = |behind| (behind, source) > (stored, self.target);
                awaited.stay < own && (is_per_key || !awaited.behind.is_some_and(is_stored_later))
            };
            self.is_unknown(source) || self.awaited.get(&(key, source)).is_some_and(is_first)
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ids::partition_of;

    /// A topic that grew from 2 to 3 partitions at 100, and to 4 at 200.
    fn history() -> PartitionHistory {
        PartitionHistory::of([10, 10, 100, 200].map(WallMs), 0)
    }

    fn message(hash: u64, stored: u64) -> KeyedMessage {
        KeyedMessage { key: RoutingHash(hash), stored: WallMs(stored) }
    }

    #[test]
    fn partitions_that_were_created_together_are_one_change() {
        let counts = |history: PartitionHistory| Vec::from_iter(history.0.iter().map(|c| c.count));
        assert_eq!(counts(history()), [2, 3, 4]);
        assert_eq!(counts(PartitionHistory::of([10, 12, 14, 900].map(WallMs), 5)), [3, 4]);
    }

    #[test]
    fn a_key_stays_where_producers_send_it() {
        let partition = partition_of("ann", 4) as u32;
        assert!(history().latest_stay(RoutingHash::of("ann"), partition).is_some());
    }

    #[test]
    fn the_sources_are_exactly_the_partitions_that_keys_come_from() {
        for created in [&[1, 1, 2][..], &[1, 1, 2, 2], &[1, 1, 2, 3], &[1, 1, 1, 1, 2, 2, 3, 3]] {
            let history = PartitionHistory::of(created.iter().copied().map(WallMs), 0);
            for target in 0..created.len() as u32 {
                let mut expected = BTreeSet::new();
                for key in (0..840).map(RoutingHash) {
                    let before = history.latest_stay(key, target).unwrap_or(0) as usize;
                    expected.extend(history.stays(key).take(before).map(|stay| stay.partition));
                }
                expected.remove(&target);
                assert_eq!(BTreeSet::from_iter(history.sources(target)), expected, "{created:?}");
            }
        }
    }

    #[test]
    fn a_key_that_returns_waits_only_for_its_earlier_stays() {
        // The hash 4 belongs to the partitions 0, 1 and 0.
        let mut for_first = EarlierKeys::new(history(), 0);
        assert!(for_first.add(1, message(4, 150)) && !for_first.add(1, message(4, 160)));
        assert!(!for_first.holds_back(message(4, 50), true));
        assert!(for_first.holds_back(message(4, 250), true));
        assert!(!for_first.holds_back(message(16, 250), true), "another key goes on");

        for (stored, waits) in [(50, true), (250, false)] {
            let mut for_second = EarlierKeys::new(history(), 1);
            for_second.add(0, message(4, stored));
            assert_eq!(for_second.holds_back(message(4, 150), true), waits);
        }
    }

    #[test]
    fn two_partitions_never_wait_for_each_other() {
        // The hash 3 moves from partition 1 to 0, and 4 from 0 to 1. Each partition has a message
        // from a producer that followed the change, and behind it one from a producer that did not.
        let history = PartitionHistory::of([10, 10, 100].map(WallMs), 0);
        let mut for_first = EarlierKeys::new(history.clone(), 0);
        for_first.add(1, message(4, 120));
        for_first.add(1, message(3, 140));
        let mut for_second = EarlierKeys::new(history, 1);
        for_second.add(0, message(3, 110));
        for_second.add(0, message(4, 130));
        assert!(!for_first.holds_back(message(3, 110), false));
        assert!(for_second.holds_back(message(4, 120), false));
        assert!(for_first.holds_back(message(3, 150), false), "a later message does wait");
    }

    #[test]
    fn only_the_keys_of_an_unknown_partition_wait_for_it() {
        let mut earlier = EarlierKeys::new(PartitionHistory::of([10, 10, 100].map(WallMs), 0), 2);
        earlier.set_unknown(0);
        assert!(earlier.holds_back(message(2, 150), true));
        assert!(!earlier.holds_back(message(5, 150), true));
    }
}
