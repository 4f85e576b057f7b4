//! How single tasks stand, for people who look.
//!
//! What this leaves to others: what a message says itself, such as when it is due.
//!
//! Law: it only looks; a list is as long as its caller says.

use super::Subscription;
use super::fair::KeyLimit;
use super::gate::Gate;
use super::records::{Ending, Parked, Saved};
use super::slot::State;
use crate::ids::{ConsumerId, Offset, Tick, WallMs};

/// How a task stands with one subscription.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Standing {
    /// What is happening to it.
    pub phase: Phase,
    /// Deliveries that count.
    pub attempts: u32,
    /// Why the last one failed, if one has.
    pub failure: Option<String>,
    /// What it has beside its message.
    pub saved: Saved,
}

/// What is happening to a task.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub enum Phase {
    /// It waits for its time or its turn.
    #[default]
    Waiting,
    /// Its key is at a limit.
    Limited(KeyLimit),
    /// It waits for this earlier submit of the same job.
    Following(Offset),
    /// A consumer has it.
    Running {
        /// Who.
        consumer: ConsumerId,
        /// From when and until when, once its time runs.
        lease: Option<(WallMs, WallMs)>,
    },
    /// It failed, and comes again then.
    Retrying(WallMs),
    /// It waits for a person.
    Parked(Parked),
    /// It failed for good, and is not finished.
    Blocked,
    /// It is finished: by an ack, unless something else is remembered.
    Finished(Option<Ending>),
}

impl Subscription {
    /// How the task at `offset` stands.
    pub fn standing(&self, now: Tick, offset: Offset) -> Standing {
        let failed = self.progress.attempts(offset);
        let holder = self.slots.find(offset).and_then(|id| self.holder(id));
        Standing {
            phase: self.phase(now, offset),
            attempts: holder.map(|it| it.number).or(failed.map(|it| it.count)).unwrap_or(0),
            failure: failed.map(|it| it.reason.clone()).filter(|reason| !reason.is_empty()),
            saved: self.progress.tasks().saved.get(&offset).cloned().unwrap_or_default(),
        }
    }

    fn phase(&self, now: Tick, offset: Offset) -> Phase {
        if self.progress.is_finished(offset) {
            return Phase::Finished(self.progress.tasks().endings.get(&offset).copied());
        }
        if let Some(parked) = self.parked(offset) {
            return Phase::Parked(parked.clone());
        }
        if self.progress.attempts(offset).is_some_and(|it| it.blocked) {
            return Phase::Blocked;
        }
        let Some(id) = self.slots.find(offset) else {
            let before = self.deferred.followers.iter().find(|(_, follower)| **follower == offset);
            return before.map_or(Phase::Waiting, |(before, _)| Phase::Following(*before));
        };
        let slot = self.slots.get(id);
        let until = slot.state().timer().map(|until| self.wall(until.max(now)));
        if let Some(holder) = self.holder(id) {
            let lease =
                until.map(|until| (WallMs(until.0.saturating_sub(slot.held_ms.into())), until));
            return Phase::Running { consumer: holder.consumer, lease };
        }
        match (slot.state(), &self.gate) {
            (State::Delayed { .. }, _) => Phase::Retrying(until.unwrap_or_default()),
            (State::Ready, Gate::Fair(gate)) => {
                gate.limit(slot.key).map_or(Phase::Waiting, Phase::Limited)
            }
            (State::Ready, _) => Phase::Waiting,
            _ => Phase::Blocked,
        }
    }

    /// Unfinished tasks, some of them twice: at most `len_max` each of those that run, are parked, have failed, and are oldest.
    pub fn unfinished(&self, len_max: usize) -> impl Iterator<Item = Offset> {
        let counts = self.slots.counts();
        let out = self
            .slots
            .iter()
            .filter(|(_, slot)| slot.state().is_out())
            .map(|(_, slot)| slot.offset);
        let parked =
            self.progress.tasks().saved.keys().copied().filter(|it| self.parked(*it).is_some());
        let failed = self.progress.failures().map(|(offset, _)| offset);
        let next = |offset: &Offset| Some(self.progress.first_unfinished(offset.next()));
        let oldest = std::iter::successors(Some(self.progress.cursor()), next)
            .take_while(|it| *it < self.tail);
        let out = out.take(len_max.min((counts.queued + counts.in_flight) as usize));
        let is_out =
            |offset| self.slots.find(offset).is_some_and(|id| self.slots.get(id).state().is_out());
        let oldest =
            oldest.filter(move |offset| !is_out(*offset) && self.parked(*offset).is_none());
        out.chain(parked.take(len_max)).chain(failed.take(len_max)).chain(oldest.take(len_max))
    }
}
