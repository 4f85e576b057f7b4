//! Deletes the steps and the output that no task needs any longer, by the rules of
//! [`crate::step_hold`].
//!
//! The sweep directly reads the logs of a queue and of its internal topics, so an idle queue stays
//! unloaded until the log of a task is worth copying. It also maintains the queue's
//! [archives](super::retry_archive). [`crate::sweep_agenda`] says which queues need a sweep.

use super::erasing_sweep::expired;
use super::{Topics, pending_spawns};
use crate::scan;
use crate::step_hold::{Hold, LogExtent, MARKS_PER_PERIOD, Mark, should_copy_forward};
use crate::sweep_agenda::{FollowUp, Sweep};
use crate::topic::sessions;
use crate::wall_time;
use danube_catalog::{Catalog, Companion, Topic, finished_kept_ms};
use danube_core::delivery::ProgressRecord;
use danube_core::delivery::task_log::{Chain, LogKind, OutputCopy};
use danube_core::task::QueuePolicy;
use danube_core::{
    Fault, Offset, Position, SubscriptionId, TopicId, TopicName, WalSyncMode, WallMs,
};
use danube_store::TopicLog;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::oneshot;
use tokio::time::{Instant, sleep, timeout};

const TICK: Duration = Duration::from_secs(1);
/// While the log erases, a queue gets this many turns within that setting.
const TURNS_PER_ERASE_AFTER: u64 = 32;
/// The longest interval between the sweeps of a queue that needs them, in ticks. A short retention
/// period shortens it.
const TICKS_BETWEEN_SWEEPS: u64 = 60;
/// For how long a sweep keeps starting copies of one queue's task logs, so that other queues are
/// not starved.
const COPY_TIME: Duration = Duration::from_secs(10);
/// How long one queue may hold up the sweep, for example while its uploads fail.
const SWEEP_TIMEOUT: Duration = Duration::from_secs(30);
/// Timeout for copying one queue's task output during a sweep. It is long because a single task can
/// have 100,000 records.
const OUTPUT_COPY_TIMEOUT: Duration = Duration::from_secs(600);
/// The size of a record without its entries, roughly.
const RECORD_OVERHEAD: u64 = 64;

/// A queue that is due for a sweep.
pub(super) struct DueQueue<'a> {
    pub(super) name: &'a TopicName,
    pub(super) topic: &'a Topic,
    pub(super) log: TopicLog,
    pub(super) kept_ms: u64,
    /// Whether [`Topics::sweep_now`] waits for it.
    pub(super) is_in_round: bool,
}

/// Returns the time of the next sweep of an unchanged queue whose data has the retention period
/// `kept_ms`.
pub(super) fn next_review(kept_ms: u64) -> WallMs {
    WallMs(wall_time::now().0.saturating_add(kept_ms / MARKS_PER_PERIOD))
}

/// Returns the longest interval between the turns of a queue while the log erases.
pub(super) fn erasing_turn_ms(erase_after_ms: u64) -> u64 {
    (erase_after_ms / TURNS_PER_ERASE_AFTER).clamp(1, TICKS_BETWEEN_SWEEPS * 1_000)
}

/// Journals the sweep's own progress, if there is any, in one of a queue's internal topics.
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

/// The step log or the output of an unfinished task.
struct HeldLog {
    subscription: SubscriptionId,
    task: Offset,
    chain: Chain,
}

impl SweptQueue<'_> {
    /// Returns the lowest offset in the steps or output topic that a task or an unpublished child
    /// still needs, or else the topic's end.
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

    fn log_count(&self) -> u64 {
        let mut count = 0;
        self.queue.visit_subscriptions(|_, progress| count += progress.tasks().logs.task_count());
        count as u64
    }

    fn has_expired_ranges(&self) -> bool {
        let mut is_found = false;
        self.records.visit_subscriptions(|id, _| is_found |= id == SubscriptionId::EXPIRED);
        is_found
    }

    fn hold(&self) -> Hold {
        let marks = self.records.read_entries(SubscriptionId::STEP_HOLD, |entries| {
            entries.values().map(Mark::of).collect()
        });
        Hold { start: self.records.subscription(SubscriptionId::PURGED, Offset(0)).cursor(), marks }
    }

    /// Sums, for each subscription, the sizes of the step logs or task outputs that begin before
    /// the offset `end`.
    fn extents_before(&self, end: Offset) -> Vec<LogExtent> {
        let mut extents = Vec::new();
        self.queue.visit_subscriptions(|_, progress| {
            extents.extend(progress.tasks().logs.kept_before(self.kind, end).map(|sum| {
                LogExtent { first: sum.oldest, bytes: sum.bytes + RECORD_OVERHEAD * sum.records }
            }));
        });
        extents
    }

    /// Returns the step logs or task outputs that begin before the offset `end`, oldest first.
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

