//! Carries out the work that follows a task's end (its *handover*): publishes the next task of its
//! session, forwards a deduplicated task's signals to the task that runs instead, and counts the
//! unconsumed signals.
//!
//! Invariant: a handover is idempotent. Repeating it neither publishes the session's next task nor
//! forwards a signal twice.

use super::Topics;
use crate::session_log::{LogSummary, NextTask, count_by_name};
use crate::task_logs::LogQuery;
use crate::topic::sessions::{Signal, Start, Starter};
use crate::topic::{Candidate, TopicHandle};
use danube_broker_telemetry::Clock;
use danube_catalog::Companion;
use danube_core::delivery::task_log::{Handover, HandoverKind, LogHead, Predecessor};
use danube_core::session::SentSignal;
use danube_core::task::{TaskId, TaskName, TaskState};
use danube_core::{Fault, FaultKind, Offset, TopicId};
use danube_wire::proto::danube::StreamMessage;
use danube_wire::proto::task::HandoverRecord;
use danube_wire::record::header::TASK_NAME;
use danube_wire::session::first_task;
use danube_wire::task_log::StoredStep;
use std::collections::BTreeSet;

/// A handover whose step log is larger than this counts against the broker's limit on concurrent
/// log rewrites.
const LARGE_LOG_BYTES: usize = 256 << 10;
/// Maximum number of hops from a duplicate task to its replacement that a forwarded signal makes
/// before it counts as untaken.
const FORWARDING_HOPS: usize = 16_384;

fn log_lost() -> Fault {
    Fault::internal("records of the task's step log are missing")
}

/// The handover from one finished task to the next task of its session, after the finished task's
/// step log has been read.
struct Job<'a> {
    topics: &'a Topics,
    queue: &'a TopicHandle,
    of: Predecessor,
    handover: Handover,
    summary: &'a LogSummary,
}

impl Topics {
    /// Publishes the next task of a finished task's session, if any, and deals with its unconsumed
    /// signals. Returns the outcome, for the task history.
    pub(super) async fn run_handover(
        &self,
        queue: TopicId,
        of: Predecessor,
    ) -> Result<HandoverRecord, Fault> {
        let gone = || Fault::retry("the queue or the subscription has changed");
        let queue = self.get_by_id(queue).await?.ok_or_else(gone)?;
        // Wait until this task's end is durable, so that a crash cannot lose it and keep the next
        // task.
        queue.barrier().await?;
        self.serve_companion(queue.identity().id, Companion::History).await?;
        let handover = queue.handover_of(of).ok_or_else(gone)?;
        let Some(summary) = self.summarize(&queue, handover.head).await? else {
            return self.give_up_handover(&queue, of, handover);
        };
        let mut _turn = None;
        if summary.bytes > LARGE_LOG_BYTES {
            _turn = Some(self.rewrite_turns.take(queue.identity().name.namespace()).await);
        }
        Job { topics: self, queue: &queue, of, handover, summary: &summary }.run().await
    }

    /// Ends a handover whose step log was lost with a disk. It would otherwise block the task's
    /// name for ever.
    fn give_up_handover(
        &self,
        queue: &TopicHandle,
        of: Predecessor,
        handover: Handover,
    ) -> Result<HandoverRecord, Fault> {
        let view = self.deps.catalog.view();
        let steps = view.companion(queue.identity().id, Companion::Steps);
        if steps.is_none_or(|steps| steps.first_offset <= handover.oldest) {
            return Err(log_lost());
        }
        tracing::error!(
            topic = %queue.identity().name, offset = %of.task,
            "the step log of a finished task is lost, with its signals and any successor"
        );
        // Without the step log, the task's unconsumed signals are unknown. Report one unnamed
        // signal as a placeholder.
        let untaken_signals = [(String::new(), 1)].into();
        Ok(HandoverRecord { untaken_signals, ..HandoverRecord::default() })
    }

