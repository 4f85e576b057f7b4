//! Leaves messages in the log while their key cannot go on, so that they stop no other key of a
//! `KeyShared` subscription.
//!
//! A key is *stuck* if its oldest message has failed or must wait, or if no connected consumer
//! accepts it. Once such keys crowd the read-ahead, their undelivered messages are dropped from
//! memory, and the reader passes over their later ones. A second and a third reader go back for
//! them, and the three take turns:
//! - [`keys`] remembers a position for each key that has a failed message in memory;
//! - [`unmatched`] remembers one position for all keys without a consumer, which may be millions.
//!
//! None of this is journaled. After a restart the log is read from the cursor.
//!
//! Invariant: a message gets a slot only if no earlier message of its key is left in the log.

mod keys;
mod unmatched;

use super::dispatcher::Dispatcher;
use super::fetch::{FETCH_LEN_MAX, Reader};
use super::members::ConsumerPick;
use super::slot::{KeyId, SlotId};
use super::{DeliveryEngine, EngineEffect, FetchedMessage};
use crate::ids::{ConsumerId, Offset, Tick};
use crate::policy::SubscriptionType;
use keys::LeftKeys;
use std::ops::Range;
use std::sync::Arc;
use unmatched::UnmatchedKeys;

/// The unfinished messages before the read position that are neither in memory nor deferred.
#[derive(Debug, Clone, Default)]
pub(super) struct LeftMessages {
    keys: LeftKeys,
    /// Covers only the keys that `keys` does not have.
    unmatched: Option<UnmatchedKeys>,
    /// The reader that has had the latest turn.
    last_turn: Reader,
}

impl DeliveryEngine {
    /// Drops the messages of stuck keys from memory, if the read-ahead is full and they are at
    /// least half of what waits in it. Fewer of them stop nobody, because the rest makes room as it
    /// is delivered.
    #[inline]
    pub(super) fn make_room(&mut self, out: &mut Vec<EngineEffect>) {
        let Dispatcher::PerKey(dispatcher) = &self.dispatcher else { return };
        let stuck_len = dispatcher.stuck_len();
        if stuck_len == 0
            || stuck_len < self.slots.counts().ready / 2
            || self.reread_capacity() >= self.fetch_len_min()
            || self.config.is_ordered
            || !self.members.any_open()
        {
            return;
        }
        for key in dispatcher.stuck_keys() {
            self.leave_key(key, out);
        }
        if let Dispatcher::PerKey(dispatcher) = &mut self.dispatcher {
            dispatcher.forget_stuck();
        }
    }

    fn leave_key(&mut self, id: KeyId, out: &mut Vec<EngineEffect>) {
        let Dispatcher::PerKey(dispatcher) = &self.dispatcher else { return };
        let key = dispatcher.key(id);
        let is_unowned = dispatcher.is_unowned(id);
        let mut ready = dispatcher.ready(&self.slots, id);
        if !is_unowned {
            // A message from a pull's batch stays, because later ones of that batch may be out.
            let kept = ready.iter().rposition(|id| self.slots.get(*id).was_dispatched);
            ready.drain(..kept.map_or(0, |index| index + 1));
        }
        let (Some(first), Some(last)) = (ready.first(), ready.last()) else { return };
        let first = self.slots.get(*first).offset;
        let mut end = self.slots.get(*last).offset.next();
        let read_end = self.reader.next();
        let left = self.reader.left.get_or_insert_default();
        if is_unowned {
            let first = left.keys.remove(&key).map_or(first, |earlier| earlier.min(first));
            let new = || UnmatchedKeys::new(first, &key, self.members.connected_filters());
            left.unmatched.get_or_insert_with(new).add(first, &key);
        } else {
            if left.unmatched.as_ref().is_some_and(|unmatched| unmatched.lacks(&key, read_end)) {
                end = read_end;
            }
            left.keys.add(&key, first..end, ready.len() as u64);
        }
        for id in ready.into_iter().rev() {
            let offset = self.slots.get(id).offset;
            self.untrack_ready(id, out);
            self.forget_attributes(offset);
        }
    }

    /// Forgets the expiry time and the ancestors of a task that has not started. They are checked
    /// when it is read again.
    fn forget_attributes(&mut self, offset: Offset) {
        if self.has_state(offset) {
            return;
        }
        if let Some(expiries) = &mut self.expiries {
            expiries.finish(offset, offset.next());
        }
        if let Some(lineages) = self.lineages.allocated_mut() {
            lineages.finish(offset, offset.next());
        }
    }

