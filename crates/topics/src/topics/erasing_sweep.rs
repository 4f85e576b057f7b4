//! Records the expired steps and output of a queue in their topics, so that a log which erases
//! drops them wherever they lie. [`crate::record_expiry`] has the rules.
//!
//! Invariant: a record expires only if these have happened in order: the queue's actor refuses to
//! commit it, the queue's state does not need it, the events of ended tasks are readable, and the
//! history does not need it. Any error leaves it for a later turn.

use super::Topics;
use super::step_sweep::{DueQueue, erasing_turn_ms, record};
use crate::history_search::{DELETED_SUBSCRIPTION, Detail, HistorySearch};
use crate::record_expiry::{Heads, OldRecord, Periods, TaskUses};
use crate::sweep_agenda::{ExpiryState, FollowUp, Sweep};
use crate::task_logs::LogReader;
use crate::topic::{TopicHandle, companion_of};
use crate::{scan, wall_time};
use danube_broker_access::shares::{Holder, ReadBudget};
use danube_catalog::{Catalog, Companion, finished_kept_ms};
use danube_core::clock::is_in_future;
use danube_core::delivery::task_log::{LogHead, LogKind, LogTable};
use danube_core::delivery::{ProgressRecord, ProgressStep};
use danube_core::task::QueuePolicy;
use danube_core::{Epoch, Fault, Offset, Position, SubscriptionId, TopicId, WallMs};
use danube_store::{ReadLimit, TopicLog};
use danube_wire::task_event::StoredEvent;
use danube_wire::task_log::LogRecord;
use std::collections::BTreeMap;
use std::ops::Range;
use std::time::Duration;
use tokio::time::{Instant, sleep};

/// For how long a turn keeps reading one topic, so that other queues are not starved.
const TURN_TIME: Duration = Duration::from_secs(10);
const ROUND_POLL_INTERVAL: Duration = Duration::from_millis(50);
/// The number of records at which a batch is complete. One lookup serves all its tasks.
const BATCH_LEN: usize = 16_384;
const READ_LIMIT: ReadLimit = ReadLimit { records_max: 1_024, bytes_max: 1 << 20 };
const ONE_RECORD: ReadLimit = ReadLimit { records_max: 1, bytes_max: 1 };
/// A task is published within this time after its first log is written, or else among the next
/// [`FIRST_LOG_TASKS`] tasks after that. Normally it takes one write.
const FIRST_LOG_DELAY_MS: u64 = 3_600_000;
const FIRST_LOG_TASKS: u64 = 65_536;

/// What a turn's decisions depend on in the catalog.
#[derive(PartialEq, Eq)]
struct Terms {
    periods: Periods,
    /// The ownership epochs of the queue, its history and the swept topic.
    epochs: Vec<Epoch>,
}

/// One turn of a steps or output topic.
struct Turn<'a> {
    topics: &'a Topics,
    queue: &'a TopicLog,
    history: TopicLog,
    records: TopicLog,
    terms: Terms,
    /// The times at which records are due are rounded up to a multiple of this.
    resolution_ms: u64,
    budget: ReadBudget,
    deadline: Instant,
}

/// The records that were due below the offset `end`.
struct Batch {
    records: Vec<OldRecord>,
    end: Offset,
}

/// Returns the step logs that pending work reads, each with its task, which may have ended.
fn pending_heads(logs: &LogTable) -> impl Iterator<Item = (Offset, LogHead)> {
    let spawns = logs.spawns().map(|(_, spawn)| (spawn.task, spawn.head()));
    let deferrals = logs.deferrals.iter().map(|(id, deferral)| (id.task, deferral.spawn.head()));
    let cancellations = logs.cancellations().map(|(task, log)| (task, log.head));
    let handovers = logs.handovers().map(|(task, handover)| (task, handover.head));
    spawns.chain(deferrals).chain(cancellations).chain(handovers)
}

pub(super) fn expired(offsets: Range<Offset>) -> ProgressRecord {
    let step = ProgressStep::Finished { first: offsets.start, end: offsets.end };
    ProgressRecord { subscription: SubscriptionId::EXPIRED, step }
}

