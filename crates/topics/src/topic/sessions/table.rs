//! Reads the state of sessions from a queue's log: the name table, the initial step logs of new
//! tasks, and the pending handovers from finished tasks to their successors.

use crate::topic::TopicHandle;
use crate::topic::publish::append_fault;
use danube_core::delivery::task_log::{FirstLog, Handover, Predecessor};
use danube_core::session::NameEntry;
use danube_core::task::{KeyHash, TaskName};
use danube_core::{Fault, Offset, SubscriptionId, SubscriptionName, WalSyncMode};
use danube_store::TopicLog;
use danube_wire::record::Record;
use danube_wire::record::header::{FIRST_TASK, TASK_NAME};
use danube_wire::session::{chain_key, name_key, replaced_key, retry_key};
use std::sync::atomic::Ordering;
use std::time::Duration;
use tokio::sync::oneshot;
use tokio::time::{Instant, timeout};

/// How long a request waits for a finished task to hand over to the next task of its session.
const HANDOVER_TIMEOUT: Duration = Duration::from_secs(3);
/// How often a waiting request checks whether a handover has ended. It gets no notification if a
/// rewrite of the queue's progress, or the topic's next actor, ends the handover.
const HANDOVER_POLL_INTERVAL: Duration = Duration::from_millis(100);

pub(super) fn entry(log: &TopicLog, key: KeyHash) -> Option<NameEntry> {
    log.read_entries(SubscriptionId::NAMES, |all| all.get(&key).map(NameEntry::from_stored))
}

/// Returns the entry of a name. Its task may have ended longer ago than `keep_finished`.
pub fn name_entry(log: &TopicLog, name: &TaskName) -> Option<NameEntry> {
    entry(log, name_key(name.as_str()))
}

/// Returns the latest task in the chain of successors that starts at `first`, as long as that task
/// is unfinished or within `keep_finished`.
pub fn last_link(log: &TopicLog, first: Offset) -> Option<Offset> {
    entry(log, chain_key(first)).map(|entry| entry.task)
}

/// Returns the latest task with the same name as `task`, the message at `offset`. For an unnamed
/// task, returns the latest in its chain of successors.
pub fn latest_of(log: &TopicLog, offset: Offset, task: &Record) -> Option<Offset> {
    let first = task.attribute(FIRST_TASK).and_then(|text| text.parse().ok());
    let chain = || chain_key(first.map_or(offset, Offset));
    entry(log, task.attribute(TASK_NAME).map_or_else(chain, name_key)).map(|entry| entry.task)
}

/// Returns whether the queue's name table has an entry for any task name or chain of successor
/// tasks.
pub fn has_names(log: &TopicLog) -> bool {
    log.read_entries(SubscriptionId::NAMES, |all| !all.is_empty())
}

/// Returns the step logs that were published together with the tasks from offset `first` on, and
/// that the subscriptions have not yet copied into their progress.
pub(crate) fn first_logs(log: &TopicLog, first: Offset) -> Vec<(Offset, FirstLog)> {
    log.read_logs(SubscriptionId::NAMES, |logs| {
        logs.first_logs(first).map(|(task, first)| (task, first.clone())).collect()
    })
}

/// Returns whether the queue needs its actor, to carry out a finished task's handover or to apply a
/// new task's initial step log.
pub(crate) fn has_work(log: &TopicLog) -> bool {
    let mut has_any = !first_logs(log, Offset(0)).is_empty();
    log.visit_subscriptions(|_, progress| has_any |= progress.tasks().logs.has_handovers());
    has_any
}

/// A change to an entry of the task name table, which applies only if the entry still equals
/// `before`.
pub(crate) struct EntryChange {
    pub(crate) key: KeyHash,
    pub(crate) before: NameEntry,
    pub(crate) after: Option<NameEntry>,
}

impl TopicHandle {
    /// See [`name_entry`].
    pub fn name_entry(&self, name: &TaskName) -> Option<NameEntry> {
        name_entry(self.0.log.as_ref()?, name)
    }

    /// See [`last_link`].
    pub fn last_link(&self, first: Offset) -> Option<Offset> {
        last_link(self.0.log.as_ref()?, first)
    }

    /// Returns the latest retry of `failed`, a named task that continues no other, as long as that
    /// retry is unfinished or within `keep_finished`.
    pub(crate) fn retry_of_first(&self, failed: Offset) -> Option<Offset> {
        entry(self.0.log.as_ref()?, retry_key(failed)).map(|entry| entry.task)
    }

    /// Returns the later task from which `retry` has taken its name back, as long as that task is
    /// within `keep_finished`.
    pub fn replaced_by(&self, retry: Offset) -> Option<Offset> {
        entry(self.0.log.as_ref()?, replaced_key(retry)).map(|entry| entry.task)
    }

