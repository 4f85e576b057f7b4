//! Keeps *unclaimed* signals, which are sent to tasks whose topic has no subscription yet, and
//! hands them to the first subscription.
//!
//! Invariant: there are unclaimed signals only while no subscription could have taken them.

use crate::topic::reliable::ReliableTopic;
use crate::topic::reliable::subscription::ReliableSubscription;
use danube_core::delivery::records::TaskStep;
use danube_core::delivery::task_log::{LogDraft, TaskLog};
use danube_core::delivery::{
    EngineEvent, EventOutcome, Progress, ProgressRecord, ProgressStep, TaskDeliveryStatus,
    TaskPhase,
};
use danube_core::{Offset, SubscriptionId, Tick};

fn record(step: ProgressStep) -> ProgressRecord {
    ProgressRecord { subscription: SubscriptionId::SIGNALS, step }
}

impl super::LogStaging {
    /// Returns the signals that await the topic's first subscription, for a rewrite of all stored
    /// progress. Returns `None` if there have never been any.
    pub(in crate::topic::reliable) fn restate(&self) -> Option<(SubscriptionId, Progress)> {
        self.has_had_unclaimed.then(|| (SubscriptionId::SIGNALS, self.unclaimed.clone()))
    }

    pub(in crate::topic::reliable) fn unclaimed_bytes(&self) -> usize {
        self.unclaimed.tasks().limited_bytes()
    }

    /// Adds a task's unclaimed signals to its status on a topic without subscriptions.
    pub(in crate::topic::reliable) fn add_unclaimed(
        &self,
        task: Offset,
        status: &mut TaskDeliveryStatus,
    ) {
        if status.phase == TaskPhase::Waiting {
            status.log = self.unclaimed.tasks().logs.get(task).map(Box::new);
        }
    }
}

impl ReliableTopic {
    /// Returns the subscriptions that take signals.
    pub(super) fn receivers(&self) -> impl Iterator<Item = &ReliableSubscription> {
        self.subscriptions.all().iter().filter(|sub| !sub.name.is_export())
    }

    pub(in crate::topic::reliable) fn load_unclaimed(&mut self, now: Tick) {
        let stored = self.log.read_subscription(SubscriptionId::SIGNALS, Offset(0), |progress| {
            (progress.tasks().limited_bytes() > 0).then(|| progress.clone())
        });
        if let Some(stored) = stored {
            let staging = self.staging();
            staging.unclaimed = stored;
            staging.has_had_unclaimed = true;
            self.hand_over_unclaimed(now);
        }
    }

    pub(super) fn record_unclaimed(&mut self, step: ProgressStep) {
        let staging = self.staging();
        staging.unclaimed.apply(&step);
        staging.has_had_unclaimed = true;
        self.progress.steps.push(record(step));
    }

    /// Begins an append to the step log of a task on a topic without subscriptions. Returns `None`
    /// if the next subscription would not get the task.
    pub(super) fn draft_unclaimed(&mut self, task: Offset) -> Option<LogDraft> {
        let missing = self.missing_offsets();
        let kept_from = missing.log_start.max(missing.unsubscribed_from);
        if self.staging().unclaimed.cursor() < kept_from {
            self.record_unclaimed(ProgressStep::Finished { first: Offset(0), end: kept_from });
        }
        let is_kept = missing.unsubscribed_status(task).phase == TaskPhase::Waiting;
        let current = self.staging().unclaimed.tasks().logs.get(task);
        is_kept.then(|| LogDraft::new(task, current.as_ref(), None))
    }

    pub(super) fn commit_unclaimed(
        &mut self,
        task: Offset,
        commit: impl FnOnce(Option<&TaskLog>) -> Option<Vec<TaskStep>>,
    ) -> EventOutcome {
        if self.receivers().next().is_some() {
            return EventOutcome::Unchanged;
        }
        let Some(steps) = commit(self.staging().unclaimed.tasks().logs.get(task).as_ref()) else {
            return EventOutcome::Unchanged;
        };
        steps.into_iter().for_each(|step| self.record_unclaimed(step.into()));
        EventOutcome::Applied
    }

    /// Gives the unclaimed signals to the subscriptions, if there are any.
    pub(in crate::topic::reliable) fn hand_over_unclaimed(&mut self, now: Tick) {
        let Some(staging) = self.logs.as_ref().filter(|staging| staging.unclaimed_bytes() > 0)
        else {
            return;
        };
        let receivers: Vec<_> = self.receivers().map(|sub| sub.id).collect();
        if receivers.is_empty() {
            return;
        }
        let logs = staging.unclaimed.tasks().logs.iter();
        let inherit = |(offset, log): (Offset, TaskLog)| EngineEvent::LogInherited {
            offset,
            log: Box::new(log),
        };
        let events: Vec<_> = logs.map(inherit).collect();
        let handovers = Vec::from_iter(staging.unclaimed.tasks().logs.handover_steps());
        for id in receivers {
            self.with_id(now, id, |sub, turn| sub.step_all(turn, events.iter().cloned()));
        }
        self.record_unclaimed(ProgressStep::Moved { cursor: Offset(0) });
        handovers.into_iter().for_each(|step| self.record_unclaimed(step.into()));
        // While the topic loads, nothing else wakes the actor to journal these changes.
        self.signals.wake();
    }
}
