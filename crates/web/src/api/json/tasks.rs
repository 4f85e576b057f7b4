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
    /// The subscription that this task state belongs to. Empty if the topic has no subscription.
    subscription: String,
    /// The task's state. An unfinished task is `running`, `parked`, `blocked`, `retrying`,
    /// `waiting` or `delayed`. A finished task is `dead_lettered`, `dropped`, `discarded`,
    /// `cancelled`, `duplicate` or `done`.
    state: String,
    /// What the task is waiting for, or why it ended.
    detail: String,
    worker: String,
    /// The time at which the task entered its current state, in Unix milliseconds; 0 if unset.
    since: u64,
    /// The time at which the task's current state is due to end, such as its lease deadline, in
    /// Unix milliseconds; 0 if unset.
    until: u64,
    attempts: u32,
    /// The status text that a worker last reported for the task.
    status: String,
    /// The time at which a worker last reported the task's status, in Unix milliseconds; 0 if
    /// unset.
    reported: u64,
    checkpoint_bytes: u32,
    root: String,
    parent: String,
    /// The task's fairness key, which groups tasks for fair scheduling, or else its routing key.
    key: String,
    /// The task's routing key, if it differs from `key`.
    routing_key: String,
    dedup_key: String,
    priority: String,
    published: u64,
    /// How long the task has waited for a worker or a retry. Absent if it was not recorded.
    #[serde(skip_serializing_if = "Option::is_none")]
    waited_ms: Option<u64>,
    /// How long the task has run, in all attempts. Absent if it was not recorded.
    #[serde(skip_serializing_if = "Option::is_none")]
    ran_ms: Option<u64>,
    /// Whether the task has finished and the broker no longer keeps its result or error.
    is_expired: bool,
    /// Whether the task was dead-lettered and then replayed from the dead-letter queue.
    is_retried: bool,
    /// The id of the task that continues this one after a retry. In a result, it names the last
    /// retry, whose state and result are returned.
    retried_as: String,
    /// The id of the failed task that this one continues.
    retry_of: String,
    /// For a deferred task, the id of its parent.
    #[serde(skip_serializing_if = "Option::is_none")]
    deferred_by: Option<String>,
    /// For a deferred task, the state in which its parent has ended.
    #[serde(skip_serializing_if = "Option::is_none")]
    parent_end: Option<String>,
    /// The id of the task that runs instead of this `duplicate`.
    #[serde(skip_serializing_if = "Option::is_none")]
    duplicate_of: Option<String>,
    /// The error of the task's last failed attempt, or why it ended without one. Absent if the task
    /// has succeeded.
    #[serde(skip_serializing_if = "Option::is_none")]
    error: Option<TaskError>,
    #[serde(skip_serializing_if = "Option::is_none")]
    result: Option<TaskResult>,
    /// The task's last 32 delivery attempts that have ended, oldest first.
    history: Vec<Attempt>,
    /// What has happened to the task besides its attempts, oldest first.
    events: Vec<TaskEvent>,
    /// Whether the task is parked with a yes-or-no question.
    yes_or_no: bool,
    /// The number of entries in the task's step log. Absent if it has none.
    #[serde(skip_serializing_if = "Option::is_none")]
    steps: Option<u32>,
    /// The number of records in the task's output. Absent if it has none.
    #[serde(skip_serializing_if = "Option::is_none")]
    output_records: Option<u32>,
    /// What a task that is parked on its step log waits for: `signal`, `children`, `time` or
    /// `code`.
    #[serde(skip_serializing_if = "Option::is_none")]
    awaits: Option<String>,
    /// The names of the signals that the task waits for.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    signals: Vec<String>,
    /// Whether it also waits for signals that its worker has not named.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    has_unnamed_signals: bool,
    /// The open yes-or-no questions of a parked workflow.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    questions: Vec<Question>,
    /// Identifies the present wait of a parked task, for `:resume` and `:signal`.
    #[serde(skip_serializing_if = "Option::is_none")]
    wait_id: Option<String>,
    /// Since when the task is held, because its replay has left the recorded path.
    #[serde(skip_serializing_if = "Option::is_none")]
    held_since: Option<u64>,
    /// The name under which the task was started.
    #[serde(skip_serializing_if = "Option::is_none")]
    task_name: Option<String>,
    /// The id of the task's successor. In a result, it names the last one, whose state and result
    /// are returned.
    #[serde(skip_serializing_if = "Option::is_none")]
    continued_as: Option<String>,
    /// For a successor, the id of the first task of its chain.
    #[serde(skip_serializing_if = "Option::is_none")]
    first_task: Option<String>,
    /// For a finished task, how many signals of each name it has neither taken nor passed on. Names
    /// after the 20th count under the empty name.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    untaken_signals: BTreeMap<String, u32>,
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
            routing_key: task.routing_key,
            dedup_key: task.dedup_key,
            priority: task.priority,
            published: task.published,
            waited_ms: task.waited_ms,
            ran_ms: task.ran_ms,
            is_expired: task.is_expired,
            is_retried: task.is_retried,
            retried_as: task.retried_as,
            retry_of: task.retry_of,
            deferred_by: Some(task.deferred_by).filter(|id| !id.is_empty()),
            parent_end: Some(task.parent_end).filter(|state| !state.is_empty()),
            duplicate_of: Some(task.duplicate_of).filter(|id| !id.is_empty()),
            error: task.error.map(TaskError::from),
            result: task.result.map(|result| TaskResult::new(result.payload, result.content_type)),
            history: task.history.into_iter().map(Attempt::from).collect(),
            events: task.events.into_iter().map(TaskEvent::from).collect(),
            yes_or_no: task.yes_or_no,
            steps: Some(task.steps).filter(|len| *len > 0),
            output_records: Some(task.output_records).filter(|len| *len > 0),
            awaits: Some(task.awaits).filter(|awaits| !awaits.is_empty()),
            signals: task.signals,
            has_unnamed_signals: task.has_unnamed_signals,
            questions: task.questions.into_iter().map(Question::from).collect(),
            wait_id: Some(task.wait_id).filter(|id| !id.is_empty()),
            held_since: Some(task.held_since).filter(|at| *at > 0),
            task_name: Some(task.task_name).filter(|name| !name.is_empty()),
            continued_as: Some(task.continued_as).filter(|id| !id.is_empty()),
            first_task: Some(task.first_task).filter(|id| !id.is_empty()),
            untaken_signals: task.untaken_signals,
        }
    }
}

