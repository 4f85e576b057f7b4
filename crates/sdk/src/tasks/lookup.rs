//! Fetches a task's state and history by its id, and waits for its result.

use super::proto;
use super::result::TaskResult;
use crate::message::millis;
use crate::stream::consumer::Waiting;
use crate::task_error::TaskError;
use crate::{Client, Error, FaultKind};
use danube_core::delivery::task_log::Awaited;
use danube_core::task::{TaskId, TaskState};
use std::collections::BTreeMap;
use std::fmt::Display;
use std::time::Duration;

/// A task as the broker knows it. Returned by [`Client::task`].
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct TaskInfo {
    /// The task's id, such as `/default/jobs@17`.
    pub id: String,
    /// The subscription in which the task has this state. Empty if its topic has none.
    pub subscription: String,
    /// The task's fairness key, or else its routing key.
    pub key: Option<String>,
    /// The names of the signals that the task waits for.
    pub signals: Vec<String>,
    /// Whether the task waits for more signals than `signals` names.
    pub has_unnamed_signals: bool,
    /// The open questions of a parked workflow.
    pub questions: Vec<Question>,
    /// Identifies the present wait of a parked task, for [`Client::resume_wait`].
    pub wait_id: Option<String>,
    /// Unfinished: `running`, `parked`, `blocked`, `retrying`, `waiting` or `delayed`. Finished:
    /// `dead_lettered`, `dropped`, `discarded`, `cancelled`, `duplicate` or `done`.
    pub state: String,
    /// What the task is waiting for, or why it ended. It may be empty.
    pub detail: String,
    /// The status of the last [progress report](crate::Task::progress). It may be empty.
    pub progress: String,
    /// The result, if the task has succeeded with one.
    pub result: Option<TaskResult>,
    /// The error of the last failed attempt, or why the task ended without one.
    pub error: Option<TaskError>,
    /// The id of the task that runs instead of this duplicate.
    pub duplicate_of: Option<String>,
    /// The last 32 recorded attempts that have ended, oldest first.
    pub history: Vec<TaskAttempt>,
    /// When the task was parked, resumed with an answer, cancelled or retried, oldest event first.
    pub events: Vec<TaskEvent>,
    /// Whether the task is parked with a [yes-or-no question](crate::Park::yes_or_no).
    pub yes_or_no: bool,
    /// Whether the task has finished and its result or error is no longer kept. If it is
    /// also `discarded`, the broker no longer knows whether it has succeeded.
    pub is_expired: bool,
    /// The id of the task that continues this one after a retry.
    pub retried_as: Option<String>,
    /// The id of the failed task that this one continues.
    pub retry_of: Option<String>,
    /// The [name](crate::TaskName) under which the task was started.
    pub task_name: Option<String>,
    /// The id of the [successor](crate::Step::continue_with) that continues this task.
    pub continued_as: Option<String>,
    /// If this task continues another, the id of the first task in that chain of continuations.
    pub first_task: Option<String>,
    /// For a finished task, how many signals of each name it has neither consumed nor passed on to
    /// a successor.
    pub untaken_signals: BTreeMap<String, u32>,
}

/// A yes-or-no question that a workflow has asked with `ctx.ask`.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Question {
    /// The name of the [signal](Client::signal) that answers it, with `true` or `false` as JSON.
    pub signal: String,
    /// The question, which may be shortened.
    pub text: String,
}

/// A delivery of a task that has ended.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct TaskAttempt {
    /// The attempt's number, starting at 1.
    pub number: u32,
    /// The consumer name of the worker.
    pub worker: String,
    /// The start, in milliseconds since the Unix epoch.
    pub started_ms: u64,
    /// The end, in milliseconds since the Unix epoch.
    pub ended_ms: u64,
    /// `None` if the attempt succeeded.
    pub error: Option<TaskError>,
}

