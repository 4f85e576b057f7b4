//! The JSON bodies of the HTTP routes `:signal` and `:steps`. The field names are those of
//! `task.proto`.

use super::settle::NewResult;
use super::tasks::{TaskError, TaskResult};
use danube_core::Fault;
use danube_wire::proto::task as proto;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct SignalRequest {
    /// The signal's name, of 1 to 256 bytes.
    #[schemars(length(min = 1, max = 256))]
    pub name: String,
    pub value: Option<NewResult>,
    /// At most 256 bytes. The libraries ignore a signal with the name and the id of an earlier one.
    pub id: Option<String>,
    /// The subscription in which to signal the task; by default all subscriptions.
    pub subscription: Option<String>,
    /// The task's `wait_id` as the sender has seen it. The signal is refused if that wait is over,
    /// or is for another signal.
    pub wait_id: Option<String>,
}

#[derive(Serialize, JsonSchema)]
pub(crate) struct SignalResponse {
    /// Present if the signal answers a question that is not open, and so was not stored.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub is_dropped: Option<bool>,
}

impl SignalRequest {
    /// Converts the signal to an RPC request with an empty `task` field. `place` is the location of
    /// the signal's value in the request, for error messages.
    pub(crate) fn parse(self, place: &str) -> Result<proto::SignalTaskRequest, Fault> {
        let SignalRequest { name, value, id, subscription, wait_id } = self;
        let value = value.map(|value| value.parse(place)).transpose()?.unwrap_or_default();
        Ok(proto::SignalTaskRequest {
            task: String::new(),
            subscription: subscription.unwrap_or_default(),
            name,
            value: value.payload,
            content_type: value.content_type,
            allow_large: value.allow_large,
            id: id.unwrap_or_default(),
            wait_id: wait_id.unwrap_or_default(),
        })
    }
}

/// A page of a task's step log.
#[derive(Serialize, JsonSchema)]
pub(crate) struct StepsResponse {
    /// Consecutive entries, of about 2 MiB at most. Ask again until their position reaches `len`.
    entries: Vec<StepEntry>,
    /// The number of entries in the log.
    len: u32,
    /// The time of the clock that stamps the entries and ends parks, in Unix milliseconds.
    now: u64,
    /// Whether the task has finished, and its entries are no longer kept.
    is_expired: bool,
}

impl From<proto::ReadStepsResponse> for StepsResponse {
    fn from(page: proto::ReadStepsResponse) -> StepsResponse {
        StepsResponse {
            entries: page.entries.into_iter().map(StepEntry::from).collect(),
            len: page.len,
            now: page.now,
            is_expired: page.is_expired,
        }
    }
}

