//! Dispatchers, which decide which ready message of a subscription is delivered next.
//!
//! [`InOrderDispatcher`] (`Exclusive`, `Failover`, `Shared`) delivers in offset order up to the
//! first message that stops its partition. [`PerKeyDispatcher`] (`KeyShared`) delivers one message
//! per key at a time, so a stuck message holds up only its key. [`FairDispatcher`] replaces the in-
//! order one in a `Shared` subscription once its topic uses priorities or fairness keys.
//!
//! Invariant: a message is dispatched only while its body is cached.

use super::bodies::READ_LEN_MAX;
use super::fair::{FairDispatcher, KeyLimit};
use super::list::SlotList;
use super::members::{ConsumerPick, ConsumerSet};
use super::per_key::PerKeyDispatcher;
use super::slot::{KeyId, NIL, SlotId, Slots, StreamId};
use super::stream::{ConsumerStream, ConsumerStreams};
use crate::ids::{ConsumerId, Offset};
use crate::policy::SubscriptionType;
use crate::task::TaskOptions;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// Returns the estimated memory of an interned `key` whose queue is a `Queue`.
pub(super) fn interned_bytes<Queue>(key: &str) -> usize {
    // The header of the key's allocation, and its entries in the dispatcher's maps.
    const OVERHEAD_BYTES: usize = 64;
    size_of::<Queue>() + OVERHEAD_BYTES + key.len()
}

/// A dispatcher's decision on what the engine should do next.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum DispatchDecision {
    /// Send this message to this consumer.
    Send(SlotId, ConsumerId),
    /// The message's key matches no attached consumer. It waits unless it is skipped.
    Unmatched(SlotId),
    /// The message is next in line, but its body was evicted from memory and must be reloaded
    /// first; see [`Dispatcher::to_read`].
    Read(SlotId),
    /// No message can be dispatched now.
    Wait,
}

/// The strategy that picks which of a subscription's deliverable messages is sent next.
#[derive(Debug, Clone)]
pub(super) enum Dispatcher {
    InOrder(InOrderDispatcher),
    PerKey(Box<PerKeyDispatcher>),
    Fair(Box<FairDispatcher>),
}

impl Dispatcher {
    pub fn new(kind: SubscriptionType) -> Dispatcher {
        match kind {
            SubscriptionType::KeyShared => Dispatcher::PerKey(Box::default()),
            _ => Dispatcher::InOrder(InOrderDispatcher {
                kind,
                has_sqs_order: false,
                fresh: SlotList::EMPTY,
                returned: BTreeMap::new(),
                due: BTreeMap::new(),
                blocked: BTreeSet::new(),
            }),
        }
    }

    /// Switches to SQS order, in which a failed message is requeued behind the waiting ones. SQS
    /// retries have no backoff, so a lone consumer would otherwise get only the failing message.
    pub fn use_sqs_order(&mut self, slots: &mut Slots, allows_overlap: bool) {
        match self {
            Dispatcher::InOrder(dispatcher) => dispatcher.use_sqs_order(slots),
            Dispatcher::PerKey(dispatcher) => dispatcher.use_sqs_order(slots, allows_overlap),
            Dispatcher::Fair(dispatcher) => dispatcher.use_sqs_order(),
        }
    }

    /// Returns whether this dispatcher reloads evicted bodies only for messages that were requeued.
    pub fn reloads_only_requeued(&self) -> bool {
        matches!(self, Dispatcher::InOrder(dispatcher) if !dispatcher.has_sqs_order)
    }

    /// Interns a message key and returns its id, or 0 for in-order dispatch, which ignores keys.
    /// The caller must then insert a message with this key, or the id is never freed.
    pub fn key_id(&mut self, key: &Arc<str>) -> KeyId {
        match self {
            Dispatcher::InOrder(_) => 0,
            Dispatcher::PerKey(dispatcher) => dispatcher.key_id(key),
            Dispatcher::Fair(dispatcher) => dispatcher.key_id(key),
        }
    }

