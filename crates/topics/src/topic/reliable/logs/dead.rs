//! Copies the step log of a dead-lettered task, so that the log is retained for as long as the dead
//! letter.
//!
//! Invariant: the dead letter is written only once the copy is durable, or cannot be made. While
//! the dead letter itself fails, the log is not copied again.

use crate::step_retry::DeadCopy;
use crate::topic::reliable::{Completion, ReliableTopic};
use danube_core::delivery::task_log::LogHead;
use danube_core::{Fault, FaultKind, Offset, SubscriptionId};
use std::collections::BTreeMap;
use std::sync::Arc;

/// The step log of a task that is being dead-lettered.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(in crate::topic::reliable) struct DyingLog {
    subscription: SubscriptionId,
    task: Offset,
    head: LogHead,
}

#[derive(Clone, Copy)]
enum CopyState {
    Running,
    Stored(DeadCopy),
    Impossible,
}

/// For each task that is being dead-lettered, the end of its step log and the state of that log's
/// copy. The in-flight windows bound the number of entries.
#[derive(Default)]
pub(super) struct DeadCopies(BTreeMap<(SubscriptionId, Offset), (LogHead, CopyState)>);

impl ReliableTopic {
    /// Starts copying the step logs of the pending dead letters. Returns how many dead letters at
    /// the front of the list wait for no copy.
    pub(in crate::topic::reliable) fn copy_dead_logs(&mut self) -> usize {
        if let Some(staging) = &mut self.logs {
            staging.dead.0.retain(|(subscription, task), _| {
                let sub = self.subscriptions.get_by_id(*subscription);
                sub.is_some_and(|sub| sub.engine.task_log(*task).is_some())
            });
        }
        let mut ready = self.dead_letters.len();
        for (number, pending) in self.dead_letters.iter_mut().enumerate() {
            let Some(head) = pending.steps() else { continue };
            let log = DyingLog { subscription: pending.subscription, task: pending.offset, head };
            let key = (log.subscription, log.task);
            let copies = &mut self.logs.get_or_insert_default().dead.0;
            match copies.get(&key).filter(|(copied, _)| *copied == head).map(|(_, state)| *state) {
                Some(CopyState::Stored(copy)) => pending.steps_copy = Some(copy),
                Some(CopyState::Impossible) => {}
                Some(CopyState::Running) => ready = ready.min(number),
                None => {
                    ready = ready.min(number);
                    copies.insert(key, (head, CopyState::Running));
                    let deps = Arc::clone(&self.deps);
                    let topic = Arc::clone(&self.topic);
                    let completions = self.completions.clone();
                    tokio::spawn(async move {
                        let copy =
                            async { deps.route()?.keep_dead_log(&topic, log.task, head).await };
                        let result = copy.await;
                        completions.send(Completion::DeadLogCopied { log: Box::new(log), result });
                    });
                }
            }
        }
        ready
    }

    /// Handles the result of copying a step log. A transient error fails the dead letter, which is
    /// tried again.
    pub(in crate::topic::reliable) fn on_dead_log_copied(
        &mut self,
        DyingLog { subscription, task, head }: DyingLog,
        result: Result<DeadCopy, Fault>,
    ) {
        let key = (subscription, task);
        let copies = &mut self.logs.get_or_insert_default().dead.0;
        let Some((_, state)) = copies.get_mut(&key).filter(|(copied, _)| *copied == head) else {
            return;
        };
        match result {
            Ok(copy) => *state = CopyState::Stored(copy),
            Err(fault) if matches!(fault.kind, FaultKind::Retry | FaultKind::Exhausted) => {
                copies.remove(&key);
                self.dead_letters.retain(|pending| (pending.subscription, pending.offset) != key);
                let result = Err(fault);
                let offset = task;
                self.completions.send(Completion::DeadLettered { subscription, offset, result });
            }
            Err(fault) => {
                tracing::warn!(
                    topic = %self.topic.name, offset = %task, %fault,
                    "cannot copy the steps of a dead task; they last only for `keep_finished`"
                );
                *state = CopyState::Impossible;
            }
        }
    }
}
