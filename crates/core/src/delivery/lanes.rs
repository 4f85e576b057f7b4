//! The dispatcher for `KeyShared` subscriptions, with one queue for each key that has messages.
//!
//! A key's *head* is its oldest ready message, provided that none of its messages is in flight,
//! delayed or poisoned. Each head is assigned to the stream of the consumer that owns the key, and
//! is reassigned only when the consumers change. The oldest head among the streams with capacity is
//! dispatched next, at a cost logarithmic in the number of consumers.
//!
//! Invariant: at most one message per key is in flight, in offset order.

use super::bodies::READ_LEN_MAX;
use super::gate::{Appetite, Next};
use super::list::List;
use super::members::{Members, Pick};
use super::slot::{KeyId, NIL, SlotId, Slots, StreamNo};
use super::stream::Streams;
use crate::ids::Offset;
use crate::policy::SubscriptionType;
use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, VecDeque};
use std::hash::{DefaultHasher, Hasher};
use std::sync::Arc;

/// Dispatches one message per key at a time, to the consumer that owns the key.
#[derive(Debug, Clone, Default)]
pub(super) struct PerKey {
    /// Maps a key's hash to its queue, because hashes compare faster than strings. Collisions are
    /// chained through [`KeyQueue::next_same_hash`].
    numbers: BTreeMap<u64, KeyId>,
    lanes: Vec<Lane>,
    unused: Vec<KeyId>,
    /// Keys whose next message still needs a consumer assigned. May contain stale entries.
    fresh: VecDeque<KeyId>,
    fresh_len: usize,
    /// The messages assigned to each consumer stream, indexed by stream id.
    owners: Vec<Owner>,
    /// Number of keys whose next message is assigned to a consumer stream.
    owned_len: usize,
    /// The oldest assigned message of each consumer stream that has capacity.
    front: BTreeMap<Offset, StreamNo>,
    /// Number of consumer streams that have capacity.
    roomy: usize,
    /// Number of keys whose next message waits for its evicted body to be read.
    reading_len: u32,
}

/// The next message of each key that one consumer stream owns, and whether that stream has
/// capacity.
#[derive(Debug, Clone, Default)]
struct Owner {
    heads: BTreeMap<Offset, KeyId>,
    has_room: bool,
}

impl Owner {
    /// Returns the offset of the stream's oldest assigned message, if the stream has capacity.
    fn front(&self) -> Option<Offset> {
        let (offset, _) = self.heads.first_key_value()?;
        self.has_room.then_some(*offset)
    }
}

#[derive(Debug, Clone)]
struct Lane {
    key: Arc<str>,
    hash: u64,
    /// The next queue in the hash collision chain.
    twin: Option<KeyId>,
    ready: List,
    /// Number of the key's messages that are dispatched, delayed or poisoned. The key is held up
    /// while this is not 0.
    out: u32,
    head: SlotId,
    place: Place,
}

/// The dispatch state of the next message of a key.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Place {
    /// The key has no message that may be dispatched.
    None,
    Fresh,
    Owned(StreamNo),
    /// No connected consumer can receive the key's next message.
    Unowned,
    /// The evicted body of the key's next message is being read.
    Reading,
}

impl PerKey {
    pub fn key_id(&mut self, key: &Arc<str>) -> KeyId {
        let hash = hash(key);
        let mut twin = self.numbers.get(&hash).copied();
        let first = twin;
        while let Some(id) = twin {
            let lane = &self.lanes[id as usize];
            if lane.key == *key {
                return id;
            }
            twin = lane.twin;
        }
        let lane = Lane {
            key: key.clone(),
            hash,
            twin: first,
            ready: List::EMPTY,
            out: 0,
            head: NIL,
            place: Place::None,
        };
        let id = match self.unused.pop() {
            Some(id) => {
                self.lanes[id as usize] = lane;
                id
            }
            None => {
                self.lanes.push(lane);
                (self.lanes.len() - 1) as KeyId
            }
        };
        self.numbers.insert(hash, id);
        id
    }

