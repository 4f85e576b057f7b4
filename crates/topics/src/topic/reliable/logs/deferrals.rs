//! Assigns sequence numbers to the deferred tasks of parents that have ended, and keeps a failed
//! journal write from losing those of unfinished parents. A *deferral* is one step log entry with
//! deferred tasks. It is *armed* while it waits for its parent's end.

use super::producer_ids::DEFERRED_PRODUCER;
use crate::Few;
use crate::topic::reliable::ReliableTopic;
use crate::topic::settlement::JournalWaiter;
use danube_core::delivery::records::TaskStep;
use danube_core::delivery::task_log::{DeferralId, SpawnId};
use danube_core::delivery::{EngineEvent, ProgressRecord, ProgressStep};
use danube_core::{SubscriptionId, Tick};
use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

/// How many entries with deferred tasks are queued for publishing in one iteration of the actor,
/// which bounds its journal frame.
const NUMBERED_PER_TURN: usize = 1_024;

/// Newly registered or withdrawn deferred tasks, until their journal frame is known to be durable.
pub(super) struct UnconfirmedDeferrals {
    subscription: SubscriptionId,
    ids: Vec<DeferralId>,
    is_durable: Arc<AtomicBool>,
    /// Whether the journal frame that first registers these deferred tasks has been submitted.
    is_submitted: bool,
}

impl ReliableTopic {
    /// Assigns sequence numbers to the deferred tasks that are due, which turns them into pending
    /// spawns in the actor's next journal frame.
    pub(in crate::topic::reliable) fn number_deferrals(&mut self, now: Tick) {
        let mut due = Vec::new();
        for sub in self.subscriptions.all().iter().filter(|sub| !sub.engine.deferrals().is_empty())
        {
            let own = sub.engine.deferrals().due().take(NUMBERED_PER_TURN - due.len());
            due.extend(own.map(|found| (sub.id, found)));
        }
        if due.len() == NUMBERED_PER_TURN {
            self.signals.wake();
        }
        for (subscription, (id, deferral)) in due {
            let next = self.next_spawn_id(deferral.terms.count);
            let spawn = SpawnId { producer: next.producer | DEFERRED_PRODUCER, ..next };
            let event = EngineEvent::DeferralNumbered { id, spawn };
            let first_step = self.progress.steps.len();
            self.with_id(now, subscription, |sub, turn| sub.step(turn, event));
            self.deps.spawn_board.post_spawns(self.topic.id, &self.progress.steps[first_step..]);
        }
    }

    /// Tracks the deferred tasks that the actor's next journal frame may register or withdraw,
    /// until that frame is durable.
    pub(super) fn track_deferrals(&mut self, subscription: SubscriptionId, ids: Vec<DeferralId>) {
        if ids.is_empty() {
            return;
        }
        let is_durable = Arc::new(AtomicBool::new(false));
        let flag = Arc::clone(&is_durable);
        let done = move |result: Result<_, _>| flag.store(result.is_ok(), Ordering::Release);
        self.progress.waiting.push(JournalWaiter::Settled(Box::new(done), Few::new()));
        let new = UnconfirmedDeferrals { subscription, ids, is_durable, is_submitted: false };
        self.staging().unconfirmed_deferrals.push(new);
    }

    /// Until deferred tasks are known to be durable, journals them again with each append to their
    /// parent's step log. Otherwise a failed write and a crash could leave a log entry whose tasks
    /// are never published, or a withdrawal whose tasks are.
    pub(in crate::topic::reliable) fn repeat_unconfirmed_deferrals(&mut self) {
        let Some(staging) = &mut self.logs else { return };
        if staging.unconfirmed_deferrals.is_empty() {
            return;
        }
        let steps = &mut self.progress.steps;
        let mut logged = BTreeSet::new();
        for record in steps.iter() {
            if let ProgressStep::Task(step) = &record.step
                && let TaskStep::Logged(task, _) = **step
            {
                logged.insert((record.subscription, task));
            }
        }
        staging.unconfirmed_deferrals.retain_mut(|new| {
            let subscription = new.subscription;
            let Some(sub) = self.subscriptions.get_by_id(subscription) else { return false };
            let deferrals = sub.engine.deferrals();
            let logs = &sub.engine.progress().tasks().logs;
            new.ids.retain(|id| deferrals.get(*id).is_some() || logs.contains(id.task));
            if new.ids.is_empty() || new.is_durable.load(Ordering::Acquire) {
                return false;
            }
            if new.is_submitted {
                for id in new.ids.iter().filter(|id| logged.contains(&(subscription, id.task))) {
                    let step = TaskStep::deferring(*id, deferrals.get(*id)).into();
                    steps.push(ProgressRecord { subscription, step });
                }
            }
            new.is_submitted = true;
            true
        });
    }
}