/// Runs a part of the sweep of one queue, and returns whether it has succeeded.
async fn run_limited(
    queue: TopicId,
    limit: Duration,
    sweep: impl Future<Output = Result<(), Fault>>,
) -> bool {
    let timed_out = |_| Err(Fault::retry("the log does not respond"));
    let result = timeout(limit, sweep).await.unwrap_or_else(timed_out);
    if let Err(fault) = &result {
        tracing::debug!(%queue, %fault, "cannot trim the task logs of a queue yet");
    }
    result.is_ok()
}

impl Topics {
    /// Notifies the sweeps of a topic that is new on this broker or has changed in the catalog, and
    /// keeps its retention policy from deleting records that only a sweep may release. Call this
    /// before its log gets that policy.
    pub(super) fn announce_to_sweeps(&self, view: &Catalog, name: &TopicName, topic: &Topic) {
        let Some((kind, queue)) = Companion::of(name) else {
            if topic.has_names {
                // The sweep of steps releases the mark, also of a partition that has no steps.
                return self.deps.sweeps.on_companion(topic.id, Companion::Steps);
            }
            return self.deps.sweeps.on_settings(topic.id);
        };
        match kind {
            Companion::History => self.hold_history(view, queue),
            Companion::Retries => {
                self.hold_history(view, queue);
                if view.companion(queue, kind).is_some() {
                    self.deps.store.topic(topic.id, topic.epoch).hold();
                }
            }
            Companion::Output if view.companion(queue, kind).is_some() => {
                self.deps.store.topic(topic.id, topic.epoch).hold();
            }
            Companion::DeadSteps => self.deps.spawn_board.post_dead_parents(queue),
            Companion::Steps | Companion::Output => {}
        }
        self.deps.sweeps.on_companion(queue, kind);
    }

    /// Starts the tasks that trim the steps and output topics. They end when `self` is dropped.
    pub fn start_sweeping_steps(self: &Arc<Topics>) {
        for sweep in Sweep::ALL {
            let topics = Arc::downgrade(self);
            tokio::spawn(async move {
                for tick in 0.. {
                    sleep(TICK).await;
                    let Some(topics) = topics.upgrade() else { return };
                    topics.sweep(sweep, tick).await;
                }
            });
        }
    }

    /// Sweeps the queues that are due at `tick`.
    pub(super) async fn sweep(&self, sweep: Sweep, tick: u64) {
        let agenda = self.deps.sweeps.of(sweep);
        let erase_after_ms = self.deps.store.erase_after_ms();
        agenda.lock().set_erase_after(erase_after_ms);
        let queues = agenda.lock().take_due(tick, wall_time::now());
        for id in queues {
            tokio::task::consume_budget().await;
            let view = self.deps.catalog.view();
            let Some(due) = self.due_queue(&view, id, sweep, tick) else {
                agenda.lock().note_round(id, true);
                continue;
            };
            let may_scan = agenda.lock().may_scan(id, tick);
            let mut next = FollowUp::default();
            let mut is_done = may_scan;
            if sweep == Sweep::Steps {
                let tending = self.tend_tasks(&view, &due, &mut next);
                is_done &= run_limited(id, SWEEP_TIMEOUT, tending).await;
            }
            if sweep == Sweep::Steps && may_scan {
                is_done &= run_limited(id, SWEEP_TIMEOUT, self.sweep_names(&due, &mut next)).await;
                is_done &= run_limited(id, SWEEP_TIMEOUT, self.review_mark(&due, &mut next)).await;
            }
            if erase_after_ms.is_some() && sweep != Sweep::OutputCopies {
                let kind = if sweep == Sweep::Steps { LogKind::Steps } else { LogKind::Output };
                let mut state = agenda.lock().take_expiry(id);
                let expiring = self.expire_records(&due, kind, &mut state, &mut next);
                is_done &= run_limited(id, SWEEP_TIMEOUT, expiring).await;
                agenda.lock().set_expiry(id, state);
            }
            if may_scan {
                let limit = match sweep {
                    Sweep::Steps | Sweep::Output => SWEEP_TIMEOUT,
                    Sweep::OutputCopies => OUTPUT_COPY_TIMEOUT,
                };
                is_done &= run_limited(id, limit, self.trim(&view, due, sweep, &mut next)).await;
            }
            if !is_done {
                next.repeat();
            }
            agenda.lock().finish(id, tick, &next);
            agenda.lock().note_round(id, is_done);
        }
    }