impl Topics {
    /// Returns `None` unless this broker has the queue, its history and its logs of `kind`, and
    /// they are whole. Otherwise a lookup might miss a task.
    fn expiry_terms(&self, view: &Catalog, id: TopicId, kind: LogKind) -> Option<Terms> {
        let (_, queue) = view.topic_by_id(id)?;
        let history = view.companion(id, Companion::History)?;
        let records = view.companion(id, companion_of(kind))?;
        let topics = [queue, history, records];
        let are_whole = topics.iter().all(|topic| {
            self.is_settled_here(topic)
                && self.deps.store.topic(topic.id, topic.epoch).damage().is_none()
        });
        let finished_ms = finished_kept_ms(&QueuePolicy::parse(&queue.overrides.queue).ok()?);
        let output_ms = match kind {
            LogKind::Steps => u64::MAX,
            LogKind::Output => records.overrides.retention_time_ms?,
        };
        let epochs = topics.iter().map(|topic| topic.epoch).collect();
        are_whole.then_some(Terms { periods: Periods { kind, finished_ms, output_ms }, epochs })
    }

    /// Sweeps all queues at once, so that the next erasure drops all that has expired by now.
    /// Calls with the same `number` share the work. Returns whether no queue has failed.
    pub async fn sweep_now(&self, number: u64) -> bool {
        loop {
            let follow = |sweep| self.deps.sweeps.of(sweep).lock().follow_round(number);
            if let [Some(steps), Some(output)] = [Sweep::Steps, Sweep::Output].map(follow) {
                return steps && output;
            }
            sleep(ROUND_POLL_INTERVAL).await;
        }
    }

    /// Records the expired records of a queue's steps or output topic, if the log erases. In a
    /// round, this fails unless it has checked all that may have expired.
    pub(super) async fn expire_records(
        &self,
        due: &DueQueue<'_>,
        kind: LogKind,
        state: &mut ExpiryState,
        next: &mut FollowUp,
    ) -> Result<(), Fault> {
        let id = due.topic.id;
        let view = self.deps.catalog.view();
        let Some(erase_after_ms) = self.deps.store.erase_after_ms() else { return Ok(()) };
        let records = self.settled_companion(&view, id, companion_of(kind));
        let Some(records) = records.filter(|records| records.count() > 0) else { return Ok(()) };
        let history = self.settled_companion(&view, id, Companion::History);
        let (terms, history) = self.expiry_terms(&view, id, kind).zip(history).ok_or_else(moved)?;
        let now = wall_time::now();
        if state.periods != Some(terms.periods)
            || state.epochs != terms.epochs
            || is_in_future(state.checked_at, now)
        {
            let periods = Some(terms.periods);
            *state = ExpiryState { periods, epochs: terms.epochs.clone(), ..Default::default() };
        }
        state.checked_at = now;
        let resolution_ms = erasing_turn_ms(erase_after_ms);
        if due.is_in_round {
            state.schedule.bring_forward(WallMs(now.0.saturating_add(resolution_ms)));
        }
        let turn = Turn {
            topics: self,
            queue: &due.log,
            history,
            records,
            terms,
            resolution_ms,
            budget: self.deps.access.shares().read_budget(Holder::Namespace(due.name.namespace())),
            deadline: Instant::now() + TURN_TIME,
        };
        turn.run(state, next).await?;
        if due.is_in_round && state.schedule.next_due() == Some(WallMs(0)) {
            return Err(Fault::retry("further records may have expired"));
        }
        Ok(())
    }
}

fn moved() -> Fault {
    Fault::retry("the queue or one of its internal topics has changed, or is not available")
}

