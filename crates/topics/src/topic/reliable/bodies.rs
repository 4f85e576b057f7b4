//! Holds the bodies of messages that a subscription has fetched and has not yet finished or
//! evicted.
//!
//! Bodies are only looked up by offset, so a hash map is enough. The map shrinks when it becomes
//! empty, so an idle subscription uses little memory.
//!
//! A message body is a slice of a log frame or a read buffer, and keeps that whole buffer in
//! memory, although only its own size is counted. Long-lived bodies are therefore copied once into
//! their own buffers, off the delivery path.

use crate::Few;
use crate::topic::stream::ConsumerQueue;
use danube_core::Offset;
use danube_wire::record::Record;
use std::collections::HashMap;
use std::hash::{BuildHasherDefault, Hasher};

/// Number of entries for which the map keeps capacity when it becomes empty.
const IDLE_CAPACITY: usize = 256;

type BodyMap = HashMap<Offset, Record, BuildHasherDefault<OffsetHasher>>;

/// Message bodies, keyed by offset.
#[derive(Default)]
pub(super) struct MessageBodies {
    /// Inline slot for a single body, so that a low-traffic queue does not allocate the map.
    one: Option<(Offset, Record)>,
    others: BodyMap,
    /// The state for copying long-lived bodies out of shared buffers. `None` if the last call of
    /// [`copy_waiting`](Self::copy_waiting) found no message.
    waiting: Option<Box<Waiting>>,
}

/// Tracks which message bodies and deliveries [`MessageBodies::copy_waiting`] has already seen or
/// copied out of shared buffers.
#[derive(Default)]
struct Waiting {
    /// The bodies that have buffers of their own.
    copies: BodyMap,
    /// The offset after the newest body that the last `copy_waiting` saw and did not copy.
    seen_end: Offset,
    /// The ticket (delivery sequence number) after the newest queued delivery that the last
    /// `copy_waiting` saw.
    seen_tickets_end: u64,
    /// Queued deliveries whose sequence numbers are below this have been copied into buffers of
    /// their own.
    copied_tickets_end: u64,
}

impl MessageBodies {
    pub(super) fn get(&self, offset: Offset) -> Option<&Record> {
        let one = self.one.as_ref().filter(|(one, _)| *one == offset);
        let shared = one.map(|(_, body)| body).or_else(|| self.others.get(&offset));
        shared.or_else(|| self.waiting.as_ref()?.copies.get(&offset))
    }

    pub(super) fn extend(&mut self, mut bodies: Few<(Offset, Record)>) {
        if bodies.len() == 1 && self.one.is_none() && self.others.is_empty() {
            self.one = bodies.pop();
        }
        self.others.extend(bodies);
    }

    pub(super) fn remove(&mut self, offset: Offset) {
        self.one.take_if(|(one, _)| *one == offset);
        if let Some(waiting) = &mut self.waiting
            && !waiting.copies.is_empty()
        {
            waiting.copies.remove(&offset);
        }
        if self.others.is_empty() {
            return;
        }
        self.others.remove(&offset);
        self.shrink_if_empty();
    }

    /// Copies into their own buffers the bodies, and the deliveries in `queues`, that were already
    /// there at the previous call. Returns whether any are left for the next call.
    pub(super) fn copy_waiting<'a>(
        &mut self,
        queues: impl Iterator<Item = &'a ConsumerQueue>,
    ) -> bool {
        let before = self.waiting.take().map(|waiting| *waiting).unwrap_or_default();
        let mut copies = before.copies;
        let has_waited = |offset: Offset| offset < before.seen_end;
        let one = self.one.take_if(|(offset, _)| has_waited(*offset));
        let waited = self.others.extract_if(|offset, _| has_waited(*offset)).chain(one);
        copies.extend(waited.map(|(offset, body)| (offset, body.copied())));
        copies.shrink_to(2 * copies.len());
        self.shrink_if_empty();
        let newest = self.others.keys().chain(self.one.as_ref().map(|(offset, _)| offset)).max();

        let tickets = before.copied_tickets_end..before.seen_tickets_end;
        let newest_ticket = queues.filter_map(|queue| queue.copy_records(&tickets)).max();
        if !copies.is_empty() || newest.is_some() || newest_ticket.is_some() {
            self.waiting = Some(Box::new(Waiting {
                copies,
                seen_end: newest.map_or(Offset(0), |offset| offset.next()),
                seen_tickets_end: newest_ticket.map_or(0, |ticket| ticket + 1).max(tickets.end),
                copied_tickets_end: tickets.end,
            }));
        }
        newest.is_some() || newest_ticket.is_some_and(|ticket| ticket >= tickets.end)
    }

    fn shrink_if_empty(&mut self) {
        if self.others.is_empty() && self.others.capacity() > 2 * IDLE_CAPACITY {
            self.others.shrink_to(IDLE_CAPACITY);
        }
    }

    pub(super) fn clear(&mut self) {
        *self = MessageBodies::default();
    }
}

