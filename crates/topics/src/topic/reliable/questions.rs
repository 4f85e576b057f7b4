//! Topic-wide checks on the requests that park a task, for example for an approval, or resume it
//! with an answer.

use super::ReliableTopic;
use crate::topic::{ClientDisposition, ClientSettlement, OperatorCommand};
use danube_core::delivery::Settlement;
use danube_core::delivery::task_log::WaitId;
use danube_core::task::answer;
use danube_core::{Fault, Offset, SubscriptionName};

impl ReliableTopic {
    /// Keeps those of the `subscriptions` in which `task` is still in `wait`.
    ///
    /// # Errors
    /// `Precondition` if there is none.
    pub(super) fn keep_in_wait(
        &self,
        subscriptions: &mut Vec<SubscriptionName>,
        task: Offset,
        wait: WaitId,
    ) -> Result<(), Fault> {
        subscriptions.retain(|name| {
            let sub = self.subscriptions.get(name);
            sub.is_some_and(|sub| sub.engine.named_park(task, wait).is_some())
        });
        if subscriptions.is_empty() {
            return Err(WaitId::is_over(&format!("{}@{task}", self.topic.name)));
        }
        Ok(())
    }

    /// Checks the answer or default answer for a parked task. A yes-or-no question takes only yes
    /// or no. A task takes no answer while it is on hold because its code has changed, or waits for
    /// a signal, its children or a time.
    pub(super) fn check_answer(
        &self,
        subscription: &SubscriptionName,
        settlement: &ClientSettlement,
    ) -> Result<(), Fault> {
        let Some(sub) = self.subscriptions.get(subscription) else { return Ok(()) };
        let offset = settlement.first;
        let (what, parsed) = match &settlement.disposition {
            ClientDisposition::Settle(Settlement::Park(options), _)
                if sub.engine.asks_yes_or_no(offset, settlement.attempt, options) =>
            {
                ("default answer", answer::parse_default(&options.default))
            }
            ClientDisposition::Command {
                command: OperatorCommand::Resume { answer: given },
                ..
            } if sub.engine.awaits_yes_or_no(offset) => ("answer", answer::parse(given)),
            ClientDisposition::Command {
                command: OperatorCommand::Resume { answer: given },
                ..
            } if sub.engine.hold(offset).is_some() && !matches!(&**given, b"" | b"null") => {
                let task = format!("{}@{offset}", self.topic.name);
                return Err(Fault::precondition(format!(
                    "task `{task}` is held, and takes no answer; see danube ctl tasks get {task}"
                )));
            }
            // JSON's `null` counts as no answer: the client libraries send it when a task is
            // resumed without one.
            ClientDisposition::Command {
                command: OperatorCommand::Resume { answer: given },
                ..
            } if sub.engine.is_waiting(offset) && !matches!(&**given, b"" | b"null") => {
                let task = format!("{}@{offset}", self.topic.name);
                return Err(Fault::precondition(format!(
                    "task `{task}` waits for a signal, its children or a time, and takes no \
                     answer; to send it a value, use danube ctl tasks signal"
                )));
            }
            _ => return Ok(()),
        };
        parsed.map(drop).map_err(|fault| {
            let task = format!("{}@{offset}", self.topic.name);
            Fault::invalid(format!("the {what} for task `{task}` is refused: {}", fault.message))
        })
    }

    /// Returns the bytes of task events (parks, answers and unblocks) that the topic stores for
    /// subscriptions other than `subscription`. Returns `None` if `settlements` add no such event.
    pub(super) fn note_bytes_elsewhere(
        &self,
        subscription: &SubscriptionName,
        settlements: &[ClientSettlement],
    ) -> Option<usize> {
        let is_noted = settlements.iter().any(|settlement| settlement.principal().is_some());
        is_noted.then(|| {
            let others = self.subscriptions.all().iter().filter(|sub| sub.name != *subscription);
            others.map(|sub| sub.engine.progress().tasks().notes.bytes()).sum()
        })
    }
}
