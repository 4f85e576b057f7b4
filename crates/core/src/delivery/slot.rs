//! Slots: the in-memory delivery state of each message that has been read from the log and is still
//! pending.
//!
//! ```text
//!            picked            drained           failed
//!   ready ──────────▶ queued ──────────▶ in flight ──────────▶ delayed ──▶ ready
//!     ▲                 │                    │    │ exhausted
//!     └── stream gone ──┴────────────────────┘    ├──▶ blocked
//!                                                 └──▶ dead-lettering
//! ```
//!
//! A subscription may have a million slots, so they are kept small. They are stored in chunks,
//! found through a [`SlotIndex`](super::index::SlotIndex), and linked intrusively into
//! [`timers`](super::timers) and ready [`list`](super::list)s.

use super::index::SlotIndex;
use crate::ids::{Offset, Tick, WallMs};

/// The index of the slot that holds a message's in-memory delivery state. It is reused after the
/// slot is freed.
pub(super) type SlotId = u32;
/// The id of an open consumer stream. It is reused after the stream closes.
pub(super) type StreamId = u32;
/// The id of an interned message key. It is reused once no pending message has that key.
pub(super) type KeyId = u32;

/// The null slot id, which ends a linked list.
pub(super) const NIL: SlotId = SlotId::MAX;
/// The placeholder stream id of a leased message whose consumer is disconnected.
pub(super) const DISCONNECTED: StreamId = StreamId::MAX;

/// The stream id of a message that is leased to a pull, and so to no stream.
pub(super) const PULLED: StreamId = StreamId::MAX - 1;
/// Number of per-message state entries (slots) in each separately allocated chunk.
const CHUNK_LEN: usize = 256;
/// Number of per-message state entries (slots) that stay allocated when a subscription has no
/// pending messages, so that a low-traffic queue does not allocate for every message.
const RETAINED_SLOTS: usize = 16;

/// The delivery state of a message that has been read from the log and is still pending.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum SlotState {
    /// The message is waiting to be dispatched to a consumer.
    Ready,
    /// The message is in a consumer's send queue. No attempt is counted and no ack timeout runs
    /// yet.
    Queued {
        stream: StreamId,
        /// A unique number for this entry in the send queue, which distinguishes it from earlier
        /// dispatches of the same message.
        ticket: u64,
    },
    /// The message is delivered and not acknowledged. The attempt times out at `until`.
    InFlight { stream: StreamId, until: Tick },
    /// The last attempt failed, and the message is redelivered at `until`.
    Delayed { until: Tick },
    /// The message is poison and blocks delivery until an ack, a policy change or a seek.
    Blocked { since: Tick },
    /// The message is poison and is being copied to the dead-letter topic. After a failed write,
    /// `retry` is the time of the next one.
    DeadLettering { retry: Option<Tick> },
}

impl SlotState {
    /// Returns whether the message is in a send queue or in flight.
    pub fn is_out(self) -> bool {
        matches!(self, SlotState::Queued { .. } | SlotState::InFlight { .. })
    }

    /// Returns when this state times out, if it has a timer.
    pub fn timer(self) -> Option<Tick> {
        match self {
            SlotState::InFlight { until, .. } | SlotState::Delayed { until } => Some(until),
            SlotState::DeadLettering { retry } => retry,
            SlotState::Ready | SlotState::Queued { .. } | SlotState::Blocked { .. } => None,
        }
    }
}

/// The discriminant of [`SlotState`], stored apart from its fields to keep slots small.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum StateTag {
    Ready,
    Queued,
    InFlight,
    Delayed,
    Blocked,
    DeadLettering,
}

