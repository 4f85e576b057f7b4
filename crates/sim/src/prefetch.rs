//! Tracks which deliveries an application can have seen when its client library prefetches.
//!
//! A prefetching client buffers messages, and its application processes them one at a time. The
//! application is assumed to have the oldest unsettled message. Once it acks, nacks or extends a
//! later one, it has also seen all earlier ones.
//!
//! This model never reads the engine's internal state, so it is an independent check.

use danube_core::ConsumerId;
use std::collections::{BTreeMap, VecDeque};

/// A delivery, identified by its offset and its ticket (delivery sequence number).
type Entry = (u64, u64);

/// The send queue and the client-side prefetch buffer of every open stream.
#[derive(Debug, Default)]
pub struct PrefetchModel {
    clients: BTreeMap<ConsumerId, Client>,
}

#[derive(Debug, Default)]
struct Client {
    prefetches: bool,
    /// Deliveries in the broker's send queue, in order, including cancelled ones.
    queued: VecDeque<Entry>,
    /// Deliveries in the client's prefetch buffer that the application has not seen yet.
    unseen: VecDeque<Entry>,
    /// Unsettled deliveries that the application has seen.
    seen: Vec<Entry>,
}

impl Client {
    /// Marks all prefetched deliveries up to and including `ticket` as seen by the application.
    fn mark_seen_through(&mut self, ticket: u64) {
        while let Some(entry) = self.unseen.pop_front_if(|(_, unseen)| *unseen <= ticket) {
            self.seen.push(entry);
        }
    }
}

impl PrefetchModel {
    /// Starts tracking a newly opened stream.
    pub fn open(&mut self, consumer: ConsumerId) {
        self.clients.insert(consumer, Client::default());
    }

    /// Marks the consumer's client as one that prefetches.
    pub fn enable_prefetch(&mut self, consumer: ConsumerId) {
        if let Some(client) = self.clients.get_mut(&consumer) {
            client.prefetches = true;
        }
    }

    /// Stops tracking a closed stream.
    pub fn close(&mut self, consumer: ConsumerId) {
        self.clients.remove(&consumer);
    }

    /// Forgets all streams after a broker crash.
    pub fn clear(&mut self) {
        self.clients.clear();
    }

    /// Returns the number of open streams.
    pub fn streams(&self) -> usize {
        self.clients.len()
    }

    /// Appends a delivery to the consumer's send queue.
    pub fn deliver(&mut self, consumer: ConsumerId, entry: Entry) {
        if let Some(client) = self.clients.get_mut(&consumer) {
            client.queued.push_back(entry);
        }
    }

    /// Removes `count` deliveries from the send queue. If the client prefetches, those that are
    /// still in flight move to its buffer.
    pub fn drain(
        &mut self,
        consumer: ConsumerId,
        count: u32,
        is_in_flight: impl Fn(Entry) -> bool,
    ) {
        let Some(client) = self.clients.get_mut(&consumer) else { return };
        let count = client.queued.len().min(count as usize);
        let taken = client.queued.drain(..count);
        if client.prefetches {
            let seen = &client.seen;
            client.unseen.extend(taken.filter(|e| is_in_flight(*e) && !seen.contains(e)));
        }
    }

    /// Records that the application acked, nacked or extended a delivery, possibly before the
    /// `Drained` event for it. The first such request also marks earlier deliveries as seen.
    pub fn record_request(&mut self, consumer: ConsumerId, entry: Entry) {
        if let Some(client) = self.clients.get_mut(&consumer) {
            if client.seen.contains(&entry) {
                return;
            }
            client.mark_seen_through(entry.1);
            if !client.seen.contains(&entry) {
                client.seen.push(entry);
            }
        }
    }

    /// Returns the offsets that clients have prefetched but no application can have seen.
    pub fn unseen(&self) -> impl Iterator<Item = u64> {
        self.clients.values().flat_map(|client| client.unseen.iter().map(|(offset, _)| *offset))
    }

    /// Removes and returns the consumer's prefetched deliveries that its application has not seen.
    pub fn release_unseen(&mut self, consumer: ConsumerId) -> Vec<Entry> {
        let client = self.clients.get_mut(&consumer);
        client.map(|client| client.unseen.drain(..).collect()).unwrap_or_default()
    }

    /// Drops deliveries that are no longer in flight, then gives each idle application its next
    /// prefetched message. Called after every engine step.
    pub fn advance(&mut self, is_in_flight: impl Fn(Entry) -> bool) {
        for client in self.clients.values_mut() {
            client.seen.retain(|entry| is_in_flight(*entry));
            client.unseen.retain(|entry| is_in_flight(*entry));
            if client.seen.is_empty() {
                client.seen.extend(client.unseen.pop_front());
            }
        }
    }
}
