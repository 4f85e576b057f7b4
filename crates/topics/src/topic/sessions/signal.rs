//! Appends a signal to the step log of a task, unless an earlier task of its session has already
//! consumed the same signal.

use crate::task_logs::LogReader;
use crate::topic::task_logs::{OutsideEntries, SignalGuard};
use crate::topic::{TopicHandle, log_entries};
use danube_broker_telemetry::Clock;
use danube_core::delivery::task_log::{ENTRY_BYTES_MAX, LogHead, LogKind, WaitId, is_answer};
use danube_core::{Fault, FaultKind, Offset, SubscriptionName};
use danube_wire::proto::stream;
use danube_wire::proto::task::StepEntry;
use danube_wire::session::signal_hash;
use danube_wire::task_log::StoredStep;
use danube_wire::unary::Message;

/// A signal for a task, validated against the broker's limits.
#[derive(Clone)]
pub struct Signal(pub(crate) Box<StoredStep>);

impl Signal {
    /// # Errors
    /// `Invalid` if the signal breaks a limit.
    pub fn new(entry: StepEntry, allow_large: bool) -> Result<Signal, Fault> {
        Ok(Signal(Box::new(log_entries::signal(entry, allow_large)?)))
    }

    /// Attaches `message`, which is published as a new task if the signalled task succeeds without
    /// consuming this signal.
    ///
    /// # Errors
    /// `Invalid` if the message is too large, or the signal answers a question.
    pub fn with_start(mut self, message: &stream::Message) -> Result<Signal, Fault> {
        if self.is_answer() {
            return Err(Fault::invalid("the answer to a question cannot start a task"));
        }
        let len = message.encoded_len();
        if len > ENTRY_BYTES_MAX {
            return Err(Fault::invalid(format!(
                "the task that the signal may start has {len} bytes, and at most \
                 {ENTRY_BYTES_MAX} are allowed; store the data elsewhere and pass a reference"
            )));
        }
        self.0.start = Some(message.encode_to_vec().into());
        Ok(self)
    }

    /// Returns whether the signal's name is one that a workflow's question has.
    pub fn is_answer(&self) -> bool {
        is_answer(&self.0.entry.name)
    }

    /// Returns whether the signal repeats one of those with the `recent` ids.
    pub fn is_among(&self, recent: &[u64]) -> bool {
        signal_hash(&self.0.entry).is_some_and(|id| recent.contains(&id))
    }

    /// Returns the signal's entry for the step log of the task that it starts. The entry omits the
    /// start message, so it cannot start another task.
    pub fn starting_entry(&self) -> StoredStep {
        StoredStep::of(StepEntry { at: Clock::wall().0, ..self.0.entry.clone() })
    }
}

impl TopicHandle {
    /// Signals a task, in one subscription or in all. Returns false if it has ended.
    ///
    /// # Errors
    /// `NotFound` for an unknown task or subscription, and `Precondition` if the task has no room
    /// for more signals.
    pub async fn try_signal(
        &self,
        task: Offset,
        subscription: Option<SubscriptionName>,
        signal: Signal,
    ) -> Result<bool, Fault> {
        self.append_signal(task, subscription, signal, SignalGuard::None).await
    }

    /// Signals a task only if it is still in `wait`, and that is a wait for this signal. A repeat
    /// of a stored signal succeeds, although that signal has ended the wait.
    ///
    /// # Errors
    /// `Precondition` if it is not, and otherwise as for [`TopicHandle::try_signal`].
    pub async fn signal_wait(
        &self,
        task: Offset,
        subscription: Option<SubscriptionName>,
        signal: Signal,
        wait: WaitId,
    ) -> Result<bool, Fault> {
        let guard = SignalGuard::Wait(wait);
        let sent = self.append_signal(task, subscription.clone(), signal.clone(), guard).await;
        // Look for the id only now, because a concurrent repeat would pass an earlier search.
        let is_refused = sent.as_ref().is_err_and(|fault| fault.kind == FaultKind::Precondition);
        if is_refused && self.has_signal(task, subscription.as_ref(), &signal).await? {
            return Ok(true);
        }
        sent
    }

    pub(super) async fn append_signal(
        &self,
        task: Offset,
        subscription: Option<SubscriptionName>,
        signal: Signal,
        guard: SignalGuard,
    ) -> Result<bool, Fault> {
        // Like a publish, a signal is refused above the disk's watermark. Its size is charged
        // later, when it is written.
        self.0.deps.storage.space().admit_publish(0)?;
        if !signal.0.entry.id.is_empty() && signal.is_among(&self.inherited_ids(task).await?) {
            return Ok(true);
        }
        let signal = signal.0;
        self.append_outside(OutsideEntries::Signal { subscription, task, signal, guard }).await
    }

    /// Returns the hashed ids of the signals that an unfinished task's predecessors have consumed,
    /// from the `origin` entry of its step log.
    pub(super) async fn inherited_ids(&self, task: Offset) -> Result<Vec<u64>, Fault> {
        let Some(queue) = &self.0.log else { return Ok(Vec::new()) };
        let mut first_record = None;
        queue.visit_subscriptions(|_, progress| {
            let logs = &progress.tasks().logs;
            let unadopted = logs.first_logs(task).next().filter(|(offset, _)| *offset == task);
            let log = unadopted.map(|(_, first)| first.log).or(logs.get(task));
            let chain = log.filter(|log| log.is_rewritten).and_then(|log| log.steps);
            first_record = first_record.or(chain.map(|chain| chain.oldest));
        });
        let Some(last) = first_record else { return Ok(Vec::new()) };
        let origin = self.read_entry(LogHead { last, len: 1 }).await?;
        Ok(origin.recent_signals)
    }

    /// Reads the last entry of the step log that ends at `head`.
    pub(super) async fn read_entry(&self, head: LogHead) -> Result<StoredStep, Fault> {
        let unreadable = || Fault::retry("the task's step log cannot be read; try again");
        let steps = self.0.deps.open_log_topic(self.0.topic.id, LogKind::Steps).await?;
        let budget = self.namespace_budget();
        let mut reader =
            LogReader::new(steps.0.log.as_ref().ok_or_else(unreadable)?, Some(&budget));
        let page = reader.page::<StoredStep>(head, head.len.saturating_sub(1)).await?;
        page.entries.into_iter().next().map(|paged| paged.entry).ok_or_else(unreadable)
    }
}
