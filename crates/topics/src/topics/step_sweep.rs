//! Deletes the steps and the output that no task needs any longer, by the rules of
//! [`crate::step_hold`].
//!
//! The sweep reads the logs of a queue and of its companions, so an idle queue stays unloaded
//! until the log of a task is worth copying. It also tends the queue's
//! [archives](super::retry_archive).

use super::{Topics, pending_spawns};
use crate::scan;
use crate::step_hold::{Hold, LogExtent, MARKS_PER_PERIOD, Mark, should_copy_forward};
use danube_broker_telemetry::Clock;
use danube_catalog::{Catalog, Companion, Topic, finished_kept_ms};
use danube_core::delivery::ProgressRecord;
use danube_core::delivery::task_log::{Chain, LogKind, OutputCopy};
use danube_core::task::QueuePolicy;
use danube_core::{
    Fault, Offset, Position, SubscriptionId, TopicId, TopicName, WalSyncMode, WallMs,
};
use danube_store::TopicLog;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::oneshot;
use tokio::time::{Instant, sleep, timeout};

const TICK: Duration = Duration::from_secs(1);
/// A queue is swept at least once in this many ticks, and more often if it keeps little.
const TICKS_BETWEEN_SWEEPS: u64 = 60;
/// How long a sweep begins further copies for one queue, so that the others get their turn.
const COPY_TIME: Duration = Duration::from_secs(10);
/// How long one queue may hold up the sweep, for example while its uploads fail.
const SWEEP_TIMEOUT: Duration = Duration::from_secs(30);
/// The same for copies of output, which may have to read 100,000 records for one task.
const OUTPUT_COPY_TIMEOUT: Duration = Duration::from_secs(600);
/// The size of a record without its entries, roughly.
const RECORD_OVERHEAD: u64 = 64;

/// The sweeps that run side by side.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Sweep {
    Steps,
    Output,
    /// A copy can take minutes, and must not delay deletions. Its task's old output holds back
    /// the records that it writes.
    OutputCopies,
}

/// A queue whose turn has come.
pub(super) struct DueQueue<'a> {
    pub(super) name: &'a TopicName,
    pub(super) topic: &'a Topic,
    pub(super) log: TopicLog,
    pub(super) kept_ms: u64,
}

/// Journals the sweep's own progress in a companion, if there is any.
pub(super) async fn record(log: &TopicLog, changes: Vec<ProgressRecord>) -> Result<(), Fault> {
    if changes.is_empty() {
        return Ok(());
    }
    let (tx, recorded) = oneshot::channel();
    log.record(changes, WalSyncMode::OsCacheFlush, |result| drop(tx.send(result)));
    let recorded = recorded.await.map_err(|_| Fault::retry("the log is closing"))?;
    recorded.map_err(|error| Fault::new(error.kind(), error.to_string()))
}

/// A queue and its steps or output topic, both of which this broker has.
struct SweptQueue<'a> {
    topic: &'a Topic,
    queue: TopicLog,
    kind: LogKind,
    records: TopicLog,
    kept_ms: u64,
}

/// A log of an unfinished task.
struct HeldLog {
    subscription: SubscriptionId,
    task: Offset,
    chain: Chain,
}

impl SweptQueue<'_> {
    /// Returns the lowest record that a task or a spawn needs, or else the end of the topic.
    fn floor(&self) -> Offset {
        let mut floor = self.records.end();
        self.queue.visit_subscriptions(|_, progress| {
            let logs = &progress.tasks().logs;
            let oldest = match self.kind {
                LogKind::Steps => logs.oldest_record(),
                LogKind::Output => logs.oldest_output(),
            };
            floor = floor.min(oldest.unwrap_or(floor));
        });
        floor
    }

    fn hold(&self) -> Hold {
        let marks = self.records.read_entries(SubscriptionId::STEP_HOLD, |entries| {
            entries.values().map(Mark::of).collect()
        });
        Hold { start: self.records.subscription(SubscriptionId::PURGED, Offset(0)).cursor(), marks }
    }

    /// Returns the logs that begin before `end`, oldest first.
    fn logs_before(&self, end: Offset) -> Vec<HeldLog> {
        let mut found = Vec::new();
        self.queue.visit_subscriptions(|subscription, progress| {
            found.extend(progress.tasks().logs.iter().filter_map(|(task, log)| {
                let chain = log.kept(self.kind).filter(|chain| chain.oldest < end)?;
                Some(HeldLog { subscription, task, chain })
            }));
        });
        found.sort_unstable_by_key(|log| log.chain.oldest);
        found
    }
}

