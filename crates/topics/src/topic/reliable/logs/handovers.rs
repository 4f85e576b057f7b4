//! Gives new tasks their *first logs*, the step logs with which they are published. Also starts the
//! jobs that carry out *handovers*, and journals their ends. A handover publishes a finished task's
//! successor, and passes on or reports its untaken signals. See `docs/design/sessions.md`.
//!
//! Invariant: a subscription has a task's initial step log before its engine sees the task.

use crate::Few;
use crate::topic::PendingHandover;
use crate::topic::reliable::history::Need;
use crate::topic::reliable::subscription::{ReliableSubscription, Turn};
use crate::topic::reliable::{Completion, ReliableTopic};
use crate::topic::sessions::first_logs;
use crate::topic::settlement::JournalWaiter;
use danube_broker_telemetry::Clock;
use danube_core::delivery::records::TaskStep;
use danube_core::delivery::task_log::{DeferralId, FirstLog, HandoverKind, LogHead, Predecessor};
use danube_core::delivery::{EngineEvent, EventOutcome, ProgressRecord};
use danube_core::{Fault, Offset, SubscriptionId, Tick};
use danube_store::TopicLog;
use danube_wire::proto::task::{HandoverRecord, TaskEvent};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

/// How many handovers of one partition run at once.
const CONCURRENT_HANDOVERS: usize = 64;
const RETRY_DELAY: Duration = Duration::from_millis(500);
const WARNING_INTERVAL_MS: u64 = 60_000;

#[derive(Default)]
pub(super) struct Handovers {
    running: BTreeSet<Predecessor>,
    /// The running handover that forwards the signals of a duplicate task. Only one runs at a time,
    /// to keep the signals in order.
    forwarding: Option<Predecessor>,
    /// The subscriptions have been given the initial step logs of all tasks below this offset.
    adopted_below: Offset,
    /// The last error of each finished task whose handover of its successor and signals keeps
    /// failing.
    obstacles: BTreeMap<Predecessor, String>,
    warned_until: Option<Tick>,
}

/// The result of publishing a finished task's successor and passing on its unconsumed signals.
pub(in crate::topic::reliable) struct HandoverResult {
    of: Predecessor,
    head: LogHead,
    result: Result<HandoverRecord, Fault>,
}

fn adoption(task: Offset) -> ProgressRecord {
    let step = TaskStep::Beginning(task, None).into();
    ProgressRecord { subscription: SubscriptionId::NAMES, step }
}

impl super::LogStaging {
    /// Returns the progress records, not yet in `log`, that mark tasks' initial step logs as passed
    /// to the subscriptions. They must be included when all progress is rewritten.
    pub(in crate::topic::reliable) fn restate_adoptions(
        &self,
        log: &TopicLog,
    ) -> Vec<ProgressRecord> {
        let tasks = first_logs(log, Offset(0)).into_iter().map(|(task, _)| task);
        tasks.filter(|task| *task < self.handovers.adopted_below).map(adoption).collect()
    }
}

impl ReliableSubscription {
    /// Gives this subscription the initial step logs of newly published tasks. A log read can
    /// return such tasks before the topic's actor is notified of them.
    pub(in crate::topic::reliable) fn adopt_ahead(&mut self, turn: &mut Turn<'_>) {
        if turn.topic.sessions.get().is_some() {
            for (task, first) in first_logs(turn.log, self.engine.tail()) {
                self.adopt(turn, task, &first);
            }
        }
    }

    fn adopt(&mut self, turn: &mut Turn<'_>, offset: Offset, first: &FirstLog) {
        if !self.name.is_export() && first.is_for(self.id) {
            self.step(turn, EngineEvent::FirstLog { offset, log: Box::new(first.clone()) });
        }
    }
}

impl ReliableTopic {
    /// Gives the subscriptions the initial step logs of the tasks that were published since the
    /// last call.
    pub(in crate::topic::reliable) fn adopt_first_logs(&mut self, now: Tick) {
        let from = self.logs.as_ref().map_or(Offset(0), |staging| staging.handovers.adopted_below);
        for (task, first) in first_logs(&self.log, from) {
            if self.receivers().next().is_none() {
                self.record_unclaimed(TaskStep::Logged(task, Box::new(first.log)).into());
            }
            self.with_each(now, |sub, turn| sub.adopt(turn, task, &first));
            if let Some(Predecessor { subscription, .. }) = first.predecessor {
                let ids = first.deferrals.iter().map(|&(entry, _)| DeferralId { task, entry });
                self.track_deferrals(subscription, ids.collect());
            }
            self.progress.steps.push(adoption(task));
            self.staging().handovers.adopted_below = task.next();
        }
    }

    pub(in crate::topic::reliable) fn pending_handover(
        &self,
        sub: &ReliableSubscription,
        task: Offset,
    ) -> Option<PendingHandover> {
        let progress = sub.engine.progress();
        let pending =
            progress.tasks().logs.handover(task).filter(|_| progress.is_finished(task))?;
        let of = Predecessor { subscription: sub.id, task };
        let obstacle = self.logs.as_ref().and_then(|staging| staging.handovers.obstacles.get(&of));
        let continues = pending.kind == HandoverKind::Continued;
        Some(PendingHandover { continues, obstacle: obstacle.cloned() })
    }

