//! Finds the next matching tasks of one partition. Its subscriptions apply the filters first, so
//! only the messages and histories of likely matches are read.

use super::cursor::Position;
use super::query::TaskQuery;
use crate::tasks::deps::TaskDeps;
use crate::tasks::list::read_messages;
use crate::tasks::{chain, history};
use danube_broker_access::guard::Caller;
use danube_broker_access::shares::ReadBudget;
use danube_broker_topics::history_search::Detail;
use danube_broker_topics::scan;
use danube_broker_topics::topic::{FeatureMark, InspectedTask, TaskSelector};
use danube_catalog::Topic;
use danube_core::delivery::TaskScan;
use danube_core::task::{StateFilter, TaskId, TaskName, TaskState};
use danube_core::{Fault, Offset, TopicName};
use danube_store::TopicLog;
use danube_wire::proto::task::Task;
use std::collections::BTreeMap;
use std::ops::Range;
use std::time::Duration;
use tokio::time::Instant;

/// The time limit of a scan on one broker. It is well below the timeout of the broker that collects
/// the results.
const SCAN_MS_MAX: u64 = 1_000;
/// The number of tasks whose messages are read together.
const BATCH_LEN: usize = 256;
/// A scan that has found few matching tasks may run past `SCAN_MS_MAX` until it has examined this
/// many batches.
const GUARANTEED_BATCHES: usize = 32;

/// The work that one call may do, over all partitions on this broker.
pub(in crate::tasks) struct ScanBudget {
    deadline: Instant,
    batches: usize,
    tasks_read: usize,
}

impl ScanBudget {
    pub(in crate::tasks) fn new() -> ScanBudget {
        let deadline = Instant::now() + Duration::from_millis(SCAN_MS_MAX);
        ScanBudget { deadline, batches: 0, tasks_read: 0 }
    }

    fn is_spent(&self) -> bool {
        (self.batches >= GUARANTEED_BATCHES || self.tasks_read >= BATCH_LEN)
            && Instant::now() >= self.deadline
    }
}

#[derive(Default)]
pub(in crate::tasks) struct Found {
    pub(in crate::tasks) tasks: Vec<Task>,
    /// A warning about tasks that could not be checked against the filters.
    pub(in crate::tasks) gap: Option<String>,
    /// The position at which the task listing continues, or `None` if it is complete.
    pub(super) next: Option<Position>,
}

impl Found {
    pub(in crate::tasks) fn is_truncated(&self) -> bool {
        self.next.is_some()
    }
}

pub(in crate::tasks) struct PartitionScan<'a> {
    pub(in crate::tasks) deps: &'a TaskDeps,
    pub(in crate::tasks) caller: &'a Caller,
    pub(in crate::tasks) name: &'a TopicName,
    pub(in crate::tasks) topic: &'a Topic,
    pub(in crate::tasks) log: &'a TopicLog,
    pub(in crate::tasks) query: &'a TaskQuery,
    pub(in crate::tasks) memory: &'a ReadBudget,
}

