//! Decides which pending spawns are published next, and to which partitions.
//!
//! A *lane* has the spawns of one producer for one topic. It publishes them in *rounds*, one at a
//! time, so an unavailable topic holds up only its own lanes.
//!
//! Invariant: each round publishes the oldest spawns of its lane, at most [`ROUND_SPAWNS`]. The
//! target topic therefore sees each producer's sequence numbers in order, and still knows the
//! offsets of every batch that is sent again.

use super::watches::ParentId;
use crate::new_message::key_of;
use danube_core::delivery::task_log::{PendingSpawn, SpawnId};
use danube_core::ids::partition_of;
use danube_core::sequence::RUNS_MAX;
use danube_core::{SubscriptionId, TopicName};
use danube_wire::proto::stream::Message;
use std::collections::{BTreeMap, BTreeSet};

/// Maximum number of spawns published in one round. A partition remembers the offsets of only this
/// many of a producer's batches.
const ROUND_SPAWNS: usize = RUNS_MAX;

/// A parent task's request to publish child tasks. It may have completed since it was queued.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Spawn {
    pub id: SpawnId,
    pub parent: ParentId,
    pub position: u32,
}

impl Spawn {
    pub(super) fn new(subscription: SubscriptionId, id: SpawnId, spawn: &PendingSpawn) -> Spawn {
        Spawn { id, parent: ParentId { subscription, task: spawn.task }, position: spawn.position }
    }
}

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct LaneId {
    pub producer: u64,
    /// The children's topic. Never a partition, because spawns to a partition and to its topic
    /// share their sequence numbers.
    pub target: TopicName,
}

pub(super) struct Round {
    pub lane: LaneId,
    pub spawns: Vec<Spawn>,
    /// The number of consecutive failed attempts to publish this producer's spawns to this topic.
    pub failures: u32,
}

#[derive(Default)]
struct Lane {
    spawns: BTreeSet<Spawn>,
    failures: u32,
}

#[derive(Default)]
pub(super) struct Lanes {
    /// The spawns whose step log entries must be read to learn their target topics.
    unread: BTreeSet<Spawn>,
    is_reading: bool,
    lanes: BTreeMap<LaneId, Lane>,
    /// The lanes (pairs of producer and topic) that have no publish in progress.
    ready: BTreeSet<LaneId>,
}

impl Lanes {
    /// Adds a spawn. The same producer's earlier spawns must be added before `next_read` is called.
    pub(super) fn add(&mut self, spawn: Spawn) {
        self.unread.insert(spawn);
    }

    pub(super) fn is_idle(&self) -> bool {
        self.unread.is_empty() && self.lanes.is_empty()
    }

    /// Returns the next spawns whose target topics must be read from their step logs.
    pub(super) fn next_read(&mut self) -> Option<Vec<Spawn>> {
        if self.unread.is_empty() || std::mem::replace(&mut self.is_reading, true) {
            return None;
        }
        Some(self.unread.iter().copied().take(ROUND_SPAWNS).collect())
    }

    /// Records the target topic of each spawn that was read. `targets` may cover only the first
    /// spawns returned by `next_read`. `None` marks a spawn that is no longer pending.
    pub(super) fn on_read(&mut self, targets: &[(Spawn, Option<TopicName>)]) {
        self.is_reading = false;
        for (spawn, target) in targets {
            self.unread.remove(spawn);
            let Some(target) = target else { continue };
            let id = LaneId { producer: spawn.id.producer, target: target.base() };
            if !self.lanes.contains_key(&id) {
                self.ready.insert(id.clone());
            }
            self.lanes.entry(id).or_default().spawns.insert(*spawn);
        }
    }

    pub(super) fn next_round(&mut self) -> Option<Round> {
        let id = self.ready.pop_first()?;
        let lane = self.lanes.get(&id)?;
        let spawns = lane.spawns.iter().copied().take(ROUND_SPAWNS).collect();
        Some(Round { spawns, failures: lane.failures, lane: id })
    }

    /// Ends a round of publishing. `confirmed` is the prefix of its spawns that succeeded, and is
    /// empty if the round failed.
    pub(super) fn on_round(&mut self, id: &LaneId, confirmed: &[Spawn]) {
        let Some(lane) = self.lanes.get_mut(id) else { return };
        lane.failures = if confirmed.is_empty() { lane.failures.saturating_add(1) } else { 0 };
        for spawn in confirmed {
            lane.spawns.remove(spawn);
        }
        if lane.spawns.is_empty() {
            self.lanes.remove(id);
        } else {
            self.ready.insert(id.clone());
        }
    }

    pub(super) fn is_failing(&self, id: &LaneId) -> bool {
        self.lanes.get(id).is_some_and(|lane| lane.failures > 0)
    }

    pub(super) fn parents_in(&self, id: &LaneId) -> impl Iterator<Item = ParentId> {
        self.lanes.get(id).into_iter().flat_map(|lane| &lane.spawns).map(|spawn| spawn.parent)
    }
}

/// Where a child is published, and under which sequence number.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Placement {
    pub partition: usize,
    pub sequence: u64,
}