/// The compact in-memory delivery state of a message that has been read from the log and is still
/// pending.
#[derive(Debug, Clone, Copy)]
pub(super) struct Slot {
    pub offset: Offset,
    /// The numeric field of the message's current [`SlotState`]: a send queue ticket, a deadline or
    /// a start time, depending on `tag`. [`u64::MAX`] means no deadline. A ready message has its
    /// [`ready_since`](Self::ready_since) here.
    when: u64,
    /// The previous slot in the intrusive list that holds this one: a timer list or, if the message
    /// has no timer, a list of messages waiting for dispatch.
    pub prev: SlotId,
    /// The next slot in the intrusive list that holds this one.
    pub next: SlotId,
    pub key: KeyId,
    /// Number of delivery attempts counted so far.
    pub attempts: u32,
    stream: StreamId,
    /// For an in-flight message, the milliseconds from its delivery to its lease expiry.
    pub held_ms: u32,
    /// Size of the message body in bytes.
    pub len: u32,
    tag: StateTag,
    /// Whether a consumer may have received the message since the last seek. If not, an ack for its
    /// offset is stale.
    pub was_dispatched: bool,
    /// Whether the message body is cached in memory.
    pub has_body: bool,
    /// Whether the message body was evicted from memory and a log read to reload it is queued or in
    /// progress.
    pub is_body_requested: bool,
}

impl Slot {
    pub fn state(&self) -> SlotState {
        let stream = self.stream;
        match self.tag {
            StateTag::Ready => SlotState::Ready,
            StateTag::Queued => SlotState::Queued { stream, ticket: self.when },
            StateTag::InFlight => SlotState::InFlight { stream, until: Tick(self.when) },
            StateTag::Delayed => SlotState::Delayed { until: Tick(self.when) },
            StateTag::Blocked => SlotState::Blocked { since: Tick(self.when) },
            StateTag::DeadLettering => SlotState::DeadLettering {
                retry: (self.when != u64::MAX).then_some(Tick(self.when)),
            },
        }
    }

    fn set_state(&mut self, state: SlotState) {
        let (tag, stream, when) = match state {
            SlotState::Ready => (StateTag::Ready, 0, 0),
            SlotState::Queued { stream, ticket } => (StateTag::Queued, stream, ticket),
            SlotState::InFlight { stream, until } => (StateTag::InFlight, stream, until.0),
            SlotState::Delayed { until } => (StateTag::Delayed, 0, until.0),
            SlotState::Blocked { since } => (StateTag::Blocked, 0, since.0),
            SlotState::DeadLettering { retry } => {
                (StateTag::DeadLettering, 0, retry.map_or(u64::MAX, |retry| retry.0))
            }
        };
        self.tag = tag;
        self.stream = stream;
        self.when = when;
    }

    pub fn is_ready(&self) -> bool {
        self.tag == StateTag::Ready
    }

    /// Returns when the message became ready, if it is ready and has been in another state before.
    pub fn ready_since(&self) -> Option<WallMs> {
        (self.is_ready() && self.when > 0).then_some(WallMs(self.when))
    }

    /// Sets [`ready_since`](Self::ready_since). The message must be ready.
    pub fn set_ready_since(&mut self, since: WallMs) {
        self.when = since.0;
    }
}

/// The number of tracked messages in each delivery state.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(super) struct SlotCounts {
    pub ready: u32,
    pub queued: u32,
    pub in_flight: u32,
    pub delayed: u32,
    pub blocked: u32,
    pub dead_lettering: u32,
}

impl SlotCounts {
    fn of(&mut self, tag: StateTag) -> &mut u32 {
        match tag {
            StateTag::Ready => &mut self.ready,
            StateTag::Queued => &mut self.queued,
            StateTag::InFlight => &mut self.in_flight,
            StateTag::Delayed => &mut self.delayed,
            StateTag::Blocked => &mut self.blocked,
            StateTag::DeadLettering => &mut self.dead_lettering,
        }
    }

    /// Returns whether any message is in a send queue or in flight.
    pub fn has_deliveries(&self) -> bool {
        self.queued + self.in_flight > 0
    }

    /// Returns the number of messages that are in a send queue, in flight, blocking as poison or
    /// being dead-lettered. These always count against the limit on unacknowledged messages.
    pub fn out(&self) -> u32 {
        self.queued + self.in_flight + self.blocked + self.dead_lettering
    }
}

/// A slab that holds the in-memory delivery state (slot) of each pending message of a subscription.
#[derive(Debug, Clone)]
pub(super) struct Slots {
    /// Slot storage. Every chunk except the last is full.
    chunks: Vec<Vec<Slot>>,
    /// Head of the free list, which is linked through `next`.
    unused: SlotId,
    index: SlotIndex,
    counts: SlotCounts,
    len: usize,
}

impl Default for Slots {
    fn default() -> Slots {
        Slots {
            chunks: Vec::new(),
            unused: NIL,
            index: SlotIndex::default(),
            counts: SlotCounts::default(),
            len: 0,
        }
    }
}

