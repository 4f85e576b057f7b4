//! Finds where the logs of a task end, and reads them from its queue's steps and output topics.

use super::Topics;
use crate::history_search::{DELETED_SUBSCRIPTION, Detail, HistorySearch, TaskHistory};
use crate::scan;
use crate::task_logs::{LogPage, LogQuery, LogReader, TaskLogs};
use crate::topic::{InspectedTask, TaskInspection, TaskSelector, TopicHandle};
use crate::wall_time;
use danube_broker_access::shares::ReadBudget;
use danube_catalog::Companion;
use danube_core::delivery::TaskPhase;
use danube_core::delivery::task_log::LogHead;
use danube_core::{Epoch, Fault, Offset, TopicId, WallMs};
use danube_wire::proto::stream::Output;
use danube_wire::task_log::{StoredStep, heads_of};
use danube_wire::unary::Message;

impl Topics {
    /// Returns the durable ends of a task's step log and output: from the actor, or from the
    /// history once the task has finished.
    ///
    /// # Errors
    /// `NotFound` for an unknown task or subscription, or the error of the actor or of a read.
    pub async fn task_logs(
        &self,
        queue: &TopicHandle,
        query: LogQuery,
        budget: &ReadBudget,
    ) -> Result<TaskLogs, Fault> {
        let LogQuery { task, subscription: wanted, follow } = query;
        let identity = queue.identity();
        let name = &identity.name;
        let view = self.deps.catalog.view();
        let record =
            view.topic(name).ok_or_else(|| Fault::retry(format!("`{name}` was deleted")))?;
        if scan::issued_end(&self.log_of(name, record)?) <= task {
            Box::pin(self.confirm_ownership(name)).await?;
            return Err(Fault::not_found(format!("task `{name}@{task}` does not exist")));
        }
        let known_len = follow.as_ref().map(|follow| follow.output_len);
        let selector = match follow {
            Some(follow) => TaskSelector::Follow(vec![task], follow.wake),
            None => TaskSelector::At(vec![task]),
        };
        let TaskInspection { tasks, next_expiry, .. } = queue.inspect_tasks(selector).await?;
        let found = tasks
            .into_iter()
            .filter(|found| wanted.is_none() || found.subscription == wanted)
            .min_by_key(InspectedTask::runner_order);
        let Some(InspectedTask { subscription, status, .. }) = found else {
            Box::pin(self.confirm_ownership(name)).await?;
            let wanted = wanted.map(|wanted| wanted.to_string()).unwrap_or_default();
            return Err(Fault::not_found(format!("topic `{name}` has no subscription `{wanted}`")));
        };
        // Read the catalog again, because the subscription may have been created during this call.
        let view = self.deps.catalog.view();
        let subscription =
            subscription.and_then(|found| Some(view.topic(name)?.subscriptions.get(&found)?.id));
        let mut heads = status.log.as_ref().map(|log| log.heads()).unwrap_or_default();
        if !heads.is_empty() && known_len != Some(heads.output_len()) {
            queue.barrier().await?;
        }
        let is_finished = matches!(status.phase, TaskPhase::Finished(_));
        let mut history = TaskHistory::default();
        if is_finished || matches!(status.phase, TaskPhase::Blocked | TaskPhase::Exhausted) {
            let received = subscription.filter(|_| !status.rank.is_unreceived);
            let key = (task, received.unwrap_or(DELETED_SUBSCRIPTION));
            let mut search = HistorySearch::new([key], Detail::Summary);
            self.search_history(identity.id, &mut search, budget).await?;
            history = search.take(key).unwrap_or_default();
        }
        let last_event = history.events.into_iter().next();
        if is_finished {
            heads = last_event.as_ref().map(heads_of).unwrap_or_default();
        }
        Ok(TaskLogs {
            subscription,
            phase: status.phase,
            heads,
            log: status.log,
            is_expired: is_finished && history.is_truncated && last_event.is_none(),
            last_event,
            next_expiry,
        })
    }

    /// Reads a page of the step log that ends at `head`, after the position `after`.
    pub async fn read_steps(
        &self,
        queue: TopicId,
        head: LogHead,
        after: u32,
        budget: &ReadBudget,
    ) -> Result<LogPage<StoredStep>, Fault> {
        let mut page: LogPage<StoredStep> =
            self.read_page(queue, Companion::Steps, head, after, None, budget).await?;
        page.entries.iter_mut().for_each(|paged| paged.entry.entry.position = paged.position);
        Ok(page)
    }

    /// Reads a page of the output that ends at `head`, after the position `after`. `ended_at` is
    /// set once its task has finished.
    pub async fn read_output(
        &self,
        queue: TopicId,
        head: LogHead,
        after: u32,
        ended_at: Option<WallMs>,
        budget: &ReadBudget,
    ) -> Result<LogPage<Output>, Fault> {
        self.read_page(queue, Companion::Output, head, after, ended_at, budget).await
    }

    /// Returns the offset at which the entry at `position` of an output was first written, if the
    /// entry is kept.
    pub async fn output_origin(
        &self,
        queue: &TopicHandle,
        head: LogHead,
        position: u32,
        budget: &ReadBudget,
    ) -> Result<Option<Offset>, Fault> {
        // Wait for pending writes: `head` may point to a relocated copy of the output that is not
        // durable yet. A streaming reader can see a copy that early because it adds no entry.
        queue.barrier().await?;
        let id = queue.identity().id;
        let epoch = self.companion_epoch(id, Companion::Output);
        let Some(log) = self.companion_log(id, Companion::Output).await? else { return Ok(None) };
        let origin = LogReader::new(&log, Some(budget)).origin(head, position).await?;
        self.check_not_moved(id, Companion::Output, epoch)?;
        Ok(origin)
    }

    fn companion_epoch(&self, queue: TopicId, kind: Companion) -> Option<Epoch> {
        self.deps.catalog.view().companion(queue, kind).map(|topic| topic.epoch)
    }

    /// Fails if a queue's internal topic no longer has the ownership `epoch`. A topic that moves
    /// away is deleted here, which must not look like data loss.
    fn check_not_moved(
        &self,
        queue: TopicId,
        kind: Companion,
        epoch: Option<Epoch>,
    ) -> Result<(), Fault> {
        if self.companion_epoch(queue, kind) == epoch {
            return Ok(());
        }
        Err(Fault::retry(format!("the queue's {kind} has just moved; try again")))
    }

    async fn read_page<T: Message + Default>(
        &self,
        queue: TopicId,
        kind: Companion,
        head: LogHead,
        after: u32,
        ended_at: Option<WallMs>,
        budget: &ReadBudget,
    ) -> Result<LogPage<T>, Fault> {
        let epoch = self.companion_epoch(queue, kind);
        let Some(log) = self.companion_log(queue, kind).await? else {
            return Ok(LogPage::expired(head, after));
        };
        let mut reader = LogReader::new(&log, Some(budget));
        // Retention deletes whole files, some time after their records have expired.
        if kind == Companion::Output
            && let Some(topic) = self.deps.catalog.view().companion(queue, kind)
            && let Some(keep_ms) = topic.overrides.retention_time_ms
        {
            reader.kept_from = wall_time::horizon().expired_before(keep_ms);
            reader.ended_at = ended_at;
        }
        let page = reader.page(head, after).await?;
        if page.has_gap {
            self.check_not_moved(queue, kind, epoch)?;
        }
        Ok(page)
    }
}