    /// Frees the queue of a key that has no messages left.
    fn close(&mut self, id: KeyId) {
        let Lane { hash, twin, .. } = self.lanes[id as usize];
        if let Entry::Occupied(mut first) = self.numbers.entry(hash) {
            if *first.get() != id {
                let mut before = *first.get();
                while let Some(next) = self.lanes[before as usize].twin.filter(|next| *next != id) {
                    before = next;
                }
                self.lanes[before as usize].twin = twin;
            } else if let Some(twin) = twin {
                first.insert(twin);
            } else {
                first.remove();
            }
        }
        self.unused.push(id);
    }

    pub fn key(&self, id: KeyId) -> Arc<str> {
        self.lanes[id as usize].key.clone()
    }

    pub fn enter(&mut self, slots: &mut Slots, id: SlotId) {
        let key = slots.get(id).key;
        self.lanes[key as usize].ready.insert(slots, id);
        self.refresh(slots, key);
    }

    pub fn come_back(&mut self, slots: &mut Slots, id: SlotId) {
        let key = slots.get(id).key;
        let lane = &mut self.lanes[key as usize];
        lane.out -= 1;
        lane.ready.insert(slots, id);
        self.refresh(slots, key);
    }

    pub fn take(&mut self, slots: &mut Slots, id: SlotId) {
        let key = slots.get(id).key;
        let lane = &mut self.lanes[key as usize];
        lane.ready.remove(slots, id);
        lane.out += 1;
        self.refresh(slots, key);
    }

    pub fn leave(&mut self, slots: &mut Slots, id: SlotId) {
        let slot = slots.get(id);
        let (key, is_ready) = (slot.key, slot.is_ready());
        let lane = &mut self.lanes[key as usize];
        if is_ready {
            lane.ready.remove(slots, id);
        } else {
            lane.out -= 1;
        }
        self.refresh(slots, key);
        let lane = &self.lanes[key as usize];
        if lane.ready.is_empty() && lane.out == 0 {
            self.close(key);
        }
    }

    pub fn body_came(&mut self, slots: &Slots, id: SlotId) {
        let key = slots.get(id).key;
        let lane = &self.lanes[key as usize];
        if lane.head == id && lane.place == Place::Reading {
            self.put_to(slots, key, Place::Fresh);
        }
    }

    /// Discards the consumer assignment of every key, so that it is computed again.
    pub fn disown(&mut self, slots: &Slots) {
        let mut heads: Vec<(Offset, KeyId)> = Vec::new();
        for (lane, key) in self.lanes.iter().zip(0..) {
            if matches!(lane.place, Place::Owned(_) | Place::Unowned) {
                heads.push((slots.get(lane.head).offset, key));
            }
        }
        heads.sort_unstable();
        for (_, key) in heads {
            self.put_to(slots, key, Place::Fresh);
        }
    }

    pub fn next(&mut self, slots: &Slots, members: &mut Members, streams: &Streams) -> Next {
        while let Some(key) = self.fresh.pop_front() {
            let lane = &self.lanes[key as usize];
            // Skip stale queue entries.
            if lane.place != Place::Fresh {
                continue;
            }
            let head = lane.head;
            let pick = members.pick(SubscriptionType::KeyShared, &lane.key, |_| true);
            let place = match pick {
                Pick::To(owner) | Pick::Full(owner) => {
                    streams.number(owner).map_or(Place::Unowned, Place::Owned)
                }
                Pick::NoMatch | Pick::NoConsumer => Place::Unowned,
            };
            self.put_to(slots, key, place);
            if pick == Pick::NoMatch {
                return Next::Unmatched(head);
            }
        }
        let Some((key, number)) = self.first() else { return Next::Wait };
        let Some(stream) = streams.get(number) else { return Next::Wait };
        let head = self.lanes[key as usize].head;
        if slots.get(head).has_body {
            return Next::Send(head, stream.consumer);
        }
        if self.reading_len >= READ_LEN_MAX {
            return Next::Wait;
        }
        self.put_to(slots, key, Place::Reading);
        Next::Read(head)
    }

