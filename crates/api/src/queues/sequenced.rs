//! The producer name and sequence number of a publish.
//!
//! Invariant: a message's number in its partition depends only on the request. A refused message
//! uses up its number, so a repeat never returns another message's id, even if a limit has changed.

use super::{Message, ProducerSequence};
use bytes::Bytes;
use danube_broker_access::shares::Holder;
use danube_broker_topics::topic::TopicHandle;
use danube_core::sequence::BatchOrigin;
use danube_core::task::attribute::PREFIX;
use danube_core::{Fault, Offset, ProducerId};
use danube_wire::trace_context::{TRACEPARENT, TRACESTATE};
use futures::future::join_all;
use std::num::NonZeroU32;

/// Maximum length in bytes of the producer name of a publish.
const PRODUCER_LEN_MAX: usize = 255;
/// The largest integer that every JSON parser reads exactly.
const LAST_SEQUENCE: u64 = (1 << 53) - 1;

impl ProducerSequence {
    /// Parses a request's producer name and first sequence number. Returns `None` for an empty name
    /// with the number 0.
    ///
    /// # Errors
    /// `Invalid` if one of them is missing or out of range.
    pub fn parse(producer: String, first: u64) -> Result<Option<ProducerSequence>, Fault> {
        match (producer.len(), first) {
            (0, 0) => Ok(None),
            (1..=PRODUCER_LEN_MAX, 1..=LAST_SEQUENCE) => {
                Ok(Some(ProducerSequence { producer, first }))
            }
            _ => Err(Fault::invalid(format!(
                "give both a producer name of 1 to {PRODUCER_LEN_MAX} bytes and a sequence number \
                 from 1 to {LAST_SEQUENCE}, or neither"
            ))),
        }
    }

    /// Makes the producer's name depend on the number of partitions. After the topic has gained
    /// partitions, a retried request is split differently, and a partition must not mistake its new
    /// messages for duplicates.
    pub(super) fn rename_for_split(&mut self, partitions: usize) {
        let id = ProducerId::streamless("", &self.producer);
        self.producer = format!("{:x}/{partitions}", id.0);
    }
}

/// A [`ProducerSequence`] with the id under which the log knows the producer.
#[derive(Clone, Copy)]
pub(super) struct Sequence<'a> {
    producer: ProducerId,
    first: u64,
    /// Each message's sequence number, relative to `first`. If empty, the messages are numbered
    /// consecutively.
    positions: &'a [u64],
    /// Whether the producer is a broker that publishes child tasks. Such a producer is exempt from
    /// the namespace's memory limit, because parent tasks free their memory only after their
    /// children have run.
    is_broker: bool,
    checksum: Option<NonZeroU32>,
}

