//! Checks that a task is still as the sender of a signal has seen it. The actor does this, because
//! it orders signals, parks and timeouts.

use super::plan::Draft;
use crate::topic::reliable::ReliableTopic;
use crate::topic::task_logs::SignalGuard;
use danube_core::delivery::task_log::WaitId;
use danube_core::{Fault, Offset, WallMs};
use danube_wire::proto::task::StepEntry;

impl ReliableTopic {
    /// Keeps the `drafts` of the subscriptions in which `guard` lets a task take `signal`.
    ///
    /// # Errors
    /// `Precondition` if the task is not in the named wait, and `Retry` if a question's log must be
    /// read again.
    pub(super) fn apply_guard(
        &self,
        guard: SignalGuard,
        signal: &StepEntry,
        drafts: &mut Vec<Draft>,
    ) -> Result<(), Fault> {
        let Some(task) = drafts.first().map(|draft| draft.log.task()) else { return Ok(()) };
        match guard {
            SignalGuard::None => Ok(()),
            SignalGuard::Wait(wait) => self.keep_waiting(task, wait, &signal.name, drafts),
            SignalGuard::OpenQuestion { signals, until } => {
                let is_unchanged = drafts.iter().all(|draft| draft.log.signals() == signals);
                if is_unchanged && until.is_none_or(|until| WallMs(signal.at) <= until) {
                    return Ok(());
                }
                Err(Fault::retry("the task has changed while its answer was sent; try again"))
            }
        }
    }

    fn keep_waiting(
        &self,
        task: Offset,
        wait: WaitId,
        signal: &str,
        drafts: &mut Vec<Draft>,
    ) -> Result<(), Fault> {
        let mut is_in_wait = false;
        drafts.retain(|draft| {
            let Some(sub) = self.subscriptions.get_by_id(draft.subscription) else { return false };
            let park = sub.engine.named_park(task, wait);
            is_in_wait |= park.is_some();
            park.is_some_and(|park| sub.engine.awaits_signal(task, park, signal))
        });
        let id = format!("{}@{task}", self.topic.name);
        if !is_in_wait {
            return Err(WaitId::is_over(&id));
        }
        if drafts.is_empty() {
            return Err(Fault::precondition(format!(
                "task `{id}` does not wait for the signal {signal:?}, so nothing was sent; see \
                 danube ctl tasks get {id}"
            )));
        }
        Ok(())
    }
}