    /// Returns the message key that was interned as `id`, or an empty string for in-order dispatch,
    /// which ignores keys.
    pub fn key(&self, id: KeyId) -> Arc<str> {
        match self {
            Dispatcher::InOrder(_) => Arc::from(""),
            Dispatcher::PerKey(dispatcher) => dispatcher.key(id),
            Dispatcher::Fair(dispatcher) => dispatcher.key(id),
        }
    }

    /// Returns the estimated memory of the interned keys.
    pub fn key_bytes(&self) -> usize {
        match self {
            Dispatcher::InOrder(_) => 0,
            Dispatcher::PerKey(dispatcher) => dispatcher.key_bytes(),
            Dispatcher::Fair(dispatcher) => dispatcher.key_bytes(),
        }
    }

    /// Adds a newly fetched message as ready for delivery.
    pub fn insert(&mut self, slots: &mut Slots, id: SlotId, task: Option<&TaskOptions>) {
        match self {
            Dispatcher::InOrder(dispatcher) if dispatcher.has_sqs_order => {
                dispatcher.fresh.insert_before(slots, id, NIL)
            }
            Dispatcher::InOrder(dispatcher) => dispatcher.fresh.insert(slots, id),
            Dispatcher::PerKey(dispatcher) => dispatcher.insert(slots, id),
            Dispatcher::Fair(dispatcher) => dispatcher.insert(slots, id, task),
        }
    }

    /// Makes a message eligible for dispatch again, after its delivery failed or was given back, or
    /// its redelivery delay ended.
    pub fn requeue(&mut self, slots: &mut Slots, id: SlotId, was_delayed: bool) {
        match self {
            Dispatcher::InOrder(dispatcher) if dispatcher.has_sqs_order => {
                dispatcher.fresh.insert_before(slots, id, NIL)
            }
            Dispatcher::InOrder(dispatcher) => {
                let slot = slots.get(id);
                let is_read_first =
                    was_delayed && !slot.has_body && dispatcher.kind == SubscriptionType::Shared;
                let ready =
                    if is_read_first { &mut dispatcher.due } else { &mut dispatcher.returned };
                ready.insert(slot.offset, id);
            }
            Dispatcher::PerKey(dispatcher) => dispatcher.requeue(slots, id),
            Dispatcher::Fair(dispatcher) => dispatcher.requeue(slots, id),
        }
    }

    /// Removes a message from those waiting for dispatch, because it was sent, must wait for a
    /// redelivery delay, or has exhausted its redeliveries.
    pub fn take(&mut self, slots: &mut Slots, id: SlotId) {
        match self {
            Dispatcher::InOrder(dispatcher) => dispatcher.remove_ready(slots, id),
            Dispatcher::PerKey(dispatcher) => dispatcher.take(slots, id),
            Dispatcher::Fair(dispatcher) => dispatcher.take(slots, id),
        }
    }

    /// Removes a message from the dispatcher for good, whatever its delivery state.
    pub fn remove(&mut self, slots: &mut Slots, id: SlotId) {
        match self {
            Dispatcher::InOrder(dispatcher) if slots.get(id).is_ready() => {
                dispatcher.remove_ready(slots, id)
            }
            Dispatcher::InOrder(dispatcher) => {
                dispatcher.blocked.remove(&slots.get(id).offset);
            }
            Dispatcher::PerKey(dispatcher) => dispatcher.remove(slots, id),
            Dispatcher::Fair(dispatcher) => dispatcher.remove(slots, id),
        }
    }

    /// Records whether the message at `offset` blocks the messages after it.
    pub fn set_blocked(&mut self, offset: Offset, is_blocked: bool) {
        // In `KeyShared`, any message that is not ready already holds up its key.
        if let Dispatcher::InOrder(dispatcher) = self {
            if is_blocked {
                dispatcher.blocked.insert(offset);
            } else {
                dispatcher.blocked.remove(&offset);
            }
        }
    }

    /// Makes a message eligible for dispatch after its evicted body was read again.
    pub fn on_body_loaded(&mut self, slots: &Slots, id: SlotId) {
        match self {
            Dispatcher::InOrder(dispatcher) => {
                let due = dispatcher.due.remove_entry(&slots.get(id).offset);
                dispatcher.returned.extend(due);
            }
            Dispatcher::PerKey(dispatcher) => dispatcher.on_body_loaded(slots, id),
            Dispatcher::Fair(_) => {}
        }
    }

