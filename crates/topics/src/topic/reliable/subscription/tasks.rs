//! Task queue support in a subscription's driver: passes queue policy, cancellations and task
//! options to the engine.

use super::{ReliableSubscription, Turn};
use crate::replay_audience;
use crate::topic::selection::excludes;
use crate::topic::{ClientSettlement, FeatureMark, TopicIdentity};
use danube_catalog::{Catalog, Tombstones};
use danube_core::delivery::{EngineEffect, EngineEvent, Extension, Settlement};
use danube_core::task::attribute::DEDUP_KEY;
use danube_core::task::{DedupScope, KeyHash, TaskId, TaskOptions};
use danube_core::{ConsumerId, Offset, Tick};
use danube_wire::record::Record;
use danube_wire::record::header::{POISON_POLICY, REPLAY_COUNT, SQS_FIFO};
use std::sync::Arc;

/// How long a task stays queued for a busy worker while another worker is free, in milliseconds.
const STRANDED_MS: u64 = 50;

/// Deliveries that are queued for busy workers.
pub(super) struct Stranded {
    /// Each busy worker, with the ticket (sequence number) of the oldest delivery in its queue.
    tickets: Vec<(ConsumerId, u64)>,
    pub(super) reassign_at: Tick,
}

impl ReliableSubscription {
    /// Applies the topic's pause, order, task queue policy and feature flags to the engine.
    pub(in crate::topic::reliable) fn apply_queue_policy(&mut self, turn: &mut Turn<'_>) {
        self.apply_pause(turn);
        self.apply_order(turn);
        let policy = Arc::clone(&turn.topic.settings.load().queue);
        self.set_expiry(turn, policy.expire_after_ms.get(self.name.as_str()).copied());
        let starts_reordering =
            !self.reorders && (policy.reorders() || turn.signals.has(FeatureMark::Reorders));
        self.reorders |= starts_reordering;
        if self.reload.is_none() {
            self.engine.allow_unattended_reads();
        }
        let uses_leases = policy.uses_leases || turn.signals.has(FeatureMark::Leases);
        let events = [
            Some(EngineEvent::QueueChanged(policy)),
            starts_reordering.then_some(EngineEvent::Reorders),
            uses_leases.then_some(EngineEvent::UsesLeases),
            turn.signals.has(FeatureMark::Expiry).then_some(EngineEvent::UsesExpiry),
        ];
        self.step_all(turn, events.into_iter().flatten());
    }

    /// Returns whether to accept a settlement that does not identify its delivery attempt. The
    /// first lease extension also enables leases on the topic.
    pub(super) fn accepts_settlement(
        &mut self,
        turn: &mut Turn<'_>,
        settlement: &ClientSettlement,
    ) -> bool {
        if let Some(Settlement::Extend(Extension::Heartbeat(_))) =
            settlement.disposition.settlement()
        {
            turn.signals.mark(FeatureMark::Leases);
            self.step(turn, EngineEvent::UsesLeases);
        }
        let is_on_same_connection = |consumer| {
            self.streams
                .get(&consumer)
                .is_some_and(|queue| queue.connection == settlement.connection)
        };
        settlement.connection.is_none()
            || !self.engine.is_superseded(settlement.first, is_on_same_connection)
    }

    /// Applies new task cancellations. Calls `on_revoked` with the root of each cancelled task tree
    /// and the number of deliveries revoked.
    pub(in crate::topic::reliable) fn cancel(
        &mut self,
        turn: &mut Turn<'_>,
        cancelled: &Tombstones,
        mut on_revoked: impl FnMut(&Arc<str>, u32),
    ) {
        let before = std::mem::replace(&mut self.cancelled, cancelled.clone());
        for tombstone in cancelled.since(&before) {
            on_revoked(&tombstone.root, self.cancel_tree(turn, &tombstone.root));
        }
    }

    /// Cancels the tasks in memory that belong to the task tree of `root`. Returns the number of
    /// revoked deliveries.
    pub(in crate::topic::reliable) fn cancel_tree(
        &mut self,
        turn: &mut Turn<'_>,
        root: &Arc<str>,
    ) -> u32 {
        let mut effects = super::EFFECTS.take();
        self.engine.step(turn.now, cancellation(turn.topic, root), &mut effects);
        let revoked =
            effects.iter().filter(|effect| matches!(effect, EngineEffect::Revoke { .. })).count();
        self.perform_all(turn, effects);
        revoked as u32
    }