/// Something that has happened to a task and is not an attempt.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct TaskEvent {
    /// `parked`, `answered`, `timed_out`, `cancelled`, `unblocked` or `retried`.
    pub kind: String,
    /// The time, in milliseconds since the Unix epoch.
    pub at_ms: u64,
    /// The user or service account that caused the event. Empty for a timeout, and if it was not
    /// recorded.
    pub principal: String,
    /// Depending on the event: the question with which the task was parked, the answer to it, the
    /// reason given, or the retry's task id. An answer is empty unless the client has the
    /// permission `ReadPayload`.
    pub detail: String,
    /// The consumer name of the worker that was running the task when it was parked.
    pub worker: String,
    /// For a `parked` event, when the worker began running the task, or 0 if it was not running.
    pub started_ms: u64,
}

impl TaskEvent {
    fn from_proto(event: proto::Event) -> TaskEvent {
        let proto::Event { kind, at, principal, detail, worker, started } = event;
        TaskEvent { kind, at_ms: at, principal, detail, worker, started_ms: started }
    }
}

impl TaskInfo {
    pub(super) fn from_proto(task: proto::Task) -> TaskInfo {
        let history = task.history.into_iter().map(|attempt| TaskAttempt {
            number: attempt.number,
            worker: attempt.worker,
            started_ms: attempt.started,
            ended_ms: attempt.ended,
            error: attempt.error.map(TaskError::from_proto),
        });
        let duplicate_of = Some(task.duplicate_of).filter(|id| !id.is_empty());
        let with_original = |error: TaskError| error.with_duplicate_of(duplicate_of.as_deref());
        let names_none = task.awaits == Awaited::Signal.as_str() && task.signals.is_empty();
        let questions = task.questions.into_iter();
        let questions = questions.map(|asked| Question { signal: asked.signal, text: asked.text });
        TaskInfo {
            id: task.id,
            subscription: task.subscription,
            key: Some(task.key).filter(|key| !key.is_empty()),
            signals: task.signals,
            has_unnamed_signals: task.has_unnamed_signals || names_none,
            questions: questions.collect(),
            wait_id: Some(task.wait_id).filter(|id| !id.is_empty()),
            state: task.state,
            detail: task.detail,
            progress: task.status,
            result: task.result.map(TaskResult::from_proto),
            error: task.error.map(TaskError::from_proto).map(with_original),
            duplicate_of,
            history: history.collect(),
            events: task.events.into_iter().map(TaskEvent::from_proto).collect(),
            yes_or_no: task.yes_or_no,
            is_expired: task.is_expired,
            retried_as: Some(task.retried_as).filter(|id| !id.is_empty()),
            task_name: Some(task.task_name).filter(|name| !name.is_empty()),
            continued_as: Some(task.continued_as).filter(|id| !id.is_empty()),
            first_task: Some(task.first_task).filter(|id| !id.is_empty()),
            untaken_signals: task.untaken_signals,
            retry_of: Some(task.retry_of).filter(|id| !id.is_empty()),
        }
    }

    fn into_result(self, task: String) -> Result<Option<TaskResult>, Error> {
        let TaskInfo { state, detail, .. } = self;
        let error = match (TaskState::from_name(&state), self.error) {
            (TaskState::Done | TaskState::Discarded, _) if self.is_expired => {
                return Err(Error::ResultExpired { task });
            }
            (TaskState::Done, _) => match self.result.as_ref().and_then(TaskResult::refusal) {
                Some(error) => error,
                None => return Ok(self.result),
            },
            // The error of an earlier attempt is not why a task was cancelled.
            (
                TaskState::Blocked
                | TaskState::DeadLettered
                | TaskState::Dropped
                | TaskState::Discarded
                | TaskState::Duplicate,
                Some(error),
            ) => error,
            _ if detail.is_empty() => TaskError::new("", "it has no result"),
            _ => TaskError::new("", detail),
        };
        Err(Error::TaskFailed { task, state, error })
    }
}