/// A fast hasher for offsets. It need not resist hash flooding, because clients cannot choose
/// offsets.
#[derive(Default)]
pub(super) struct OffsetHasher(u64);

impl Hasher for OffsetHasher {
    fn finish(&self) -> u64 {
        self.0
    }

    fn write(&mut self, bytes: &[u8]) {
        bytes.iter().for_each(|byte| self.write_u64((*byte).into()));
    }

    fn write_u64(&mut self, number: u64) {
        // Multiply by the golden ratio, so that consecutive offsets also differ in the upper bits.
        self.0 = (self.0 ^ number).wrapping_mul(0x9E37_79B9_7F4A_7C15).rotate_left(32);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::topic::stream::StreamKey;
    use bytes::Bytes;
    use danube_core::delivery::AttemptTerms;
    use danube_core::{ConsumerId, ProducerId, SubscriptionId};
    use danube_wire::proto::danube::StreamMessage;
    use danube_wire::stream::Delivered;
    use std::iter::once;
    use std::sync::Arc;

    #[test]
    fn messages_that_wait_are_copied_once_and_free_their_shared_buffer() {
        let encoded = danube_wire::record::encode(ProducerId(1), &StreamMessage::default());
        let buffer = Bytes::from(encoded.repeat(3));
        let record = |index: usize| {
            let bytes = buffer.slice(index * encoded.len()..(index + 1) * encoded.len());
            Record::parse(bytes).expect("well formed")
        };
        let key =
            StreamKey { subscription: SubscriptionId(1), consumer: ConsumerId(1), generation: 1 };
        let mut queue = ConsumerQueue::new(key, Arc::default(), 1);
        let mut bodies = MessageBodies::default();
        assert!(!bodies.copy_waiting(once(&queue)));
        assert!(bodies.waiting.is_none(), "an idle subscription allocates nothing");

        for index in 0..3 {
            let mut fetched = Few::new();
            fetched.push((Offset(index as u64), record(index)));
            bodies.extend(fetched);
        }
        let terms = AttemptTerms::default();
        queue.stage(1, Delivered { offset: Offset(1), attempt: 1, terms, record: record(1) });
        queue.push_staged(false);
        bodies.remove(Offset(1));
        let address = |bodies: &MessageBodies| Some(bodies.get(Offset(0))?.bytes().as_ptr());
        assert!(bodies.copy_waiting(once(&queue)));
        assert_eq!(address(&bodies), Some(buffer.as_ptr()), "a new message is not copied");

        assert!(!bodies.copy_waiting(once(&queue)));
        assert!(buffer.is_unique());
        let copy = address(&bodies);
        assert!(!bodies.copy_waiting(once(&queue)));
        assert_eq!(address(&bodies), copy);
        assert_eq!(bodies.get(Offset(2)), Some(&record(2)));

        bodies.remove(Offset(0));
        bodies.remove(Offset(2));
        assert_eq!(bodies.get(Offset(0)), None);
        queue.cancel_delivery(1);
        assert!(!bodies.copy_waiting(once(&queue)));
        assert!(bodies.waiting.is_none());
    }
}
