//! Copies a message that has failed permanently to its dead-letter topic.
//!
//! The copy keeps the payload, attributes, routing key, schema, publish time and producer name, and
//! gains headers that describe its origin and let a retry continue the task. A replayed message
//! keeps the origin of its first failure.
//!
//! Invariant: if this broker owns both topics, one journal record appends the copy and finishes the
//! original, so a crash cannot duplicate the copy. If another broker owns the dead-letter topic,
//! the copy is written first, and its [receipt](danube_core::receipts) makes a retry idempotent.

use super::outbox::{DeadLetterOutbox, RemoteCopy};
use super::{Completion, Completions};
use crate::step_retry::{DeadCopy, DeadLog};
use crate::topic::TopicDeps;
use crate::topic::{TopicHandle, TopicIdentity};
use bytes::Bytes;
use danube_catalog::change::{Change, CreateTopic};
use danube_catalog::{is_audit_topic, is_companion_topic};
use danube_core::delivery::records::{EndReason, SavedTaskState, TaskStep};
use danube_core::delivery::task_log::{LogHead, TaskLog};
use danube_core::delivery::{ProgressRecord, ProgressStep};
use danube_core::{
    Delivery, Fault, FaultKind, Offset, ProducerId, SubscriptionId, SubscriptionName, TopicId,
    TopicName, WalSyncMode,
};
use danube_store::{TopicLog, WritePurpose};
use danube_wire::peer::{Copies, DeadLetterOrigin};
use danube_wire::proto::danube::StreamMessage;
use danube_wire::record::idempotency::KeySeed;
use danube_wire::record::{self, Record, header, retry};
use danube_wire::retry_options::RetryOptions;
use std::sync::Arc;

/// The name under which the broker writes dead letters.
const PRODUCER: &str = "danube-dead-letters";

/// A failed message that is waiting to be copied to the dead-letter topic.
pub(super) struct PendingDeadLetter {
    pub(super) subscription: SubscriptionId,
    pub(super) name: SubscriptionName,
    pub(super) offset: Offset,
    /// The subscription's cursor when the message failed.
    pub(super) cursor: Offset,
    pub(super) seek_generation: u64,
    /// Number of delivery attempts made.
    pub(super) attempt: u32,
    pub(super) reason: Option<String>,
    /// The subscription's dead-letter topic, if it has one.
    pub(super) target: Option<TopicName>,
    pub(super) body: Record,
    pub(super) saved: Option<SavedTaskState>,
    pub(super) log: Option<Box<TaskLog>>,
    /// The copy of the task's step log, once that copy is made.
    pub(super) steps_copy: Option<DeadCopy>,
    /// The number of deferred tasks that are published because this task has failed.
    pub(super) deferred: u32,
}

impl PendingDeadLetter {
    /// Returns the head of the step log that a retry would continue.
    pub(super) fn steps(&self) -> Option<LogHead> {
        let head = self.log.as_ref()?.heads().steps;
        // If the failed message is itself a dead letter, ignore its step log: the consumer of the
        // dead-letter topic has recorded those steps, not the original task.
        head.filter(|_| self.body.attribute(header::POISON_POLICY).is_none())
    }

    /// Writes the dead-letter copy and marks the original as finished. The result arrives as a
    /// [`Completion::DeadLettered`]. Call this only after submitting the preceding progress
    /// records, so that a later seek is journaled after the copy.
    pub(super) fn send(
        self,
        deps: &Arc<TopicDeps>,
        topic: &Arc<TopicIdentity>,
        log: &TopicLog,
        completions: &Completions,
        outbox: &mut Option<DeadLetterOutbox>,
    ) {
        let subscription = self.subscription;
        let offset = self.offset;
        let completions = completions.clone();
        let complete = move |result| {
            completions.send(Completion::DeadLettered { subscription, offset, result });
        };
        if let Some(Err(fault)) = self.target.as_ref().map(check_target) {
            return complete(Err(fault));
        }
        if let Some(target) = self.remote_target(deps) {
            let copy = RemoteCopy {
                record: self.encode(deps, topic, target),
                origin: self.origin(deps, topic),
                done: Box::new(complete),
            };
            return outbox.get_or_insert_default().push(deps, target, copy);
        }
        match (self.target_handle(deps, topic), &self.target) {
            (Ok(target_handle), _) => self.append(deps, topic, log, &target_handle, complete),
            (Err(fault), Some(target)) if fault.kind == FaultKind::NotFound => {
                let deps = Arc::clone(deps);
                let target = target.clone();
                tokio::spawn(async move { complete(Err(create(&deps, &target).await)) });
            }
            (Err(fault), _) => complete(Err(fault)),
        }
    }

    /// Returns the id of the dead-letter topic if another broker owns it.
    fn remote_target(&self, deps: &TopicDeps) -> Option<TopicId> {
        let view = deps.catalog.view();
        let target = view.topic(self.target.as_ref()?)?;
        (target.owner != deps.catalog.node()).then_some(target.id)
    }

    /// Returns what the copy's receipt records. A local copy has one too, because either topic may
    /// move between two attempts.
    fn origin(&self, deps: &TopicDeps, topic: &TopicIdentity) -> Option<DeadLetterOrigin> {
        deps.uses_receipts().then_some(DeadLetterOrigin {
            topic: topic.id.0,
            subscription: self.subscription.0,
            offset: self.offset.0,
            generation: self.seek_generation,
            cursor: self.cursor.0,
        })
    }

