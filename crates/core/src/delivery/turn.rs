//! Lets a message wait in its place, so that it holds back the later ones of its key or partition.
//!
//! A message has such a *wait* while its key has unfinished messages in another partition. In an
//! audit log and an SQS FIFO queue, it also has one while it is parked or not due; elsewhere those
//! messages are [deferred](super::deferred), and later ones pass them.
//!
//! The message keeps its slot. When its turn comes, it becomes `Delayed` instead of being sent, and
//! so holds others back as a retry does. Waits are not journaled: a restart finds them again.

use super::deferred::CLOCK_CHECK_MS;
use super::slot::{SlotId, SlotState};
use super::{DeliveryEngine, EngineEffect, WaitReason};
use crate::ids::{Offset, Tick, WallMs};
use crate::policy::SubscriptionType;
use crate::task::TaskOptions;
use std::collections::{BTreeMap, BTreeSet};

/// The timer of a wait that only an event ends, in milliseconds. It is set again when it expires.
const OPEN_WAIT_MS: u64 = 3_600_000;

#[derive(Debug, Clone, Default)]
pub(super) struct Waits {
    /// The delivery times of the tracked messages that were not due when they were read.
    due_times: BTreeMap<Offset, WallMs>,
    /// The tracked messages that wait for another partition.
    behind_partition: BTreeSet<Offset>,
    /// The messages that are `Delayed` by a wait, and not by a failure.
    delayed: BTreeSet<Offset>,
}

impl Waits {
    pub const fn new() -> Waits {
        Waits {
            due_times: BTreeMap::new(),
            behind_partition: BTreeSet::new(),
            delayed: BTreeSet::new(),
        }
    }

    pub fn forget(&mut self, offset: Offset) {
        self.due_times.remove(&offset);
        self.behind_partition.remove(&offset);
        self.delayed.remove(&offset);
    }

    pub fn end_delay(&mut self, offset: Offset) {
        self.delayed.remove(&offset);
    }

    pub fn delayed_len(&self) -> u32 {
        self.delayed.len() as u32
    }

    pub fn is_delayed(&self, offset: Offset) -> bool {
        self.delayed.contains(&offset)
    }
}

#[derive(Debug, Clone, Copy)]
enum Wait {
    Partition,
    Due(WallMs),
    Park(Option<WallMs>),
}

impl DeliveryEngine {
    /// Returns whether a message that is parked or not due keeps its slot. An ordered subscription
    /// needs none to wait for its cursor.
    #[inline]
    pub(super) fn waits_in_place(&self) -> bool {
        let config = &self.config;
        let is_fifo = config.is_sqs && config.kind == SubscriptionType::KeyShared;
        (config.is_audit_log || is_fifo) && !config.is_ordered
    }

    /// Returns whether the message at `offset` is tracked, and waits for
    /// [`PartitionsCaughtUp`](super::EngineEvent::PartitionsCaughtUp).
    pub fn awaits_partition(&self, offset: Offset) -> bool {
        self.order.waits.behind_partition.contains(&offset)
    }

    /// Notes the waits of a message that has just got its slot.
    pub(super) fn note_waits(&mut self, offset: Offset, task: &TaskOptions) {
        if task.awaits_partition {
            self.order.waits.behind_partition.insert(offset);
        }
        if let Some(at) = task.due_at(self.clock.wall()).filter(|at| self.clock.wall() < *at)
            && self.waits_in_place()
        {
            self.order.waits.due_times.insert(offset, at);
        }
    }

    fn wait(&self, offset: Offset) -> Option<Wait> {
        if self.awaits_partition(offset) {
            return Some(Wait::Partition);
        }
        if !self.waits_in_place() {
            return None;
        }
        let due = self.order.waits.due_times.get(&offset).filter(|at| self.clock.wall() < **at);
        due.map(|at| Wait::Due(*at)).or_else(|| Some(Wait::Park(self.parked(offset)?.until)))
    }

    pub(super) fn has_wait(&self, id: SlotId) -> bool {
        self.wait(self.slots.get(id).offset).is_some()
    }

    /// Delays the message `id`, whose turn has come, if it has a wait. Returns whether it did.
    #[inline]
    pub(super) fn delay_if_waiting(&mut self, id: SlotId, out: &mut Vec<EngineEffect>) -> bool {
        if self.order.waits.behind_partition.is_empty() && !self.waits_in_place() {
            return false;
        }
        let offset = self.slots.get(id).offset;
        let wait_ms = match self.wait(offset) {
            Some(Wait::Partition | Wait::Park(None)) => OPEN_WAIT_MS,
            Some(Wait::Due(at) | Wait::Park(Some(at))) => {
                (at.0 - self.clock.wall().0).min(CLOCK_CHECK_MS)
            }
            // This ends a park whose timeout has expired.
            None => return self.stays_parked(offset, out),
        };
        self.delay(id, self.clock.read_at().after_ms(wait_ms), out);
        self.order.waits.delayed.insert(offset);
        true
    }

    /// Makes the message at `offset` ready if a wait has delayed it. Its turn checks it again.
    pub(super) fn wake_waiting(&mut self, offset: Offset) {
        if self.order.waits.is_delayed(offset)
            && let Some(id) = self.slots.find(offset)
        {
            self.transition(id, SlotState::Ready);
        }
    }

    pub(super) fn wake_all_waiting(&mut self) {
        for offset in self.order.waits.delayed.clone() {
            self.wake_waiting(offset);
        }
    }

    pub(super) fn on_partitions_caught_up(&mut self, offsets: &[Offset]) {
        for offset in offsets {
            if self.order.waits.behind_partition.remove(offset) {
                self.wake_waiting(*offset);
            }
        }
    }

    /// Returns what the message at `offset` waits for, if a wait has delayed it.
    pub(super) fn turn_wait_reason(&self, now: Tick, offset: Offset) -> Option<WaitReason> {
        if !self.order.waits.is_delayed(offset) {
            return None;
        }
        Some(match self.wait(offset) {
            Some(Wait::Partition) => WaitReason::AwaitingPartition { offset },
            Some(Wait::Park(_)) => self.park_reason(offset),
            Some(Wait::Due(at)) => {
                WaitReason::NotDue { offset, in_ms: at.0.saturating_sub(self.clock.wall_at(now).0) }
            }
            None => WaitReason::NotDue { offset, in_ms: 0 },
        })
    }
}