    /// Starts a background job for each finished task that has a successor to publish or signals to
    /// pass on, oldest first.
    #[inline]
    pub(in crate::topic::reliable) fn start_handovers(&mut self) {
        let subscriptions = self.subscriptions.all().iter();
        let pending =
            subscriptions.filter(|sub| sub.engine.progress().tasks().logs.has_handovers());
        let mut ids: Vec<_> = pending.map(|sub| sub.id).collect();
        if self.logs.as_ref().is_some_and(|staging| staging.unclaimed.tasks().logs.has_handovers())
        {
            ids.push(SubscriptionId::SIGNALS);
        }
        for subscription in ids {
            self.start_handovers_of(subscription);
        }
    }

    fn start_handovers_of(&mut self, subscription: SubscriptionId) {
        if self.signals.stopping().is_some() {
            return;
        }
        let Some(tasks) = self.progress_of(subscription).map(|found| found.tasks()) else { return };
        // Forward the signals of only one deduplicated task at a time. That job may wait for the
        // handover job of a later task, so such jobs must not use up the concurrency limit.
        let mut has_duplicate = false;
        let oldest: Vec<_> = tasks
            .logs
            .handovers()
            .map(|(task, pending)| (task, pending.head, tasks.outcomes.original_of(task).is_some()))
            .filter(|(_, _, is_duplicate)| {
                !is_duplicate || !std::mem::replace(&mut has_duplicate, true)
            })
            .take(CONCURRENT_HANDOVERS)
            .collect();
        for (task, head, is_duplicate) in oldest {
            let of = Predecessor { subscription, task };
            let jobs = &mut self.staging().handovers;
            let must_wait = jobs.running.len() >= CONCURRENT_HANDOVERS
                || (is_duplicate && jobs.forwarding.is_some());
            if must_wait || !jobs.running.insert(of) {
                continue;
            }
            if is_duplicate {
                jobs.forwarding = Some(of);
            }
            let deps = Arc::clone(&self.deps);
            let queue = self.topic.id;
            let completions = self.completions.clone();
            tokio::spawn(async move {
                let result = async { deps.route()?.hand_over_task(queue, of).await }.await;
                drop(deps);
                if result.is_err() {
                    tokio::time::sleep(RETRY_DELAY).await;
                }
                let result = Box::new(HandoverResult { of, head, result });
                completions.send(Completion::HandedOver(result));
            });
        }
    }

    pub(in crate::topic::reliable) fn on_handed_over(&mut self, now: Tick, job: HandoverResult) {
        let HandoverResult { of, head, result } = job;
        let jobs = &mut self.staging().handovers;
        jobs.running.remove(&of);
        jobs.forwarding.take_if(|forwarding| *forwarding == of);
        jobs.obstacles.remove(&of);
        if let Err(fault) = &result {
            if jobs.obstacles.len() >= CONCURRENT_HANDOVERS {
                jobs.obstacles.pop_first();
            }
            jobs.obstacles.insert(of, fault.message.clone());
        }
        match result {
            Ok(record) => self.end_handover(now, of, head, record),
            Err(fault) if jobs.warned_until.is_none_or(|until| until <= now) => {
                jobs.warned_until = Some(now.after_ms(WARNING_INTERVAL_MS));
                tracing::warn!(
                    topic = %self.topic.name, offset = %of.task, %fault,
                    "cannot pass on the signals or publish the successor of a task; trying again"
                );
            }
            Err(_) => {}
        }
    }

    fn end_handover(&mut self, now: Tick, of: Predecessor, head: LogHead, record: HandoverRecord) {
        // Give the successor its initial step log before its predecessor's handover is recorded as
        // complete. Afterwards that log would be ignored if the successor has already finished.
        self.adopt_first_logs(now);
        let Predecessor { subscription, task } = of;
        if subscription == SubscriptionId::SIGNALS {
            self.record_unclaimed(TaskStep::HandingOver(task, None).into());
        } else {
            let event = EngineEvent::HandedOver { offset: task, head };
            let outcome = self.with_id(now, subscription, |sub, turn| sub.step(turn, event));
            if outcome != Some(EventOutcome::Applied) {
                return;
            }
        }
        self.metrics.untaken_signals(record.untaken_signals.values().sum());
        if record.successor.is_some() {
            // Write a history event for every ack from now on. Otherwise a missing event would mean
            // plain success, even for a task that continued in a successor and whose event has
            // expired.
            self.history.begin_recording_acks(&self.deps, &self.topic);
        }
        if record.successor.is_some() || !record.untaken_signals.is_empty() {
            let event = TaskEvent {
                offset: task.0,
                subscription: subscription.0,
                at: Clock::wall().0,
                handover: Some(record),
                ..TaskEvent::default()
            };
            self.history.push(event, Need::Required);
        }
        let sessions = Arc::clone(self.topic.sessions());
        let done = move |_| sessions.handed_over.notify_waiters();
        self.progress.waiting.push(JournalWaiter::Settled(Box::new(done), Few::new()));
    }
}