    /// Returns the subscription that runs the queue's sessions.
    pub fn runner(&self) -> Option<(SubscriptionName, SubscriptionId)> {
        let view = self.0.deps.catalog.view();
        let (name, record) = view.topic_by_id(self.0.topic.id)?.1.runner()?;
        Some((name.clone(), record.id))
    }

    /// Refuses a second subscription on a queue with sessions, without proposing a catalog change.
    /// Logs the refusal once, because a consumer of a topic pattern just skips the queue.
    pub(crate) async fn check_second_runner(
        &self,
        subscription: &SubscriptionName,
    ) -> Result<(), Fault> {
        if self.runner().is_some_and(|(runner, _)| runner != *subscription) {
            // The existing subscription may have just been deleted through another broker.
            self.0.deps.catalog.catch_up().await;
        }
        let view = self.0.deps.catalog.view();
        let Some((name, topic)) = view.topic_by_id(self.0.topic.id) else { return Ok(()) };
        topic.check_second_runner(name, subscription).inspect_err(|fault| {
            if !self.0.topic.sessions().has_warned.swap(true, Ordering::Relaxed) {
                tracing::warn!(%fault, "a consumer is refused");
            }
        })
    }

    /// Returns a finished task's pending handover to the next task of its session. If several
    /// subscriptions have journaled one, prefers one that publishes a successor.
    pub fn pending_handover(&self, task: Offset) -> Option<Handover> {
        let mut found = Vec::new();
        self.0.log.as_ref()?.visit_subscriptions(|_, progress| {
            found.extend(progress.tasks().logs.handover(task));
        });
        found.into_iter().max_by_key(|handover| handover.kind as u8)
    }

    /// Returns the journaled handover from a finished task to the next task of its session. It
    /// includes the next task's offset as soon as that task is published, even before the topic's
    /// actor knows of it.
    pub(crate) fn handover_of(&self, predecessor: Predecessor) -> Option<Handover> {
        let log = self.0.log.as_ref()?;
        // The topic's actor concurrently moves the next task's offset from the table of initial
        // step logs to the predecessor's handover record. Read them in that order, so as not to
        // miss it.
        let unadopted = log.read_logs(SubscriptionId::NAMES, |logs| {
            let mut all = logs.first_logs(Offset(0));
            all.find(|(_, first)| first.predecessor == Some(predecessor)).map(|(task, _)| task)
        });
        let found =
            log.read_logs(predecessor.subscription, |logs| logs.handover(predecessor.task))?;
        Some(Handover { next: found.next.or(unadopted), ..found })
    }

    /// Waits until a task's completion is durable, and it has handed over to the next task of its
    /// session, if there is one.
    ///
    /// # Errors
    /// `Retry` if that takes too long.
    pub async fn await_handover(&self, task: Offset) -> Result<(), Fault> {
        self.barrier().await?;
        let deadline = Instant::now() + HANDOVER_TIMEOUT;
        while Instant::now() < deadline {
            let handed_over = self.0.topic.sessions().handed_over.notified();
            if self.pending_handover(task).is_none() {
                return Ok(());
            }
            let _ = timeout(HANDOVER_POLL_INTERVAL, handed_over).await;
        }
        Err(Fault::retry(format!(
            "task `{}@{task}` has ended, and has not yet handed over to the next; try again",
            self.0.topic.name
        )))
    }

    /// Returns the offset of the oldest step log record that a task publish in progress may still
    /// need.
    pub(crate) fn oldest_claimed_record(&self) -> Option<Offset> {
        self.0.topic.sessions.get()?.oldest_record()
    }

    /// Journals `changes` to the task name table, skipping entries that a concurrent write has
    /// changed or locked.
    pub(crate) async fn change_entries(&self, changes: Vec<EntryChange>) -> Result<(), Fault> {
        let Some(log) = &self.0.log else { return Ok(()) };
        let token = self.write_token()?;
        let mut claims = Vec::new();
        let mut records = Vec::new();
        for EntryChange { key, before, after } in changes {
            if let Some(claim) = self.0.topic.sessions().try_claim(&[key], None)
                && entry(log, key) == Some(before)
            {
                claims.push(claim);
                records.push(NameEntry::record(key, after));
            }
        }
        let (reply, response) = oneshot::channel();
        log.record(records, WalSyncMode::OsCacheFlush, move |result| {
            drop((claims, token));
            drop(reply.send(Ok(result)));
        });
        let written = self.await_response(async { Ok(()) }, response).await?;
        written.map_err(|error| append_fault(&self.0.topic, &error))
    }
}
