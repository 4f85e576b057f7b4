//! The JSON bodies of the HTTP routes for tasks and schedules. The field names are those of
//! `task.proto`.

use super::payload::{Base64, Payload};
use danube_wire::proto::{stream, task as proto};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, HashMap};

/// The state of a task in one subscription. Times are Unix milliseconds, where 0 means unset.
#[derive(Serialize, JsonSchema)]
pub(crate) struct Task {
    id: String,
    /// Empty if the topic has no subscription.
    subscription: String,
    /// Unfinished: `running`, `parked`, `blocked`, `retrying`, `waiting`, `delayed`. Finished:
    /// `dead_lettered`, `dropped`, `cancelled`, `duplicate`, `done`.
    state: String,
    /// What the task is waiting for, or why it ended.
    detail: String,
    worker: String,
    /// When the task entered its state.
    since: u64,
    /// The latest time at which it leaves that state.
    until: u64,
    attempts: u32,
    /// The worker's last status report.
    status: String,
    /// The time of that report.
    reported: u64,
    checkpoint_bytes: u32,
    root: String,
    parent: String,
    /// The fairness key, or else the routing key.
    key: String,
    priority: String,
    published: u64,
    /// Whether the task's result or error is no longer kept.
    is_expired: bool,
    /// Whether the task's dead letter was replayed.
    is_retried: bool,
    /// The error of the last failed attempt, unless the task is done.
    #[serde(skip_serializing_if = "Option::is_none")]
    error: Option<TaskError>,
    #[serde(skip_serializing_if = "Option::is_none")]
    result: Option<TaskResult>,
    /// The last 32 attempts that have ended, oldest first.
    history: Vec<Attempt>,
}

impl From<proto::Task> for Task {
    fn from(task: proto::Task) -> Task {
        Task {
            id: task.id,
            subscription: task.subscription,
            state: task.state,
            detail: task.detail,
            worker: task.worker,
            since: task.since,
            until: task.until,
            attempts: task.attempts,
            status: task.status,
            reported: task.reported,
            checkpoint_bytes: task.checkpoint_bytes,
            root: task.root,
            parent: task.parent,
            key: task.key,
            priority: task.priority,
            published: task.published,
            is_expired: task.is_expired,
            is_retried: task.is_retried,
            error: task.error.map(TaskError::from),
            result: task.result.map(|result| TaskResult {
                payload: Payload::of(result.payload),
                content_type: result.content_type,
            }),
            history: task.history.into_iter().map(Attempt::from).collect(),
        }
    }
}

#[derive(Serialize, JsonSchema)]
struct TaskResult {
    #[serde(flatten)]
    payload: Payload,
    content_type: String,
}

#[derive(Serialize, JsonSchema)]
struct TaskError {
    /// Empty if no worker reported one, as after a timeout.
    r#type: String,
    message: String,
    traceback: String,
    is_permanent: bool,
}

impl From<stream::TaskError> for TaskError {
    fn from(error: stream::TaskError) -> TaskError {
        let stream::TaskError { r#type, message, traceback, is_permanent } = error;
        TaskError { r#type, message, traceback, is_permanent }
    }
}

#[derive(Serialize, JsonSchema)]
struct Attempt {
    number: u32,
    worker: String,
    started: u64,
    ended: u64,
    #[serde(skip_serializing_if = "Option::is_none")]
    error: Option<TaskError>,
}

impl From<proto::Attempt> for Attempt {
    fn from(proto::Attempt { number, worker, started, ended, error }: proto::Attempt) -> Attempt {
        Attempt { number, worker, started, ended, error: error.map(TaskError::from) }
    }
}

#[derive(Serialize, JsonSchema)]
pub(crate) struct TaskList {
    /// The matching tasks, running ones first.
    pub tasks: Vec<Task>,
    /// The number of examined tasks in each state.
    pub states: BTreeMap<String, u64>,
    /// The partitions that contain any of these tasks.
    pub topics: Vec<String>,
    /// What could not be examined, and why.
    pub gaps: Vec<String>,
}

#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct ResultsRequest {
    #[schemars(length(min = 1, max = 1000))]
    pub offsets: Vec<u64>,
    /// By default the oldest subscription that has the task.
    pub subscription: Option<String>,
    /// If above 0, return only finished or blocked tasks, and wait this long, but at most 5 s, for one.
    pub wait_ms: Option<u64>,
}

#[derive(Serialize, JsonSchema)]
pub(crate) struct ResultsResponse {
    /// About 2 MiB of tasks at most. Request the missing offsets again.
    pub tasks: Vec<Task>,
    /// The offsets at which nothing has been published.
    pub unknown: Vec<u64>,
}

#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct CancelRequest {
    /// The root id of a tree. If it is a task id, that task is cancelled too.
    pub root: String,
    pub reason: Option<String>,
}

#[derive(Serialize, JsonSchema)]
pub(crate) struct CancelResponse {
    /// The number of deliveries that were revoked.
    pub interrupted: u32,
}

#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct ResumeRequest {
    /// The id of a parked task of this topic.
    #[schemars(extend("examples" = ["/default/jobs@0"]))]
    pub task: String,
    /// By default all subscriptions.
    pub subscription: Option<String>,
    /// At most 64 KiB, which the next delivery carries.
    pub answer: Option<Base64>,
}

#[derive(Serialize, JsonSchema)]
pub(crate) struct ResumeResponse {
    /// The subscriptions in which the task was resumed.
    pub subscriptions: Vec<String>,
}

#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct ScheduleRequest {
    pub name: String,
    /// If absent, the schedule is removed.
    pub schedule: Option<Schedule>,
}

/// Has exactly one of `cron` and `every`.
#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, expecting = "an object with `cron` or `every`")]
pub(crate) struct Schedule {
    /// Five fields, or six with seconds first.
    pub cron: Option<String>,
    /// A duration such as `5m`.
    pub every: Option<String>,
    /// The time zone of `cron`; UTC by default.
    pub timezone: Option<String>,
    pub message: Option<String>,
    pub key: Option<String>,
    pub attributes: Option<HashMap<String, String>>,
}

#[derive(Serialize, JsonSchema)]
pub(crate) struct ScheduleResponse {
    /// When the schedule next fires, in Unix milliseconds.
    pub next: u64,
}

#[derive(Serialize, JsonSchema)]
pub(crate) struct ScheduleList {
    pub schedules: Vec<ListedSchedule>,
}

#[derive(Serialize, JsonSchema)]
pub(crate) struct ListedSchedule {
    pub name: String,
    /// Describes when the schedule fires.
    pub when: String,
    /// When it next fires, in Unix milliseconds.
    pub next: u64,
}
