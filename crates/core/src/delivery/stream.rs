//! The engine's view of the open consumer streams: their send queues, capacity and in-flight
//! counts.
//!
//! Invariant: queue length plus free capacity equals the capacity that the stream was opened with.
//! A cancelled entry occupies capacity until it is drained.

use super::blame::Buffer;
use super::lease_token::LeaseToken;
use super::records::TaskRecords;
use super::slot::{SlotId, SlotState, Slots, StreamId};
use crate::ids::{ConsumerId, Offset};
use crate::policy::RetryPolicy;
use crate::small_map::SmallMap;
use std::collections::{BTreeSet, VecDeque};

/// A message in a send queue.
#[derive(Debug, Clone, Copy)]
pub(super) struct SendEntry {
    pub id: SlotId,
    /// The entry's unique number.
    pub ticket: u64,
    /// The size of the message, whose slot may be freed before the entry is drained.
    pub len: u32,
}

/// The delivery state of one open consumer stream.
#[derive(Debug, Clone)]
pub(super) struct ConsumerStream {
    pub consumer: ConsumerId,
    capacity: u32,
    /// The send queue: the messages assigned to this consumer that have not been written to its
    /// connection yet, in delivery order.
    queue: VecDeque<SendEntry>,
    /// The total size of the messages in `queue`.
    pub queued_bytes: u64,
    /// The size at which `queue` takes no further message.
    pub queued_bytes_max: u64,
    /// Number of messages that are delivered and not yet acknowledged or failed.
    pub in_flight: u32,
    /// The messages in flight, among others that have ended. `None` for a stream that was the only
    /// one when it opened, so that a lone consumer does not pay for the list.
    started: Option<Vec<SlotId>>,
    /// Messages in a prefetching client's buffer that its application may not have seen, in
    /// delivery order. `None` if the client does not prefetch.
    pub prefetched: Option<VecDeque<(SlotId, u64)>>,
    pub buffer: Buffer,
    /// For a task worker, the maximum number of messages that it may hold at once.
    pub concurrency: Option<u32>,
    /// Whether the worker has stopped reading this stream because tasks of other topics occupy it.
    /// Cleared when it next reads a message.
    pub is_busy: bool,
    /// Whether the consumer runs each message that is suspected of crashing consumers alone in its
    /// process.
    pub isolates_suspects: bool,
    /// Whether the consumer's application also gets the messages of other topics or partitions.
    pub has_other_topics: bool,
    /// The token to journal with the consumer's leases.
    pub token: Option<LeaseToken>,
    /// The retry options that the consumer has declared.
    pub retry: Option<Box<RetryPolicy>>,
    /// Offsets of the messages that the consumer had leased before it reconnected, and whose leases
    /// it has not renewed since.
    pub unrenewed_leases: BTreeSet<Offset>,
}

impl ConsumerStream {
    #[inline]
    pub fn retry(&self) -> RetryPolicy {
        self.retry.as_deref().copied().unwrap_or_default()
    }

    pub fn has_capacity(&self) -> bool {
        self.capacity > 0
            && !self.is_full_of_bytes()
            && !self.buffer.is_isolated()
            && self.concurrency.is_none_or(|max| !self.is_busy && self.held() < u64::from(max))
    }

    /// Counts the message `id` as in flight on this stream, whose id is `number`.
    #[inline]
    pub fn start(&mut self, slots: &Slots, number: StreamId, id: SlotId) {
        self.in_flight += 1;
        let Some(started) = &mut self.started else { return };
        if self.in_flight == 1 {
            started.clear();
        } else if started.len() >= 4 * self.in_flight as usize {
            retain_in_flight(started, slots, number);
        }
        started.push(id);
    }

    /// Returns the messages in flight on this stream, whose id is `number`, in offset order.
    pub fn find_in_flight(&self, slots: &Slots, number: StreamId) -> Vec<SlotId> {
        let mut ids = match &self.started {
            _ if self.in_flight == 0 => Vec::new(),
            Some(started) => started.clone(),
            None => slots.iter().map(|(id, _)| id).collect(),
        };
        retain_in_flight(&mut ids, slots, number);
        ids
    }

    pub fn is_full_of_bytes(&self) -> bool {
        self.queued_bytes >= self.queued_bytes_max
    }

    /// Sets the capacity of a stream that has no send queue.
    pub fn set_capacity(&mut self, capacity: u32) {
        self.capacity = capacity;
    }

    pub fn push(&mut self, entry: SendEntry) {
        self.queued_bytes += u64::from(entry.len);
        self.capacity = self.capacity.saturating_sub(1);
        // A quiet consumer needs only one entry.
        if self.queue.capacity() == 0 {
            self.queue.reserve_exact(1);
        }
        self.queue.push_back(entry);
    }

    /// Removes the oldest send queue entry after the connection took it, and frees its capacity.
    /// Returns `None` if the queue is empty.
    pub fn pop(&mut self) -> Option<SendEntry> {
        let drained = self.queue.pop_front()?;
        self.queued_bytes -= u64::from(drained.len);
        self.is_busy = false;
        self.capacity = self.capacity.saturating_add(1);
        Some(drained)
    }

    /// Returns the messages whose delivery attempt has not started, in delivery order: those in the
    /// client's prefetch buffer, then those in the send queue.
    pub fn queued(&self) -> impl Iterator<Item = (SlotId, u64)> {
        let unsent = self.queue.iter().map(|entry| (entry.id, entry.ticket));
        self.prefetched.iter().flatten().copied().chain(unsent)
    }

    /// Returns the entries of the send queue, including cancelled ones.
    pub fn unsent(&self) -> impl Iterator<Item = &SendEntry> {
        self.queue.iter()
    }