/// An entry of a task's step log. It has only the fields of its kind.
#[derive(Serialize, JsonSchema)]
pub(crate) struct StepEntry {
    /// The entry's number in the log, from 1.
    position: u32,
    /// From a worker: `step` or `spawn`. From a client: `signal`. From the broker: `spawned`, when
    /// it has published the children of a `spawn`, and one `outcome` for each of them.
    kind: String,
    at: u64,
    /// A `spawned` or an `outcome` has the `index` and the `name` of its `spawn`. A signal has no
    /// index.
    #[serde(skip_serializing_if = "Option::is_none")]
    index: Option<u32>,
    name: String,
    /// The value of a `step` or a `signal`, or the result of an `outcome`.
    #[serde(skip_serializing_if = "Option::is_none")]
    value: Option<TaskResult>,
    /// The length of the value, if `value_bytes_max` has cut it.
    #[serde(skip_serializing_if = "Option::is_none")]
    cut_from: Option<u32>,
    /// An `outcome` is a failure unless its `state` is `done`.
    is_failure: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    tag: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    ran_ms: Option<u64>,
    /// As it was recorded. Absent if it is empty.
    #[serde(skip_serializing_if = "Option::is_none")]
    fingerprint: Option<String>,
    /// As it was recorded. Absent if it is false.
    #[serde(skip_serializing_if = "Option::is_none")]
    is_workflow: Option<bool>,
    /// As it was recorded. Absent if it is false.
    #[serde(skip_serializing_if = "Option::is_none")]
    is_inserted: Option<bool>,
    /// The attempt that has recorded a `step` or a `spawn`.
    #[serde(skip_serializing_if = "Option::is_none")]
    attempt: Option<u32>,
    /// The id of a `signal`.
    #[serde(skip_serializing_if = "Option::is_none")]
    id: Option<String>,
    /// Who has sent a `signal`.
    #[serde(skip_serializing_if = "Option::is_none")]
    principal: Option<String>,
    /// The topic of a `spawn`, or of a `step` that defers tasks.
    #[serde(skip_serializing_if = "Option::is_none")]
    topic: Option<String>,
    /// The number of children of a `spawn`, or of deferred tasks.
    #[serde(skip_serializing_if = "Option::is_none")]
    count: Option<u32>,
    /// The ends of the task at which the tasks that this `step` defers are published.
    #[serde(skip_serializing_if = "Option::is_none")]
    on: Option<Vec<String>>,
    /// The names of the earlier entries whose deferred tasks this `step` withdraws.
    #[serde(skip_serializing_if = "Option::is_none")]
    withdraws: Option<Vec<String>>,
    /// The ids of the children in a `spawned`, in order. That of a refused child is empty.
    #[serde(skip_serializing_if = "Option::is_none")]
    children: Option<Vec<String>>,
    /// For an `outcome`, the child's number in its `spawn`, from 0.
    #[serde(skip_serializing_if = "Option::is_none")]
    child: Option<u32>,
    /// For an `outcome`, the child's id. For the tag `origin`, that of the task's predecessor.
    #[serde(skip_serializing_if = "Option::is_none")]
    task: Option<String>,
    /// For an `outcome`, the child's finished state, or `refused`.
    #[serde(skip_serializing_if = "Option::is_none")]
    state: Option<String>,
    /// For an `outcome`, why the child has not succeeded.
    #[serde(skip_serializing_if = "Option::is_none")]
    error: Option<TaskError>,
}

impl From<proto::StepEntry> for StepEntry {
    fn from(entry: proto::StepEntry) -> StepEntry {
        let is_spawn = entry.kind == "spawn";
        let is_spawned = entry.kind == "spawned";
        let is_signal = entry.kind == "signal";
        let is_outcome = entry.kind == "outcome";
        let is_recorded = is_spawn || entry.kind == "step";
        let defers = !entry.on.is_empty();
        let has_value = !is_spawn && !is_spawned;
        StepEntry {
            position: entry.position,
            kind: entry.kind,
            at: entry.at,
            index: (!is_signal).then_some(entry.index),
            name: entry.name,
            value: has_value.then(|| TaskResult::new(entry.value, entry.content_type)),
            cut_from: Some(entry.cut_from).filter(|len| *len > 0),
            is_failure: entry.is_failure,
            tag: (is_recorded || !entry.tag.is_empty()).then_some(entry.tag),
            ran_ms: is_recorded.then_some(entry.ran_ms),
            fingerprint: Some(entry.fingerprint).filter(|text| !text.is_empty()),
            is_workflow: entry.is_workflow.then_some(true),
            is_inserted: entry.is_inserted.then_some(true),
            attempt: is_recorded.then_some(entry.attempt),
            id: is_signal.then_some(entry.id),
            principal: is_signal.then_some(entry.principal),
            topic: (is_spawn || defers).then_some(entry.topic),
            count: (is_spawn || defers).then_some(entry.count),
            on: defers.then_some(entry.on),
            withdraws: Some(entry.withdraws).filter(|names| !names.is_empty()),
            children: is_spawned.then_some(entry.children),
            child: is_outcome.then_some(entry.child),
            task: (is_outcome || !entry.task.is_empty()).then_some(entry.task),
            state: is_outcome.then_some(entry.state),
            error: entry.error.map(TaskError::from),
        }
    }
}