    fn encode(&self, deps: &TopicDeps, topic: &TopicIdentity, target: TopicId) -> Bytes {
        let producer = ProducerId::derive(target, PRODUCER);
        record::encode_trusted(producer, &self.copy(deps, topic))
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
                "dead-letter topic `{target}` is NonReliable and stores no messages; set another \
                 with set-failure-policy"
            ))),
        }
    }

    fn append(
        self,
        deps: &Arc<TopicDeps>,
        topic: &Arc<TopicIdentity>,
        log: &TopicLog,
        target_handle: &TopicHandle,
        complete: impl FnOnce(Result<(), Fault>) + Send + 'static,
    ) {
        let target = target_handle.identity();
        let record = self.encode(deps, topic, target.id);
        if let Err(fault) = deps.storage.space().admit_copy(record.len() as u64) {
            return complete(Err(fault));
        }
        let copies = Copies {
            records: vec![record],
            origins: self.origin(deps, topic).map(|origin| (0, origin)).into_iter().collect(),
            ..Copies::default()
        };
        let step = ProgressStep::Finished { first: self.offset, end: self.offset.next() };
        // Without the reason, a crash right after this write would leave the task looking done.
        let reason = TaskStep::Ended(self.offset, EndReason::DeadLettered).into();
        let end = [reason, step]
            .into_iter()
            .map(|step| ProgressRecord { subscription: self.subscription, step })
            .collect();
        // Wait at least for the write: the callback wakes the dead-letter topic, which must find
        // the record.
        let sync = target.wal_sync_mode().max(topic.wal_sync_mode()).max(WalSyncMode::OsCacheFlush);
        let write = topic.writes.token();
        let topic = Arc::clone(topic);
        let source = Some((log.clone(), end));
        target_handle.write_copies(copies, source, WritePurpose::Draining, sync, move |stored| {
            tracing::debug!(
                topic = %topic.name,
                offset = %self.offset,
                stored = stored.is_ok(),
                "dead-letter copy"
            );
            complete(stored);
            drop(write);
        });
    }

    fn copy(&self, deps: &TopicDeps, topic: &TopicIdentity) -> StreamMessage {
        let broker_url = deps.broker_url.as_str();
        let mut message = self.body.to_message(&topic.name, broker_url, self.offset, None);
        retry::keep_saved_state(&mut message, &self.name, self.saved.as_ref());
        if self.log.as_ref().is_some_and(|log| !log.may_inherit()) {
            let copy = self.steps_copy.map(|copy| copy.last);
            let log = self.steps().map(|head| DeadLog { head, copy });
            retry::keep_steps(&mut message, log.map(|log| log.location(topic.original_id)));
            let may_be_workflow = match self.steps_copy {
                Some(copy) => copy.is_workflow,
                // Only the step log says whether the task is a workflow. It could not be copied, so
                // assume that the task may be one.
                None => log.is_some(),
            };
            if may_be_workflow {
                message.attributes.insert(header::NEEDS_STEPS.to_owned(), "1".to_owned());
            }
        }
        let attributes = &mut message.attributes;
        retry::forget_audience(attributes);
        RetryOptions::forget_take_name(attributes);
        if let Some((_, record)) = deps.catalog.view().topic_by_id(topic.id) {
            let seed = KeySeed::new(topic.original_id, record.created_at);
            seed.pass_on(self.offset, &self.body, attributes);
        }
        // A dead letter that fails again keeps its `ORIGINAL_DEFERRED` header, because tasks
        // deferred by the dead-letter consumer do not compensate for the original task.
        if !attributes.contains_key(header::POISON_POLICY) {
            attributes.remove(header::ORIGINAL_DEFERRED);
            if self.deferred > 0 {
                attributes.insert(header::ORIGINAL_DEFERRED.to_owned(), self.deferred.to_string());
            }
        }
        // A replayed message already has the headers of its first failure; keep them.
        for (name, value) in [
            (header::ORIGINAL_TOPIC, topic.name.to_string()),
            (header::ORIGINAL_TOPIC_OFFSET, self.offset.to_string()),
            (header::ORIGINAL_PRODUCER_ID, self.body.producer_id().to_string()),
            (header::ORIGINAL_BROKER_ADDR, broker_url.to_owned()),
        ] {
            attributes.entry(name.to_owned()).or_insert(value);
        }
        if attributes.contains_key(header::REPLAY_COUNT) {
            let task = format!("{}@{}", topic.name, self.offset);
            attributes.insert(header::REPLAYED_AS.to_owned(), task);
        } else {
            // A message that an SQS move task has republished counts as an original, not as a
            // replay.
            attributes.remove(header::REPLAYED_AS);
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

/// Rejects an audit log or a queue's internal topic as the target of dead letters or replays. A
/// catalog written by an earlier version may name one as a dead-letter topic.
pub fn check_target(name: &TopicName) -> Result<(), Fault> {
    if is_companion_topic(name) {
        return Err(Fault::precondition(format!(
            "`{name}` is an internal topic of a queue and accepts no messages; choose another topic"
        )));
    }
    if is_audit_topic(name) {
        return Err(Fault::precondition(format!(
            "`{name}` is an audit log and does not accept dead letters or replays; choose another \
             topic"
        )));
    }
    Ok(())
}