    /// Returns the messages whose evicted bodies should be reloaded in one batch: `id` and, if
    /// predictable, those that will be dispatched after it. Fair dispatch returns only `id` while
    /// the body cache is full.
    pub fn to_read(&self, slots: &Slots, id: SlotId, is_full: bool) -> Vec<SlotId> {
        let dispatcher = match self {
            Dispatcher::InOrder(dispatcher) => dispatcher,
            Dispatcher::Fair(dispatcher) if !is_full => return dispatcher.upcoming(slots, id),
            Dispatcher::Fair(_) | Dispatcher::PerKey(_) => return vec![id],
        };
        if dispatcher.has_sqs_order {
            return listed_from(slots, id).take(READ_LEN_MAX as usize).collect();
        }
        let offset = slots.get(id).offset;
        let ready = if dispatcher.due.contains_key(&offset) {
            &dispatcher.due
        } else {
            &dispatcher.returned
        };
        ready.range(offset..).take(READ_LEN_MAX as usize).map(|(_, id)| *id).collect()
    }

    /// Gives the keys of a stream that has closed to the other consumers.
    pub fn stream_closed(&mut self, slots: &Slots, stream: StreamId) {
        if let Dispatcher::PerKey(dispatcher) = self {
            dispatcher.capacity_changed(stream, false);
            dispatcher.release_keys(slots, stream);
        }
    }

    /// Records that the message `id` has failed or must wait, and so holds up its key.
    pub fn mark_failed(&mut self, slots: &Slots, id: SlotId) {
        if let Dispatcher::PerKey(dispatcher) = self {
            dispatcher.mark_failed(slots.get(id).key);
        }
    }

    /// Records whether a consumer stream can accept messages. A full or closed stream cannot.
    pub fn capacity_changed(&mut self, stream: StreamId, has_capacity: bool) {
        if let Dispatcher::PerKey(dispatcher) = self {
            dispatcher.capacity_changed(stream, has_capacity);
        }
    }

    /// Picks the next message and its consumer. The caller must act on the decision before calling
    /// again: dispatch the message, skip it, or request its body.
    pub fn next(
        &mut self,
        slots: &Slots,
        members: &mut ConsumerSet,
        streams: &ConsumerStreams,
    ) -> DispatchDecision {
        match self {
            Dispatcher::InOrder(dispatcher) => dispatcher.next(slots, members, streams),
            Dispatcher::PerKey(dispatcher) => dispatcher.next(slots, members, streams),
            Dispatcher::Fair(dispatcher) => {
                let next =
                    offer(dispatcher.first(), SubscriptionType::Shared, slots, members, streams);
                if let DispatchDecision::Send(id, _) = next {
                    dispatcher.charge(slots, id);
                }
                next
            }
        }
    }

    /// Returns whether any message is eligible for dispatch, disregarding the limit on
    /// unacknowledged messages and whether consumers have capacity.
    pub fn has_sendable(&self, slots: &Slots) -> bool {
        match self {
            Dispatcher::InOrder(dispatcher) => {
                dispatcher.first(slots).or(dispatcher.first_due(slots)).is_some()
            }
            Dispatcher::PerKey(dispatcher) => dispatcher.sendable() > 0,
            Dispatcher::Fair(dispatcher) => dispatcher.first().is_some(),
        }
    }

    /// Returns whether a message is eligible for dispatch and a consumer can take it, disregarding
    /// the limit on unacknowledged messages. Used to detect a stalled subscription.
    pub fn can_dispatch(
        &self,
        slots: &Slots,
        members: &ConsumerSet,
        streams: &ConsumerStreams,
    ) -> bool {
        let has_capacity = |c: ConsumerId| streams.of(c).is_some_and(ConsumerStream::has_capacity);
        match self {
            Dispatcher::InOrder(dispatcher) => {
                let can_go = dispatcher.first(slots).is_some_and(|id| slots.get(id).has_body);
                let can_be_read = || {
                    dispatcher.first_due(slots).is_some_and(|id| !slots.get(id).is_body_requested)
                };
                (can_go || can_be_read())
                    && members.has_available_consumer(dispatcher.kind, has_capacity)
            }
            Dispatcher::PerKey(dispatcher) => dispatcher.can_dispatch(slots),
            Dispatcher::Fair(dispatcher) => {
                dispatcher.first().is_some_and(|id| !slots.get(id).is_body_requested)
                    && members.has_available_consumer(SubscriptionType::Shared, has_capacity)
            }
        }
    }

