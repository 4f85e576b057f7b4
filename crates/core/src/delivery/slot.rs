//! The messages that are fetched and not finished: one slot each, with its state.
//!
//! ```text
//!            picked            drained           failed
//!   ready ──────────▶ queued ──────────▶ in flight ──────────▶ delayed ──▶ ready
//!     ▲                 │                    │    │ exhausted
//!     └── stream gone ──┴────────────────────┘    ├──▶ blocked
//!                                                 └──▶ dead-lettering
//! ```
//!
//! Who moves a slot is decided elsewhere; here the counts follow.
//!
//! A slot is small (see the test), because a subscription may hold a million: slots lie in chunks
//! and are found by [`Index`](super::index::Index); those of one moment of the
//! [`timers`](super::timers), or of one [`list`](super::list), are linked through the slots
//! themselves.
//!
//! Law: the counts add up to the slots.

use super::index::Index;
use crate::ids::{Offset, Tick};
use crate::prefetch::Lines;

/// A slot's number. It is given again once the slot is gone.
pub(super) type SlotId = u32;
/// An open stream's number. It is given again once the stream is gone.
pub(super) type StreamNo = u32;
/// A key's number, where the gate has keys. It is given again once no message of the key is held.
pub(super) type KeyId = u32;

/// No slot.
pub(super) const NIL: SlotId = SlotId::MAX;
/// The stream of a lease whose holder has none.
pub(super) const AWAY: StreamNo = StreamNo::MAX;
/// Slots of one chunk.
const CHUNK_LEN: usize = 256;
/// Slots for which room is kept while there are none: a queue of few messages takes and frees nothing for each.
const KEEP: usize = 16;

/// What is happening to a message.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum State {
    /// May go out as soon as gate, window and a consumer allow it.
    Ready,
    /// In a stream's queue; the connection has not taken it: no attempt, no timer.
    Queued {
        stream: StreamNo,
        /// Which placing in a queue this is: tells it from earlier ones of the same slot.
        ticket: u64,
    },
    /// With a client; fails at `until`.
    InFlight { stream: StreamNo, until: Tick },
    /// Failed, and comes again at `until`.
    Delayed { until: Tick },
    /// Poison: waits for an ack, another policy or a seek.
    Blocked { since: Tick },
    /// Poison: the copy is being written, or waits until `retry` for another try.
    DeadLettering { retry: Option<Tick> },
}

impl State {
    /// Whether a consumer has the message, or is about to.
    pub fn is_out(self) -> bool {
        matches!(self, State::Queued { .. } | State::InFlight { .. })
    }

    /// When this state ends by itself.
    pub fn timer(self) -> Option<Tick> {
        match self {
            State::InFlight { until, .. } | State::Delayed { until } => Some(until),
            State::DeadLettering { retry } => retry,
            State::Ready | State::Queued { .. } | State::Blocked { .. } => None,
        }
    }
}

/// [`State`] without its fields.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Tag {
    Ready,
    Queued,
    InFlight,
    Delayed,
    Blocked,
    DeadLettering,
}

/// A message that is fetched and not finished.
#[derive(Debug, Clone, Copy)]
pub(super) struct Slot {
    pub offset: Offset,
    /// Ticket, end, or begin of the state. [`u64::MAX`] is no end.
    when: u64,
    /// Neighbours among the slots with the same timer; without a timer, in a list of the gate.
    pub prev: SlotId,
    pub next: SlotId,
    pub key: KeyId,
    /// Deliveries that count.
    pub attempts: u32,
    stream: StreamNo,
    /// In flight: how long the client may hold it, from its delivery to its timer.
    pub held_ms: u32,
    /// Bytes of the body.
    pub len: u32,
    tag: Tag,
    /// Whether a consumer may have seen it since the last seek: only then an ack means it.
    pub is_known: bool,
    /// Whether the driver has the body.
    pub has_body: bool,
    /// Whether the body is to be read again, or is being read.
    pub is_wanted: bool,
}

impl Slot {
    pub fn state(&self) -> State {
        let stream = self.stream;
        match self.tag {
            Tag::Ready => State::Ready,
            Tag::Queued => State::Queued { stream, ticket: self.when },
            Tag::InFlight => State::InFlight { stream, until: Tick(self.when) },
            Tag::Delayed => State::Delayed { until: Tick(self.when) },
            Tag::Blocked => State::Blocked { since: Tick(self.when) },
            Tag::DeadLettering => {
                State::DeadLettering { retry: (self.when != u64::MAX).then_some(Tick(self.when)) }
            }
        }
    }