    /// Does the sweep's work that tasks may be waiting for: resumes pending session work, updates
    /// the retry archives and expires parent tasks. It does not visit every task.
    async fn tend_tasks(
        &self,
        view: &Catalog,
        due: &DueQueue<'_>,
        next: &mut FollowUp,
    ) -> Result<(), Fault> {
        if sessions::has_work(&due.log) {
            self.get_by_id(due.topic.id).await?;
        }
        let archived = self.tend_archives(view, due, next).await;
        self.expire_parents(due, next).await.and(archived)
    }

    /// Releases the unneeded records of a steps or output topic for deletion, and copies old task
    /// logs that prevent deletion to the topic's end.
    async fn trim(
        &self,
        view: &Catalog,
        DueQueue { topic, log: queue, kept_ms, .. }: DueQueue<'_>,
        sweep: Sweep,
        next: &mut FollowUp,
    ) -> Result<(), Fault> {
        let (kind, companion) = match sweep {
            Sweep::Steps => (LogKind::Steps, Companion::Steps),
            Sweep::Output | Sweep::OutputCopies => (LogKind::Output, Companion::Output),
        };
        let Some(records) = self.settled_companion(view, topic.id, companion) else {
            return Ok(());
        };
        let swept = SweptQueue { topic, queue, kind, records, kept_ms };
        next.scanned += swept.log_count();
        if swept.records.count() > 0 {
            next.repeat_by(next_review(kept_ms));
        }
        if sweep != Sweep::OutputCopies {
            self.advance_hold(&swept, next).await?;
        }
        if sweep != Sweep::Output {
            self.copy_old_logs(&swept).await?;
        }
        Ok(())
    }

    /// Returns whether this broker owns the topic, and no move or failover of it is in progress.
    pub(super) fn is_settled_here(&self, topic: &Topic) -> bool {
        topic.owner == self.deps.catalog.node()
            && topic.moving_to.is_none()
            && topic.failover.is_none()
    }

    /// Returns the log of an internal topic of `queue`, if this broker owns that topic and it is
    /// not moving or failing over.
    pub(super) fn settled_companion(
        &self,
        view: &Catalog,
        queue: TopicId,
        kind: Companion,
    ) -> Option<TopicLog> {
        let topic = view.companion(queue, kind).filter(|topic| self.is_settled_here(topic))?;
        self.log_of(&kind.topic(queue), topic).ok()
    }