    /// Returns how urgently more messages should be read from the log. `KeyShared` wants more while
    /// a consumer with capacity has nothing to receive, or fewer than `enough` keys are
    /// deliverable.
    pub fn fetch_demand(&self, enough: u32) -> FetchDemand {
        match self {
            Dispatcher::InOrder(_) => FetchDemand::Some,
            Dispatcher::PerKey(dispatcher) => dispatcher.fetch_demand(enough),
            Dispatcher::Fair(_) => FetchDemand::All,
        }
    }

    /// Returns the next undelivered message with the same key as the message `id`. Returns `None`
    /// unless the subscription is `KeyShared`.
    pub fn follower(&self, slots: &Slots, id: SlotId) -> Option<SlotId> {
        match self {
            Dispatcher::InOrder(_) | Dispatcher::Fair(_) => None,
            Dispatcher::PerKey(dispatcher) => dispatcher.follower(slots, id),
        }
    }

    /// Returns whether a message with the same routing key between `earlier` and `later` was
    /// dispatched separately. A batch must then end at `earlier`.
    pub fn has_out_between(&self, slots: &Slots, earlier: SlotId, later: SlotId) -> bool {
        match self {
            Dispatcher::InOrder(_) | Dispatcher::Fair(_) => false,
            Dispatcher::PerKey(dispatcher) => dispatcher.has_out_between(slots, earlier, later),
        }
    }

    /// Records that a message ends the latest batch delivered for its routing key.
    /// [`next`](Self::next) does so for the message that it picks.
    pub fn mark_sent(&mut self, slots: &Slots, id: SlotId) {
        if let Dispatcher::PerKey(dispatcher) = self {
            dispatcher.mark_sent(slots, id);
        }
    }

    /// Returns whether a requeued message may be leased again to the client that last had it,
    /// without violating its key's ordering or concurrency limit.
    pub fn may_revive(&self, slots: &Slots, id: SlotId) -> bool {
        match self {
            Dispatcher::InOrder(_) => true,
            Dispatcher::PerKey(dispatcher) => dispatcher.may_revive(slots, id),
            Dispatcher::Fair(dispatcher) => {
                !matches!(dispatcher.limit(slots.get(id).key), Some(KeyLimit::Concurrency { .. }))
            }
        }
    }

    /// Returns whether an undelivered message is not next in line: an earlier message has the same
    /// key, or fair scheduling picks another message first.
    pub fn is_behind(&self, slots: &Slots, id: SlotId) -> bool {
        match self {
            Dispatcher::InOrder(_) => false,
            Dispatcher::PerKey(dispatcher) => dispatcher.is_behind(slots, id),
            Dispatcher::Fair(dispatcher) => dispatcher.first() != Some(id),
        }
    }
}

/// How urgently a dispatcher needs more messages from the log.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum FetchDemand {
    /// Enough messages are waiting for dispatch, so no log read is needed.
    None,
    /// Read more messages from the log, unless the cache of message bodies is full.
    Some,
    /// A consumer has nothing to receive, so read from the log even if the cache of message bodies
    /// is full.
    Starving,
    /// Read as much of the log as possible, because the newest message may have the highest
    /// priority.
    All,
}