    fn set_state(&mut self, state: State) {
        let (tag, stream, when) = match state {
            State::Ready => (Tag::Ready, 0, 0),
            State::Queued { stream, ticket } => (Tag::Queued, stream, ticket),
            State::InFlight { stream, until } => (Tag::InFlight, stream, until.0),
            State::Delayed { until } => (Tag::Delayed, 0, until.0),
            State::Blocked { since } => (Tag::Blocked, 0, since.0),
            State::DeadLettering { retry } => {
                (Tag::DeadLettering, 0, retry.map_or(u64::MAX, |retry| retry.0))
            }
        };
        (self.tag, self.stream, self.when) = (tag, stream, when);
    }

    pub fn is_ready(&self) -> bool {
        self.tag == Tag::Ready
    }
}

/// How many slots are in which state.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(super) struct Counts {
    pub ready: u32,
    pub queued: u32,
    pub in_flight: u32,
    pub delayed: u32,
    pub blocked: u32,
    pub dead_lettering: u32,
}

impl Counts {
    fn of(&mut self, tag: Tag) -> &mut u32 {
        match tag {
            Tag::Ready => &mut self.ready,
            Tag::Queued => &mut self.queued,
            Tag::InFlight => &mut self.in_flight,
            Tag::Delayed => &mut self.delayed,
            Tag::Blocked => &mut self.blocked,
            Tag::DeadLettering => &mut self.dead_lettering,
        }
    }

    /// How many are with consumers, or poison: those always take places of the window.
    pub fn out(&self) -> u32 {
        self.queued + self.in_flight + self.blocked + self.dead_lettering
    }
}

/// All slots of a subscription.
#[derive(Debug, Clone)]
pub(super) struct Slots {
    /// All are full but the last one, which grows.
    chunks: Vec<Vec<Slot>>,
    /// First of the unused slots, which are linked by `next`.
    unused: SlotId,
    index: Index,
    counts: Counts,
    len: usize,
}

impl Default for Slots {
    fn default() -> Slots {
        Slots {
            chunks: Vec::new(),
            unused: NIL,
            index: Index::default(),
            counts: Counts::default(),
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

    /// The state of what may be gone.
    pub fn state_of(&self, id: SlotId) -> Option<State> {
        Some(self.chunks.get(id as usize / CHUNK_LEN)?.get(id as usize % CHUNK_LEN)?.state())
    }

    pub fn len(&self) -> usize {
        self.len
    }

    pub fn lines(&self) -> [Lines; 2] {
        [Lines::list(&self.chunks), self.chunks.first().map(Lines::list).unwrap_or_default()]
    }

    pub fn counts(&self) -> Counts {
        self.counts
    }

    /// The slots in offset order.
    pub fn iter(&self) -> impl Iterator<Item = (SlotId, &Slot)> {
        self.index.iter().map(|id| (id, self.get(id)))
    }

    /// Takes in a fetched message as ready. There must be no slot of this offset.
    pub fn insert(&mut self, offset: Offset, key: KeyId, attempts: u32, len: u32) -> SlotId {
        let slot =
            Slot { offset, key, attempts, len, is_known: attempts > 0, has_body: true, ..UNUSED };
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
            // Most subscriptions need one.
            self.chunks.reserve_exact(self.chunks.is_empty().into());
            self.chunks.push(Vec::new());
        }
        let before = (self.chunks.len() - 1) * CHUNK_LEN;
        let last = self.chunks.last_mut().expect("pushed above");
        last.push(slot);
        (before + last.len() - 1) as SlotId
    }

    /// Puts a slot into another state. It must be in no list and have no timer.
    pub fn set(&mut self, id: SlotId, state: State) {
        let slot = self.get_mut(id);
        slot.is_known |= matches!(state, State::Queued { .. });
        let old_tag = slot.tag;
        slot.set_state(state);
        let new_tag = slot.tag;
        *self.counts.of(old_tag) -= 1;
        *self.counts.of(new_tag) += 1;
    }

    /// Takes a slot out. It must be in no list and have no timer.
    pub fn remove(&mut self, id: SlotId) -> Slot {
        let slot = *self.get(id);
        *self.counts.of(slot.tag) -= 1;
        self.len -= 1;
        self.index.remove(slot.offset);
        if self.len == 0 {
            // A peak is over: its memory goes back.
            self.chunks.truncate(1);
            if let Some(first) = self.chunks.first_mut() {
                first.clear();
                first.shrink_to(KEEP);
            }
            self.unused = NIL;
        } else {
            // A queue that still names this slot must not take it for what it was.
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
    tag: Tag::Ready,
    is_known: false,
    has_body: false,
    is_wanted: false,
};

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_slot_is_small() {
        assert_eq!(size_of::<Slot>(), 48);
    }
}
