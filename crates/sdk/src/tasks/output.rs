//! Reads the output of a task, and issues the token with which a browser can read it.

use super::named::parse_task;
use super::proto;
use crate::message::millis;
use crate::stream::consumer::Waiting;
use crate::{Client, Error};
use danube_core::task::TaskRef;
use std::fmt::{self, Display};
use std::time::Duration;

/// The longest wait that a broker accepts.
const LONGEST_POLL: Duration = Duration::from_secs(60);

/// An event of a task's output. Returned by [`Client::output`].
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct OutputEvent {
    /// The event's id. Pass it as `after` to read the events that follow.
    pub id: String,
    /// `begin`: discard what you have of `part`. `chunks`: more of it. `gap`: earlier output is
    /// lost or has expired. `end`: the task is finished or blocked.
    pub kind: String,
    /// The name of the part of the task's output that the event concerns.
    pub part: String,
    /// The chunks of output, each as JSON text.
    pub chunks: Vec<String>,
    /// For `end`, the task's state.
    pub state: String,
    /// For `end`, the type of the task's error.
    pub error_type: String,
}

impl OutputEvent {
    fn from_proto(event: proto::OutputEvent) -> OutputEvent {
        let proto::OutputEvent { id, kind, part, chunks, state, error_type } = event;
        OutputEvent { id, kind, part, chunks, state, error_type }
    }
}

/// A token for the output of one task. Returned by [`Client::task_token`].
#[derive(Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct TaskToken {
    /// The `access_token` of `GET /v1/tasks/ID:output`. Empty if the broker does not authenticate.
    pub token: String,
    /// When the token expires, in milliseconds since the Unix epoch.
    pub expires_ms: u64,
}

impl fmt::Debug for TaskToken {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("TaskToken").field("expires_ms", &self.expires_ms).finish_non_exhaustive()
    }
}

impl Client {
    /// Waits for the events of a task's output that follow the event `after`, or for its first
    /// ones. Returns none only after the event `end`. The wait has no timeout, and continues across
    /// broker restarts and failovers.
    ///
    /// # Errors
    /// Fails if there is no such task, or if the caller may not produce to its topic.
    pub async fn output(
        &self,
        task: impl Display,
        after: Option<&str>,
    ) -> Result<Vec<OutputEvent>, Error> {
        self.read_output(parse_task(&task.to_string())?, after, false).await
    }

    /// Like [`output`](Self::output), but begins with the task's predecessor, and goes on through
    /// the later tasks of a name. A reader of a session thus gets the reply after which its task
    /// has continued.
    pub async fn output_with_previous(
        &self,
        task: impl Display,
        after: Option<&str>,
    ) -> Result<Vec<OutputEvent>, Error> {
        let id = parse_task(&task.to_string())?;
        self.read_output(id, after, true).await
    }

    async fn read_output(
        &self,
        id: TaskRef,
        after: Option<&str>,
        include_previous: bool,
    ) -> Result<Vec<OutputEvent>, Error> {
        let options = &self.cluster.options;
        let mut request = proto::ReadOutputRequest {
            task: id.to_string(),
            after: after.unwrap_or_default().to_owned(),
            wait_ms: millis((options.call_timeout / 2).min(LONGEST_POLL)).max(1),
            include_previous,
            ..Default::default()
        };
        let _waiting = Waiting::begin();
        loop {
            let topic = id.topic().as_str();
            let response =
                self.call_with_retry(topic, request.clone(), |mut tasks, request| async move {
                    tasks.read_output(request).await
                });
            match response.await {
                Ok(response) if response.events.is_empty() && !response.has_ended => {
                    if !response.next_after.is_empty() {
                        request.after = response.next_after;
                    }
                }
                Ok(response) => {
                    return Ok(response.events.into_iter().map(OutputEvent::from_proto).collect());
                }
                Err(error) if error.is_retryable() => {
                    tracing::warn!(%error, task = %id, "cannot read the task's output; retrying");
                    tokio::time::sleep(options.backoff(1)).await;
                }
                Err(error) => return Err(error),
            }
        }
    }

    /// Issues a token that can read the output of one task for `ttl`, at most 24 hours, and cancel
    /// the task if `may_cancel` is true.
    ///
    /// # Errors
    /// Fails unless the caller has the permissions that the token delegates.
    pub async fn task_token(
        &self,
        task: impl Display,
        ttl: Duration,
        may_cancel: bool,
    ) -> Result<TaskToken, Error> {
        let id = self.resolve(task.to_string(), "Produce").await?;
        let ttl_ms = millis(ttl).max(1);
        let request = proto::IssueTaskTokenRequest { task: id.to_string(), ttl_ms, may_cancel };
        let issued = self
            .call_with_retry(id.topic.as_str(), request, |mut tasks, request| async move {
                tasks.issue_task_token(request).await
            })
            .await?;
        Ok(TaskToken { token: issued.token, expires_ms: issued.expires })
    }
}
