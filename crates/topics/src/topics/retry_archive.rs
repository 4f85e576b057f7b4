//! Keeps what the retry of a dead task needs for longer than its queue keeps finished tasks: its
//! step log in [`Companion::DeadSteps`], and the retries of its children, with their results, in
//! [`Companion::Retries`].
//!
//! The link to a child's retry is archived with its publish. The sweep adds the retry's result from
//! the history, and only then marks the link as finished, so a crash loses no result.

use super::Topics;
use super::step_sweep::{DueQueue, record};
use crate::history_search::{Detail, HistorySearch, TaskKey};
use crate::step_retry::dead_kept_ms;
use crate::{scan, task_events};
use danube_broker_access::shares::Holder;
use danube_broker_telemetry::Clock;
use danube_catalog::{Catalog, Companion};
use danube_core::delivery::{ProgressRecord, ProgressStep};
use danube_core::task::{TaskId, attribute};
use danube_core::{Fault, Offset, Position, SubscriptionId, TopicId, WallMs};
use danube_store::{ReadLimit, TopicLog};
use danube_wire::peer::Copies;
use danube_wire::proto::task::TaskEvent;
use danube_wire::record::Record;
use danube_wire::task_event::{self, StoredEvent};
use std::ops::Range;

const READ_LIMIT: ReadLimit = ReadLimit { records_max: 256, bytes_max: 1 << 20 };

/// Returns whether a task has a parent that may join it.
fn may_be_joined(view: &Catalog, task: &Record) -> bool {
    let parent = task.attribute(attribute::PARENT).and_then(|id| id.parse::<TaskId>().ok());
    let queue = parent.and_then(|parent| view.topic(&parent.topic));
    queue.is_some_and(|queue| view.companion(queue.id, Companion::Steps).is_some())
}

/// Returns the retry to which a record of the archive leads, if it is a link.
fn linked_retry(event: &TaskEvent) -> Option<TaskKey> {
    Some((Offset(event.retry_offset?), SubscriptionId(event.subscription)))
}

fn has_finished(queue: &DueQueue<'_>, (task, subscription): TaskKey) -> bool {
    let found = queue.topic.subscriptions.values().find(|record| record.id == subscription);
    found.is_none_or(|record| {
        queue.log.read_subscription(record.id, record.start, |progress| progress.is_finished(task))
    })
}

fn finished(records: Range<Offset>) -> ProgressRecord {
    let step = ProgressStep::Finished { first: records.start, end: records.end };
    ProgressRecord { subscription: SubscriptionId::STEP_HOLD, step }
}

impl Topics {
    /// Archives the link from a dead task to its `retry`, if it may be a child that is joined.
    pub(super) async fn archive_link(
        &self,
        retry: &TaskId,
        message: &Record,
        by: &str,
    ) -> Result<(), Fault> {
        let view = self.deps.catalog.view();
        if let Some(failed) = message.retry_of().filter(|_| may_be_joined(&view, message))
            && let Some(queue) = view.topic(&retry.topic)
            && let Some(subscription) = queue.subscriptions.get(&failed.subscription)
        {
            let task = (failed.id.offset, subscription.id);
            self.archive(queue.id, vec![task_events::link(task, retry, by, Clock::wall())]).await?;
        }
        Ok(())
    }

    async fn archive(&self, queue: TopicId, events: Vec<TaskEvent>) -> Result<(), Fault> {
        // The events are not in the order of their queue, so none may end a search.
        let encode = |event| task_event::encode(&TaskEvent { queue_end: u64::MAX, ..event });
        let target = self.companion_handle(queue, Companion::Retries).await?;
        let records = events.into_iter().map(encode).collect();
        target.append_copies(Copies { records, ..Copies::default() }).await
    }

    pub(super) async fn tend_archives(
        &self,
        view: &Catalog,
        queue: &DueQueue<'_>,
    ) -> Result<(), Fault> {
        if let Some(log) = self.settled_companion(view, queue.topic.id, Companion::DeadSteps) {
            self.trim_dead_logs(view, queue, &log).await?;
        }
        if let Some(log) = self.settled_companion(view, queue.topic.id, Companion::Retries) {
            self.archive_results(queue, &log).await?;
        }
        Ok(())
    }

    /// Purges the logs that are older than the queue's dead letters can be.
    async fn trim_dead_logs(
        &self,
        view: &Catalog,
        queue: &DueQueue<'_>,
        log: &TopicLog,
    ) -> Result<(), Fault> {
        let subscriptions = queue.topic.subscriptions.keys();
        let targets = subscriptions
            .filter_map(|name| queue.topic.failure_policy(name)?.dead_letter_topic.clone())
            .chain(queue.topic.dead_letter_topic(&queue.name.base()));
        let kept_ms = dead_kept_ms(targets.filter_map(|name| {
            let settings = self.deps.catalog.settings(view, &name, view.topic(&name)?);
            Some(settings.retention_time_ms.value)
        }));
        let kept_from = WallMs(Clock::wall().0.saturating_sub(kept_ms));
        let cursor = scan::locate(log, Position::Time(kept_from)).await?;
        let step = ProgressStep::Moved { cursor };
        let purge = ProgressRecord { subscription: SubscriptionId::PURGED, step };
        record(log, Vec::from_iter((log.bounds().start < cursor).then_some(purge))).await
    }

    /// Archives the results of the retries that have finished since the last sweep.
    async fn archive_results(&self, queue: &DueQueue<'_>, log: &TopicLog) -> Result<(), Fault> {
        let done = log.subscription(SubscriptionId::STEP_HOLD, Offset(0));
        let log_end = log.end();
        let mut from = done.cursor();
        while from < log_end {
            let batch = scan::read(log, from, READ_LIMIT).await?;
            let end = batch.next.max(from.next());
            let mut retries = Vec::new();
            let mut ranges = Vec::new();
            for (offset, stored) in batch.records {
                let event = StoredEvent::parse(stored).filter(|_| !done.is_finished(offset));
                let Some(retry) = event.and_then(|event| linked_retry(&event.decode()?)) else {
                    continue;
                };
                if has_finished(queue, retry) {
                    retries.push(retry);
                } else {
                    ranges.push(from..offset);
                    from = offset.next();
                }
            }
            ranges.push(from..end);
            ranges.retain(|range| done.first_unfinished(range.start) < range.end);
            self.copy_results(queue, retries).await?;
            record(log, ranges.into_iter().map(finished).collect()).await?;
            from = done.first_unfinished(end);
        }
        Ok(())
    }

    /// Copies the last event of each of these finished tasks that is done.
    async fn copy_results(
        &self,
        queue: &DueQueue<'_>,
        mut tasks: Vec<TaskKey>,
    ) -> Result<(), Fault> {
        let id = queue.topic.id;
        // An ack can be seen before the event in its frame can be read.
        if let Some(loaded) = self.if_loaded(id).filter(|_| !tasks.is_empty()) {
            loaded.barrier().await?;
        }
        let holder = Holder::Namespace(queue.name.namespace());
        while !tasks.is_empty() {
            let mut search = HistorySearch::new(tasks.iter().copied(), Detail::Full);
            // The broker may have been stopped for longer than results are kept.
            search.includes_expired = true;
            let budget = self.deps.access.shares().read_budget(holder.clone());
            self.search_history(id, &mut search, &budget).await?;
            let mut ends = Vec::new();
            tasks.retain(|task| {
                let Some(history) = search.take(*task) else { return true };
                ends.extend(history.events.into_iter().next().filter(|last| last.state == "done"));
                false
            });
            if !ends.is_empty() {
                self.archive(id, ends).await?;
            }
        }
        Ok(())
    }
}
