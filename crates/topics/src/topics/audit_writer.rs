//! The task that appends queued audit entries to this broker's audit topic, as a hash chain.

use super::Topics;
use crate::scan;
use danube_broker_access::audit::AuditQueue;
use danube_broker_access::shares::Holder;
use danube_catalog::audit_topic;
use danube_catalog::change::CreateTopic;
use danube_core::name::ProducerName;
use danube_core::text::message;
use danube_core::{Delivery, Fault, FaultKind, Intent, ProducerId, TopicName};
use danube_keys::{AuditChain, AuditEntry};
use danube_store::ReadLimit;
use danube_wire::proto::danube::StreamMessage;
use danube_wire::record::{self, Record};
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Weak};

/// The producer name under which the broker writes audit entries.
const PRODUCER: &str = "danube-audit";
/// Maximum number of audit entries in one append.
const GROUP_MAX: usize = 256;
/// Number of offsets at the end of the audit log that are searched for its last entry.
const TAIL_SCAN_MAX: usize = 2 * GROUP_MAX;

impl Topics {
    /// Starts the task that writes the audit log. It ends when `self` is dropped.
    pub fn start_audit_writer(self: &Arc<Self>, queue: AuditQueue) {
        tokio::spawn(run(Arc::downgrade(self), queue));
    }
}

async fn run(topics: Weak<Topics>, mut queue: AuditQueue) {
    let mut chain = None;
    let mut group = Vec::new();
    while queue.entries.recv_many(&mut group, GROUP_MAX).await > 0 {
        let Some(topics) = topics.upgrade() else { return };
        let (entries, waiting): (Vec<_>, Vec<_>) = group.drain(..).unzip();
        let written = write(&topics, &mut chain, entries).await;
        if let Err(fault) = &written {
            // The failed write may have been partly stored, so read the chain's end from the log
            // again.
            chain = None;
            tracing::error!(
                %fault,
                "cannot write the audit log; admin operations are blocked until it is writable"
            );
        }
        queue.is_failing.store(written.is_err(), Relaxed);
        for reply in waiting {
            // The send fails only if the caller has stopped waiting.
            let _ = reply.send(written.clone());
        }
    }
}

async fn write(
    topics: &Arc<Topics>,
    chain: &mut Option<AuditChain>,
    entries: Vec<AuditEntry>,
) -> Result<(), Fault> {
    let topic = TopicName::parse(&audit_topic(topics.deps.catalog.node()))?;
    let handle = match topics.get(&topic).await {
        Err(fault) if fault.kind == FaultKind::NotFound => {
            topics.deps.catalog.commit_and_wait(create(topic.clone())).await?;
            topics.get(&topic).await?
        }
        found => found?,
    };
    let mut next = match chain.take() {
        Some(chain) => chain,
        None => restore_chain(topics, &topic).await?,
    };
    let producer = ProducerId::derive(handle.identity().id, PRODUCER);
    let records = entries.into_iter().map(|entry| {
        let publish_time = entry.at.0;
        let payload = next.add(bounded(entry)).into();
        record::encode(producer, &StreamMessage { payload, publish_time, ..Default::default() })
    });
    let records: Vec<_> = records.collect();
    handle.publish(&Holder::Operator, producer, ProducerName::parse(PRODUCER)?, &records).await?;
    *chain = Some(next);
    Ok(())
}

/// Escapes, truncates and redacts the fields that may quote a request.
fn bounded(entry: AuditEntry) -> AuditEntry {
    AuditEntry {
        call: message(&entry.call),
        on: message(&entry.on),
        why: entry.why.as_deref().map(message),
        ..entry
    }
}

fn create(name: TopicName) -> CreateTopic {
    CreateTopic {
        name,
        partitions: None,
        intent: Some(Intent::AuditLog),
        delivery: Delivery::Reliable,
        schema_subject: None,
        dead_letter_topic: None,
        implicit: false,
    }
}

/// Restores the hash chain from the last entry of the audit log.
async fn restore_chain(topics: &Topics, name: &TopicName) -> Result<AuditChain, Fault> {
    let view = topics.deps.catalog.view();
    let topic = view.topic(name).ok_or_else(|| Fault::retry("the audit log was removed"))?;
    let log = topics.log_of(name, topic)?;
    let bounds = log.bounds();
    if bounds.start == bounds.next {
        return Ok(AuditChain::default());
    }
    // The last offsets may hold no records if they were reserved and then lost in a power failure.
    let from = log.last(TAIL_SCAN_MAX as u64).max(bounds.start);
    let limit = ReadLimit { records_max: TAIL_SCAN_MAX, bytes_max: usize::MAX };
    let batch = scan::read(&log, from, limit).await?;
    let damaged = |why: String| {
        Fault::internal(format!("topic `{name}`: cannot read the last audit entry: {why}"))
    };
    let (_, stored) =
        batch.records.last().ok_or_else(|| damaged("it is missing from the log".into()))?;
    let record = Record::parse(stored.clone()).map_err(|error| damaged(error.to_string()))?;
    AuditChain::after(&record.payload()).map_err(|error| damaged(error.to_string()))
}