impl<'a> Sequence<'a> {
    pub(super) fn of(sequence: &ProducerSequence, principal: &str) -> Sequence<'a> {
        let producer = ProducerId::streamless(principal, &sequence.producer);
        Sequence {
            producer,
            first: sequence.first,
            positions: &[],
            is_broker: false,
            checksum: None,
        }
    }

    /// Makes the log refuse a later request that has these numbers, but other `messages`. It needs
    /// catalog level 23.
    pub(super) fn bind_to(&mut self, messages: &[Message]) {
        self.checksum = Some(checksum(self.first, messages));
    }

    /// Creates the `Sequence` for a publish by a broker itself. `numbers` are the messages'
    /// sequence numbers, in ascending order.
    pub(super) fn of_broker(producer: &str, numbers: &'a [u64]) -> Sequence<'a> {
        let producer = ProducerId::of_broker(producer);
        Sequence { producer, first: 0, positions: numbers, is_broker: true, checksum: None }
    }

    pub(super) fn position(&self, index: usize) -> u64 {
        self.positions.get(index).copied().unwrap_or(index as u64)
    }

    /// Stores `records`, which are the messages at the ascending `positions` of the request, with
    /// one append for each run of adjacent ones. Returns the result of each record.
    pub(super) async fn store(
        self,
        holder: &Holder,
        topic: &TopicHandle,
        positions: &[u64],
        mut records: &[Bytes],
    ) -> Vec<Result<Offset, Fault>> {
        if !self.is_broker
            && !records.is_empty()
            && let Err(fault) = topic.admit_sequenced(self.producer)
        {
            return vec![Err(fault); records.len()];
        }
        let mut appends = Vec::new();
        let mut counts = Vec::new();
        let mut after = 0;
        for run in positions.chunk_by(|one, next| *one + 1 == *next) {
            let first = self.first + run[0];
            let count = run.len() as u64;
            let (batch, rest) = records.split_at(run.len());
            let origin = BatchOrigin {
                producer: self.producer,
                epoch: 0,
                after,
                first_sequence: first,
                checksum: self.checksum,
            };
            appends.push(topic.publish_sequenced(holder, origin, batch, self.is_broker));
            counts.push(count);
            records = rest;
            after = first + count - 1;
        }
        // The first append may open the producer. The others then share a write.
        let mut appends = appends.into_iter();
        let mut firsts = Vec::new();
        if let Some(append) = appends.next() {
            firsts.push(append.await);
        }
        firsts.extend(join_all(appends).await);
        let mut results = Vec::with_capacity(positions.len());
        let mut cause = None;
        for (first, count) in firsts.into_iter().zip(counts) {
            // The log refuses the runs after a failed one, so they report the same fault.
            let first = first.map_err(|fault| cause.get_or_insert(fault).clone());
            results.extend((0..count).map(|index| first.clone().map(|first| first.plus(index))));
        }
        results
    }
}

/// Returns the checksum of a request whose `messages` are numbered from `first` on. It is stored,
/// so its definition in `docs/formats/journal.md` must not change.
fn checksum(first: u64, messages: &[Message]) -> NonZeroU32 {
    let add_number = |crc, number: u64| crc32c::crc32c_append(crc, &number.to_le_bytes());
    let add = |crc, field: &[u8]| crc32c::crc32c_append(add_number(crc, field.len() as u64), field);
    let mut crc = add_number(0, first);
    for message in messages {
        crc = add(crc, &message.payload);
        crc = add(crc, message.routing_key.as_deref().unwrap_or_default().as_bytes());
        for (name, value) in message.attributes.iter().filter(|(name, _)| !varies_by_try(name)) {
            crc = add(add(crc, name.as_bytes()), value.as_bytes());
        }
        crc = add_number(crc, u64::MAX);
    }
    NonZeroU32::new(crc).unwrap_or(NonZeroU32::MAX)
}

/// Returns whether an attribute can differ in a repeat of a request. Each try may have a trace of
/// its own, and the times of a task are computed from the moment of the try.
fn varies_by_try(attribute: &str) -> bool {
    let is_time = attribute.starts_with(PREFIX) && attribute.ends_with("-ms");
    is_time || attribute == TRACEPARENT || attribute == TRACESTATE
}

#[cfg(test)]
mod tests {
    use super::*;
    use danube_core::task::attribute::DELIVER_AT;

    fn of(payload: &'static str, key: Option<&str>, attribute: Option<&str>) -> u32 {
        let message = Message {
            payload: payload.into(),
            routing_key: key.map(str::to_owned),
            attributes: attribute
                .map(|name| (name.to_owned(), "1".to_owned()))
                .into_iter()
                .collect(),
            ..Message::default()
        };
        checksum(1, &[message]).get()
    }

    #[test]
    fn the_checksum_covers_all_but_times_and_traces() {
        let plain = of("ab", None, None);
        assert_eq!(plain, 0xd77d_c49e, "stored checksums must stay valid");
        for other in [of("ac", None, None), of("a", Some("b"), None), of("ab", None, Some("to"))] {
            assert_ne!(other, plain);
        }
        for attribute in [DELIVER_AT, TRACEPARENT, TRACESTATE] {
            assert_eq!(of("ab", None, Some(attribute)), plain);
        }
    }
}