    /// Returns the task options in a message's attributes. Returns `None` for a dead letter, whose
    /// task options no longer apply. `view` caches the catalog, which is read on first use.
    pub(super) fn task(
        &self,
        offset: Offset,
        record: &Record,
        turn: &Turn<'_>,
        view: &mut Option<Arc<Catalog>>,
    ) -> Option<Box<TaskOptions>> {
        if excludes(record, &self.name, self.filter.as_deref())
            || (record.only_for().is_some() && self.skips_copy(turn.topic, offset, record))
        {
            return Some(Box::new(TaskOptions { is_excluded: true, ..TaskOptions::default() }));
        }
        let mut task = record.task().filter(|_| record.attribute(POISON_POLICY).is_none())?;
        if task.lineage().next().is_some() {
            let view = view.get_or_insert_with(|| turn.catalog.view());
            task.is_cancelled = view.cancellation(&turn.topic.name, task.lineage()).is_some();
        }
        if task.dedup_key.is_none() {
            return Some(task);
        }
        let settings = turn.topic.settings.load();
        if record.attribute(SQS_FIFO).is_some() {
            task.dedups_by_time = true;
            task.dedup_window_ms.get_or_insert(settings.queue.sqs_dedup_window_ms);
            // Ignore the deduplication key of a replayed dead letter, which would otherwise be
            // dropped as a duplicate of its original.
            task.dedup_key = task.dedup_key.filter(|_| record.attribute(REPLAY_COUNT).is_none());
        } else if settings.queue.dedup_scope == DedupScope::RoutingKey {
            let scoped = |key| KeyHash::scoped(record.routing_key(), key);
            task.scoped_dedup_key = record.attribute(DEDUP_KEY).map(scoped);
        }
        Some(task)
    }

    /// Returns whether a copy that bears the subscription's name is from before its creation, or is
    /// void after a seek.
    fn skips_copy(&self, topic: &TopicIdentity, offset: Offset, copy: &Record) -> bool {
        let original = copy.original().filter(|id| id.topic == topic.name).map(|id| id.offset);
        replay_audience::is_for_namesake(copy, topic.original_id, self.id)
            || self.rewind.as_ref().is_some_and(|rewind| rewind.skips(offset, original))
    }

    /// Starts the timer for reassigning tasks that are queued for a busy worker while another is
    /// free.
    pub(super) fn note_stranded(&mut self, now: Tick) {
        if self.stranded.is_none() {
            let is_pull_waiting = || self.pulls.as_ref().is_some_and(|pulls| pulls.is_waiting());
            let tickets = self.engine.stranded(is_pull_waiting);
            if !tickets.is_empty() {
                let reassign_at = now.after_ms(STRANDED_MS);
                self.stranded = Some(Box::new(Stranded { tickets, reassign_at }));
            }
        }
    }

    /// Puts the leases of tasks that still wait for a worker's flow control credit on standby,
    /// where losing the worker costs them no attempt. It runs only with the periodic gauge updates,
    /// so it adds no work for a task that is sent at once.
    pub(in crate::topic::reliable) fn protect_unsent(&mut self, turn: &mut Turn<'_>) {
        if self.engine.progress().tasks().leases.is_empty() {
            return;
        }
        let mut events = Vec::new();
        for (consumer, queue) in self.streams.iter() {
            if self.engine.needs_standby(*consumer) {
                let event = EngineEvent::AwaitsCredit { consumer: *consumer };
                events.extend(queue.awaits_credit().then_some(event));
                // Wake the actor, which journals the change or schedules another check.
                turn.signals.wake();
            }
        }
        if !events.is_empty() {
            self.step_all(turn, events);
        }
    }

    /// Withdraws the tasks that a busy worker has not taken within [`STRANDED_MS`], so that the
    /// engine can assign them to another worker.
    pub(super) fn move_stranded(&mut self, turn: &mut Turn<'_>) {
        let due = self.stranded.take_if(|stranded| stranded.reassign_at <= turn.now);
        let Some(stranded) = due else { return };
        for (consumer, ticket) in stranded.tickets {
            if self.streams.get(&consumer).is_some_and(|queue| queue.withdraw(ticket)) {
                self.step(turn, EngineEvent::WorkerBusy { consumer });
            }
        }
    }
}

/// Builds the event that cancels a task tree. If `root` is the id of a task in this topic, that
/// task is cancelled too.
fn cancellation(topic: &TopicIdentity, root: &Arc<str>) -> EngineEvent {
    let root_task = root.parse::<TaskId>().ok().filter(|id| id.topic == topic.name);
    EngineEvent::Cancelled { root: Arc::clone(root), offset: root_task.map(|id| id.offset) }
}
