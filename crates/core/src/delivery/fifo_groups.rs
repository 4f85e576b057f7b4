//! The additional state of a `KeyShared` subscription that is an SQS FIFO queue, whose keys are
//! message groups. None of it is journaled.

use super::slot::{KeyId, Slot, Slots};
use crate::ids::Offset;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

/// A key's *turn*: its position in the dispatch order of the keys that have a message to dispatch.
/// The lowest is next. A key that was given no turn uses the offset of that message.
pub(super) type KeyTurn = u64;

/// The first dispatch position to assign. It is above every offset, so keys that were already
/// waiting, and are ordered by offset, stay ahead.
const FIRST_TURN: KeyTurn = 1 << 63;

#[derive(Debug, Clone)]
pub(super) struct FifoGroups {
    turns: BTreeMap<KeyId, KeyTurn>,
    next_turn: KeyTurn,
    /// Whether a message group's oldest message may be redelivered while later ones are leased. The
    /// latest receive request [sets this](super::PullDemand::allows_overlap).
    pub allows_overlap: bool,
    /// The messages that are dispatched, waiting for redelivery or poison.
    out: BTreeSet<(KeyId, Offset)>,
}

impl FifoGroups {
    pub fn of(slots: &Slots) -> FifoGroups {
        let out = slots.iter().filter(|(_, slot)| !slot.is_ready());
        let out = out.map(|(_, slot)| (slot.key, slot.offset)).collect();
        FifoGroups { turns: BTreeMap::new(), next_turn: FIRST_TURN, allows_overlap: false, out }
    }

    pub fn turn(&self, key: KeyId) -> Option<KeyTurn> {
        self.turns.get(&key).copied()
    }

    /// Puts a key behind all waiting keys, or removes it from the dispatch order if it has nothing
    /// to dispatch.
    pub fn set_waiting(&mut self, key: KeyId, is_waiting: bool) {
        if is_waiting {
            self.turns.insert(key, self.next_turn);
            self.next_turn += 1;
        } else {
            self.turns.remove(&key);
        }
    }

    pub fn set_out(&mut self, slot: &Slot, is_out: bool) {
        if is_out {
            self.out.insert((slot.key, slot.offset));
        } else {
            self.out.remove(&(slot.key, slot.offset));
        }
    }

    /// Returns whether a message of `key` within `offsets` is dispatched, waiting for redelivery or
    /// poison.
    pub fn has_out(&self, key: KeyId, offsets: Range<Offset>) -> bool {
        let first = self.out.range((key, offsets.start)..).next();
        first.is_some_and(|first| *first < (key, offsets.end))
    }

    /// Returns whether a ready message may be delivered again although later messages of its key
    /// are still outstanding.
    pub fn may_redeliver(&self, slot: &Slot) -> bool {
        self.allows_overlap && slot.attempts > 0 && !self.has_out(slot.key, Offset(0)..slot.offset)
    }
}