/// A question that a workflow has asked.
#[derive(Serialize, JsonSchema)]
struct Question {
    /// The name of the signal that answers this question, and no other.
    signal: String,
    /// Ends with `…` if it was shortened. Empty if the task's other questions left no room for it.
    text: String,
}

impl From<proto::Question> for Question {
    fn from(proto::Question { signal, text }: proto::Question) -> Question {
        Question { signal, text }
    }
}

#[derive(Serialize, JsonSchema)]
pub(super) struct TaskResult {
    #[serde(flatten)]
    payload: Payload,
    content_type: String,
}

impl TaskResult {
    pub(super) fn new(payload: Vec<u8>, content_type: String) -> TaskResult {
        TaskResult { payload: Payload::of(payload), content_type }
    }
}

#[derive(Serialize, JsonSchema)]
pub(super) struct TaskError {
    /// The error type that the worker reported. Empty if no worker reported one, as after a
    /// timeout.
    r#type: String,
    message: String,
    traceback: String,
    is_permanent: bool,
    /// The name of the step that has raised the error, if any.
    #[serde(skip_serializing_if = "Option::is_none")]
    step: Option<String>,
}

impl From<stream::TaskError> for TaskError {
    fn from(error: stream::TaskError) -> TaskError {
        let stream::TaskError { r#type, message, traceback, is_permanent, step } = error;
        let step = Some(step).filter(|name| !name.is_empty());
        TaskError { r#type, message, traceback, is_permanent, step }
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

/// Something that has happened to a task and is not an attempt.
#[derive(Serialize, JsonSchema)]
struct TaskEvent {
    /// `parked`, `answered`, `timed_out`, `cancelled`, `unblocked` or `retried`. More kinds may be
    /// added.
    kind: String,
    at: u64,
    /// Who did it. Empty for a timeout, and if it was not recorded.
    principal: String,
    /// The question, the answer or default answer, the reason of a cancellation, the failure that
    /// had blocked the task, or the id of its retry. An answer is shortened, and is empty unless
    /// the caller has `ReadPayload`.
    detail: String,
    /// The worker whose run a park has ended.
    worker: String,
    /// When that run began; 0 if the task was not running.
    started: u64,
}

impl From<proto::Event> for TaskEvent {
    fn from(event: proto::Event) -> TaskEvent {
        let proto::Event { kind, at, principal, detail, worker, started } = event;
        TaskEvent { kind, at, principal, detail, worker, started }
    }
}

#[derive(Serialize, JsonSchema)]
pub(crate) struct TaskList {
    /// The tasks that match the query. Without a cursor, running ones come first.
    pub tasks: Vec<Task>,
    /// The number of tasks in each state, among those that the broker examined for this listing.
    pub states: BTreeMap<String, u64>,
    /// The number of tasks in the requested state, listed or not. Only for `failed` and for
    /// finished states, and without `task`, `root` and `key`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub total: Option<u64>,
    /// The topic partitions that contain any of the listed tasks.
    pub topics: Vec<String>,
    /// Descriptions of what the broker could not examine for this task listing, and why.
    pub gaps: Vec<String>,
    /// Whether more tasks may match, because a limit was reached or there is a gap.
    pub is_truncated: bool,
    /// With `cursor`: that of the next page, even after an empty one. Absent after the last.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub next_cursor: Option<String>,
}

#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct ResultsRequest {
    #[schemars(length(min = 1, max = 1000))]
    pub offsets: Vec<u64>,
    /// The subscription in which to look up the tasks; by default the one that runs each.
    pub subscription: Option<String>,
    /// How long to wait for a requested task to be finished or blocked, in milliseconds, capped at
    /// 5,000. If above 0, the response has only finished or blocked tasks.
    pub wait_ms: Option<u64>,
    /// Has no effect: states are always exact.
    #[expect(dead_code, reason = "a request with an unknown field is refused")]
    pub exact_states: Option<bool>,
}

#[derive(Serialize, JsonSchema)]
pub(crate) struct ResultsResponse {
    /// The requested tasks, up to about 2 MiB in all. Request the offsets of any missing tasks
    /// again.
    pub tasks: Vec<Task>,
    /// The requested offsets at which no message has been published.
    pub unknown: Vec<u64>,
}

#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct CancelRequest {
    /// The root id that the tasks to cancel share. If it is the id of a task of this topic, that
    /// task is cancelled too, and so are its descendants where the caller may consume.
    pub root: Option<String>,
    /// Instead of `root`: the name of a task of this topic.
    pub task_name: Option<String>,
    pub reason: Option<String>,
}

#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct CancelTaskRequest {
    pub reason: Option<String>,
}

#[derive(Serialize, JsonSchema)]
pub(crate) struct CancelResponse {
    /// The number of in-flight deliveries that the cancellation revoked from consumers.
    pub interrupted: u32,
}

#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct ResumeRequest {
    /// The parked task: its id, or `QUEUE@name:TEXT`. It must belong to the topic in the URL.
    #[schemars(extend("examples" = ["/default/jobs@0"]))]
    pub task: String,
    /// The subscription in which to resume the task; by default all subscriptions.
    pub subscription: Option<String>,
    /// The data to resume the task with, in base64, of at most 64 KiB when decoded. The next
    /// delivery of the task includes it.
    pub answer: Option<Base64>,
    /// The answer to a yes-or-no question, in place of `answer`.
    pub approved: Option<bool>,
    /// The task's `wait_id` as the sender has seen it. The answer is refused if that wait is over.
    pub wait_id: Option<String>,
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
    /// The schedule to store under `name`. If absent, the schedule of that name is removed.
    pub schedule: Option<Schedule>,
}

