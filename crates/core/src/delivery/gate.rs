//! Dispatchers, which decide which ready message of a subscription is delivered next.
//!
//! [`InOrderDispatcher`] (`Exclusive`, `Failover`, `Shared`) delivers in offset order up to the
//! first blocked message. [`PerKeyDispatcher`] (`KeyShared`) delivers one message per key at a
//! time, so a stuck message holds up only its key. [`FairDispatcher`] replaces the in-order one in
//! a `Shared` subscription once its topic uses priorities or fairness keys.
//!
//! Invariant: a message is dispatched only while its body is cached.

use super::bodies::READ_LEN_MAX;
use super::fair::Fair;
use super::lanes::PerKey;
use super::list::List;
use super::members::{Members, Pick};
use super::slot::{KeyId, SlotId, Slots, StreamNo};
use super::stream::{Stream, Streams};
use crate::ids::{ConsumerId, Offset};
use crate::policy::SubscriptionType;
use crate::task::Task;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// A dispatcher's decision on what the engine should do next.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Next {
    /// Send this message to this consumer.
    Send(SlotId, ConsumerId),
    /// No consumer's filters match this message's key, so it must be skipped.
    Unmatched(SlotId),
    /// This message is next, but its evicted body must be read first; see [`Dispatcher::to_read`].
    Read(SlotId),
    /// No message can be dispatched now.
    Wait,
}

/// Orders the ready messages of a subscription for delivery.
#[derive(Debug, Clone)]
pub(super) enum Gate {
    InOrder(InOrder),
    PerKey(PerKey),
    Fair(Box<Fair>),
}

impl Gate {
    pub fn new(kind: SubscriptionType) -> Gate {
        match kind {
            SubscriptionType::KeyShared => Gate::PerKey(PerKey::default()),
            _ => Gate::InOrder(InOrder {
                kind,
                fresh: List::EMPTY,
                returned: BTreeMap::new(),
                due: BTreeMap::new(),
                blocked: BTreeSet::new(),
            }),
        }
    }

    /// Returns the id of `key`, or 0 for in-order dispatch, which ignores keys. The caller must
    /// then add a message with this key.
    pub fn key_id(&mut self, key: &Arc<str>) -> KeyId {
        match self {
            Gate::InOrder(_) => 0,
            Gate::PerKey(gate) => gate.key_id(key),
            Gate::Fair(gate) => gate.key_id(key),
        }
    }

    /// Returns the text of a key id, or an empty string for in-order dispatch, which ignores keys.
    pub fn key(&self, id: KeyId) -> Arc<str> {
        match self {
            Gate::InOrder(_) => Arc::from(""),
            Gate::PerKey(gate) => gate.key(id),
            Gate::Fair(gate) => gate.key(id),
        }
    }

    /// Adds a newly fetched message as ready for delivery.
    pub fn enter(&mut self, slots: &mut Slots, id: SlotId, task: Option<&Task>) {
        match self {
            Gate::InOrder(gate) => gate.fresh.insert(slots, id),
            Gate::PerKey(gate) => gate.enter(slots, id),
            Gate::Fair(gate) => gate.enter(slots, id, task),
        }
    }

    /// Makes a message ready again after a failed, released or delayed delivery.
    pub fn come_back(&mut self, slots: &mut Slots, id: SlotId, was_delayed: bool) {
        match self {
            Gate::InOrder(gate) => {
                let slot = slots.get(id);
                let is_read_first = was_delayed && !slot.has_body;
                let line = if is_read_first { &mut gate.due } else { &mut gate.returned };
                line.insert(slot.offset, id);
            }
            Gate::PerKey(gate) => gate.come_back(slots, id),
            Gate::Fair(gate) => gate.come_back(slots, id),
        }
    }

    /// Removes a message from the ready set, because it was dispatched, delayed or poisoned.
    pub fn take(&mut self, slots: &mut Slots, id: SlotId) {
        match self {
            Gate::InOrder(gate) => gate.remove_ready(slots, id),
            Gate::PerKey(gate) => gate.take(slots, id),
            Gate::Fair(gate) => gate.take(slots, id),
        }
    }

    /// Removes a message that the engine no longer tracks, whatever its state.
    pub fn leave(&mut self, slots: &mut Slots, id: SlotId) {
        match self {
            Gate::InOrder(gate) if slots.get(id).is_ready() => gate.remove_ready(slots, id),
            Gate::InOrder(gate) => {
                gate.blocked.remove(&slots.get(id).offset);
            }
            Gate::PerKey(gate) => gate.leave(slots, id),
            Gate::Fair(gate) => gate.leave(slots, id),
        }
    }

