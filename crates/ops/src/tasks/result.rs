//! `tasks result`: fetches or awaits the result of a task.

use super::chain::ChainLink;
use super::history::{TaskError, TaskResult, at, text};
use super::wait::{Wait, needs_input};
use super::{TaskArg, no_such_task};
use crate::admin_client::AdminClient;
use crate::channel::{self, call};
use crate::error::OpError;
use crate::operation::{Operation, Output, Spec};
use crate::view::one_line;
use danube_catalog::access::{self, Effect};
use danube_core::quantity::finite_duration_ms;
use danube_core::task::{TaskId, TaskState, result_error_type};
use danube_wire::proto::task::{self as wire, GetResultsRequest};
use schemars::JsonSchema;
use serde::Serialize;
use std::time::{Duration, Instant};

/// Length of one long poll. A task that is parked meanwhile is noticed when it ends.
const POLL: Duration = Duration::from_secs(1);
const RETRY_BACKOFF: Duration = Duration::from_millis(250);
/// The state of a task that was submitted and not looked up.
const SUBMITTED: &str = "submitted";

/// Get a task's result or final error, or its state if it has not finished
#[derive(Debug, clap::Args)]
pub struct GetResult {
    #[command(flatten)]
    task: TaskArg,
    #[command(flatten)]
    wait: WaitArg,
    /// Subscription whose result to get [default: workers, or the only one]
    #[arg(short, long, value_name = "NAME")]
    subscription: Option<String>,
}

/// How long to wait for a task.
#[derive(Debug, clap::Args)]
pub(super) struct WaitArg {
    /// Wait up to this long for the result, such as 30s
    #[arg(long, value_name = "DURATION")]
    wait: Option<String>,
    /// Stop waiting if the task needs an answer or a signal
    #[arg(long)]
    stop_if_parked: bool,
}

impl Operation for GetResult {
    type Output = TaskOutcome;
    const SPEC: Spec = Spec {
        path: ("tasks", "result"),
        access: access::of("/danube.task.v1.Tasks/GetResults"),
        effect: Effect::Read,
        example: "/default/agent-jobs@0 --wait 1s",
    };

    async fn run(self, admin: &AdminClient) -> Result<TaskOutcome, OpError> {
        self.wait
            .outcome(
                admin,
                &self.task.id(admin, Self::SPEC.access).await?,
                self.subscription.unwrap_or_default(),
            )
            .await
    }
}

impl WaitArg {
    pub(super) fn limit(&self) -> Result<Option<Duration>, OpError> {
        Ok(self.wait.as_deref().map(finite_duration_ms).transpose()?.map(Duration::from_millis))
    }

    /// Returns the task as it is when the wait ends. Retries transient errors until then.
    pub(super) async fn outcome(
        &self,
        admin: &AdminClient,
        id: &TaskId,
        subscription: String,
    ) -> Result<TaskOutcome, OpError> {
        let limit = self.limit()?.unwrap_or_default();
        let mut tasks = admin.tasks().await?;
        let mut request = GetResultsRequest {
            topic: id.topic.to_string(),
            offsets: vec![id.offset.0],
            subscription,
            // During a rolling upgrade, the command may reach a broker that needs this flag.
            exact_states: true,
            ..GetResultsRequest::default()
        };
        let started = Instant::now();
        loop {
            let response = call(tasks.get_results(request.clone())).await;
            let left = limit.saturating_sub(started.elapsed());
            match response.map(|found| found.tasks.into_iter().next()) {
                Ok(Some(task)) => {
                    let awaits = Wait::of(&task).awaits;
                    let stops = self.stop_if_parked && needs_input(task.state(), awaits.as_deref());
                    if is_final(task.state()) || stops || left.is_zero() {
                        return Ok(task.into());
                    }
                    request.wait_ms = left.min(POLL).as_millis() as u64 + 1;
                }
                Ok(None) if request.wait_ms == 0 => return Err(no_such_task(id)),
                // A long poll omits an unfinished task, so ask for its state.
                Ok(None) => request.wait_ms = 0,
                Err(status) if channel::is_retryable(&status) && !left.is_zero() => {
                    tokio::time::sleep(RETRY_BACKOFF.min(left)).await;
                }
                Err(status) => {
                    return Err(channel::error(
                        &format!("the result of `{id}` cannot be read"),
                        &status,
                    ));
                }
            }
        }
    }
}

fn is_final(state: TaskState) -> bool {
    state.has_ended() || state.has_failed()
}