/// A schedule on which the broker publishes a message to the topic. It must have exactly one of
/// `cron` and `every`.
#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, expecting = "an object with `cron` or `every`")]
pub(crate) struct Schedule {
    /// A cron expression for when to publish: five fields, or six with seconds first.
    pub cron: Option<String>,
    /// The interval between scheduled messages, as a duration such as `5m`.
    pub every: Option<String>,
    /// The time zone of the `cron` expression, such as `Europe/Vienna`; UTC by default.
    pub timezone: Option<String>,
    pub message: Option<String>,
    pub key: Option<String>,
    pub attributes: Option<HashMap<String, String>>,
}

#[derive(Serialize, JsonSchema)]
pub(crate) struct ScheduleResponse {
    /// The time at which the schedule next fires, in Unix milliseconds; 0 if it was removed.
    pub next: u64,
}

#[derive(Serialize, JsonSchema)]
pub(crate) struct ScheduleList {
    pub schedules: Vec<ListedSchedule>,
}

#[derive(Serialize, JsonSchema)]
pub(crate) struct ListedSchedule {
    pub name: String,
    /// The schedule's cron expression or interval, as human-readable text.
    pub when: String,
    /// The time at which the schedule next fires, in Unix milliseconds; 0 if it is suspended.
    pub next: u64,
    /// Why the schedule is suspended, if it is.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub suspension: Option<String>,
}
