//! Generates and checks data that shares a frame with messages: producer sequence numbers, and
//! progress steps of other topics.
//!
//! Invariant: a message and a step that were written together both survive or are both lost, and
//! the log's producer state matches its messages.

use super::{History, PAIRS_FROM, PRODUCERS, progress};
use crate::sim::oracle::Violation;
use crate::sim::requests::Request;
use bytes::Bytes;
use danube_core::delivery::progress::ProgressStep;
use danube_core::sequence::BatchOrigin;
use danube_core::{Epoch, Offset, ProducerId, Retention, SubscriptionId, TopicId};
use danube_store::{Store, TopicLog};
use std::collections::BTreeMap;

/// The offsets and messages that were read from each topic.
pub(super) type Seen = BTreeMap<TopicId, Vec<(u64, Bytes)>>;

/// A message that was appended atomically with a progress step of another topic.
#[derive(Debug, Clone)]
pub(super) struct Pair {
    topic: TopicId,
    record: Bytes,
    other: TopicId,
    offset: Offset,
}

/// Checks that the log's producer state matches the readable messages. With `ahead`, the state may
/// be ahead of them, because an acknowledged `async` batch may never have been written.
pub(super) fn check_producers(
    log: &TopicLog,
    messages: &[(u64, Bytes)],
    ahead: bool,
) -> Result<(), Violation> {
    let mut last = BTreeMap::new();
    let end = log.bounds().next.0;
    for (offset, bytes) in messages {
        if let Some((producer, sequence)) = parse_origin(bytes) {
            last.insert(producer, (*offset, sequence));
        }
    }
    let sequences = log.sequences();
    for (producer, (offset, sequence)) in &last {
        let found = sequences.last(ProducerId(*producer)).map(|(last, at)| (at.0, last));
        // Retention may have dropped the producer's later messages.
        let later = found.is_some_and(|(at, _)| at > *offset && (at < end || ahead));
        if found != Some((*offset, *sequence)) && !later {
            return Err(format!(
                "producer {producer} is at {found:?}, but its last message is {sequence} at offset \
                 {offset}"
            ));
        }
    }
    for producer in 0..PRODUCERS {
        let Some((sequence, last)) = sequences.last(ProducerId(producer)) else { continue };
        let at = messages.iter().find(|(offset, _)| *offset == last.0);
        let other = at.is_some_and(|(_, bytes)| parse_origin(bytes) != Some((producer, sequence)));
        if other || (last.0 >= end && !ahead) {
            return Err(format!(
                "producer {producer} is at {sequence}, offset {last}, but that offset has no such \
                 message"
            ));
        }
    }
    Ok(())
}

/// Parses the producer id and sequence number at the start of a message.
fn parse_origin(bytes: &[u8]) -> Option<(u64, u64)> {
    let mut parts = bytes.splitn(3, |byte| *byte == b':');
    let number = |part: &[u8]| std::str::from_utf8(part).ok()?.parse().ok();
    Some((number(parts.next()?)?, number(parts.next()?)?))
}

impl History {
    /// Returns a producer's epoch, opening the producer on its first use in the current process.
    fn open_producer(&mut self, store: &Store, topic: usize, producer: ProducerId) -> u32 {
        let log = store.topic(self.topics[topic].id, Epoch(1));
        let epoch = &mut self.topics[topic].epochs[producer.0 as usize];
        *epoch.get_or_insert_with(|| {
            let (tx, rx) = std::sync::mpsc::sync_channel(1);
            log.open_producer(producer, move |opened| drop(tx.send(opened)));
            rx.recv().ok().and_then(Result::ok).map_or(0, |opened| opened.epoch)
        })
    }

    /// Generates a random append: with a producer, with another topic's progress step, or plain.
    pub(super) fn draw_append(&mut self, store: &Store, topic: usize) -> Request {
        match self.random.below(10) {
            0..3 => {
                let producer = self.random.below(PRODUCERS);
                let sequences = &mut self.topics[topic].sequences[producer as usize];
                // Sequence numbers start at 1.
                let first_sequence = *sequences + 1;
                // `after: 0` disables the ordering check, so that every batch is written. That
                // check has its own tests.
                let epoch = self.open_producer(store, topic, ProducerId(producer));
                let producer_id = ProducerId(producer);
                let origin = BatchOrigin {
                    producer: producer_id,
                    epoch,
                    after: 0,
                    first_sequence,
                    checksum: None,
                };
                let records = self.draw_records(topic);
                self.topics[topic].sequences[producer as usize] += records.len() as u64;
                let marked = (first_sequence..).zip(records).map(|(sequence, record)| {
                    Bytes::from([format!("{producer}:{sequence}:").as_bytes(), &record].concat())
                });
                Request::ProducerAppend(marked.collect(), origin)
            }
            3..5 => {
                let other = self.random.below(self.topics.len() as u64) as usize;
                let records = self.draw_records(topic);
                // A unique number that identifies this step.
                let number = self.next_message;
                self.next_message += 1;
                let offset = Offset(PAIRS_FROM + number);
                let step =
                    ProgressStep::Failed { offset, attempt: 1, blocked: false, reason: "".into() };
                let topic = self.topics[topic].id;
                let other = self.topics[other].id;
                let record = records[0].clone();
                self.pairs.push(Pair { topic, record, other, offset });
                Request::AtomicAppend(records, store.topic(other, Epoch(1)), step)
            }
            _ => Request::Append(self.draw_records(topic)),
        }
    }

    /// Checks that the message and the step of each pair both exist or are both missing.
    pub(super) fn check_pairs(&mut self, store: &Store, seen: &Seen) -> Result<(), Violation> {
        let trusted = store.lost_progress().is_none();
        self.pairs.retain(|pair| seen.contains_key(&pair.topic) && seen.contains_key(&pair.other));
        for Pair { topic, record, other, offset } in &self.pairs {
            let messages = &seen[topic];
            let has_message = messages.iter().any(|(_, bytes)| bytes == record);
            let failures = progress(&store.topic(*other, Epoch(1)), SubscriptionId::REPLAY.0);
            let has_step = failures.failures().any(|(at, _)| at == *offset);
            let kept = self.topics.iter().find(|candidate| candidate.id == *topic);
            let keeps_all = kept.is_some_and(|candidate| candidate.retention == Retention::FOREVER);
            if (has_message && !has_step && trusted) || (has_step && !has_message && keeps_all) {
                return Err(format!(
                    "topic {}: only half of an atomic write survived: message {has_message}, step \
                     {has_step} ({offset:?} of topic {})",
                    topic.0, other.0
                ));
            }
        }
        Ok(())
    }
}