impl Slots {
    pub fn find(&self, offset: Offset) -> Option<SlotId> {
        self.index.get(offset)
    }

    pub fn get(&self, id: SlotId) -> &Slot {
        &self.chunks[id as usize / CHUNK_LEN][id as usize % CHUNK_LEN]
    }

    pub fn get_mut(&mut self, id: SlotId) -> &mut Slot {
        &mut self.chunks[id as usize / CHUNK_LEN][id as usize % CHUNK_LEN]
    }

    /// Returns the delivery state stored in slot `id`, or `None` if the slot's memory has been
    /// released.
    pub fn state_of(&self, id: SlotId) -> Option<SlotState> {
        Some(self.chunks.get(id as usize / CHUNK_LEN)?.get(id as usize % CHUNK_LEN)?.state())
    }

    pub fn len(&self) -> usize {
        self.len
    }

    pub fn counts(&self) -> SlotCounts {
        self.counts
    }

    /// Iterates over the pending messages in offset order.
    pub fn iter(&self) -> impl Iterator<Item = (SlotId, &Slot)> {
        self.index.iter().map(|id| (id, self.get(id)))
    }

    /// Stores the delivery state of a message that was just read from the log, as waiting for
    /// dispatch. There must be no entry for `offset` yet.
    pub fn insert(&mut self, offset: Offset, key: KeyId, attempts: u32, len: u32) -> SlotId {
        let slot = Slot {
            offset,
            key,
            attempts,
            len,
            was_dispatched: attempts > 0,
            has_body: true,
            ..UNUSED
        };
        let id = match self.unused {
            NIL => self.push(slot),
            id => {
                self.unused = self.get(id).next;
                *self.get_mut(id) = slot;
                id
            }
        };
        self.counts.ready += 1;
        self.len += 1;
        self.index.insert(offset, id);
        id
    }

    fn push(&mut self, slot: Slot) -> SlotId {
        if self.chunks.last().is_none_or(|last| last.len() == CHUNK_LEN) {
            // Most subscriptions need only one chunk, and a quiet one only one slot.
            self.chunks.reserve_exact(self.chunks.is_empty().into());
            self.chunks.push(Vec::with_capacity(1));
        }
        let before = (self.chunks.len() - 1) * CHUNK_LEN;
        let last = self.chunks.last_mut().expect("pushed above");
        last.push(slot);
        (before + last.len() - 1) as SlotId
    }

    /// Sets a message's delivery state and updates the per-state counts. The message must first be
    /// unlinked from any dispatch list or timer list.
    pub fn set(&mut self, id: SlotId, state: SlotState) {
        let slot = self.get_mut(id);
        slot.was_dispatched |= matches!(state, SlotState::Queued { .. });
        let old_tag = slot.tag;
        slot.set_state(state);
        let new_tag = slot.tag;
        *self.counts.of(old_tag) -= 1;
        *self.counts.of(new_tag) += 1;
    }

    /// Removes and returns a message's delivery state. The message must first be unlinked from any
    /// dispatch list or timer list.
    pub fn remove(&mut self, id: SlotId) -> Slot {
        let slot = *self.get(id);
        *self.counts.of(slot.tag) -= 1;
        self.len -= 1;
        self.index.remove(slot.offset);
        if self.len == 0 {
            // Release the memory left over from a burst.
            self.chunks.truncate(1);
            if let Some(first) = self.chunks.first_mut() {
                first.clear();
                first.shrink_to(RETAINED_SLOTS);
            }
            self.unused = NIL;
        } else {
            // Reset the slot, so that a stale send queue entry cannot match its old state.
            *self.get_mut(id) = Slot { next: self.unused, ..UNUSED };
            self.unused = id;
        }
        slot
    }
}

const UNUSED: Slot = Slot {
    offset: Offset(0),
    when: 0,
    prev: NIL,
    next: NIL,
    key: 0,
    attempts: 0,
    stream: 0,
    held_ms: 0,
    len: 0,
    tag: StateTag::Ready,
    was_dispatched: false,
    has_body: false,
    is_body_requested: false,
};

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_slot_is_small() {
        assert_eq!(size_of::<Slot>(), 48);
    }
}
