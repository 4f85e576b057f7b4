//! Appends the answer to a workflow's question, unless that question is no longer open. Spare and
//! late answers thus take no room in a step log.

use super::Signal;
use crate::question_log::{QuestionLog, QuestionState};
use crate::topic::task_logs::SignalGuard;
use crate::topic::{TaskSelector, TopicHandle};
use danube_broker_telemetry::Clock;
use danube_core::delivery::TaskPhase;
use danube_core::delivery::task_log::{LogHead, SignalNames};
use danube_core::{Fault, FaultKind, Offset, SubscriptionName};
use danube_wire::session::signal_hash;
use danube_wire::task_log::kind;

/// How often a log is read again because a signal has overtaken the answer.
const READS_MAX: usize = 8;

/// What has become of a signal.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SignalOutcome {
    /// It is in the task's log, or repeats one that is.
    Stored,
    /// It answers a question that is not open.
    Dropped,
    /// The task has ended.
    TaskEnded,
}

/// A task's step log in one subscription.
struct SubscribedLog {
    subscription: SubscriptionName,
    head: LogHead,
    signals: u32,
}

impl TopicHandle {
    /// Sends the answer `signal` to the subscription in which `task` has asked its question.
    ///
    /// # Errors
    /// As for [`TopicHandle::try_signal`].
    pub async fn answer(
        &self,
        task: Offset,
        only: Option<&SubscriptionName>,
        signal: &Signal,
    ) -> Result<SignalOutcome, Fault> {
        for _ in 1..READS_MAX {
            match self.try_answer(task, only, signal).await {
                Err(fault) if fault.kind == FaultKind::Retry => self.barrier().await?,
                outcome => return outcome,
            }
        }
        self.try_answer(task, only, signal).await
    }

    async fn try_answer(
        &self,
        task: Offset,
        only: Option<&SubscriptionName>,
        signal: &Signal,
    ) -> Result<SignalOutcome, Fault> {
        let logs = self.subscribed_logs(task, only)?;
        if logs.is_empty() {
            return Ok(SignalOutcome::TaskEnded);
        }
        for SubscribedLog { subscription, head, signals } in logs {
            let mut question = QuestionLog::new(&signal.0.entry);
            self.visit_step_log(head, |step| question.add(&step.entry)).await?;
            let until = match question.state(Clock::wall()) {
                QuestionState::Unknown => continue,
                QuestionState::Open { until } => until,
                QuestionState::Abandoned { until } => {
                    if !self.is_parked_for(task, &subscription, &signal.0.entry.name).await? {
                        return Ok(SignalOutcome::Dropped);
                    }
                    until
                }
                QuestionState::HasThisAnswer => return Ok(SignalOutcome::Stored),
                QuestionState::Closed => return Ok(SignalOutcome::Dropped),
            };
            let guard = SignalGuard::OpenQuestion { signals, until };
            let stored =
                self.append_signal(task, Some(subscription), signal.clone(), guard).await?;
            return Ok(if stored { SignalOutcome::Stored } else { SignalOutcome::TaskEnded });
        }
        let is_repeat = signal.is_among(&self.inherited_ids(task).await?);
        Ok(if is_repeat { SignalOutcome::Stored } else { SignalOutcome::Dropped })
    }

    /// Returns whether `task` is parked, and names `signal` among those that it waits for.
    async fn is_parked_for(
        &self,
        task: Offset,
        subscription: &SubscriptionName,
        signal: &str,
    ) -> Result<bool, Fault> {
        let rows = self.inspect_tasks(TaskSelector::At(vec![task])).await?.tasks;
        let row = rows.iter().find(|row| row.subscription.as_ref() == Some(subscription));
        let Some(TaskPhase::Parked(park)) = row.map(|row| &row.status.phase) else {
            return Ok(false);
        };
        Ok(SignalNames::parse(&park.reason).names.iter().any(|name| name == signal))
    }

    /// Returns whether the unfinished `task` has a signal with the name and the id of `signal`.
    pub(super) async fn has_signal(
        &self,
        task: Offset,
        only: Option<&SubscriptionName>,
        signal: &Signal,
    ) -> Result<bool, Fault> {
        let Some(id) = signal_hash(&signal.0.entry) else { return Ok(false) };
        self.barrier().await?;
        let mut is_found = false;
        for log in self.subscribed_logs(task, only)? {
            self.visit_step_log(log.head, |step| {
                is_found |= step.entry.kind == kind::SIGNAL && signal_hash(&step.entry) == Some(id);
            })
            .await?;
        }
        Ok(is_found)
    }

    /// Returns the step logs of `task` in the subscriptions that have not finished it.
    fn subscribed_logs(
        &self,
        task: Offset,
        only: Option<&SubscriptionName>,
    ) -> Result<Vec<SubscribedLog>, Fault> {
        let identity = &self.0.topic;
        let view = self.0.deps.catalog.view();
        let queue = self.0.log.as_ref().filter(|queue| task < queue.end());
        let Some((queue, topic)) = queue.zip(view.topic(&identity.name)) else {
            let id = format!("{}@{task}", identity.name);
            return Err(Fault::not_found(format!("task `{id}` does not exist")));
        };
        if let Some(name) = only.filter(|name| !topic.subscriptions.contains_key(name)) {
            return Err(identity.no_subscription(name));
        }
        let chosen = topic.subscriptions.iter();
        let chosen = chosen.filter(|(name, _)| only.is_none_or(|only| only == *name));
        let logs = chosen.filter_map(|(name, record)| {
            let log = queue.read_subscription(record.id, record.start, |progress| {
                progress.tasks().logs.get(task)
            })?;
            let head = log.heads().steps?;
            Some(SubscribedLog { subscription: name.clone(), head, signals: log.counts.signals })
        });
        Ok(logs.collect())
    }
}