    /// Returns the queue if it is due for a sweep at `tick`, and this broker has all of its data. A
    /// skipped queue is checked again when it is next due, or when it changes in the catalog.
    fn due_queue<'a>(
        &self,
        view: &'a Catalog,
        id: TopicId,
        sweep: Sweep,
        tick: u64,
    ) -> Option<DueQueue<'a>> {
        let (name, topic) =
            view.topic_by_id(id).filter(|(_, topic)| self.is_settled_here(topic))?;
        let kept_ms = match sweep {
            Sweep::Steps => finished_kept_ms(&QueuePolicy::parse(&topic.overrides.queue).ok()?),
            Sweep::Output | Sweep::OutputCopies => {
                view.companion(id, Companion::Output)?.overrides.retention_time_ms?
            }
        };
        let erasing_ms = self.deps.store.erase_after_ms().map(erasing_turn_ms);
        let interval_ms = (kept_ms / MARKS_PER_PERIOD).min(erasing_ms.unwrap_or(u64::MAX));
        let interval = (interval_ms / 1_000).clamp(1, TICKS_BETWEEN_SWEEPS);
        let phase = u64::from(id.0);
        let turn = (tick + phase).next_multiple_of(interval) - phase;
        let is_in_round = self.deps.sweeps.of(sweep).lock().is_in_round(id);
        if turn > tick && !is_in_round {
            self.deps.sweeps.of(sweep).lock().schedule(id, turn);
            return None;
        }
        let log = self.log_of(name, topic).ok().filter(|log| log.damage().is_none())?;
        Some(DueQueue { name, topic, log, kept_ms, is_in_round })
    }

    /// Wakes the queue's actor if a task with deferred tasks is older than `expire_after`, because
    /// an idle queue has no expiry timer.
    async fn expire_parents(&self, due: &DueQueue<'_>, next: &mut FollowUp) -> Result<(), Fault> {
        let policy = QueuePolicy::parse(&due.topic.overrides.queue).unwrap_or_default();
        for (name, record) in &due.topic.subscriptions {
            let Some(age_ms) = policy.expire_after_ms.get(name.as_str()) else { continue };
            let oldest = due.log.read_subscription(record.id, record.start, |progress| {
                progress.tasks().logs.deferrals.iter().next()
            });
            let Some((oldest, _)) = oldest else { continue };
            let stored_at = *due.log.stored_between(oldest.task).start();
            next.repeat_by(WallMs(stored_at.0.saturating_add(*age_ms)));
            let kept_from = wall_time::horizon().expired_before(*age_ms);
            if oldest.task < scan::locate(&due.log, Position::Time(kept_from)).await?
                && let Some(queue) = self.get_by_id(due.topic.id).await?
            {
                return queue.barrier().await;
            }
        }
        Ok(())
    }

    async fn advance_hold(&self, swept: &SweptQueue<'_>, next: &mut FollowUp) -> Result<(), Fault> {
        let before = swept.hold();
        let advance = || {
            let floor = swept.floor();
            let horizon = wall_time::horizon();
            let kept_ms = horizon.apparent_age_ms(swept.kept_ms);
            before.advance(Mark { at: horizon.now(), floor }, kept_ms)
        };
        let mut after = advance();
        // Fence the queue's actor before deleting, because it may be about to commit records that
        // it wrote long ago.
        if after.start > before.start && self.table.contains(swept.topic.id) {
            let changing = || Fault::retry("the queue is being loaded or unloaded");
            let queue = self.if_loaded(swept.topic.id).ok_or_else(changing)?;
            let claimed = queue.oldest_claimed_record().filter(|_| swept.kind == LogKind::Steps);
            let fence =
                claimed.map_or(after.start, |record| record.clamp(before.start, after.start));
            queue.fence_logs(swept.kind, fence).await?;
            after = advance();
            after.start = after.start.min(fence);
        }
        if let Some(at) = after.next_change(wall_time::now(), swept.kept_ms) {
            next.repeat_by(at);
        }
        let mut changes = after.changes_since(&before);
        if after.start > before.start && swept.has_expired_ranges() {
            // Join the ranges below the purge, so that they take no space.
            changes.push(expired(Offset(0)..after.start));
        }
        record(&swept.records, changes).await
    }

    async fn copy_old_logs(&self, swept: &SweptQueue<'_>) -> Result<(), Fault> {
        let kept_from = wall_time::horizon().expired_before(swept.kept_ms);
        let old_end = scan::locate(&swept.records, Position::Time(kept_from)).await?;
        if old_end <= swept.records.bounds().start {
            return Ok(());
        }
        let extents = swept.extents_before(old_end).into_iter();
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
        for log in swept.logs_before(old_end).into_iter().take_while(|_| Instant::now() < deadline)
        {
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