/// Dispatches messages in offset order, and stops at the first poison message that blocks the
/// subscription.
#[derive(Debug, Clone)]
pub(super) struct InOrderDispatcher {
    kind: SubscriptionType,
    /// Whether messages are redelivered in SQS order. The list `fresh` then has all ready messages,
    /// including requeued ones, in the order in which they became ready.
    has_sqs_order: bool,
    /// Messages that have been read from the log and wait for their first dispatch.
    fresh: SlotList,
    /// Messages that are ready for redelivery.
    returned: BTreeMap<Offset, SlotId>,
    /// Messages whose redelivery delay has ended but whose bodies are evicted. They move to
    /// `returned` once read, so that other messages of a `Shared` subscription do not wait for that
    /// disk read.
    due: BTreeMap<Offset, SlotId>,
    blocked: BTreeSet<Offset>,
}

impl InOrderDispatcher {
    fn use_sqs_order(&mut self, slots: &mut Slots) {
        // Only a `Shared` subscription can use SQS order. The other types guarantee offset order.
        if self.has_sqs_order || self.kind != SubscriptionType::Shared {
            return;
        }
        self.has_sqs_order = true;
        self.returned.append(&mut self.due);
        let first_fresh = self.fresh.first;
        for id in std::mem::take(&mut self.returned).into_values() {
            self.fresh.insert_before(slots, id, first_fresh);
        }
    }

    fn first(&self, slots: &Slots) -> Option<SlotId> {
        let fresh = (!self.fresh.is_empty()).then_some(self.fresh.first);
        if self.has_sqs_order {
            return listed_from(slots, fresh?).find(|id| self.may_pass(slots.get(*id).offset));
        }
        let first = match (fresh, self.returned.first_key_value()) {
            (Some(fresh), Some((offset, _))) if slots.get(fresh).offset < *offset => fresh,
            (_, Some((_, returned))) => *returned,
            (fresh, None) => fresh?,
        };
        self.may_pass(slots.get(first).offset).then_some(first)
    }

    /// Returns the message due for redelivery that would be dispatched next if its body had not
    /// been evicted from memory.
    fn first_due(&self, slots: &Slots) -> Option<SlotId> {
        let (offset, due) = self.due.first_key_value()?;
        let is_next = self.first(slots).is_none_or(|first| *offset < slots.get(first).offset);
        (is_next && self.may_pass(*offset)).then_some(*due)
    }

    /// Returns whether the message at `offset` precedes every message that blocks the subscription.
    fn may_pass(&self, offset: Offset) -> bool {
        self.blocked.first().is_none_or(|blocked| offset < *blocked)
    }

    fn next(
        &self,
        slots: &Slots,
        members: &mut ConsumerSet,
        streams: &ConsumerStreams,
    ) -> DispatchDecision {
        let has_capacity = |c: ConsumerId| streams.of(c).is_some_and(ConsumerStream::has_capacity);
        if let Some(due) = self.first_due(slots)
            && !slots.get(due).is_body_requested
            && members.has_available_consumer(self.kind, has_capacity)
        {
            return DispatchDecision::Read(due);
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

/// Returns `first` and the slots after it in its list.
fn listed_from(slots: &Slots, first: SlotId) -> impl Iterator<Item = SlotId> {
    std::iter::successors(Some(first), |id| Some(slots.get(*id).next).filter(|next| *next != NIL))
}

/// Decides what to do with the next message, `first`: send it to a consumer chosen without regard
/// to its key, reload its evicted body, or wait.
#[inline]
fn offer(
    first: Option<SlotId>,
    kind: SubscriptionType,
    slots: &Slots,
    members: &mut ConsumerSet,
    streams: &ConsumerStreams,
) -> DispatchDecision {
    let Some(id) = first else { return DispatchDecision::Wait };
    let has_capacity = |c: ConsumerId| streams.of(c).is_some_and(ConsumerStream::has_capacity);
    let slot = slots.get(id);
    if !slot.has_body {
        let is_due = !slot.is_body_requested && members.has_available_consumer(kind, has_capacity);
        return if is_due { DispatchDecision::Read(id) } else { DispatchDecision::Wait };
    }
    match members.pick(kind, "", has_capacity) {
        ConsumerPick::To(consumer) => DispatchDecision::Send(id, consumer),
        ConsumerPick::Full(_) | ConsumerPick::NoMatch | ConsumerPick::NoConsumer => {
            DispatchDecision::Wait
        }
    }
}