    /// Leaves a message that was just read in the log, if earlier ones of its key may be there.
    /// Returns whether it did.
    #[inline]
    pub(super) fn leave_in_log(
        &mut self,
        item: &FetchedMessage,
        out: &mut Vec<EngineEffect>,
    ) -> bool {
        let Some(left) = self.reader.left.as_deref_mut() else { return false };
        let FetchedMessage { offset, key, .. } = item;
        if left.keys.has(key) {
            if !left.keys.leave(key, *offset) {
                return false;
            }
        } else if !left.unmatched.as_ref().is_some_and(|unmatched| unmatched.lacks(key, *offset)) {
            return false;
        } else if self.is_skipped(key) {
            self.skip_unmatched(*offset, out);
        }
        self.forget_attributes(*offset);
        true
    }

    fn is_skipped(&mut self, key: &str) -> bool {
        self.skips_unmatched()
            && self.members.pick(SubscriptionType::KeyShared, key, |_| true)
                == ConsumerPick::NoMatch
    }

    /// Prepares for the removal of the slot `id`. If it is the last of its key, the key's messages
    /// in the log are next.
    #[inline]
    pub(super) fn note_untracked(&mut self, id: SlotId) {
        if let Some(left) = self.reader.left.as_deref_mut()
            && let Dispatcher::PerKey(dispatcher) = &self.dispatcher
        {
            let key = self.slots.get(id).key;
            if dispatcher.len_of(key) == 1 {
                left.keys.request(&dispatcher.key(key));
            }
        }
    }

    /// Arranges for a consumer that has connected, or changed its filters, to get what was left.
    pub(super) fn offer_unmatched(&mut self, consumer: ConsumerId) {
        if let Some(unmatched) = self.reader.left.as_mut().and_then(|left| left.unmatched.as_mut())
        {
            unmatched.connect(consumer, &self.members);
        }
    }

    /// Requests a log read for the next reader that needs one.
    pub(super) fn fetch_in_turn(&mut self, now: Tick, out: &mut Vec<EngineEffect>) {
        for _ in Reader::ALL {
            if !self.reader.is_idle() {
                return;
            }
            let Some(left) = self.reader.left.as_deref_mut() else { return };
            left.last_turn = left.last_turn.following();
            match left.last_turn {
                Reader::New => self.fetch_new(now, out),
                reader => self.fetch_left(now, reader, out),
            }
        }
        if self.reader.is_idle() {
            self.reader.left.take_if(|left| left.keys.is_empty() && left.unmatched.is_none());
            // The other readers may have ended after this one had its turn, and freed capacity.
            self.fetch_new(now, out);
        }
    }

    fn fetch_left(&mut self, now: Tick, reader: Reader, out: &mut Vec<EngineEffect>) {
        let capacity = self.reread_capacity().min(FETCH_LEN_MAX);
        let is_crowded = capacity < self.fetch_len_min();
        let end = self.reader.next();
        let Some(left) = self.reader.left.as_deref_mut() else { return };
        let from = if reader == Reader::LeftKeys {
            left.keys.next_read(&self.progress, end)
        } else {
            let unmatched = left.unmatched.as_mut();
            let from = unmatched.and_then(|keys| keys.next_read(&self.progress, end, is_crowded));
            left.unmatched.take_if(|unmatched| unmatched.is_empty());
            from
        };
        let Some(from) = from else { return };
        let unread = end.0 - from.0;
        if self.members.any_open()
            && !self.is_too_small_to_fetch(capacity, unread)
            && self.should_fetch()
        {
            self.reader.request(now, reader, from, unread.min(capacity.into()) as u32, out);
        }
    }

    /// Returns how many messages that were left in the log fit into memory. Finishing them frees
    /// the ranges between them, so they are read even far past the namespace's share of memory.
    fn reread_capacity(&self) -> u32 {
        self.lookahead_capacity().min(self.new_message_capacity())
    }

    /// Returns how much of the read-ahead is reserved for keys whose next message is in the log.
    /// That bounds the number of such keys.
    pub(super) fn reserved_for_left(&self) -> u32 {
        self.reader.left.as_ref().map_or(0, |left| left.keys.requested_len() as u32)
    }

