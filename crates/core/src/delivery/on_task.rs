//! Handles cancelling, parking and resuming tasks, and the switch to fair scheduling.
//!
//! Invariant: once a task tree is cancelled, none of its tasks is delivered, and their current
//! deliveries are revoked. A parked task has no consumer and no ack timeout, and parking does not
//! use up an attempt.

use super::deferred::Deferred;
use super::event::{Answer, AttemptId, Park};
use super::fair::{FAIR_LOOKAHEAD, Fair};
use super::gate::Gate;
use super::records::{Ending, Parked, Saved, TaskStep};
use super::slot::{Slot, SlotId, State};
use super::{Effect, Subscription};
use crate::ids::{Offset, Tick};
use crate::policy::SubscriptionType;
use crate::task::QueuePolicy;
use std::sync::Arc;

impl Subscription {
    pub(super) fn on_cancelled(
        &mut self,
        root: &str,
        itself: Option<Offset>,
        out: &mut Vec<Effect>,
    ) {
        let tree = self.roots.iter().filter(|(_, of)| ***of == *root).map(|(offset, _)| *offset);
        let itself = itself.filter(|offset| *offset < self.tail);
        for offset in tree.chain(itself).collect::<Vec<_>>() {
            self.end(offset, Ending::Cancelled, out);
        }
    }

    /// Finishes a message without an ack, whether or not it has been read, and revokes its current
    /// delivery.
    pub(super) fn end(&mut self, offset: Offset, ending: Ending, out: &mut Vec<Effect>) {
        if self.progress.is_finished(offset) {
            return;
        }
        if self.config.records_endings {
            self.record(TaskStep::Ended(offset, ending).into(), out);
        }
        if let Some(id) = self.slots.find(offset) {
            let holder = self.holder(id);
            self.forget(id, out);
            out.extend(holder.map(|attempt| Effect::Revoke { offset, attempt }));
        }
        self.finish_range(offset, offset.next(), out);
    }

    pub(super) fn on_parked(
        &mut self,
        now: Tick,
        offset: Offset,
        attempt: Option<AttemptId>,
        park: Park,
        out: &mut Vec<Effect>,
    ) -> Answer {
        let id = self.slots.find(offset);
        let holder = id.and_then(|id| self.holder(id));
        let is_ending =
            |id: SlotId| matches!(self.slots.get(id).state(), State::DeadLettering { .. });
        let is_over = self.progress.is_finished(offset) || id.is_some_and(is_ending);
        if is_over || offset >= self.tail || attempt.is_some_and(|it| Some(it) != holder) {
            return Answer::Stale;
        }
        if let Some(id) = id {
            if holder.is_some() {
                self.void(id, out);
                self.give_back(id, out);
            }
            self.forget(id, out);
        }
        out.extend(
            holder.filter(|_| attempt.is_none()).map(|attempt| Effect::Revoke { offset, attempt }),
        );
        let until = park.timeout_ms.map(|ms| self.wall(now.after_ms(ms)));
        let parked = Parked { since: self.wall(now), until, reason: park.reason };
        self.save(offset, out, |saved| {
            (saved.parked, saved.answer) = (Some(parked), Some(park.default))
        });
        if let Some(until) = until {
            self.deferred.until(until, offset);
        }
        Answer::Taken
    }

    pub(super) fn on_resumed(
        &mut self,
        offset: Offset,
        answer: Arc<[u8]>,
        out: &mut Vec<Effect>,
    ) -> Answer {
        if self.parked(offset).is_none() {
            return Answer::Stale;
        }
        self.save(offset, out, |saved| (saved.parked, saved.answer) = (None, Some(answer)));
        self.deferred.release(offset);
        Answer::Taken
    }

    /// Returns the park state of a task, unless it is not parked or its park timeout has expired.
    pub(super) fn parked(&self, offset: Offset) -> Option<&Parked> {
        let parked = self.progress.tasks().parked(offset);
        parked.filter(|parked| parked.until.is_none_or(|until| self.clock.1 < until))
    }

    /// Applies `change` to a task's saved state (checkpoint, status, park state) and journals the
    /// result.
    pub(super) fn save(
        &mut self,
        offset: Offset,
        out: &mut Vec<Effect>,
        change: impl FnOnce(&mut Saved),
    ) {
        let mut saved = self.progress.tasks().saved.get(&offset).cloned().unwrap_or_default();
        change(&mut saved);
        self.record(TaskStep::Saved(offset, saved).into(), out);
    }

    pub(super) fn on_queue_changed(&mut self, policy: Arc<QueuePolicy>) {
        if let Gate::Fair(gate) = &mut self.gate {
            gate.set_policy(&policy);
        }
        self.config.queue = policy;
    }

    /// Switches a `Shared` subscription to fair scheduling, and rereads its backlog to learn the
    /// keys and priorities. The other subscription types guarantee an order and keep it.
    pub(super) fn on_reorders(&mut self, out: &mut Vec<Effect>) {
        if self.tickets == 0 && self.epoch == 0 {
            // With reordering, any existing message may have been in flight before the restart.
            self.suspect_end = self.first_tail;
        }
        if self.config.kind != SubscriptionType::Shared || self.is_fair() {
            return;
        }
        for id in self.slots_that(Slot::is_ready) {
            self.forget(id, out);
        }
        let mut gate = Fair::default();
        gate.set_policy(&self.config.queue);
        for id in self.slots_that(|_| true) {
            let key = self.lease(self.slots.get(id).offset).map(|lease| Arc::clone(&lease.key));
            self.slots.get_mut(id).key = gate.key_id(&key.unwrap_or_default());
            gate.enter(&mut self.slots, id, None);
        }
        self.gate = Gate::Fair(Box::new(gate));
        self.config.lookahead_max = self.config.lookahead_max.max(FAIR_LOOKAHEAD);
        (self.deferred, self.horizon) = (Deferred::default(), self.tail);
        self.reader.seek(self.progress.cursor());
    }

    /// Returns whether messages are dispatched by priority and fairness key instead of in log
    /// order.
    pub fn is_fair(&self) -> bool {
        matches!(self.gate, Gate::Fair(_))
    }
}