    /// Returns the ids of the signals that a finished task and those before it have taken, as far
    /// as its log is kept.
    pub async fn recent_signals(
        &self,
        queue: &TopicHandle,
        task: Offset,
    ) -> Result<Vec<u64>, Fault> {
        let subscription = queue.runner().map(|(name, _)| name);
        let query = LogQuery { task, subscription, follow: None };
        let logs = self.task_logs(queue, query, &queue.namespace_budget()).await?;
        let Some(head) = logs.heads.steps else { return Ok(Vec::new()) };
        Ok(self.summarize(queue, head).await?.unwrap_or_default().signals.recent_ids())
    }

    /// Returns whether a task has succeeded without taking a signal with start, which has then
    /// started the next task of its name. Returns false once the task's log has expired.
    pub async fn has_left_start(&self, queue: &TopicHandle, task: Offset) -> Result<bool, Fault> {
        let subscription = queue.runner().map(|(name, _)| name);
        let query = LogQuery { task, subscription, follow: None };
        let logs = self.task_logs(queue, query, &queue.namespace_budget()).await?;
        let has_succeeded = logs.last_event.is_some_and(|end| end.state() == TaskState::Done);
        let Some(head) = logs.heads.steps.filter(|_| has_succeeded) else { return Ok(false) };
        let summary = self.summarize(queue, head).await?.unwrap_or_default();
        Ok(!summary.signals.fates(HandoverKind::Succeeded).passed_on.is_empty())
    }

    async fn summarize(
        &self,
        queue: &TopicHandle,
        head: LogHead,
    ) -> Result<Option<LogSummary>, Fault> {
        let mut summary = LogSummary::default();
        let add = |step: StoredStep| summary.add(step.entry.position, step);
        Ok(self.visit_steps(queue, head, 0, add).await?.then_some(summary))
    }

    /// Visits the entries of a log after the position `after`. Returns false if any is missing.
    async fn visit_steps(
        &self,
        queue: &TopicHandle,
        head: LogHead,
        mut after: u32,
        mut visit: impl FnMut(StoredStep),
    ) -> Result<bool, Fault> {
        let identity = queue.identity();
        while after < head.len {
            let budget = queue.namespace_budget();
            let page = self.read_steps(identity.id, head, after, &budget).await?;
            let Some(last) = page.entries.last().filter(|_| !page.has_gap) else {
                return Ok(false);
            };
            after = last.position;
            page.entries.into_iter().for_each(|paged| visit(paged.entry));
        }
        Ok(true)
    }
}

