//! Copies a message that has failed permanently to its dead-letter topic.
//!
//! The copy keeps the payload, attributes, routing key, schema, publish time and producer name, and
//! gains eight headers that describe its origin. A replayed message keeps the origin of its first
//! failure.
//!
//! Invariant: if this broker owns both topics, one journal record appends the copy and finishes the
//! original, so a crash cannot duplicate the copy. If another broker owns the dead-letter topic,
//! the copy is written first, and a crash can leave duplicates with the same `x-original-*`
//! headers.

use super::{Completion, Completions};
use crate::topic::TopicDeps;
use crate::topic::{TopicHandle, TopicIdentity};
use danube_catalog::change::{Change, CreateTopic};
use danube_catalog::is_audit_topic;
use danube_core::delivery::{ProgressRecord, ProgressStep};
use danube_core::{
    Delivery, Fault, FaultKind, Offset, ProducerId, SubscriptionId, SubscriptionName, TopicName,
    WalSyncMode,
};
use danube_store::TopicLog;
use danube_wire::peer::Copies;
use danube_wire::proto::danube::StreamMessage;
use danube_wire::record::{self, Record, header};
use std::sync::Arc;
use tokio_util::task::task_tracker::TaskTrackerToken;

/// The name under which the broker writes dead letters.
const PRODUCER: &str = "danube-dead-letters";

/// A failed message that is waiting to be copied to the dead-letter topic.
pub(super) struct PendingDeadLetter {
    pub(super) subscription: SubscriptionId,
    pub(super) name: SubscriptionName,
    pub(super) offset: Offset,
    /// Number of delivery attempts made.
    pub(super) attempt: u32,
    pub(super) reason: Option<String>,
    /// The subscription's dead-letter topic, if it has one.
    pub(super) target: Option<TopicName>,
    pub(super) body: Record,
}

impl PendingDeadLetter {
    /// Writes the dead-letter copy and marks the original as finished. The result arrives as a
    /// [`Completion::DeadLettered`]. Call this only after submitting the preceding progress
    /// records, so that a later seek is journaled after the copy.
    pub(super) fn send(
        self,
        deps: &Arc<TopicDeps>,
        topic: &Arc<TopicIdentity>,
        log: &TopicLog,
        completions: &Completions,
    ) {
        let (subscription, offset) = (self.subscription, self.offset);
        let completions = completions.clone();
        let complete = move |result| {
            completions.send(Completion::DeadLettered { subscription, offset, result });
        };
        if let Some(Err(fault)) = self.target.as_ref().map(check_target) {
            return complete(Err(fault));
        }
        if let Some(copies) = self.remote_copy(deps, topic) {
            let route = deps.route();
            tokio::spawn(async move { complete(async { route?.publish(copies).await }.await) });
            return;
        }
        let target_handle = self.target_handle(deps, topic);
        match (target_handle.and_then(|handle| Ok((handle.write_token()?, handle))), &self.target) {
            (Ok(token), _) => self.append(deps, topic, log, token, complete),
            (Err(fault), Some(target)) if fault.kind == FaultKind::NotFound => {
                let (deps, target) = (Arc::clone(deps), target.clone());
                tokio::spawn(async move { complete(Err(create(&deps, &target).await)) });
            }
            (Err(fault), _) => complete(Err(fault)),
        }
    }

    /// Returns the encoded copy if another broker owns the dead-letter topic.
    fn remote_copy(&self, deps: &TopicDeps, topic: &TopicIdentity) -> Option<Copies> {
        let view = deps.catalog.view();
        let target = view
            .topic(self.target.as_ref()?)
            .filter(|record| record.owner != deps.catalog.node())?;
        let producer = ProducerId::derive(target.id, PRODUCER);
        let copy = record::encode_trusted(producer, &self.copy(topic, deps.broker_url.as_str()));
        Some(Copies { topic: target.id.0, records: vec![copy], ..Copies::default() })
    }