    /// Handles the messages of the offsets `read`, which `reader` has read again. `items` must be
    /// in offset order.
    pub(super) fn on_reread(
        &mut self,
        now: Tick,
        reader: Reader,
        items: Vec<FetchedMessage>,
        read: Range<Offset>,
        out: &mut Vec<EngineEffect>,
    ) {
        let end = read.end.min(self.reader.next());
        if let Some(left) = self.reader.left.as_mut().filter(|_| reader == Reader::LeftKeys) {
            left.keys.join_below(end);
        }
        let mut expected = read.start;
        for item in items {
            if !(expected..end).contains(&item.offset) {
                self.release_untracked(item.offset, out);
                continue;
            }
            self.skip_deleted(expected..item.offset, out);
            expected = item.offset.next();
            if self.takes_back(reader, &item, out) && self.needs_slot(now, &item, true, out) {
                self.add_slot(now, item, out);
            } else {
                self.release_untracked(item.offset, out);
            }
        }
        self.skip_deleted(expected..end, out);
        let Some(left) = self.reader.left.as_deref_mut() else { return };
        if reader == Reader::LeftKeys {
            left.keys.advance(end);
        } else if let Some(unmatched) = &mut left.unmatched {
            unmatched.advance(end);
        }
    }

    /// Decides whether a message that `reader` has read again returns to memory.
    fn takes_back(
        &mut self,
        reader: Reader,
        item: &FetchedMessage,
        out: &mut Vec<EngineEffect>,
    ) -> bool {
        let FetchedMessage { offset, key, .. } = item;
        let is_left = !self.progress.is_finished(*offset) && !self.is_tracked(*offset);
        let Some(left) = self.reader.left.as_deref_mut() else { return false };
        let Dispatcher::PerKey(dispatcher) = &self.dispatcher else { return false };
        if reader == Reader::LeftKeys {
            // These keys share half of the read-ahead, so that their backlogs stop no other key.
            let share = self.config.lookahead_max as usize / 2 / left.keys.len().max(1);
            let len_max = share.clamp(1, FETCH_LEN_MAX as usize) as u32;
            let has_room = || dispatcher.find(key).is_none_or(|id| dispatcher.len_of(id) < len_max);
            return is_left && left.keys.take(key, *offset, has_room);
        }
        if !is_left || left.keys.has(key) {
            return false;
        }
        if self.is_skipped(key) {
            self.skip_unmatched(*offset, out);
            return false;
        }
        let unmatched = self.reader.left.as_mut().and_then(|left| left.unmatched.as_mut());
        unmatched.is_some_and(|unmatched| unmatched.take(key, *offset))
    }

    /// Skips the offsets that the log no longer has, except for messages that are in memory.
    fn skip_deleted(&mut self, missing: Range<Offset>, out: &mut Vec<EngineEffect>) {
        if missing.is_empty() || self.progress.first_unfinished(missing.start) >= missing.end {
            return;
        }
        let mut first = missing.start;
        for id in self.find_slots(|slot| missing.contains(&slot.offset)) {
            let offset = self.slots.get(id).offset;
            self.skip(first, offset, out);
            first = offset.next();
        }
        self.skip(first, missing.end, out);
    }

    /// Returns whether an earlier message of the key of `id` may be left in the log. Only a slot
    /// that was restored from a lease, and has not been read since, can have one.
    pub(super) fn may_overtake_left(&self, id: SlotId) -> bool {
        let Some(left) = &self.reader.left else { return false };
        let slot = self.slots.get(id);
        let key = self.dispatcher.key(slot.key);
        slot.len == 0
            && !left.keys.has(&key)
            && left.unmatched.as_ref().is_some_and(|unmatched| unmatched.lacks(&key, slot.offset))
    }

    /// Returns whether the unfinished message at `offset` may have been left in the log.
    pub(super) fn may_be_left(&self, offset: Offset) -> bool {
        self.reader.left.is_some() && !self.is_tracked(offset)
    }

    /// Returns the oldest message that is left in the log because no connected consumer accepts its
    /// key, and that key.
    pub(super) fn first_unmatched(&self) -> Option<(Offset, &Arc<str>)> {
        let (offset, key) = self.reader.left.as_ref()?.unmatched.as_ref()?.first()?;
        (!self.progress.is_finished(offset) && !self.members.has_owner(key))
            .then_some((offset, key))
    }

    /// Returns how many messages of `key` are known to be left in the log.
    pub(super) fn left_len(&self, key: &str) -> u64 {
        self.reader.left.as_ref().map_or(0, |left| left.keys.left_len(key))
    }
}