/// Runs the sweep of one queue. After a failure, its next sweep tries again.
async fn run_limited(
    queue: TopicId,
    limit: Duration,
    sweep: impl Future<Output = Result<(), Fault>>,
) {
    let timed_out = |_| Err(Fault::retry("the log does not respond"));
    if let Err(fault) = timeout(limit, sweep).await.unwrap_or_else(timed_out) {
        tracing::debug!(%queue, %fault, "cannot trim the task logs of a queue yet");
    }
}

impl Topics {
    /// Keeps the retention policy of `name` from deleting what is the sweep's to release. Call this
    /// before its log gets that policy.
    pub(crate) fn hold_for_sweep(&self, view: &Catalog, name: &TopicName) {
        self.hold_history(view, name);
        if let Some((Companion::Output, queue)) = Companion::of(name)
            && let Some(output) = view.companion(queue, Companion::Output)
        {
            self.deps.store.topic(output.id, output.epoch).hold();
        }
    }

    /// Starts the tasks that trim the steps and output topics. They end when `self` is dropped.
    pub fn start_sweeping_steps(self: &Arc<Topics>) {
        for sweep in [Sweep::Steps, Sweep::Output, Sweep::OutputCopies] {
            let topics = Arc::downgrade(self);
            tokio::spawn(async move {
                for tick in 0.. {
                    sleep(TICK).await;
                    let Some(topics) = topics.upgrade() else { return };
                    match sweep {
                        Sweep::Steps => topics.sweep_steps(tick).await,
                        Sweep::Output | Sweep::OutputCopies => {
                            topics.sweep_output(sweep, tick).await
                        }
                    }
                }
            });
        }
    }

    pub(super) async fn sweep_steps(&self, tick: u64) {
        let view = self.deps.catalog.view();
        let kinds = [Companion::Steps, Companion::Retries];
        let queues: BTreeSet<_> =
            kinds.into_iter().flat_map(|kind| view.queues_with(kind)).collect();
        drop(view);
        for id in queues {
            tokio::task::consume_budget().await;
            let view = self.deps.catalog.view();
            let Some(due) = self.due_queue(&view, id, LogKind::Steps, tick) else { continue };
            run_limited(id, SWEEP_TIMEOUT, self.sweep_names(&due)).await;
            let sweep = async {
                let archived = self.tend_archives(&view, &due).await;
                if let Some(records) = self.settled_companion(&view, id, Companion::Steps) {
                    let DueQueue { topic, log: queue, kept_ms, .. } = due;
                    let swept = SweptQueue { topic, queue, kind: LogKind::Steps, records, kept_ms };
                    self.expire_parents(&swept).await?;
                    self.advance_hold(&swept).await?;
                    self.copy_old_logs(&swept).await?;
                }
                archived
            };
            run_limited(id, SWEEP_TIMEOUT, sweep).await;
        }
    }

    async fn sweep_output(&self, sweep: Sweep, tick: u64) {
        let kind = LogKind::Output;
        let queues = Vec::from_iter(self.deps.catalog.view().queues_with(Companion::Output));
        for id in queues {
            tokio::task::consume_budget().await;
            let view = self.deps.catalog.view();
            let Some(due) = self.due_queue(&view, id, kind, tick) else { continue };
            let Some(records) = self.settled_companion(&view, id, Companion::Output) else {
                continue;
            };
            let DueQueue { topic, log: queue, kept_ms, .. } = due;
            let swept = SweptQueue { topic, queue, kind, records, kept_ms };
            if sweep == Sweep::OutputCopies {
                run_limited(id, OUTPUT_COPY_TIMEOUT, self.copy_old_logs(&swept)).await;
            } else {
                run_limited(id, SWEEP_TIMEOUT, self.advance_hold(&swept)).await;
            }
        }
    }

    /// Returns whether this broker has all that a topic has stored, and keeps it.
    fn is_settled_here(&self, topic: &Topic) -> bool {
        topic.owner == self.deps.catalog.node()
            && topic.moving_to.is_none()
            && topic.failover.is_none()
    }

    /// Returns the log of a companion of `queue`, if that exists and is not on its way elsewhere.
    pub(super) fn settled_companion(
        &self,
        view: &Catalog,
        queue: TopicId,
        kind: Companion,
    ) -> Option<TopicLog> {
        let topic = view.companion(queue, kind).filter(|topic| self.is_settled_here(topic))?;
        self.log_of(&kind.topic(queue), topic).ok()
    }

