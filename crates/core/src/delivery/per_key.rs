//! The dispatcher for `KeyShared` subscriptions, with one queue for each key that has messages.
//!
//! A key's *head* is its oldest ready message, provided that none of its messages is in flight,
//! delayed or poisoned. Each head is assigned to the stream of the consumer that owns the key, and
//! is reassigned only when that consumer leaves, or a new one may take the key over. The oldest
//! head among the streams with capacity is dispatched next, at a cost logarithmic in the number of
//! consumers.
//!
//! Invariant: a key's messages are dispatched in offset order, and those in flight belong to one
//! delivery. That is one message, or the batch of one [pull](super::PullDemand::batches_keys).
//!
//! An SQS FIFO queue differs in two ways. Heads (each key's next message) are dispatched in the
//! order in which they became heads. On request, a failed message can be redelivered while later
//! messages of its batch are in flight.

use super::bodies::READ_LEN_MAX;
use super::dispatcher::{DispatchDecision, FetchDemand, interned_bytes};
use super::fifo_groups::{FifoGroups, KeyTurn};
use super::key_index::KeyIndex;
use super::list::SlotList;
use super::members::{ConsumerPick, ConsumerSet};
use super::owners::KeySelection;
use super::slot::{KeyId, NIL, SlotId, Slots, StreamId};
use super::stream::ConsumerStreams;
use crate::ids::Offset;
use crate::policy::SubscriptionType;
use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::hash::{DefaultHasher, Hasher};
use std::sync::Arc;

/// Dispatches one message per key at a time, to the consumer that owns the key.
#[derive(Debug, Clone, Default)]
pub(super) struct PerKeyDispatcher {
    /// Maps a key's hash to its queue, because hashes compare faster than strings. Collisions are
    /// chained through [`KeyQueue::next_same_hash`].
    key_ids: BTreeMap<u64, KeyId>,
    queues: Vec<KeyQueue>,
    unused: Vec<KeyId>,
    /// The estimated memory of the keys in use.
    key_bytes: usize,
    /// Keys whose next message has not been assigned to a consumer yet. May contain stale entries.
    unassigned: VecDeque<KeyId>,
    unassigned_len: usize,
    /// The messages assigned to each consumer stream, indexed by stream id.
    owners: Vec<KeyOwner>,
    /// Number of keys whose next message is assigned to a consumer stream.
    owned_len: usize,
    /// For each consumer stream that can accept a message, the position in the dispatch order of
    /// the first message assigned to it. The first entry is dispatched next.
    front: BTreeMap<KeyTurn, StreamId>,
    /// Number of consumer streams that have capacity.
    owners_with_capacity: usize,
    /// Number of keys whose next message waits for its evicted body to be read.
    reading_len: u32,
    /// The state of the message groups, if the subscription is an SQS FIFO queue.
    fifo_groups: Option<Box<FifoGroups>>,
    /// The [stuck](super::left) keys that have ready messages.
    stuck: BTreeSet<KeyId>,
    /// The sum of the keys' [`KeyQueue::stuck_len`].
    stuck_len: u32,
    /// Set for a while after a consumer has joined.
    index: Option<Box<KeyIndex>>,
}

/// The dispatch state of one consumer in a `KeyShared` subscription: the next message of each key
/// that it owns, and whether it can accept a message.
#[derive(Debug, Clone, Default)]
struct KeyOwner {
    heads: BTreeMap<KeyTurn, KeyId>,
    has_capacity: bool,
}

impl KeyOwner {
    /// Returns the position in the dispatch order of the stream's first assigned message, if the
    /// stream has capacity.
    fn front(&self) -> Option<KeyTurn> {
        let (turn, _) = self.heads.first_key_value()?;
        self.has_capacity.then_some(*turn)
    }
}

#[derive(Debug, Clone)]
struct KeyQueue {
    key: Arc<str>,
    hash: u64,
    /// The next queue in the hash collision chain.
    next_same_hash: Option<KeyId>,
    ready: SlotList,
    ready_len: u32,
    /// The number of ready messages if the key is stuck, and otherwise 0.
    stuck_len: u32,
    /// Whether the message that the key is waiting for has failed or was postponed.
    has_failed: bool,
    /// Number of this key's messages that are dispatched, waiting for redelivery or poison. While
    /// it is not 0, no other message with the key is dispatched, except for an SQS redelivery.
    out: u32,
    head: SlotId,
    head_state: HeadState,
    /// The offset after the last message of the key's latest delivery, or 0 if that is unknown.
    sent_end: Offset,
}

