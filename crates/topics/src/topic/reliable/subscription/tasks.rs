//! What the driver of a subscription does for tasks: it tells the engine what the topic has decided and what a message asks,
//! and sends along what was saved.

use super::{ReliableSubscription, Turn};
use crate::topic::{Claim, Mark, TopicIdentity, Verdict};
use danube_catalog::Tombstones;
use danube_core::delivery::records::Saved;
use danube_core::delivery::{Effect, Event};
use danube_core::task::{Task, TaskId};
use danube_core::{Offset, Tick};
use danube_wire::limit::MESSAGE_LEN_MAX;
use danube_wire::record::Record;
use danube_wire::record::header::POISON_POLICY;
use std::sync::Arc;

/// How long a task waits for a worker that is busy while another is free, in milliseconds.
const STRANDED_MS: u64 = 50;

impl ReliableSubscription {
    /// Brings the engine up to what the topic says of its tasks.
    pub(in crate::topic::reliable) fn follow_queue(&mut self, turn: &mut Turn<'_>) {
        let policy = Arc::clone(&turn.topic.settings.load().queue);
        let begins = !self.reorders && (policy.reorders() || turn.signals.has(Mark::Reorders));
        self.reorders |= begins;
        let uses_leases = policy.uses_leases || turn.signals.has(Mark::Leases);
        let events = [
            Some(Event::QueueChanged(policy)),
            begins.then_some(Event::Reorders),
            uses_leases.then_some(Event::UsesLeases),
        ];
        self.step_all(turn, events.into_iter().flatten());
    }

    /// Whether a claim counts that names no delivery. The first extension has leases begin on the topic.
    pub(super) fn hears(&mut self, turn: &mut Turn<'_>, claim: &Claim) -> bool {
        if matches!(claim.verdict, Verdict::Report(_)) {
            turn.signals.mark(Mark::Leases);
            self.step(turn, Event::UsesLeases);
        }
        let is_own = |consumer| {
            self.streams.get(&consumer).is_some_and(|it| it.connection == claim.connection)
        };
        claim.connection.is_none() || !self.engine.is_superseded(claim.first, is_own)
    }

    /// Applies the tombstones that are new; `tell` hears how many deliveries each takes away.
    pub(in crate::topic::reliable) fn cancel(
        &mut self,
        turn: &mut Turn<'_>,
        cancelled: &Tombstones,
        mut tell: impl FnMut(&Arc<str>, u32),
    ) {
        let before = std::mem::replace(&mut self.cancelled, cancelled.clone());
        for tombstone in cancelled.since(&before) {
            let mut effects = super::EFFECTS.take();
            self.engine.step(turn.now, cancellation(turn.topic, &tombstone.root), &mut effects);
            let revoked = effects.iter().filter(|it| matches!(it, Effect::Revoke { .. }));
            tell(&tombstone.root, revoked.count() as u32);
            self.perform_all(turn, effects);
        }
    }

    /// What a message asks of this queue. A dead letter asks nothing.
    pub(super) fn task(&self, record: &Record) -> Option<Box<Task>> {
        let mut task = record.task().filter(|_| record.attribute(POISON_POLICY).is_none())?;
        task.is_cancelled =
            task.root.as_ref().is_some_and(|root| self.cancelled.get(root).is_some());
        Some(task)
    }

    pub(super) fn note_stranded(&mut self, now: Tick) {
        if self.stranded.is_none() {
            let stranded = self.engine.stranded();
            self.stranded = (!stranded.is_empty()).then(|| (now.after_ms(STRANDED_MS), stranded));
        }
    }

    pub(super) fn move_stranded(&mut self, turn: &mut Turn<'_>) {
        let Some((_, stranded)) = self.stranded.take_if(|(at, _)| *at <= turn.now) else { return };
        for (consumer, ticket) in stranded {
            if self.streams.get(&consumer).is_some_and(|queue| queue.withdraw(ticket)) {
                self.step(turn, Event::Busy { consumer });
            }
        }
    }
}

/// A tree that is named after a task has that task, too.
fn cancellation(topic: &TopicIdentity, root: &Arc<str>) -> Event {
    let itself = root.parse::<TaskId>().ok().filter(|id| id.topic == topic.name);
    Event::Cancelled { root: Arc::clone(root), offset: itself.map(|id| id.offset) }
}

/// A message with its checkpoint and its answer. One that is too long for a client would break its stream again and again.
pub(super) fn with_saved(
    topic: &TopicIdentity,
    offset: Offset,
    body: &Record,
    saved: &Saved,
) -> Record {
    let record = body.with_saved(saved);
    if record.body().len() <= MESSAGE_LEN_MAX as usize {
        return record;
    }
    tracing::warn!(topic = %topic.name, %offset, "no client could receive this message with its checkpoint and answer; it goes without");
    body.clone()
}