    /// Records whether the poison message at `offset` blocks the messages after it.
    pub fn set_blocked(&mut self, offset: Offset, is_blocked: bool) {
        // In `KeyShared`, any message that is not ready already holds up its key.
        if let Gate::InOrder(gate) = self {
            if is_blocked {
                gate.blocked.insert(offset);
            } else {
                gate.blocked.remove(&offset);
            }
        }
    }

    /// Makes a message eligible for dispatch after its evicted body was read again.
    pub fn body_came(&mut self, slots: &Slots, id: SlotId) {
        match self {
            Gate::InOrder(gate) => {
                let due = gate.due.remove_entry(&slots.get(id).offset);
                gate.returned.extend(due);
            }
            Gate::PerKey(gate) => gate.body_came(slots, id),
            Gate::Fair(_) => {}
        }
    }

    /// Returns the messages to refetch when the body of `id` is needed: `id` and, if predictable,
    /// those dispatched after it. Fair dispatch adds none while the body cache is full.
    pub fn to_read(&self, slots: &Slots, id: SlotId, is_full: bool) -> Vec<SlotId> {
        let gate = match self {
            Gate::InOrder(gate) => gate,
            Gate::Fair(gate) if !is_full => return gate.upcoming(slots, id),
            Gate::Fair(_) | Gate::PerKey(_) => return vec![id],
        };
        let offset = slots.get(id).offset;
        let line = if gate.due.contains_key(&offset) { &gate.due } else { &gate.returned };
        line.range(offset..).take(READ_LEN_MAX as usize).map(|(_, id)| *id).collect()
    }

    /// Reassigns keys after consumers joined, left or changed their filters.
    pub fn members_changed(&mut self, slots: &Slots) {
        if let Gate::PerKey(gate) = self {
            gate.disown(slots);
        }
    }

    /// Records whether a consumer stream can accept messages. A full or closed stream cannot.
    pub fn room_changed(&mut self, stream: StreamNo, has_room: bool) {
        if let Gate::PerKey(gate) = self {
            gate.room_changed(stream, has_room);
        }
    }

    /// Picks the next message and its consumer. The caller must act on the decision before calling
    /// again: dispatch the message, skip it, or request its body.
    pub fn next(&mut self, slots: &Slots, members: &mut Members, streams: &Streams) -> Next {
        match self {
            Gate::InOrder(gate) => gate.next(slots, members, streams),
            Gate::PerKey(gate) => gate.next(slots, members, streams),
            Gate::Fair(gate) => {
                let next = offer(gate.first(), SubscriptionType::Shared, slots, members, streams);
                if let Next::Send(id, _) = next {
                    gate.charge(slots, id);
                }
                next
            }
        }
    }

    /// Returns whether a message could be dispatched if the unacked window and the consumers had
    /// capacity.
    pub fn has_sendable(&self, slots: &Slots) -> bool {
        match self {
            Gate::InOrder(gate) => gate.first(slots).or(gate.first_due(slots)).is_some(),
            Gate::PerKey(gate) => gate.sendable() > 0,
            Gate::Fair(gate) => gate.first().is_some(),
        }
    }

    /// Returns whether dispatch could proceed right now, given space in the unacked window. If this
    /// stays true after a step, the engine has stalled.
    pub fn has_taker(&self, slots: &Slots, members: &Members, streams: &Streams) -> bool {
        let has_room = |c: ConsumerId| streams.of(c).is_some_and(Stream::has_room);
        match self {
            Gate::InOrder(gate) => {
                let can_go = gate.first(slots).is_some_and(|id| slots.get(id).has_body);
                let can_be_read =
                    || gate.first_due(slots).is_some_and(|id| !slots.get(id).is_wanted);
                (can_go || can_be_read()) && members.has_taker(gate.kind, has_room)
            }
            Gate::PerKey(gate) => gate.has_taker(slots),
            Gate::Fair(gate) => {
                gate.first().is_some_and(|id| !slots.get(id).is_wanted)
                    && members.has_taker(SubscriptionType::Shared, has_room)
            }
        }
    }

    /// Returns how urgently more messages should be read from the log. `KeyShared` wants more while
    /// a consumer with capacity has nothing to receive, or fewer than `enough` keys are
    /// deliverable.
    pub fn appetite(&self, enough: u32) -> Appetite {
        match self {
            Gate::InOrder(_) => Appetite::Some,
            Gate::PerKey(gate) => gate.appetite(enough),
            Gate::Fair(_) => Appetite::All,
        }
    }