    /// Returns a queue if its turn has come, and this broker has all that it has stored.
    fn due_queue<'a>(
        &self,
        view: &'a Catalog,
        id: TopicId,
        kind: LogKind,
        tick: u64,
    ) -> Option<DueQueue<'a>> {
        let (name, topic) =
            view.topic_by_id(id).filter(|(_, topic)| self.is_settled_here(topic))?;
        let kept_ms = match kind {
            LogKind::Steps => finished_kept_ms(&QueuePolicy::parse(&topic.overrides.queue).ok()?),
            LogKind::Output => view.companion(id, Companion::Output)?.overrides.retention_time_ms?,
        };
        let interval = (kept_ms / MARKS_PER_PERIOD / 1_000).clamp(1, TICKS_BETWEEN_SWEEPS);
        if !(tick + u64::from(id.0)).is_multiple_of(interval) {
            return None;
        }
        let log = self.log_of(name, topic).ok().filter(|log| log.damage().is_none())?;
        Some(DueQueue { name, topic, log, kept_ms })
    }

    /// Gives the queue's actor a turn if a parent of deferred tasks has reached `expire_after`. An
    /// idle queue has no timer for that.
    async fn expire_parents(&self, swept: &SweptQueue<'_>) -> Result<(), Fault> {
        let policy = QueuePolicy::parse(&swept.topic.overrides.queue).unwrap_or_default();
        for (name, record) in &swept.topic.subscriptions {
            let Some(age_ms) = policy.expire_after_ms.get(name.as_str()) else { continue };
            let oldest = swept.queue.read_subscription(record.id, record.start, |progress| {
                progress.tasks().logs.deferrals.iter().next()
            });
            let Some((oldest, _)) = oldest else { continue };
            let kept_from = WallMs(Clock::wall().0.saturating_sub(*age_ms));
            if oldest.task < scan::locate(&swept.queue, Position::Time(kept_from)).await?
                && let Some(queue) = self.get_by_id(swept.topic.id).await?
            {
                return queue.barrier().await;
            }
        }
        Ok(())
    }

    async fn advance_hold(&self, swept: &SweptQueue<'_>) -> Result<(), Fault> {
        let before = swept.hold();
        let advance = || {
            let floor = swept.floor();
            before.advance(Mark { at: Clock::wall(), floor }, swept.kept_ms)
        };
        let mut after = advance();
        // An actor may be about to journal a head for records that it has written long ago.
        if after.start > before.start && self.table.contains(swept.topic.id) {
            let Some(queue) = self.if_loaded(swept.topic.id) else { return Ok(()) };
            let claimed = queue.oldest_claimed_record().filter(|_| swept.kind == LogKind::Steps);
            let fence =
                claimed.map_or(after.start, |record| record.clamp(before.start, after.start));
            queue.fence_logs(swept.kind, fence).await?;
            after = advance();
            after.start = after.start.min(fence);
        }
        record(&swept.records, after.changes_since(&before)).await
    }

    async fn copy_old_logs(&self, swept: &SweptQueue<'_>) -> Result<(), Fault> {
        let kept_from = WallMs(Clock::wall().0.saturating_sub(swept.kept_ms));
        let old_end = scan::locate(&swept.records, Position::Time(kept_from)).await?;
        let old = swept.logs_before(old_end);
        let extents = old.iter().map(|HeldLog { chain, .. }| LogExtent {
            first: chain.oldest,
            bytes: u64::from(chain.bytes) + RECORD_OVERHEAD * u64::from(chain.records),
        });
        let orphans = match swept.kind {
            LogKind::Steps => pending_spawns::orphans_before(&swept.queue, old_end),
            LogKind::Output => Vec::new(),
        };
        let extents = extents.chain(pending_spawns::extent_of(&orphans, &swept.records, old_end));
        if !should_copy_forward(extents, old_end, |held| swept.records.bytes_in(held)) {
            return Ok(());
        }
        let Some(queue) = self.get_by_id(swept.topic.id).await? else { return Ok(()) };
        let deadline = Instant::now() + COPY_TIME;
        for orphan in orphans.into_iter().take_while(|_| Instant::now() < deadline) {
            self.copy_orphan(&queue, &swept.records, orphan).await?;
        }
        for log in old.into_iter().take_while(|_| Instant::now() < deadline) {
            let HeldLog { subscription, task, chain } = log;
            match swept.kind {
                LogKind::Steps => {
                    self.rewrite_steps(&queue, subscription, task, chain.head()).await?;
                }
                LogKind::Output => {
                    let copy = OutputCopy::new(task, chain);
                    self.copy_output(&queue, &swept.queue, subscription, copy).await?;
                }
            }
        }
        Ok(())
    }
}