    /// Returns the key to dispatch next and the stream that owns it.
    fn first(&self) -> Option<(KeyId, StreamNo)> {
        let (offset, number) = self.front.first_key_value()?;
        Some((self.owners[*number as usize].heads[offset], *number))
    }

    /// Returns the number of keys that could be dispatched if the unacked window and the consumers
    /// had capacity.
    pub fn sendable(&self) -> usize {
        self.owned_len + self.fresh_len
    }

    pub fn has_taker(&self, slots: &Slots) -> bool {
        let may_go = |(key, _)| {
            let head = self.lanes[key as usize].head;
            slots.get(head).has_body || self.reading_len < READ_LEN_MAX
        };
        self.fresh_len > 0 || self.first().is_some_and(may_go)
    }

    /// Records whether a consumer stream can accept messages.
    pub fn room_changed(&mut self, stream: StreamNo, has_room: bool) {
        self.change_owner(stream, |owner| owner.has_room = has_room);
    }

    pub fn appetite(&self, enough: u32) -> Appetite {
        // A stream that has capacity but is not in `front` has no message assigned to it.
        if self.roomy > self.front.len() {
            Appetite::Starving
        } else if self.sendable() < enough as usize {
            Appetite::Some
        } else {
            Appetite::None
        }
    }

    pub fn follower(&self, slots: &Slots, id: SlotId) -> Option<SlotId> {
        let lane = &self.lanes[slots.get(id).key as usize];
        (!lane.ready.is_empty()).then_some(lane.ready.first)
    }

    pub fn is_behind(&self, slots: &Slots, id: SlotId) -> bool {
        self.lanes[slots.get(id).key as usize].head != id
    }

    /// Recomputes which message of a key is next, after the key's queue changed.
    fn refresh(&mut self, slots: &Slots, key: KeyId) {
        let lane = &self.lanes[key as usize];
        let head = if lane.out == 0 { lane.ready.first } else { NIL };
        if head == lane.head {
            return;
        }
        self.put_to(slots, key, Place::None);
        if head != NIL {
            self.lanes[key as usize].head = head;
            self.put_to(slots, key, Place::Fresh);
        }
    }

    /// Sets the dispatch state of a key's next message, and updates the counters and stream
    /// assignments.
    fn put_to(&mut self, slots: &Slots, key: KeyId, place: Place) {
        let lane = &mut self.lanes[key as usize];
        let before = std::mem::replace(&mut lane.place, place);
        let head = lane.head;
        if place == Place::None {
            lane.head = NIL;
        }
        match before {
            Place::Fresh => self.fresh_len -= 1,
            Place::Owned(owner) => {
                self.owned_len -= 1;
                let offset = slots.get(head).offset;
                self.change_owner(owner, |owner| {
                    owner.heads.remove(&offset);
                });
            }
            Place::Reading => self.reading_len -= 1,
            Place::None | Place::Unowned => {}
        }
        match place {
            Place::Fresh => {
                self.fresh_len += 1;
                self.fresh.push_back(key);
            }
            Place::Owned(owner) => {
                self.owned_len += 1;
                let offset = slots.get(head).offset;
                self.change_owner(owner, |owner| {
                    owner.heads.insert(offset, key);
                });
            }
            Place::Reading => self.reading_len += 1,
            Place::None | Place::Unowned => {}
        }
    }

    /// Applies `act` to a stream's assignments and keeps `front` and the capacity count in sync.
    fn change_owner(&mut self, number: StreamNo, act: impl FnOnce(&mut Owner)) {
        let place = number as usize;
        if place >= self.owners.len() {
            self.owners.resize_with(place + 1, Owner::default);
        }
        let owner = &mut self.owners[place];
        let (had_room, before) = (owner.has_room, owner.front());
        act(owner);
        let after = owner.front();
        self.roomy = self.roomy + usize::from(owner.has_room) - usize::from(had_room);
        if before != after {
            before.map(|offset| self.front.remove(&offset));
            after.map(|offset| self.front.insert(offset, number));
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
