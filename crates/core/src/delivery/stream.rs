//! The engine's view of the open consumer streams: their send queues, capacity and in-flight
//! counts.
//!
//! Invariant: queue length plus free capacity equals the capacity that the stream was opened with.
//! A cancelled entry occupies capacity until it is drained.

use super::blame::Buffer;
use super::lease_token::LeaseToken;
use super::slot::{SlotId, StreamId};
use crate::ids::{ConsumerId, Offset};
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
    /// Messages in a prefetching client's buffer that its application may not have seen, in
    /// delivery order. `None` if the client does not prefetch.
    pub prefetched: Option<VecDeque<(SlotId, u64)>>,
    pub buffer: Buffer,
    /// For a task worker, the maximum number of messages that it may hold at once.
    pub concurrency: Option<u32>,
    /// Whether the worker has stopped reading this stream because tasks of other topics occupy it.
    /// Cleared when it next reads a message.
    pub is_busy: bool,
    /// Whether the worker runs each task that is suspected of crashing workers alone in its
    /// process.
    pub isolates_suspects: bool,
    /// The token to journal with the consumer's leases.
    pub token: Option<LeaseToken>,
    /// Offsets of the messages that the consumer had leased before it reconnected, and whose leases
    /// it has not renewed since.
    pub unrenewed_leases: BTreeSet<Offset>,
}

impl ConsumerStream {
    pub fn has_capacity(&self) -> bool {
        self.capacity > 0
            && !self.is_full_of_bytes()
            && !self.buffer.is_isolated()
            && self.concurrency.is_none_or(|max| !self.is_busy && self.held() < u64::from(max))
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

/// The open consumer streams of a subscription.
#[derive(Debug, Clone, Default)]
pub(super) struct ConsumerStreams {
    numbers: SmallMap<ConsumerId, StreamId>,
    list: Vec<Option<ConsumerStream>>,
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
        let unused = self.list.iter().position(Option::is_none);
        let index = unused.unwrap_or_else(|| {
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
            prefetched: None,
            buffer: Buffer::None,
            concurrency: None,
            is_busy: false,
            isolates_suspects: false,
            token: None,
            unrenewed_leases: BTreeSet::new(),
        });
        self.numbers.insert(consumer, index as StreamId);
        index as StreamId
    }

    /// Removes and returns a consumer's stream.
    pub fn close(&mut self, consumer: ConsumerId) -> Option<(StreamId, ConsumerStream)> {
        let number = self.numbers.remove(&consumer)?;
        let stream = self.list.get_mut(number as usize)?.take()?;
        Some((number, stream))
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