/// The dispatch state of the next message of a key.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum HeadState {
    /// The key has no message that may be dispatched.
    None,
    Unassigned,
    Owned(StreamId),
    /// No connected consumer can receive the key's next message.
    Unowned,
    /// The key's next message cannot be sent until its evicted body has been reloaded from the log.
    Reading,
}

impl PerKeyDispatcher {
    pub fn use_sqs_order(&mut self, slots: &Slots, allows_overlap: bool) {
        let groups = self.fifo_groups.get_or_insert_with(|| Box::new(FifoGroups::of(slots)));
        if groups.allows_overlap == allows_overlap {
            return;
        }
        groups.allows_overlap = allows_overlap;
        for (_, slot) in slots.iter() {
            self.refresh(slots, slot.key);
        }
    }

    /// Returns to offset order. No message may be ready.
    pub fn end_sqs_order(&mut self) {
        self.fifo_groups = None;
    }

    fn set_out(&mut self, slots: &Slots, id: SlotId, is_out: bool) {
        if let Some(groups) = &mut self.fifo_groups {
            groups.set_out(slots.get(id), is_out);
        }
    }

    /// Returns the id of `key`, if it has messages.
    pub fn find(&self, key: &str) -> Option<KeyId> {
        self.find_from(self.key_ids.get(&hash(key)).copied(), key)
    }

    fn find_from(&self, first: Option<KeyId>, key: &str) -> Option<KeyId> {
        std::iter::successors(first, |id| self.queues[*id as usize].next_same_hash)
            .find(|id| *self.queues[*id as usize].key == *key)
    }

    pub fn key_id(&mut self, key: &Arc<str>) -> KeyId {
        let hash = hash(key);
        let first = self.key_ids.get(&hash).copied();
        if let Some(id) = self.find_from(first, key) {
            return id;
        }
        let queue = KeyQueue {
            key: key.clone(),
            hash,
            next_same_hash: first,
            ready: SlotList::EMPTY,
            ready_len: 0,
            stuck_len: 0,
            has_failed: false,
            out: 0,
            head: NIL,
            head_state: HeadState::None,
            sent_end: Offset(0),
        };
        let id = match self.unused.pop() {
            Some(id) => {
                self.queues[id as usize] = queue;
                id
            }
            None => {
                self.queues.push(queue);
                (self.queues.len() - 1) as KeyId
            }
        };
        self.key_ids.insert(hash, id);
        self.key_bytes += interned_bytes::<KeyQueue>(key);
        self.index.take_if(|index| !index.add(key, id));
        id
    }

    /// Frees the queue of a key that has no messages left.
    fn close(&mut self, id: KeyId) {
        let KeyQueue { hash, next_same_hash: chained, .. } = self.queues[id as usize];
        if let Entry::Occupied(mut first) = self.key_ids.entry(hash) {
            if *first.get() != id {
                let mut before = *first.get();
                while let Some(next) =
                    self.queues[before as usize].next_same_hash.filter(|next| *next != id)
                {
                    before = next;
                }
                self.queues[before as usize].next_same_hash = chained;
            } else if let Some(chained) = chained {
                first.insert(chained);
            } else {
                first.remove();
            }
        }
        let key = std::mem::take(&mut self.queues[id as usize].key);
        self.key_bytes -= interned_bytes::<KeyQueue>(&key);
        self.unused.push(id);
        if self.key_ids.is_empty() {
            self.index = None;
        } else if let Some(index) = &mut self.index {
            index.remove(&key, id);
        }
    }

    pub fn key_bytes(&self) -> usize {
        self.key_bytes
    }

    pub fn key(&self, id: KeyId) -> Arc<str> {
        self.queues[id as usize].key.clone()
    }

    pub fn insert(&mut self, slots: &mut Slots, id: SlotId) {
        let key = slots.get(id).key;
        let queue = &mut self.queues[key as usize];
        queue.ready.insert(slots, id);
        queue.ready_len += 1;
        self.refresh(slots, key);
    }

    pub fn requeue(&mut self, slots: &mut Slots, id: SlotId) {
        self.set_out(slots, id, false);
        let key = slots.get(id).key;
        let queue = &mut self.queues[key as usize];
        queue.out -= 1;
        queue.ready.insert(slots, id);
        queue.ready_len += 1;
        self.refresh(slots, key);
    }

    pub fn take(&mut self, slots: &mut Slots, id: SlotId) {
        self.set_out(slots, id, true);
        let key = slots.get(id).key;
        let queue = &mut self.queues[key as usize];
        queue.ready.remove(slots, id);
        queue.ready_len -= 1;
        queue.out += 1;
        self.refresh(slots, key);
    }