/// A task with its result or error. Times are in milliseconds since the Unix epoch.
#[derive(Debug, Default, Serialize, JsonSchema)]
pub struct TaskOutcome {
    /// The task's ID.
    task: String,
    /// The task's last retry, if it was retried. The other fields then describe that retry.
    retried_as: Option<String>,
    /// The state as in `tasks get`, or `submitted` after a submission without a wait.
    state: String,
    /// Whether the task has succeeded, failed for good or been cancelled.
    is_finished: bool,
    /// What the task is waiting for, such as a parked task's question, or why it ended.
    detail: Option<String>,
    /// Whether that question takes only yes or no.
    yes_or_no: bool,
    #[serde(flatten)]
    wait: Wait,
    #[serde(flatten)]
    link: ChainLink,
    /// After a submission with a name: whether it has started this task.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) is_new: Option<bool>,
    /// The latest progress status that the worker reported.
    status: Option<String>,
    published: Option<u64>,
    /// When the task entered its current state.
    since: Option<u64>,
    result: Option<TaskResult>,
    error: Option<TaskError>,
    /// The task that runs instead of this duplicate.
    duplicate_of: Option<String>,
    /// Whether the result or error is no longer kept.
    is_expired: bool,
    #[serde(skip)]
    pub(super) warnings: Vec<String>,
    /// Why a submitted task could not be awaited.
    #[serde(skip)]
    wait_failure: Option<String>,
}

impl TaskOutcome {
    pub(super) fn submitted(id: &TaskId, wait_failure: Option<String>) -> TaskOutcome {
        TaskOutcome {
            task: id.to_string(),
            state: SUBMITTED.to_owned(),
            wait_failure,
            ..TaskOutcome::default()
        }
    }

    fn state(&self) -> TaskState {
        TaskState::from_name(&self.state)
    }

    fn summary(&self) -> String {
        let is_cause = self.state() == TaskState::Discarded || self.state().has_failed();
        let error = self.error.as_ref().filter(|_| is_cause);
        let detail = self.detail.as_deref().map(|detail| one_line(&self.wait.shown_detail(detail)));
        let why = error.map(TaskError::summary).or(detail);
        let why = why.map(|why| format!(" ({why})")).unwrap_or_default();
        let retry = self.retried_as.as_ref().map(|id| format!(", retried as `{id}`,"));
        let state = self.wait.shown_state(&self.state);
        format!("task `{}`{} is {state}{why}", self.task, retry.unwrap_or_default())
    }
}

impl From<wire::Task> for TaskOutcome {
    fn from(task: wire::Task) -> TaskOutcome {
        TaskOutcome {
            wait: Wait::of(&task),
            link: ChainLink::of(&task),
            task: task.id,
            retried_as: text(task.retried_as),
            is_finished: is_final(TaskState::from_name(&task.state)),
            state: task.state,
            detail: text(task.detail),
            yes_or_no: task.yes_or_no,
            status: text(task.status),
            published: at(task.published),
            since: at(task.since),
            result: task.result.map(TaskResult::from),
            error: task.error.map(TaskError::from),
            duplicate_of: text(task.duplicate_of),
            is_expired: task.is_expired,
            ..TaskOutcome::default()
        }
    }
}

impl Output for TaskOutcome {
    fn text(&self) -> String {
        match &self.result {
            Some(result) if result_error_type(&result.content_type).is_some() => String::new(),
            Some(result) => result.payload.clone(),
            None if self.state == SUBMITTED => self.task.clone(),
            None => String::new(),
        }
    }

    fn is_document(&self) -> bool {
        true
    }

    fn notes(&self) -> Vec<String> {
        let note = match &self.result {
            Some(result) if result.encoding == "base64" => {
                Some("the result is binary, and is shown in base64".to_owned())
            }
            None if self.pending() => Some(format!("no result yet: {}", self.summary())),
            None if self.state() == TaskState::Done && !self.is_expired => {
                Some(format!("task `{}` is done and returned nothing", self.task))
            }
            _ => None,
        };
        let existing = (self.is_new == Some(false))
            .then(|| format!("nothing was submitted, because task `{}` has that name", self.task));
        self.warnings
            .iter()
            .cloned()
            .chain(existing)
            .chain(self.link.warning())
            .chain(note)
            .collect()
    }

    fn pending(&self) -> bool {
        !self.is_finished && self.state != SUBMITTED
    }

    fn partial(&self) -> Option<String> {
        self.wait_failure.as_ref().map(|why| format!("the task was submitted, but {why}"))
    }

    fn refused(&self) -> Option<String> {
        if let Some(why) = &self.result
            && let Some(error) = result_error_type(&why.content_type)
        {
            return Some(format!("{}, but {error}: {}", self.summary(), one_line(&why.payload)));
        }
        if self.is_expired && self.state() == TaskState::Discarded {
            let why = self.detail.as_deref().map(one_line).unwrap_or_default();
            return Some(format!("task `{}` has expired: {why}", self.task));
        }
        if self.is_expired {
            return Some(format!(
                "the result of `{}` has expired; raise the queue's `keep_finished` to keep results \
                 longer",
                self.task
            ));
        }
        (self.is_finished && self.state() != TaskState::Done).then(|| self.summary())
    }
}