impl Client {
    /// Returns the state, attempts and result of a task without waiting. `id` is what
    /// [`submit`](Self::submit) returned, or its text such as `/default/jobs@17`.
    ///
    /// # Errors
    /// Fails if there is no such task, if the caller may not produce to its topic, or if that has
    /// several subscriptions but not `workers`.
    pub async fn task(&self, id: impl Display) -> Result<TaskInfo, Error> {
        self.task_in(id, "").await
    }

    /// Like [`task`](Self::task), in `subscription` instead of `workers` or the only one.
    pub async fn task_in(&self, id: impl Display, subscription: &str) -> Result<TaskInfo, Error> {
        let id = self.resolve(id.to_string(), "Produce").await?;
        self.fetch_task(&id, subscription, Duration::ZERO).await?.ok_or_else(|| no_such_task(&id))
    }

    /// Waits up to `timeout` for a task to finish, and returns its result, or `None` if it
    /// succeeded without one. The wait continues across broker restarts and failovers. A timeout of
    /// zero asks the broker once. A task has the result of its last retry or successor.
    ///
    /// # Errors
    /// Returns [`Error::TaskFailed`], [`Error::ResultExpired`], [`Error::ResultTimeout`], or an
    /// error of [`task`](Self::task).
    pub async fn result(
        &self,
        id: impl Display,
        timeout: Duration,
    ) -> Result<Option<TaskResult>, Error> {
        self.result_in(id, "", timeout).await
    }

    /// Like [`result`](Self::result), in `subscription` instead of `workers` or the only one.
    pub async fn result_in(
        &self,
        id: impl Display,
        subscription: &str,
        timeout: Duration,
    ) -> Result<Option<TaskResult>, Error> {
        let id = self.resolve(id.to_string(), "Produce").await?;
        let ended = if timeout.is_zero() {
            self.fetch_task(&id, subscription, Duration::from_millis(1)).await?
        } else {
            let _waiting = Waiting::begin();
            tokio::time::timeout(timeout, self.until_ended(&id, subscription))
                .await
                .ok()
                .transpose()?
        };
        match ended {
            Some(info) => info.into_result(id.to_string()),
            None => Err(Error::ResultTimeout { task: id.to_string(), after: timeout }),
        }
    }

    async fn until_ended(&self, id: &TaskId, subscription: &str) -> Result<TaskInfo, Error> {
        let options = &self.cluster.options;
        let poll = (options.call_timeout / 2).max(Duration::from_millis(1));
        loop {
            match self.fetch_task(id, subscription, poll).await {
                Ok(Some(info)) => return Ok(info),
                Ok(None) => {}
                Err(error) if error.is_retryable() => {
                    tracing::warn!(%error, task = %id, "cannot read the task's result; retrying");
                    tokio::time::sleep(options.backoff(1)).await;
                }
                Err(error) => return Err(error),
            }
        }
    }

    /// Fetches a task. With a `wait`, the broker returns it only if it has ended by then, and
    /// follows its retries.
    async fn fetch_task(
        &self,
        id: &TaskId,
        subscription: &str,
        wait: Duration,
    ) -> Result<Option<TaskInfo>, Error> {
        let request = proto::GetResultsRequest {
            topic: id.topic.to_string(),
            offsets: vec![id.offset.0],
            subscription: subscription.to_owned(),
            wait_ms: millis(wait),
            ignores_retries: wait.is_zero(),
            ..Default::default()
        };
        let found = self
            .call_with_retry(id.topic.as_str(), request, |mut tasks, request| async move {
                tasks.get_results(request).await
            })
            .await?;
        if !found.unknown.is_empty() {
            return Err(no_such_task(id));
        }
        Ok(found.tasks.into_iter().next().map(TaskInfo::from_proto))
    }
}

fn no_such_task(id: &TaskId) -> Error {
    Error::refused(FaultKind::NotFound, &format!("task `{id}`"), "there is no such task")
}