    pub fn remove(&mut self, slots: &mut Slots, id: SlotId) {
        self.set_out(slots, id, false);
        let slot = slots.get(id);
        let key = slot.key;
        let is_ready = slot.is_ready();
        let queue = &mut self.queues[key as usize];
        if is_ready {
            queue.ready.remove(slots, id);
            queue.ready_len -= 1;
        } else {
            queue.out -= 1;
        }
        queue.has_failed &= queue.out > 0;
        self.refresh(slots, key);
        let queue = &self.queues[key as usize];
        if queue.ready.is_empty() && queue.out == 0 {
            self.close(key);
        }
    }

    pub fn on_body_loaded(&mut self, slots: &Slots, id: SlotId) {
        let key = slots.get(id).key;
        let queue = &self.queues[key as usize];
        if queue.head == id && queue.head_state == HeadState::Reading {
            self.set_head_state(slots, key, HeadState::Unassigned);
        }
    }

    /// Discards the assignment of the keys that a stream owns, so that it is computed again.
    pub fn release_keys(&mut self, slots: &Slots, stream: StreamId) {
        if let Some(owner) = self.owners.get(stream as usize) {
            self.reassign(slots, owner.heads.values().copied().collect());
        }
    }

    /// Discards the assignment of the selected keys, which a new consumer may own.
    pub fn reassign_keys<'a>(
        &mut self,
        slots: &Slots,
        selections: impl FnOnce() -> Vec<KeySelection<'a>>,
    ) {
        if self.owned_len == 0 && self.stuck.is_empty() {
            return;
        }
        let index = self.index.get_or_insert_with(|| {
            let queues = self.queues.iter().zip(0..);
            let used = queues.filter(|(queue, _)| queue.ready_len + queue.out > 0);
            Box::new(KeyIndex::of(used.map(|(queue, id)| (Arc::clone(&queue.key), id))))
        });
        let mut keys = Vec::new();
        for selection in selections() {
            index.select(&selection, &mut keys);
        }
        self.reassign(slots, keys);
    }

    /// Looks again for the owners of the keys that have none.
    pub fn reassign_unowned(&mut self, slots: &Slots) {
        let unowned = self.stuck.iter().copied().filter(|key| self.is_unowned(*key));
        self.reassign(slots, unowned.collect());
    }

    fn reassign(&mut self, slots: &Slots, mut keys: Vec<KeyId>) {
        let queue = |key: &KeyId| &self.queues[*key as usize];
        keys.retain(|key| {
            matches!(queue(key).head_state, HeadState::Owned(_) | HeadState::Unowned)
        });
        keys.sort_unstable_by_key(|key| slots.get(queue(key).head).offset);
        keys.dedup();
        for key in keys {
            self.set_head_state(slots, key, HeadState::Unassigned);
            self.count_stuck(key);
        }
    }

    pub fn next(
        &mut self,
        slots: &Slots,
        members: &mut ConsumerSet,
        streams: &ConsumerStreams,
    ) -> DispatchDecision {
        while let Some(key) = self.unassigned.pop_front() {
            let queue = &self.queues[key as usize];
            // Skip stale queue entries.
            if queue.head_state != HeadState::Unassigned {
                continue;
            }
            let head = queue.head;
            let pick = members.pick(SubscriptionType::KeyShared, &queue.key, |_| true);
            let state = match pick {
                ConsumerPick::To(owner) | ConsumerPick::Full(owner) => {
                    streams.number(owner).map_or(HeadState::Unowned, HeadState::Owned)
                }
                ConsumerPick::NoMatch | ConsumerPick::NoConsumer => HeadState::Unowned,
            };
            self.set_head_state(slots, key, state);
            self.count_stuck(key);
            if pick == ConsumerPick::NoMatch {
                return DispatchDecision::Unmatched(head);
            }
        }
        let Some((key, number)) = self.first() else { return DispatchDecision::Wait };
        let Some(stream) = streams.get(number) else { return DispatchDecision::Wait };
        let queue = &mut self.queues[key as usize];
        let head = queue.head;
        let slot = slots.get(head);
        if slot.has_body {
            queue.sent_end = slot.offset.next();
            return DispatchDecision::Send(head, stream.consumer);
        }
        if self.reading_len >= READ_LEN_MAX {
            return DispatchDecision::Wait;
        }
        self.set_head_state(slots, key, HeadState::Reading);
        DispatchDecision::Read(head)
    }

    /// Returns the message that is dispatched next, among those that are assigned to a consumer.
    pub fn first_head(&self) -> Option<SlotId> {
        self.first().map(|(key, _)| self.queues[key as usize].head)
    }

    /// Returns the key to dispatch next and the stream that owns it.
    fn first(&self) -> Option<(KeyId, StreamId)> {
        let (turn, number) = self.front.first_key_value()?;
        Some((self.owners[*number as usize].heads[turn], *number))
    }

    /// Returns the number of keys that have a message eligible for dispatch, disregarding the limit
    /// on unacknowledged messages and whether consumers have capacity.
    pub fn sendable(&self) -> usize {
        self.owned_len + self.unassigned_len
    }

    /// Returns whether `key` is among those that [`sendable`](Self::sendable) counts.
    pub fn is_sendable(&self, key: KeyId) -> bool {
        matches!(self.queues[key as usize].head_state, HeadState::Owned(_) | HeadState::Unassigned)
    }

    /// Returns whether no connected consumer can receive the next message of `key`.
    pub fn is_unowned(&self, key: KeyId) -> bool {
        self.queues[key as usize].head_state == HeadState::Unowned
    }

    /// Returns the number of a key's messages, in any state.
    pub fn len_of(&self, key: KeyId) -> u32 {
        let queue = &self.queues[key as usize];
        queue.ready_len + queue.out
    }

    /// Returns the ready messages of `key`, in offset order.
    pub fn ready(&self, slots: &Slots, key: KeyId) -> Vec<SlotId> {
        let listed = |id: SlotId| Some(id).filter(|id| *id != NIL);
        let first = listed(self.queues[key as usize].ready.first);
        std::iter::successors(first, |id| listed(slots.get(*id).next)).collect()
    }

    /// Records that a message of `key` has failed or must wait. That lasts until it is removed.
    pub fn mark_failed(&mut self, key: KeyId) {
        self.queues[key as usize].has_failed = true;
        self.count_stuck(key);
    }

    /// Returns the number of ready messages whose keys are [stuck](super::left).
    pub fn stuck_len(&self) -> u32 {
        self.stuck_len
    }

    pub fn stuck_keys(&self) -> Vec<KeyId> {
        self.stuck.iter().copied().collect()
    }

    /// Stops counting the messages of the stuck keys, until their queues change. Each of these keys
    /// must have an owner.
    pub fn forget_stuck(&mut self) {
        for key in std::mem::take(&mut self.stuck) {
            self.queues[key as usize].stuck_len = 0;
        }
        self.stuck_len = 0;
    }

    #[inline]
    fn count_stuck(&mut self, key: KeyId) {
        let queue = &mut self.queues[key as usize];
        let is_stuck = match queue.head_state {
            HeadState::Unowned => true,
            HeadState::None => queue.has_failed,
            HeadState::Unassigned | HeadState::Owned(_) | HeadState::Reading => false,
        };
        let len = if is_stuck { queue.ready_len } else { 0 };
        let before = std::mem::replace(&mut queue.stuck_len, len);
        if before == len {
            return;
        }
        self.stuck_len = self.stuck_len + len - before;
        if len == 0 {
            self.stuck.remove(&key);
        } else if before == 0 {
            self.stuck.insert(key);
        }
    }

    pub fn can_dispatch(&self, slots: &Slots) -> bool {
        let can_send = |(key, _)| {
            let head = self.queues[key as usize].head;
            slots.get(head).has_body || self.reading_len < READ_LEN_MAX
        };
        self.unassigned_len > 0 || self.first().is_some_and(can_send)
    }

    /// Records whether a consumer stream can accept messages.
    pub fn capacity_changed(&mut self, stream: StreamId, has_capacity: bool) {
        self.change_owner(stream, |owner| owner.has_capacity = has_capacity);
    }

    pub fn fetch_demand(&self, enough: u32) -> FetchDemand {
        // A stream that has capacity but is not in `front` has no message assigned to it.
        if self.owners_with_capacity > self.front.len() {
            FetchDemand::Starving
        } else if self.sendable() < enough as usize {
            FetchDemand::Some
        } else {
            FetchDemand::None
        }
    }

    pub fn follower(&self, slots: &Slots, id: SlotId) -> Option<SlotId> {
        let queue = &self.queues[slots.get(id).key as usize];
        (!queue.ready.is_empty()).then_some(queue.ready.first)
    }

    pub fn has_out_between(&self, slots: &Slots, earlier: SlotId, later: SlotId) -> bool {
        let earlier = slots.get(earlier);
        let between = earlier.offset.next()..slots.get(later).offset;
        self.fifo_groups.as_ref().is_some_and(|groups| groups.has_out(earlier.key, between))
    }

    pub fn mark_sent(&mut self, slots: &Slots, id: SlotId) {
        let slot = slots.get(id);
        let queue = &mut self.queues[slot.key as usize];
        queue.sent_end = queue.sent_end.max(slot.offset.next());
    }

    /// Returns whether a late lease extension may give a requeued message back to its last client
    /// without breaking per-key order. The message must be next for its key, or in the key's latest
    /// batch. That batch covers the key's offsets below `sent_end`, because batches begin with the
    /// oldest message.
    pub fn may_revive(&self, slots: &Slots, id: SlotId) -> bool {
        let slot = slots.get(id);
        let queue = &self.queues[slot.key as usize];
        slot.offset < queue.sent_end || queue.head == id
    }

    pub fn is_behind(&self, slots: &Slots, id: SlotId) -> bool {
        self.queues[slots.get(id).key as usize].head != id
    }

    /// Recomputes which message of a key is next, after the key's queue changed.
    fn refresh(&mut self, slots: &Slots, key: KeyId) {
        let queue = &self.queues[key as usize];
        let first = queue.ready.first;
        let may_redeliver =
            |groups: &FifoGroups| first != NIL && groups.may_redeliver(slots.get(first));
        let is_eligible = queue.out == 0 || self.fifo_groups.as_deref().is_some_and(may_redeliver);
        let head = if is_eligible { first } else { NIL };
        if head != queue.head {
            self.set_head(slots, key, head);
        }
        self.count_stuck(key);
    }

    fn set_head(&mut self, slots: &Slots, key: KeyId, head: SlotId) {
        self.set_head_state(slots, key, HeadState::None);
        if let Some(groups) = &mut self.fifo_groups {
            groups.set_waiting(key, head != NIL);
        }
        if head != NIL {
            self.queues[key as usize].head = head;
            self.set_head_state(slots, key, HeadState::Unassigned);
        }
    }

    fn turn(&self, key: KeyId, head: Offset) -> KeyTurn {
        self.fifo_groups.as_ref().and_then(|groups| groups.turn(key)).unwrap_or(head.0)
    }

    /// Sets the dispatch state of a key's next message, and updates the counters and stream
    /// assignments.
    fn set_head_state(&mut self, slots: &Slots, key: KeyId, state: HeadState) {
        let queue = &mut self.queues[key as usize];
        let before = std::mem::replace(&mut queue.head_state, state);
        let head = queue.head;
        if state == HeadState::None {
            queue.head = NIL;
        }
        match before {
            HeadState::Unassigned => self.unassigned_len -= 1,
            HeadState::Owned(owner) => {
                self.owned_len -= 1;
                let turn = self.turn(key, slots.get(head).offset);
                self.change_owner(owner, |owner| {
                    owner.heads.remove(&turn);
                });
            }
            HeadState::Reading => self.reading_len -= 1,
            HeadState::None | HeadState::Unowned => {}
        }
        match state {
            HeadState::Unassigned => {
                self.unassigned_len += 1;
                self.unassigned.push_back(key);
            }
            HeadState::Owned(owner) => {
                self.owned_len += 1;
                let turn = self.turn(key, slots.get(head).offset);
                self.change_owner(owner, |owner| {
                    owner.heads.insert(turn, key);
                });
            }
            HeadState::Reading => self.reading_len += 1,
            HeadState::None | HeadState::Unowned => {}
        }
    }

    /// Applies `act` to the dispatch state of one consumer stream, then updates the index of each
    /// stream's oldest message and the count of streams with capacity.
    fn change_owner(&mut self, number: StreamId, act: impl FnOnce(&mut KeyOwner)) {
        let index = number as usize;
        if index >= self.owners.len() {
            self.owners.resize_with(index + 1, KeyOwner::default);
        }
        let owner = &mut self.owners[index];
        let had_capacity = owner.has_capacity;
        let before = owner.front();
        act(owner);
        let after = owner.front();
        self.owners_with_capacity =
            self.owners_with_capacity + usize::from(owner.has_capacity) - usize::from(had_capacity);
        if before != after {
            before.map(|turn| self.front.remove(&turn));
            after.map(|turn| self.front.insert(turn, number));
        }
    }
}

/// Hashes a key deterministically. Collisions must be hard to construct, because clients choose the
/// keys.
fn hash(key: &str) -> u64 {
    let mut hasher = DefaultHasher::new();
    hasher.write(key.as_bytes());
    // Force collisions in tests, since they almost never occur otherwise.
    if cfg!(test) { hasher.finish() % 4 } else { hasher.finish() }
}
