//! Limits the memory used by message bodies, by evicting them and reading them again when needed.
//!
//! The engine can track far more messages than fit in memory, for example thousands behind a
//! blocked key. As the cached bodies approach [`EngineConfig::body_bytes_max`], those not needed
//! soon are evicted. They are refetched from the log when their message could be delivered.
//!
//! Invariant: a message is delivered or dead-lettered only while its body is cached. A requested
//! body is always being read, queued for a read, or waiting for a retry.

use super::fetch::FETCH_RETRY_MS;
use super::slot::{SlotId, SlotState};
use super::{DeliveryEngine, DeliveryNotice, EngineConfig, EngineEffect, FetchedMessage};
use crate::ids::{Offset, Tick};
use std::collections::VecDeque;

/// Maximum number of concurrent log reads for evicted message bodies.
const READS_MAX: usize = 16;
/// Maximum number of evicted messages that are requested together or read in one refetch.
pub(super) const READ_LEN_MAX: u32 = 64;

/// Accounts for the cached message bodies of a subscription, and tracks refetches of evicted ones.
#[derive(Debug, Clone, Default)]
pub(super) struct BodyCache {
    /// Total size of the bodies that the driver caches for this subscription.
    pub bytes: u64,
    /// Offsets from the latest fetch that have not yet been considered for eviction.
    pub newest: Vec<Offset>,
    /// Number of tracked messages whose evicted body has been requested.
    pub requested: u32,
    /// Offsets whose refetch has not been issued yet, in request order.
    refetch_queue: VecDeque<Offset>,
    reads: Vec<BodyRead>,
}

/// A read of evicted messages that is in progress, or has failed and will be retried.
#[derive(Debug, Clone, Copy)]
struct BodyRead {
    from: Offset,
    end: Offset,
    requested_at: Tick,
    retry: Option<Tick>,
}

impl BodyCache {
    /// Queues the message at `offset` for a refetch.
    pub fn request(&mut self, offset: Offset) {
        self.refetch_queue.push_back(offset);
    }

    /// Returns whether the cached bodies have reached their memory budget, so that read-ahead
    /// should stop.
    pub fn is_full(&self, config: &EngineConfig) -> bool {
        self.bytes >= config.body_bytes_max
    }

    /// Returns whether the cached bodies exceed half of their memory budget, so that those not
    /// needed soon should be evicted.
    pub fn is_tight(&self, config: &EngineConfig) -> bool {
        self.bytes > config.body_bytes_max / 2
    }

    /// Returns when the earliest failed refetch is due for a retry.
    pub fn retry(&self) -> Option<Tick> {
        self.reads.iter().filter_map(|read| read.retry).min()
    }

    /// Returns whether a refetch is queued or in progress.
    pub fn is_reading(&self) -> bool {
        !self.refetch_queue.is_empty() || self.reads.iter().any(|read| read.retry.is_none())
    }

    /// Returns the request time and first offset of the oldest refetch in progress.
    pub fn oldest_read(&self) -> Option<(Tick, Offset)> {
        let pending = self.reads.iter().filter(|read| read.retry.is_none());
        pending.map(|read| (read.requested_at, read.from)).min()
    }
}

impl DeliveryEngine {
    /// Queues a refetch of a message's body, unless it is cached or already requested.
    pub(super) fn request_body(&mut self, id: SlotId) {
        let slot = self.slots.get_mut(id);
        if !slot.has_body && !slot.is_body_requested {
            slot.is_body_requested = true;
            self.bodies.requested += 1;
            self.bodies.request(slot.offset);
        }
    }

    /// Issues the queued refetches, merging consecutive offsets.
    ///
    /// A policy change can dead-letter thousands of evicted messages at once. While the body cache
    /// is full, further reads therefore wait for the pending dead-letter copies.
    pub(super) fn read_bodies(&mut self, now: Tick, out: &mut Vec<EngineEffect>) {
        let has_copies = self.slots.counts().dead_lettering > self.bodies.requested;
        if has_copies && self.bodies.is_full(&self.config) {
            return;
        }
        while self.bodies.reads.len() < READS_MAX
            && let Some(from) = self.bodies.refetch_queue.pop_front()
        {
            // Skip a message that has since finished or arrived with another read.
            if !self.is_body_requested(from) {
                continue;
            }
            let mut end = from.next();
            while self.bodies.refetch_queue.front() == Some(&end)
                && end.0 - from.0 < READ_LEN_MAX.into()
            {
                self.bodies.refetch_queue.pop_front();
                end = end.next();
            }
            self.bodies.reads.push(BodyRead { from, end, requested_at: now, retry: None });
            out.push(EngineEffect::Refetch { from, max: (end.0 - from.0) as u32 });
        }
    }