    /// Removes and returns the oldest message in the client's prefetch buffer, unless it was
    /// dispatched after the delivery numbered `ticket`.
    pub fn pop_prefetched(&mut self, ticket: u64) -> Option<(SlotId, u64)> {
        self.prefetched.as_mut()?.pop_front_if(|(_, oldest)| *oldest <= ticket)
    }

    /// Returns the number of messages that are in the send queue, prefetched or in flight.
    pub fn held(&self) -> u64 {
        let prefetched = self.prefetched.as_ref().map_or(0, VecDeque::len);
        (self.queue.len() + prefetched) as u64 + u64::from(self.in_flight)
    }
}

/// Keeps the messages that are in flight on the stream `number`, once each and in offset order.
fn retain_in_flight(ids: &mut Vec<SlotId>, slots: &Slots, number: StreamId) {
    ids.retain(|id| {
        matches!(slots.state_of(*id), Some(SlotState::InFlight { stream, .. }) if stream == number)
    });
    ids.sort_unstable_by_key(|id| slots.get(*id).offset);
    ids.dedup();
}

/// The open consumer streams of a subscription.
#[derive(Debug, Clone, Default)]
pub(super) struct ConsumerStreams {
    numbers: SmallMap<ConsumerId, StreamId>,
    list: Vec<Option<ConsumerStream>>,
    closed: Option<Box<ClosedStreams>>,
}

/// What remains of the streams that have closed.
#[derive(Debug, Clone, Default)]
struct ClosedStreams {
    /// The ids of the empty places in the list of streams.
    numbers: BTreeSet<StreamId>,
    /// The leases that are kept for disconnected consumers, and some that have ended since.
    leases: BTreeSet<(ConsumerId, Offset)>,
}

impl ConsumerStreams {
    /// Returns the id of a consumer's open stream.
    pub fn number(&self, consumer: ConsumerId) -> Option<StreamId> {
        self.numbers.get(&consumer).copied()
    }

    pub fn get(&self, stream: StreamId) -> Option<&ConsumerStream> {
        self.list.get(stream as usize)?.as_ref()
    }

    pub fn get_mut(&mut self, stream: StreamId) -> Option<&mut ConsumerStream> {
        self.list.get_mut(stream as usize)?.as_mut()
    }

    pub fn of(&self, consumer: ConsumerId) -> Option<&ConsumerStream> {
        self.get(self.number(consumer)?)
    }

    pub fn has_capacity(&self, stream: StreamId) -> bool {
        self.get(stream).is_some_and(ConsumerStream::has_capacity)
    }

    /// Opens a stream for a consumer, which must not have one already.
    pub fn open(&mut self, consumer: ConsumerId, capacity: u32, queued_bytes_max: u64) -> StreamId {
        let unused = self.closed.as_mut().and_then(|closed| closed.numbers.pop_first());
        let index = unused.map(|number| number as usize).unwrap_or_else(|| {
            // Most subscriptions have only one stream.
            self.list.reserve_exact(self.list.is_empty().into());
            self.list.push(None);
            self.list.len() - 1
        });
        self.list[index] = Some(ConsumerStream {
            consumer,
            capacity,
            queue: VecDeque::new(),
            queued_bytes: 0,
            queued_bytes_max,
            in_flight: 0,
            started: (!self.numbers.is_empty()).then(Vec::new),
            prefetched: None,
            buffer: Buffer::None,
            concurrency: None,
            is_busy: false,
            isolates_suspects: false,
            has_other_topics: false,
            token: None,
            retry: None,
            unrenewed_leases: BTreeSet::new(),
        });
        self.numbers.insert(consumer, index as StreamId);
        index as StreamId
    }

    /// Removes and returns a consumer's stream.
    pub fn close(&mut self, consumer: ConsumerId) -> Option<(StreamId, ConsumerStream)> {
        let number = self.numbers.remove(&consumer)?;
        let stream = self.list.get_mut(number as usize)?.take()?;
        if number as usize + 1 == self.list.len() {
            self.list.pop();
        } else {
            self.closed.get_or_insert_default().numbers.insert(number);
        }
        Some((number, stream))
    }

    /// Remembers that the lease at `offset` is kept for a consumer that has no stream.
    pub fn keep_lease(&mut self, consumer: ConsumerId, offset: Offset, tasks: &TaskRecords) {
        let leases = &tasks.leases;
        let kept = &mut self.closed.get_or_insert_default().leases;
        if kept.len() > 2 * leases.len() {
            kept.retain(|(consumer, offset)| {
                leases.get(offset).is_some_and(|lease| lease.consumer == *consumer)
            });
        }
        kept.insert((consumer, offset));
    }

    /// Returns and forgets the offsets of the leases that were kept for `consumer`. Some may have
    /// ended.
    pub fn take_leases(&mut self, consumer: ConsumerId) -> Vec<Offset> {
        let Some(closed) = &mut self.closed else { return Vec::new() };
        let own = (consumer, Offset(0))..=(consumer, Offset(u64::MAX));
        closed.leases.extract_if(own, |_| true).map(|(_, offset)| offset).collect()
    }

    pub fn iter(&self) -> impl Iterator<Item = &ConsumerStream> {
        self.list.iter().flatten()
    }

    pub fn iter_mut(&mut self) -> impl Iterator<Item = (StreamId, &mut ConsumerStream)> {
        (0..).zip(&mut self.list).filter_map(|(number, stream)| Some((number, stream.as_mut()?)))
    }

    pub fn len(&self) -> usize {
        self.numbers.len()
    }
}