impl Job<'_> {
    async fn run(&self) -> Result<HandoverRecord, Fault> {
        let kind = self.handover.kind;
        let mut fates = self.summary.signals.fates(kind);
        let mut positions: BTreeSet<_> = fates.passed_on.iter().map(|one| one.position).collect();
        if kind == HandoverKind::Continued {
            positions.extend(&self.summary.for_successor);
        }
        let mut record = HandoverRecord::default();
        if !positions.is_empty() {
            let next = NextTask::of(self.entries(&positions).await?).ok_or_else(log_lost)?;
            let first = first_task(&next.message.attributes);
            match self.publish(next).await? {
                Some(successor) if kind == HandoverKind::Continued => {
                    record.successor = Some(successor.0);
                    record.first_task = first.unwrap_or(self.of.task).0;
                }
                Some(_) => {}
                None => fates.untaken.append(&mut fates.passed_on),
            }
        }
        let forwarded = self.forward(&fates.untaken).await?;
        record.untaken_signals = count_by_name(&fates.untaken[forwarded..]);
        Ok(record)
    }

    async fn entries(&self, positions: &BTreeSet<u32>) -> Result<Vec<StoredStep>, Fault> {
        let mut entries = Vec::new();
        let head = self.handover.head;
        let after = positions.first().map_or(head.len, |first| first - 1);
        let keep = |step: StoredStep| {
            if positions.contains(&step.entry.position) {
                entries.push(step);
            }
        };
        let is_whole = self.topics.visit_steps(self.queue, head, after, keep).await?;
        is_whole.then_some(entries).ok_or_else(log_lost)
    }

    /// Publishes the session's next task, and returns its offset. Returns `None` if only a leftover
    /// signal would start that task, and the finished task no longer has its name or ran in a
    /// subscription other than the one that runs named tasks.
    async fn publish(&self, next: NextTask) -> Result<Option<Offset>, Fault> {
        if self.handover.next.is_some() {
            return Ok(self.handover.next);
        }
        let NextTask { mut message, mut log } = next;
        let id = TaskId { topic: self.queue.identity().name.clone(), offset: self.of.task };
        let name = message.attributes.get(TASK_NAME).and_then(|name| TaskName::parse(name).ok());
        let entry = name.and_then(|name| self.queue.name_entry(&name));
        // Check that the name is registered to this task. A task that a branched topic has
        // inherited carries the name attribute, but has no entry in the branch's name table.
        let has_name = entry
            .map_or(!message.attributes.contains_key(TASK_NAME), |entry| entry.task == id.offset);
        let is_runner = self.queue.runner().is_some_and(|(_, id)| id == self.of.subscription);
        if self.handover.kind != HandoverKind::Continued && !(has_name && is_runner) {
            return Ok(None);
        }
        if !has_name {
            tracing::warn!(task = %id, "its name does not lead to it, so its successor has none");
            message.attributes.remove(TASK_NAME);
        }
        let now = Clock::wall().0;
        let message = StreamMessage {
            payload: message.payload,
            publish_time: now,
            attributes: message.attributes,
            schema_id: message.schema_id,
            schema_version: message.schema_version,
            routing_key: message.routing_key,
            ..StreamMessage::default()
        };
        self.queue.message_rules().admit(Candidate::Deferred(&message))?;
        log.insert(0, StoredStep::origin(&id, now, self.summary.signals.recent_ids()));
        let start = Start {
            by: Starter::Handover(self.of),
            message,
            replaces: entry.map(|entry| entry.task),
            retry_of: None,
            request: entry.and_then(|entry| entry.request),
            log,
        };
        let started = self.queue.start_task(start).await?;
        started.map(Some).ok_or_else(|| Fault::retry("the task's name has just changed hands"))
    }

    /// If deduplication has discarded `task`, returns the task that runs instead.
    fn original_of(&self, task: Offset) -> Option<Offset> {
        let identity = self.queue.identity();
        let mut original = None;
        let log = self.topics.deps.store.topic(identity.id, identity.epoch);
        log.visit_subscriptions(|id, progress| {
            if id == self.of.subscription {
                original = progress.tasks().outcomes.original_of(task);
            }
        });
        original
    }

    /// Forwards a deduplicated task's signals, in order, to the task that runs instead. Returns how
    /// many were accepted before the first refusal.
    async fn forward(&self, signals: &[&SentSignal]) -> Result<usize, Fault> {
        let Some(original) = self.original_of(self.of.task) else { return Ok(0) };
        let positions = signals.iter().map(|signal| signal.position).collect();
        let mut forwarded = 0;
        for mut step in self.entries(&positions).await? {
            let position = std::mem::take(&mut step.entry.position);
            if step.entry.id.is_empty() {
                step.entry.id = format!("duplicate {} {position}", self.of.task);
            }
            match self.forward_one(original, Signal(Box::new(step))).await {
                Ok(true) => forwarded += 1,
                Err(fault) if fault.kind != FaultKind::Precondition => return Err(fault),
                Ok(false) | Err(_) => break,
            }
        }
        Ok(forwarded)
    }

    async fn forward_one(&self, mut original: Offset, signal: Signal) -> Result<bool, Fault> {
        let view = self.topics.deps.catalog.view();
        let subscription = view.topic(&self.queue.identity().name).and_then(|topic| {
            let mut all = topic.subscriptions.iter();
            all.find(|(_, record)| record.id == self.of.subscription).map(|(name, _)| name.clone())
        });
        for _ in 0..FORWARDING_HOPS {
            if let Some(replacement) = self.original_of(original) {
                original = replacement;
                continue;
            }
            if self.queue.try_signal(original, subscription.clone(), signal.clone()).await? {
                return Ok(true);
            }
            // The task that should get the signal has ended, perhaps because deduplication has just
            // replaced it. Wait for the journal, and look for a replacement again.
            self.queue.barrier().await?;
            if self.original_of(original).is_none() {
                break;
            }
        }
        Ok(false)
    }
}