impl PartitionScan<'_> {
    /// Returns the first `limit` matching tasks, or fewer if the budget runs out.
    pub(in crate::tasks) async fn first(
        &self,
        limit: usize,
        budget: &mut ScanBudget,
    ) -> Result<Found, Fault> {
        self.resume(&Position::start_of(self.name), limit, budget).await
    }

    /// Like [`first`](Self::first), from the position `from` on.
    pub(super) async fn resume(
        &self,
        from: &Position,
        limit: usize,
        budget: &mut ScanBudget,
    ) -> Result<Found, Fault> {
        if let Some(name) = &self.query.name {
            return self.look_up(name, from, limit).await;
        }
        let mut found = Found::default();
        let is_latest_first = self.query.filter.includes_finished;
        let log_start = self.log.bounds().start;
        for offsets in self.windows(from, log_start) {
            let stop = |rest: &Range<Offset>| {
                let offset = if is_latest_first { Offset(rest.end.0 - 1) } else { rest.start };
                Position::at(self.name, offset, is_latest_first).max(from.clone())
            };
            let Some(mut scan) = self.plan(offsets.clone(), log_start, budget).await? else {
                return Ok(Found { next: Some(stop(&offsets)), ..found });
            };
            // Most listings are complete after one batch of this size.
            let mut batch_len = BATCH_LEN.min(limit + 1);
            while !scan.offsets.is_empty() {
                if budget.is_spent() {
                    return Ok(Found { next: Some(stop(&scan.offsets)), ..found });
                }
                scan.len_max = batch_len.div_ceil(self.topic.subscriptions.size().max(1));
                batch_len = BATCH_LEN;
                let handle = self.deps.topics.get(self.name).await?;
                let inspected = handle.inspect_tasks(TaskSelector::Scan(scan.clone())).await?;
                scan.offsets = inspected.unscanned;
                budget.batches += 1;
                budget.tasks_read += inspected.tasks.len();
                self.add_rows(inspected.tasks, from, &mut found).await?;
                if let Some(next) = found.tasks.get(limit) {
                    found.next = Some(Position::of(next, is_latest_first)?);
                    found.tasks.truncate(limit);
                    return Ok(found);
                }
            }
        }
        Ok(found)
    }

    /// Returns the rows of the task that has `name`, if it matches the other filters.
    async fn look_up(
        &self,
        name: &TaskName,
        from: &Position,
        limit: usize,
    ) -> Result<Found, Fault> {
        let mut found = Found::default();
        let holder = chain::local_holder(self.deps, self.caller, self.name, name).await?;
        let Some(task) = holder else { return Ok(found) };
        let handle = self.deps.topics.get(self.name).await?;
        let inspected = handle.inspect_tasks(TaskSelector::At(vec![task.offset])).await?;
        let memory = self.deps.access.shares().read_budget(self.caller.holder());
        let scan = PartitionScan { memory: &memory, ..*self };
        scan.add_rows(inspected.tasks, from, &mut found).await?;
        if let Some(next) = found.tasks.get(limit) {
            found.next = Some(Position::of(next, self.query.filter.includes_finished)?);
            found.tasks.truncate(limit);
        }
        Ok(found)
    }

    /// Returns the ranges of offsets to scan, in order. Finished tasks whose messages are gone get
    /// a separate range, because finding them takes a pass over the history.
    fn windows(&self, from: &Position, log_start: Offset) -> Vec<Range<Offset>> {
        let PartitionScan { deps, name, topic, log, .. } = *self;
        let mut windows = Vec::new();
        if self.query.filter.includes_finished {
            let end = log.bounds().next.min(Offset(from.offset(true).0.saturating_add(1)));
            windows.push(log_start..end);
            windows.push(topic.ids_from..log_start.min(end));
        } else if topic.subscriptions.is_empty() || deps.topics.has_backlog(name, topic) {
            windows.push(from.offset(false)..log.bounds().next);
        }
        windows.retain(|offsets| !offsets.is_empty());
        windows
    }

    /// Plans the scan of one range of offsets. Returns `None` if the time ran out while the history
    /// was indexed.
    async fn plan(
        &self,
        offsets: Range<Offset>,
        log_start: Offset,
        budget: &ScanBudget,
    ) -> Result<Option<TaskScan>, Fault> {
        let PartitionScan { deps, topic, log, memory, .. } = *self;
        let filter = self.query.filter.clone();
        let is_of_discarded = filter.state == StateFilter::Only(TaskState::Discarded);
        let recorded = if is_of_discarded && topic.subscriptions.is_empty() {
            // In a queue without a subscription, a task counts as discarded once its message is
            // gone.
            let view = deps.catalog.view();
            let waiting_from = view
                .topic_by_id(topic.id)
                .map_or(topic.unsubscribed_from, |(name, _)| view.unsubscribed_start(name, topic));
            Some(without(waiting_from..offsets.end, &scan::lossy_gaps(log)))
        } else if filter.includes_finished && offsets.end <= log_start {
            deps.topics.tasks_in_history(topic.id, budget.deadline, memory).await?
        } else {
            Some(without(log_start..offsets.end, &log.gaps()))
        };
        let includes_unread = match filter.state {
            StateFilter::Only(TaskState::Cancelled) => {
                !topic.cancelled.is_empty() || FeatureMark::Trees.is_in(log)
            }
            _ => is_of_discarded && FeatureMark::Expiry.is_in(log),
        };
        Ok(recorded.map(|recorded| TaskScan {
            filter,
            offsets,
            recorded: recorded.into(),
            includes_unread,
            len_max: BATCH_LEN,
        }))
    }

    /// Appends to `found`, in order, the `tasks` that match the listing's filters and are at or
    /// after the position `from`.
    async fn add_rows(
        &self,
        mut tasks: Vec<InspectedTask>,
        from: &Position,
        found: &mut Found,
    ) -> Result<(), Fault> {
        let PartitionScan { deps, name, topic, log, query, memory, .. } = *self;
        let offsets = tasks.iter().map(|task| task.offset).collect();
        let messages = read_messages(log, offsets, memory).await?;
        let messages = BTreeMap::from_iter(messages);
        tasks.retain(|task| {
            let id = TaskId { topic: name.clone(), offset: task.offset }.to_string();
            messages.get(&task.offset).is_none_or(|message| query.accepts_message(&id, message))
        });
        let rows = history::rows(deps, name, topic, tasks, &messages, Detail::Summary, memory);
        let mut matches = BTreeMap::new();
        for row in rows.await? {
            if (row.is_forgotten && query.filter.state.is_outcome()) || !query.accepts(&row) {
                continue;
            }
            let mut task = row.task;
            if query.accepts_signals(&task) {
                query.present(&mut task);
                matches.insert(Position::of(&task, query.filter.includes_finished)?, task);
            } else if task.has_unnamed_signals && found.gap.is_none() {
                found.gap = Some(format!(
                    "tasks such as `{}` may wait for this signal too, but their workers have not \
                     named all of their signals",
                    task.id
                ));
            }
        }
        found.tasks.extend(matches.split_off(from).into_values());
        Ok(())
    }
}

/// Returns the parts of `offsets` that are in none of the ascending `gaps`.
fn without(offsets: Range<Offset>, gaps: &[Range<Offset>]) -> Vec<Range<Offset>> {
    let mut parts = Vec::new();
    let mut start = offsets.start;
    for gap in gaps {
        parts.push(start..gap.start.min(offsets.end));
        start = start.max(gap.end);
    }
    parts.push(start..offsets.end);
    parts.retain(|part| !part.is_empty());
    parts
}