impl Turn<'_> {
    async fn run(&self, state: &mut ExpiryState, next: &mut FollowUp) -> Result<(), Fault> {
        let period_ms = self.terms.periods.shortest_ms();
        let horizon = wall_time::horizon();
        let old_before = horizon.expired_before(period_ms);
        // The time without the jumps that expiry does not trust.
        let now = WallMs(old_before.0.saturating_add(period_ms)).min(horizon.now());
        let old_end = scan::locate(&self.records, Position::Time(old_before)).await?;
        let start = self.records.bounds().start;
        state.schedule.cover(start..old_end);
        state.owners = state.owners.split_off(&start);
        if !state.schedule.due(now, old_end).is_empty() {
            let end = self.fence(old_end).await?;
            if self.terms.periods.kind == LogKind::Steps {
                self.find_owners(state, old_before).await?;
            }
            while self.has_time() && !state.schedule.due(now, end).is_empty() {
                let batch = self.read_due(state, now, end).await?;
                let kept = self.expire(&batch.records, end).await?;
                state.schedule.finish(now, batch.end, &kept);
                for gone in batch.records.iter().filter(|one| !kept.contains_key(&one.offset)) {
                    state.owners.remove(&gone.offset);
                }
            }
        }
        let young = scan::read(&self.records, old_end, ONE_RECORD).await?.records.pop();
        let next_old = young.map(|(offset, stored)| {
            let latest = *self.records.stored_between(offset).end();
            let at = LogRecord::parse(stored).map_or(latest, |record| record.at.min(latest));
            WallMs(at.0.saturating_add(period_ms))
        });
        next_old.into_iter().chain(state.schedule.next_due()).for_each(|at| next.repeat_by(at));
        Ok(())
    }

    fn has_time(&self) -> bool {
        Instant::now() < self.deadline
    }

    /// Returns the queue if it has an actor.
    fn loaded(&self) -> Result<Option<TopicHandle>, Fault> {
        let id = self.queue.id();
        if !self.topics.table.contains(id) {
            return Ok(None);
        }
        self.topics.if_loaded(id).map(Some).ok_or_else(moved)
    }

    /// Returns an offset up to `old_end`, below which no further record is added to a log.
    async fn fence(&self, old_end: Offset) -> Result<Offset, Fault> {
        let Some(queue) = self.loaded()? else { return Ok(old_end) };
        let kind = self.terms.periods.kind;
        let claimed = queue.oldest_claimed_record().filter(|_| kind == LogKind::Steps);
        let end = claimed.map_or(old_end, |claimed| claimed.min(old_end));
        queue.fence_logs(kind, end).await?;
        Ok(end)
    }

    /// Waits until the history has the events of the tasks that have ended so far.
    async fn await_events(&self) -> Result<(), Fault> {
        let Some(queue) = self.loaded()? else { return Ok(()) };
        queue.await_events().await
    }

    /// Fails if a lookup may have missed a task, because a topic has left or a period has changed.
    fn check_terms(&self) -> Result<(), Fault> {
        let view = self.topics.deps.catalog.view();
        let terms = self.topics.expiry_terms(&view, self.queue.id(), self.terms.periods.kind);
        terms.filter(|terms| *terms == self.terms).map(drop).ok_or_else(moved)
    }

    /// Finds the true tasks of the first logs that were written before `old_before`. Those records
    /// precede their task's publish, so they may name an earlier task. Each task is visited once.
    /// If this does not complete, the turn has no time left.
    async fn find_owners(&self, state: &mut ExpiryState, old_before: WallMs) -> Result<(), Fault> {
        let published_by = WallMs(old_before.0.saturating_add(FIRST_LOG_DELAY_MS));
        let later = scan::locate(&self.history, Position::Time(published_by)).await?;
        let event = scan::read(&self.history, later, ONE_RECORD).await?.records.pop();
        let event = event.and_then(|(_, stored)| StoredEvent::parse(stored));
        let end = event.map_or(u64::MAX, |event| event.key.queue_end);
        let end = Offset(end.saturating_add(FIRST_LOG_TASKS)).min(self.queue.end());
        while state.owners_end < end && self.has_time() {
            let heads = self.heads_of(state.owners_end..end).await?;
            for (task, heads) in heads.by_task {
                for head in heads {
                    let mut reader = LogReader::new(&self.records, Some(&self.budget));
                    let misnamed = reader.misnamed_records(head, task).await?;
                    state.owners.extend(misnamed.into_iter().map(|offset| (offset, task)));
                }
                state.owners_end = task.next();
                if !self.has_time() {
                    return Ok(());
                }
            }
            state.owners_end = heads.tasks.end;
        }
        Ok(())
    }

    async fn heads_of(&self, tasks: Range<Offset>) -> Result<Heads, Fault> {
        let mut heads = Heads { tasks, by_task: BTreeMap::new() };
        self.add_stored_heads(&mut heads);
        self.await_events().await?;
        self.add_stored_heads(&mut heads);
        self.topics.add_history_heads(self.queue.id(), &mut heads, &self.budget).await?;
        self.check_terms()?;
        Ok(heads)
    }

    fn add_stored_heads(&self, heads: &mut Heads) {
        self.queue.visit_subscriptions(|_, progress| {
            let logs = &progress.tasks().logs;
            for (task, log) in logs.iter() {
                if task >= heads.tasks.end {
                    break;
                }
                heads.add(task, log.heads().steps);
            }
            for (task, first) in logs.first_logs(heads.tasks.start) {
                heads.add(task, first.log.heads().steps);
            }
            pending_heads(logs).for_each(|(task, head)| heads.add(task, Some(head)));
        });
    }

    /// Reads the next records below `end` that are due at `now`. One that is malformed is left to
    /// the purge.
    async fn read_due(
        &self,
        state: &ExpiryState,
        now: WallMs,
        end: Offset,
    ) -> Result<Batch, Fault> {
        let mut records = Vec::new();
        for mut left in state.schedule.due(now, end) {
            while !left.is_empty() {
                let len = usize::try_from(left.end.0 - left.start.0).unwrap_or(usize::MAX);
                let records_max = len.min(READ_LIMIT.records_max);
                let limit = ReadLimit { records_max, ..READ_LIMIT };
                let read =
                    scan::read_within(&self.records, left.start, limit, &self.budget).await?;
                for (offset, stored) in read.records.into_iter().filter(|(at, _)| *at < left.end) {
                    records.extend(LogRecord::parse(stored).map(|record| OldRecord {
                        offset,
                        task: state.owners.get(&offset).copied().unwrap_or(record.task),
                        at: record.at,
                        begins_log: record.links.previous.is_none(),
                        is_workflow_output: record.is_kept,
                    }));
                }
                left.start = read.next.clamp(left.start.next(), left.end);
                if records.len() >= BATCH_LEN || !self.has_time() {
                    return Ok(Batch { records, end: left.start });
                }
                tokio::task::yield_now().await;
            }
        }
        Ok(Batch { records, end })
    }

    fn add_stored_uses(&self, uses: &mut BTreeMap<Offset, TaskUses>) {
        self.queue.visit_subscriptions(|_, progress| {
            let logs = &progress.tasks().logs;
            for (task, uses) in uses.iter_mut() {
                let first = logs.first_logs(*task).next().filter(|(found, _)| found == task);
                for log in logs.get(*task).into_iter().chain(first.map(|(_, first)| first.log)) {
                    uses.is_unfinished = true;
                    uses.log_starts.extend(log.steps.map(|chain| chain.oldest));
                }
            }
            for (task, _) in pending_heads(logs) {
                uses.entry(task).and_modify(|uses| uses.has_pending_work = true);
            }
        });
    }

    async fn uses_of(&self, records: &[OldRecord]) -> Result<BTreeMap<Offset, TaskUses>, Fault> {
        let mut uses = records.iter().map(|record| (record.task, TaskUses::default())).collect();
        self.add_stored_uses(&mut uses);
        self.await_events().await?;
        // A log may have been on its way from one subscription's state to another's.
        self.add_stored_uses(&mut uses);
        let keys = uses.keys().map(|task| (*task, DELETED_SUBSCRIPTION));
        let mut search = HistorySearch::new(keys, Detail::Summary);
        self.topics.search_history(self.queue.id(), &mut search, &self.budget).await?;
        for (task, uses) in &mut uses {
            let history = search.take((*task, DELETED_SUBSCRIPTION));
            let history = history.ok_or_else(|| Fault::internal("a search has omitted a task"))?;
            uses.last_event = history.events.iter().map(|event| WallMs(event.at)).max();
        }
        self.check_terms()?;
        Ok(uses)
    }

    /// Journals which of `records` have expired, and returns when to check each of the others.
    async fn expire(
        &self,
        records: &[OldRecord],
        old_end: Offset,
    ) -> Result<BTreeMap<Offset, WallMs>, Fault> {
        // A task that the lookup finds unfinished ends after this time.
        let horizon = wall_time::horizon();
        let uses = self.uses_of(records).await?;
        let mut kept = BTreeMap::new();
        let mut ranges: Vec<Range<Offset>> = Vec::new();
        for one in records {
            let until = self.terms.periods.kept_until(one, &uses[&one.task], old_end, &horizon);
            if let Some(until) = until {
                let periods = until.max(horizon.now()).0 / self.resolution_ms;
                let due = periods.saturating_add(1).saturating_mul(self.resolution_ms);
                kept.insert(one.offset, WallMs(due));
            } else if let Some(last) = ranges.last_mut().filter(|last| last.end == one.offset) {
                last.end = one.offset.next();
            } else {
                ranges.push(one.offset..one.offset.next());
            }
        }
        record(&self.records, ranges.into_iter().map(expired).collect()).await?;
        Ok(kept)
    }
}
