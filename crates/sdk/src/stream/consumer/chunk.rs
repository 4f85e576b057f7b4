//! The unit of the prefetch buffer: messages from one topic that arrived in the same frame.

use super::message::Message;
use super::ranges::{DeliveryRanges, Range, first_common};
use super::stream_consumer::DeliveryQueue;
use crate::message::millis;
use danube_wire::proto::stream::Extension;
use danube_wire::stream::{Delivered, Deliveries};
use std::collections::VecDeque;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// The lease of a prefetched message is extended once 1/3 of its duration has elapsed, so at least
/// 2/3 of it remains when the application takes the message.
const LEASE_RENEWAL_DIVISOR: u32 = 3;

/// Prefetched messages from one topic that are leased for the same time.
#[derive(Debug)]
pub(super) struct DeliveryChunk {
    pub(super) queue: Arc<DeliveryQueue>,
    epoch: u32,
    /// Lease duration, or zero if the topic does not use acknowledgements.
    lease: Duration,
    pub(super) received_at: Instant,
    extend_at: Instant,
    /// When the leases end, according to the broker's latest response.
    leased_until: Instant,
    deliveries: VecDeque<Delivered>,
    /// The credit of the messages that have left the chunk, until it is granted to the broker.
    pub(super) freed: FreedCredit,
}

/// Flow-control credit, in messages and encoded bytes, that was freed by removing messages from the
/// buffer.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct FreedCredit {
    pub(super) messages: u32,
    pub(super) bytes: u64,
}

impl FreedCredit {
    pub(super) fn merge(&mut self, other: FreedCredit) {
        self.messages += other.messages;
        self.bytes += other.bytes;
    }

    fn add(&mut self, delivered: &Delivered) {
        self.messages += 1;
        self.bytes += delivered.encoded_len() as u64;
    }
}

fn range(epoch: u32, delivered: &Delivered) -> Range {
    Range { first: delivered.offset.0, count: 1, attempt: delivered.attempt, epoch }
}

impl DeliveryChunk {
    pub(super) fn new(
        queue: Arc<DeliveryQueue>,
        deliveries: Deliveries,
        now: Instant,
    ) -> DeliveryChunk {
        let Deliveries { epoch, lease_ms, messages, .. } = deliveries;
        let lease = Duration::from_millis(lease_ms);
        DeliveryChunk {
            queue,
            epoch,
            lease,
            received_at: now,
            extend_at: now + lease / LEASE_RENEWAL_DIVISOR,
            leased_until: now + lease,
            deliveries: messages.into(),
            freed: FreedCredit::default(),
        }
    }

    pub(super) fn len(&self) -> usize {
        self.deliveries.len()
    }

    pub(super) fn is_empty(&self) -> bool {
        self.deliveries.is_empty()
    }

    pub(super) fn is_leased(&self) -> bool {
        !self.lease.is_zero()
    }

    /// Returns a range for each message, in delivery order.
    pub(super) fn ranges(&self) -> impl Iterator<Item = Range> {
        self.deliveries.iter().map(|delivered| range(self.epoch, delivered))
    }

    /// Returns whether the broker must confirm the start of the first message before the
    /// application gets it: because the broker has asked for that, or the lease may have ended.
    pub(super) fn needs_confirmation(&self, now: Instant) -> bool {
        let awaits_start = self.deliveries.front().is_some_and(|first| first.terms.awaits_start);
        self.queue.reports_starts()
            && self.is_leased()
            && (awaits_start || self.leased_until <= now)
    }

    pub(super) fn lease(&self) -> Duration {
        self.lease
    }

    /// Returns whether the application must hold no other message with the first one.
    pub(super) fn begins_with_suspect(&self) -> bool {
        self.deliveries.front().is_some_and(|first| first.terms.runs_alone)
    }

    /// Returns for each message, in delivery order, whether it is a suspect.
    pub(super) fn suspects(&self) -> impl Iterator<Item = bool> {
        self.deliveries.iter().map(|delivered| delivered.terms.runs_alone)
    }

    pub(super) fn take(&mut self) -> Option<Message> {
        let delivered = self.deliveries.pop_front()?;
        self.freed.add(&delivered);
        Some(Message {
            queue: Arc::clone(&self.queue),
            epoch: self.epoch,
            is_leased: self.is_leased(),
            offset: delivered.offset.0,
            attempt: delivered.attempt,
            record: delivered.record,
        })
    }

    /// Removes the messages that `is_void` selects, and returns whether there were any.
    pub(super) fn remove(&mut self, is_void: impl Fn(&Range) -> bool) -> bool {
        let len = self.deliveries.len();
        self.deliveries.retain(|delivered| {
            let is_void = is_void(&range(self.epoch, delivered));
            if is_void {
                self.freed.add(delivered);
            }
            !is_void
        });
        self.deliveries.len() < len
    }

    /// Returns the time at which the leases of these prefetched messages must be extended, or
    /// `None` if their topic does not use acknowledgements.
    pub(super) fn extend_at(&self) -> Option<Instant> {
        self.is_leased().then_some(self.extend_at)
    }

    /// Returns the requests that extend the leases, and schedules the next ones.
    pub(super) fn extend(&mut self, now: Instant) -> Vec<Extension> {
        self.extend_at = now + self.lease / LEASE_RENEWAL_DIVISOR;
        let by_ms = millis(self.lease);
        let ranges = self.ranges().collect::<DeliveryRanges>().into_sorted();
        ranges.into_iter().map(|range| Extension { range: Some(range), by_ms }).collect()
    }

    /// Applies the extensions that the broker has granted for a request of the time `sent_at`.
    pub(super) fn extended(&mut self, granted: &[Extension], sent_at: Instant) {
        // All messages are extended together, and the last one stays in the chunk the longest.
        let Some(last) = self.deliveries.back().map(|last| range(self.epoch, last)) else { return };
        let covers = |extension: &&Extension| {
            extension.range.is_some_and(|range| first_common(&range, &last).is_some())
        };
        if let Some(extension) = granted.iter().rfind(covers) {
            self.leased_until = sent_at + Duration::from_millis(extension.by_ms).min(self.lease);
        }
    }
}