    /// Reissues the failed refetches whose retry time has come.
    pub(super) fn retry_refetches(&mut self, now: Tick, out: &mut Vec<EngineEffect>) {
        for index in (0..self.bodies.reads.len()).rev() {
            let BodyRead { from, end, retry, .. } = self.bodies.reads[index];
            if retry.is_none_or(|retry| now < retry) {
                continue;
            }
            if (from.0..end.0).any(|offset| self.is_body_requested(Offset(offset))) {
                self.bodies.reads[index] = BodyRead { from, end, requested_at: now, retry: None };
                out.push(EngineEffect::Refetch { from, max: (end.0 - from.0) as u32 });
            } else {
                self.bodies.reads.swap_remove(index);
            }
        }
    }

    pub(super) fn on_refetched(
        &mut self,
        now: Tick,
        from: Offset,
        items: Vec<FetchedMessage>,
        next: Offset,
        out: &mut Vec<EngineEffect>,
    ) {
        for item in items {
            match self.deferred.recalled.remove(&item.offset) {
                true => self.track_message(now, item, true, out),
                false => self.on_body(item, out),
            }
        }
        let pending = self.bodies.reads.iter().position(|r| r.from == from && r.retry.is_none());
        let Some(index) = pending else { return };
        if next <= from {
            return self.refetch_failed(now, from);
        }
        let end = self.bodies.reads.swap_remove(index).end;
        for offset in
            (from.0..end.0).map(Offset).filter(|o| self.is_body_requested(*o)).collect::<Vec<_>>()
        {
            if offset < next {
                self.skip_missing(offset, out);
            } else {
                self.bodies.refetch_queue.push_back(offset);
            }
        }
    }

    pub(super) fn refetch_failed(&mut self, now: Tick, from: Offset) {
        let is_match = |read: &&mut BodyRead| read.from == from && read.retry.is_none();
        if let Some(read) = self.bodies.reads.iter_mut().find(is_match) {
            read.retry = Some(now.after_ms(FETCH_RETRY_MS));
        }
    }

    /// Records that the body of an evicted message is cached again.
    fn on_body(&mut self, item: FetchedMessage, out: &mut Vec<EngineEffect>) {
        let id = self.slots.find(item.offset).filter(|id| !self.slots.get(*id).has_body);
        let Some(id) = id else { return self.release_untracked(item.offset, out) };
        let slot = self.slots.get_mut(id);
        self.bodies.requested -= u32::from(slot.is_body_requested);
        // The length of a message restored from a lease is unknown until it is read.
        (slot.has_body, slot.is_body_requested, slot.len) = (true, false, item.len);
        self.bodies.bytes += u64::from(slot.len);
        match slot.state() {
            SlotState::DeadLettering { retry: None } => self.dead_letter(id, out),
            _ => self.dispatcher.on_body_loaded(&self.slots, id),
        }
    }

    /// Skips a tracked message that is no longer in the log, and reports it as a gap.
    fn skip_missing(&mut self, offset: Offset, out: &mut Vec<EngineEffect>) {
        if let Some(id) = self.slots.find(offset) {
            out.push(EngineEffect::Note(DeliveryNotice::Gap { first: offset, end: offset.next() }));
            self.finish(id, out);
        } else if self.deferred.recalled.remove(&offset) {
            self.skip(offset, offset.next(), out);
        }
    }

    /// Evicts the body of a just-dispatched message if memory is tight, since the stream's queue
    /// has its own reference. Also prefetches the body of the next message with the same key.
    pub(super) fn evict_sent(&mut self, id: SlotId, out: &mut Vec<EngineEffect>) {
        if self.bodies.is_tight(&self.config) {
            self.evict(id, out);
        }
        if let Some(follower) = self.dispatcher.follower(&self.slots, id)
            && !self.bodies.is_full(&self.config)
        {
            self.request_body(follower);
        }
    }

    /// Evicts undelivered bodies of the latest fetch, newest first. Above half of the memory budget
    /// it evicts messages that wait behind others; at the full budget, any ready message.
    pub(super) fn evict_newest(&mut self, out: &mut Vec<EngineEffect>) {
        let newest = std::mem::take(&mut self.bodies.newest);
        for is_last_resort in [false, true] {
            for offset in newest.iter().rev() {
                let is_enough = match is_last_resort {
                    false => !self.bodies.is_tight(&self.config),
                    true => !self.bodies.is_full(&self.config),
                };
                if is_enough {
                    break;
                }
                let Some(id) = self.slots.find(*offset) else { continue };
                let slot = self.slots.get(id);
                if slot.is_ready()
                    && slot.has_body
                    && (is_last_resort || self.dispatcher.is_behind(&self.slots, id))
                {
                    self.evict(id, out);
                }
            }
        }
    }

    pub(super) fn evict(&mut self, id: SlotId, out: &mut Vec<EngineEffect>) {
        let slot = self.slots.get_mut(id);
        slot.has_body = false;
        self.bodies.bytes -= u64::from(slot.len);
        out.push(EngineEffect::Evict { offset: slot.offset });
    }

    fn is_body_requested(&self, offset: Offset) -> bool {
        self.slots.find(offset).is_some_and(|id| self.slots.get(id).is_body_requested)
            || self.deferred.recalled.contains(&offset)
    }
}
