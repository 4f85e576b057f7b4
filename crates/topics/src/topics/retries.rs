//! Publishes retries of failed tasks. A retry keeps the failed task's idempotency key and recorded
//! steps, and that task gets a link to it.

use super::step_retries::Inheritance;
use super::{CopyKind, Topics};
use crate::topic::{
    ANONYMOUS_NAME, ClientDisposition, ClientSettlement, OperatorCommand, ReplayedCopy, TopicHandle,
};
use bytes::Bytes;
use danube_broker_access::shares::Holder;
use danube_catalog::Companion;
use danube_core::task::TaskId;
use danube_core::{Fault, Offset, TopicId};
use danube_wire::record::Record;
use danube_wire::record::idempotency::KeySeed;
use danube_wire::retry_options::RetryOptions;
use futures::future::{BoxFuture, join_all};

impl Topics {
    /// Returns the seed of the idempotency keys of a topic's tasks, unless the topic was deleted.
    pub fn key_seed(&self, topic: TopicId) -> Option<KeySeed> {
        let view = self.deps.catalog.view();
        view.topic_by_id(topic)
            .map(|(_, record)| KeySeed::new(record.original_id(), record.created_at))
    }

    /// Publishes retries of failed tasks in order, and returns their offsets. They must have passed
    /// admission. `by` is the principal that requested them.
    pub async fn publish_retries(
        &self,
        topic: &TopicHandle,
        payer: &Holder,
        copies: &[ReplayedCopy],
        by: &str,
    ) -> Vec<Result<Offset, Fault>> {
        let of_session = |copy: &ReplayedCopy| {
            Record::parse(copy.record.clone()).ok().filter(Record::is_in_session)
        };
        let runs = Vec::from_iter(
            copies.chunk_by(|a, b| of_session(a).is_none() && of_session(b).is_none()),
        );
        let mut offsets = Vec::with_capacity(copies.len());
        for run in runs {
            let stored = match of_session(&run[0]) {
                Some(copy) => {
                    let replay = run[0].origin.as_ref().map(|origin| (&*ANONYMOUS_NAME, origin));
                    let stored =
                        self.publish_session_copy(topic, payer, &copy, CopyKind::Retry, replay);
                    stored.await.map(|offset| vec![offset])
                }
                None => topic.publish_replayed(payer, &ANONYMOUS_NAME, run).await,
            };
            let stored = match stored {
                Ok(stored) => stored,
                Err(fault) => {
                    offsets.extend(vec![Err(fault); run.len()]);
                    continue;
                }
            };
            // Copies that were already stored have offsets of their own.
            let mut records = run.iter().map(|copy| copy.record.clone());
            for adjacent in Vec::from_iter(stored.chunk_by(|a, b| a.plus(1) == *b)) {
                let records: Vec<_> = records.by_ref().take(adjacent.len()).collect();
                self.record_retries(topic, adjacent[0], &records, by).await;
            }
            offsets.extend(stored.into_iter().map(Ok));
        }
        offsets
    }

    /// Removes retried tasks from the topic's list of failed tasks, and links each to its retry in
    /// the history, attributed to `by`. `records` are the retries, stored from the offset `first`
    /// on. Errors are only logged, so that the caller does not publish the retries twice.
    ///
    /// The retries also inherit the steps of the failed tasks. Returns whether the steps of any of
    /// those tasks have expired.
    pub(super) fn record_retries<'a>(
        &'a self,
        topic: &'a TopicHandle,
        first: Offset,
        records: &'a [Bytes],
        by: &'a str,
    ) -> BoxFuture<'a, bool> {
        Box::pin(async move {
            let name = &topic.identity().name;
            let view = self.deps.catalog.view();
            let mut retries = Vec::new();
            let mut has_expired_steps = false;
            for (offset, stored) in (first.0..).map(Offset).zip(records) {
                let Ok(copy) = Record::parse(Bytes::clone(stored)) else { continue };
                match self.inherit_as(topic, offset, &copy, &RetryOptions::of(&copy)).await {
                    Ok(inheritance) => has_expired_steps |= inheritance == Inheritance::Expired,
                    Err(fault) => tracing::warn!(
                        topic = %name, %offset, %fault,
                        "cannot copy the steps of a retry yet; it gets them when it reads them"
                    ),
                }
                let failed = copy.retry_of();
                // Link a failed task only to a retry at a later offset, so that a chain of retries
                // cannot form a cycle.
                let own = failed.filter(|task| task.id.topic == *name && task.id.offset < offset);
                retries.extend(own.map(|task| (task, offset, copy)));
            }
            if retries.is_empty() {
                return has_expired_steps;
            }
            let has_history = view.runs_tasks(name);
            // Open the history topic first, so that the link to the retry is part of the write that
            // this call waits for.
            if has_history
                && let Err(fault) =
                    self.serve_companion(topic.identity().id, Companion::History).await
            {
                tracing::warn!(topic = %name, %fault, "the link to a retry may not be recorded");
            }
            let marks = retries.into_iter().map(|(task, offset, copy)| async move {
                let retry = TaskId { topic: name.clone(), offset };
                if let Err(fault) = self.archive_link(&retry, &copy, by).await {
                    tracing::warn!(
                        task = %task.id, %fault,
                        "cannot archive the retry of a child; its parent finds it only for \
                         `keep_finished`"
                    );
                }
                let mark = ClientDisposition::Command {
                    command: OperatorCommand::MarkReplayed { retry: has_history.then_some(offset) },
                    by: by.into(),
                };
                let mark = ClientSettlement::of(task.id.offset, mark);
                if let Err(fault) = topic.change_task(Some(task.subscription), mark, None).await {
                    tracing::warn!(
                        task = %task.id, %fault,
                        "cannot record a retry; the task may stay listed as failed"
                    );
                }
            });
            join_all(marks).await;
            has_expired_steps
        })
    }
}