    /// Returns the handle of the dead-letter topic. Fails if none is set or it is not reliable.
    fn target_handle(
        &self,
        deps: &Arc<TopicDeps>,
        topic: &TopicIdentity,
    ) -> Result<TopicHandle, Fault> {
        let Some(target) = &self.target else {
            return Err(Fault::precondition(format!(
                "subscription `{}` of `{}` has no dead-letter topic; set one with \
                 set-failure-policy",
                self.name, topic.name
            )));
        };
        let target_handle = deps.route()?.local_topic(target)?;
        match target_handle.identity().delivery {
            Delivery::Reliable => Ok(target_handle),
            Delivery::NonReliable => Err(Fault::precondition(format!(
                "dead-letter topic `{target}` is NonReliable and stores no messages; set another with \
                 set-failure-policy"
            ))),
        }
    }

    fn append(
        self,
        deps: &Arc<TopicDeps>,
        topic: &Arc<TopicIdentity>,
        log: &TopicLog,
        (token, target_handle): (TaskTrackerToken, TopicHandle),
        complete: impl FnOnce(Result<(), Fault>) + Send + 'static,
    ) {
        let target = target_handle.identity();
        let producer = ProducerId::derive(target.id, PRODUCER);
        let copy = record::encode_trusted(producer, &self.copy(topic, deps.broker_url.as_str()));
        let step = ProgressStep::Finished { first: self.offset, end: self.offset.next() };
        let end = ProgressRecord { subscription: self.subscription, step };
        // Wait at least for the write: the callback wakes the dead-letter topic, which must find
        // the record.
        let sync = target.wal_sync_mode().max(topic.wal_sync_mode()).max(WalSyncMode::OsCacheFlush);
        let target = deps.store.topic(target.id, target.epoch);
        let len = copy.len();
        let (began, topic) = (deps.clock.elapsed(), Arc::clone(topic));
        let write = topic.writes.token();
        target.append_with(vec![copy], vec![(log.clone(), vec![end])], sync, move |result| {
            let stored = target_handle.on_copies_appended(result, 1, len, began);
            tracing::debug!(topic = %topic.name, offset = %self.offset, stored = stored.is_ok(), "dead-letter copy");
            complete(stored);
            drop((token, write));
        });
    }

    fn copy(&self, topic: &TopicIdentity, broker_url: &str) -> StreamMessage {
        let mut message = self.body.to_message(&topic.name, broker_url, self.offset, None);
        let attributes = &mut message.attributes;
        // A replayed message already has the headers of its first failure; keep them.
        for (name, value) in [
            (header::ORIGINAL_TOPIC, topic.name.to_string()),
            (header::ORIGINAL_TOPIC_OFFSET, self.offset.to_string()),
            (header::ORIGINAL_PRODUCER_ID, self.body.producer_id().to_string()),
            (header::ORIGINAL_BROKER_ADDR, broker_url.to_owned()),
        ] {
            attributes.entry(name.to_owned()).or_insert(value);
        }
        let failure = [
            (header::ORIGINAL_SUBSCRIPTION, self.name.to_string()),
            (header::POISON_POLICY, "dead_letter".to_owned()),
            (header::DELIVERY_ATTEMPT, self.attempt.to_string()),
        ];
        attributes.extend(failure.map(|(name, value)| (name.to_owned(), value)));
        if let Some(reason) = &self.reason {
            attributes.insert(header::FAILURE_REASON.to_owned(), reason.clone());
        }
        message
    }
}

/// Recreates a dead-letter topic that was deleted. The copy is retried later in any case, so this
/// returns the error to report for the current attempt.
async fn create(deps: &TopicDeps, target: &TopicName) -> Fault {
    let change = Change::CreateTopic(CreateTopic {
        name: target.clone(),
        partitions: None,
        intent: None,
        delivery: Delivery::Reliable,
        schema_subject: None,
        dead_letter_topic: None,
        implicit: true,
    });
    match deps.catalog.commit(change).await {
        Ok(_) => {
            Fault::retry(format!("dead-letter topic `{target}` was missing and is being recreated"))
        }
        Err(fault) => fault,
    }
}

/// Rejects an audit log as the target of dead letters or replays. A catalog written by an earlier
/// version may name one as a dead-letter topic.
pub fn check_target(name: &TopicName) -> Result<(), Fault> {
    if is_audit_topic(name) {
        return Err(Fault::precondition(format!(
            "`{name}` is an audit log and does not accept dead letters or replays; choose another topic"
        )));
    }
    Ok(())
}