    /// Returns the next ready message with the same key as `id` in a `KeyShared` subscription.
    pub fn follower(&self, slots: &Slots, id: SlotId) -> Option<SlotId> {
        match self {
            Gate::InOrder(_) | Gate::Fair(_) => None,
            Gate::PerKey(gate) => gate.follower(slots, id),
        }
    }

    /// Returns whether a ready message must wait for an earlier one with its key, or for its turn
    /// in fair scheduling.
    pub fn is_behind(&self, slots: &Slots, id: SlotId) -> bool {
        match self {
            Gate::InOrder(_) => false,
            Gate::PerKey(gate) => gate.is_behind(slots, id),
            Gate::Fair(gate) => gate.first() != Some(id),
        }
    }
}

/// How urgently a dispatcher needs more messages from the log.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Appetite {
    /// Enough messages are ready, so no fetch is needed.
    None,
    /// Fetch more messages if the body cache has space.
    Some,
    /// A consumer is idle, so fetch even if the body cache is full.
    Starving,
    /// Fetch as much as possible, because the newest message may have the highest priority.
    All,
}

/// Dispatches ready messages in offset order, up to the first blocked message.
#[derive(Debug, Clone)]
pub(super) struct InOrder {
    kind: SubscriptionType,
    /// Ready messages that have not been dispatched since they were fetched.
    fresh: List,
    /// Messages that are ready for redelivery.
    returned: BTreeMap<Offset, SlotId>,
    /// Messages whose redelivery delay has ended but whose bodies are evicted. They move to
    /// `returned` once read, so that other messages do not wait for that disk read.
    due: BTreeMap<Offset, SlotId>,
    blocked: BTreeSet<Offset>,
}

impl InOrder {
    fn first(&self, slots: &Slots) -> Option<SlotId> {
        let fresh = (!self.fresh.is_empty()).then_some(self.fresh.first);
        let first = match (fresh, self.returned.first_key_value()) {
            (Some(fresh), Some((offset, _))) if slots.get(fresh).offset < *offset => fresh,
            (_, Some((_, returned))) => *returned,
            (fresh, None) => fresh?,
        };
        self.may_pass(slots.get(first).offset).then_some(first)
    }

    /// Returns the evicted redelivery that would be next in offset order if its body were cached.
    fn first_due(&self, slots: &Slots) -> Option<SlotId> {
        let (offset, due) = self.due.first_key_value()?;
        let is_next = self.first(slots).is_none_or(|first| *offset < slots.get(first).offset);
        (is_next && self.may_pass(*offset)).then_some(*due)
    }

    /// Returns whether no blocked message is at or before `offset`.
    fn may_pass(&self, offset: Offset) -> bool {
        self.blocked.first().is_none_or(|blocked| offset < *blocked)
    }

    fn next(&self, slots: &Slots, members: &mut Members, streams: &Streams) -> Next {
        let has_room = |c: ConsumerId| streams.of(c).is_some_and(Stream::has_room);
        if let Some(due) = self.first_due(slots)
            && !slots.get(due).is_wanted
            && members.has_taker(self.kind, has_room)
        {
            return Next::Read(due);
        }
        offer(self.first(slots), self.kind, slots, members, streams)
    }

    fn remove_ready(&mut self, slots: &mut Slots, id: SlotId) {
        let offset = &slots.get(id).offset;
        if self.returned.remove(offset).or_else(|| self.due.remove(offset)).is_none() {
            self.fresh.remove(slots, id);
        }
    }
}

/// Picks a consumer for the message `first`, ignoring keys, or asks for its body if that is
/// evicted.
#[inline]
fn offer(
    first: Option<SlotId>,
    kind: SubscriptionType,
    slots: &Slots,
    members: &mut Members,
    streams: &Streams,
) -> Next {
    let Some(id) = first else { return Next::Wait };
    let has_room = |c: ConsumerId| streams.of(c).is_some_and(Stream::has_room);
    let slot = slots.get(id);
    if !slot.has_body {
        let is_due = !slot.is_wanted && members.has_taker(kind, has_room);
        return if is_due { Next::Read(id) } else { Next::Wait };
    }
    match members.pick(kind, "", has_room) {
        Pick::To(consumer) => Next::Send(id, consumer),
        Pick::Full(_) | Pick::NoMatch | Pick::NoConsumer => Next::Wait,
    }
}