/// Assigns each child of a spawn a partition and a sequence number. The children of one partition
/// get consecutive numbers, so they form one batch.
pub(super) fn place(id: SpawnId, children: &[Message], partitions: usize) -> Vec<Placement> {
    let mut next = vec![id.first_published(); partitions.max(1)];
    let place_one = |(turn, child): (u64, &Message)| {
        let partition = match key_of(child) {
            Some(key) => partition_of(key, next.len()),
            None => (id.producer.wrapping_add(turn) % next.len() as u64) as usize,
        };
        let sequence = next[partition];
        next[partition] = sequence.saturating_add(1);
        Placement { partition, sequence }
    };
    (id.first_sequence..).zip(children).map(place_one).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use danube_core::sequence::{BatchOrigin, ProducerSequences, SequenceAdmission};
    use danube_core::{Offset, ProducerId};
    use proptest::prelude::*;

    const PARTITIONS: usize = 2;
    const PRODUCER: ProducerId = ProducerId(1);

    /// A partition of a target, with the real rules for sequence numbers.
    #[derive(Default)]
    struct Partition {
        sequences: ProducerSequences,
        stored: u64,
    }

    /// The durable state of a queue and its two targets, and a supervisor's lanes.
    #[derive(Default)]
    struct World {
        pending: BTreeMap<Spawn, (usize, Vec<Message>)>,
        next_sequence: u64,
        children: u64,
        targets: [[Partition; PARTITIONS]; 2],
        /// The offset of each batch, by its target, its partition and its first number.
        offsets: BTreeMap<(usize, usize, u64), Offset>,
        lanes: Lanes,
    }

    fn name(target: usize) -> TopicName {
        TopicName::parse(&format!("/default/target{target}")).unwrap()
    }

    impl World {
        fn spawn(&mut self, target: usize, children: usize) {
            let id = SpawnId { producer: 7, first_sequence: self.next_sequence + 1 };
            self.next_sequence += children as u64;
            self.children += children as u64;
            let parent = ParentId { subscription: SubscriptionId(1), task: Offset(0) };
            let spawn = Spawn { id, parent, position: 1 };
            self.pending.insert(spawn, (target, vec![Message::default(); children]));
            self.lanes.add(spawn);
        }

        fn read(&mut self) {
            while let Some(spawns) = self.lanes.next_read() {
                let target = |spawn| (spawn, Some(name(self.pending[&spawn].0)));
                self.lanes.on_read(&spawns.into_iter().map(target).collect::<Vec<_>>());
            }
        }

        fn publish(&mut self, spawn: &Spawn, reached: usize) {
            let (target, children) = &self.pending[spawn];
            let placed = place(spawn.id, children, PARTITIONS);
            for (index, partition) in self.targets[*target].iter_mut().enumerate().take(reached) {
                let batch: Vec<_> = placed.iter().filter(|one| one.partition == index).collect();
                let Some(first) = batch.first() else { continue };
                let first_sequence = first.sequence;
                let sequences = &mut partition.sequences;
                let epoch = sequences.open(PRODUCER).epoch;
                let origin = BatchOrigin {
                    producer: PRODUCER,
                    epoch,
                    after: 0,
                    first_sequence,
                    checksum: None,
                };
                let offset = match sequences.admit(&origin, batch.len() as u32) {
                    SequenceAdmission::Append => {
                        let offset = Offset(partition.stored);
                        sequences.mark_stored(&origin, batch.len() as u32, offset);
                        partition.stored += batch.len() as u64;
                        offset
                    }
                    SequenceAdmission::Duplicate(offset) => offset,
                    SequenceAdmission::Refused(refusal) => panic!("{spawn:?}: {refusal}"),
                };
                let key = (*target, index, first_sequence);
                assert_eq!(*self.offsets.entry(key).or_insert(offset), offset);
            }
        }

        /// Runs each lane's round. It reaches some partitions, and confirms some spawns.
        fn run_rounds(&mut self, reached: impl Fn(&LaneId) -> usize, confirmed: usize) {
            self.read();
            let rounds: Vec<_> = std::iter::from_fn(|| self.lanes.next_round()).collect();
            for Round { lane, mut spawns, .. } in rounds {
                spawns.iter().for_each(|spawn| self.publish(spawn, reached(&lane)));
                spawns.truncate(if reached(&lane) == PARTITIONS { confirmed } else { 0 });
                self.pending.retain(|spawn, _| !spawns.contains(spawn));
                self.lanes.on_round(&lane, &spawns);
            }
        }

        fn crash(&mut self) {
            self.lanes = Lanes::default();
            self.pending.keys().for_each(|spawn| self.lanes.add(*spawn));
        }
    }

    #[test]
    fn an_unavailable_target_holds_up_no_other() {
        let mut world = World::default();
        (0..300).for_each(|number| world.spawn(number % 2, 1));
        for _ in 0..3 {
            world.run_rounds(|lane| if lane.target == name(0) { 0 } else { PARTITIONS }, 64);
        }
        assert_eq!(Vec::from_iter(world.pending.values().map(|spawn| spawn.0)), [0; 150]);
        assert!(world.lanes.is_failing(&LaneId { producer: 7, target: name(0) }));
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(24))]

        #[test]
        fn every_child_is_stored_once_and_keeps_its_id(
            turns in prop::collection::vec(
                (0..2_usize, 0..90_usize, 1..4_usize, 0..=PARTITIONS, 0..70_usize, any::<bool>()),
                1..8,
            ),
        ) {
            let mut world = World::default();
            for (target, spawns, children, reached, confirmed, crashes) in turns {
                (0..spawns).for_each(|_| world.spawn(target, children));
                world.run_rounds(|_| reached, confirmed);
                if crashes {
                    world.crash();
                }
            }
            (0..12).for_each(|_| world.run_rounds(|_| PARTITIONS, 64));
            prop_assert!(world.pending.is_empty() && world.lanes.is_idle());
            let stored: u64 = world.targets.iter().flatten().map(|one| one.stored).sum();
            prop_assert_eq!(stored, world.children);
        }
    }
}
