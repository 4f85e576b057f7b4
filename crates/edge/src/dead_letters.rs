//! Copies the messages that the cluster refuses to the local dead-letter topic.
//!
//! Each copy is written atomically with a deduplication record (a
//! [receipt](danube_core::receipts)), so a message that is refused again after a crash is not
//! copied twice.

use crate::source::{SUBSCRIPTION, Source};
use bytes::Bytes;
use danube_broker_topics::scan;
use danube_catalog::change::CreateTopic;
use danube_core::{Delivery, Fault, Offset, ProducerId, SubscriptionId, TopicId};
use danube_store::ReadLimit;
use danube_wire::peer::{Copies, DeadLetterOrigin};
use danube_wire::record::{self, Record, header};
use std::collections::{BTreeMap, BTreeSet};

const READ_LIMIT: ReadLimit = ReadLimit { records_max: 1_000, bytes_max: 1 << 20 };

/// Returns whether a stored record was replayed for another of the edge's subscriptions. The
/// cluster has its original, so it is skipped like a dead letter, but not copied.
pub(crate) fn is_local_copy(stored: &Bytes) -> bool {
    let record = Record::parse(stored.clone());
    record.is_ok_and(|record| record.only_for().is_some_and(|name| name != SUBSCRIPTION))
}

/// Copies the messages whose offsets are the keys of `reasons` to the dead-letter topic, and adds
/// each offset to `dead` once its copy is synced.
pub(crate) async fn store(
    source: &Source,
    reasons: &BTreeMap<u64, String>,
    dead: &mut BTreeSet<u64>,
) -> Result<(), Fault> {
    let target = target(source).await?;
    let mut next = 0;
    while let Some(first) = reasons.range(next..).next().map(|(first, _)| *first) {
        let read = scan::read(&source.log, Offset(first), READ_LIMIT).await?;
        next = read.next.0.max(first + 1);
        let mut copies = Copies { topic: target.0, ..Copies::default() };
        for (offset, stored) in read.records {
            let Some(reason) = reasons.get(&offset.0) else { continue };
            if is_local_copy(&stored) {
                dead.insert(offset.0);
                continue;
            }
            let origin = DeadLetterOrigin {
                topic: source.log.id().0,
                subscription: SubscriptionId::EDGE_EPOCHS.0,
                offset: offset.0,
                generation: 0,
                cursor: source.cursor().0,
            };
            copies.origins.insert(copies.records.len() as u32, origin);
            copies.records.push(copy(source, target, offset, stored, reason)?);
        }
        let offsets: Vec<u64> = copies.origins.values().map(|origin| origin.offset).collect();
        if !offsets.is_empty() {
            source.backend.topics.publish_copies(copies).await?;
            source.backend.metrics.edge().count_dead_lettered(offsets.len() as u64);
            dead.extend(offsets);
        }
    }
    Ok(())
}

/// Returns the id of the source's dead-letter topic, creating the topic if necessary.
async fn target(source: &Source) -> Result<TopicId, Fault> {
    let name = source.name.dead_letter()?;
    if let Ok(id) = source.backend.topics.id_of(&name) {
        return Ok(id);
    }
    let create = CreateTopic {
        name: name.clone(),
        partitions: None,
        intent: None,
        delivery: Delivery::Reliable,
        schema_subject: None,
        dead_letter_topic: None,
        implicit: true,
    };
    source.backend.catalog.commit(create).await?;
    source.backend.topics.id_of(&name)
}

fn copy(
    source: &Source,
    target: TopicId,
    offset: Offset,
    stored: Bytes,
    reason: &str,
) -> Result<Bytes, Fault> {
    let record = Record::parse(stored)
        .map_err(|error| Fault::internal(format!("cannot read offset {offset}: {error}")))?;
    let mut message = record.to_message(&source.name, "", offset, None);
    record::retry::forget_audience(&mut message.attributes);
    // A message that was replayed from a dead-letter topic keeps the original topic, offset and
    // producer id of its first failure.
    for (name, value) in [
        (header::ORIGINAL_TOPIC, source.name.to_string()),
        (header::ORIGINAL_TOPIC_OFFSET, offset.to_string()),
        (header::ORIGINAL_PRODUCER_ID, record.producer_id().to_string()),
    ] {
        message.attributes.entry(name.to_owned()).or_insert(value);
    }
    let failure = [
        (header::ORIGINAL_SUBSCRIPTION, SUBSCRIPTION),
        (header::POISON_POLICY, "dead_letter"),
        (header::DELIVERY_ATTEMPT, "1"),
        (header::FAILURE_REASON, reason),
    ];
    message.attributes.extend(failure.map(|(name, value)| (name.to_owned(), value.to_owned())));
    Ok(record::encode_trusted(ProducerId::derive(target, SUBSCRIPTION), &message))
}
