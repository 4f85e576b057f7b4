//! The step log of a task: the entries that a worker records, reading them, and signals.

use super::named::parse_task;
use super::proto;
use super::result::TaskResult;
use crate::message::millis;
use crate::names::{qualified, unique_name};
use crate::task_error::TaskError;
use crate::{Client, Error, NewMessage};
use danube_core::TopicName;
use danube_core::delivery::task_log::SIGNAL_REASON;
use danube_wire::proto::stream;
use danube_wire::task_log::tag;
use std::fmt::Display;
use std::time::Duration;

/// An upper bound of what the encoding adds to a step or a message, in bytes.
const OVERHEAD: usize = 48;

/// How a task can end. Every finished task matches exactly one of `Done`, `Failed` and `Cancelled`.
/// See [`Step::defer`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum TaskEnd {
    /// The task was acknowledged.
    Done,
    /// The task was dead-lettered, dropped or lost, or has expired.
    Failed,
    /// The task was cancelled, purged, skipped by a seek, or replaced by a duplicate.
    Cancelled,
    /// The task has expired. This is a special case of `Failed`.
    Expired,
    /// The task's queue was purged. This is a special case of `Cancelled`.
    Purged,
}

impl TaskEnd {
    /// Covers every way in which a task can end.
    pub const ANY: [TaskEnd; 3] = [TaskEnd::Done, TaskEnd::Failed, TaskEnd::Cancelled];

    fn as_str(self) -> &'static str {
        match self {
            TaskEnd::Done => "done",
            TaskEnd::Failed => "failed",
            TaskEnd::Cancelled => "cancelled",
            TaskEnd::Expired => "expired",
            TaskEnd::Purged => "purged",
        }
    }
}

/// How the parent of a deferred task has ended, which made the broker publish the deferred task.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub struct ParentEnd<'a> {
    /// The id of the parent, the task that has deferred this one.
    pub task: &'a str,
    /// The parent task's final state, such as `done`, `dead_lettered` or `cancelled`.
    pub state: &'a str,
}

/// An entry for a task's step log. See [`Task::record`](crate::Task::record).
#[derive(Debug, Clone, PartialEq)]
pub struct Step(stream::Step);

impl Step {
    /// Creates a step that has produced `value`, of at most 1 MiB unless it
    /// [may be large](TaskResult::allow_large).
    pub fn new(name: impl Into<String>, value: TaskResult) -> Step {
        let stream::TaskResult { payload, content_type, allow_large } = value.into_proto();
        Step(stream::Step {
            name: name.into(),
            value: payload,
            content_type,
            allow_large,
            ..Default::default()
        })
    }

    /// Creates a step whose `children`, 1 to 1,000 of at most 1 MiB together, the broker publishes
    /// to `topic` once it is stored. The broker appends the outcome of each to the log.
    pub fn spawn(
        name: impl Into<String>,
        topic: &str,
        children: impl IntoIterator<Item = NewMessage>,
    ) -> Step {
        let messages = children.into_iter().map(wire_message).collect();
        let spawn =
            stream::Spawn { topic: qualified(topic).into_owned(), messages, ..Default::default() };
        Step(stream::Step { name: name.into(), spawn: Some(spawn), ..Default::default() })
    }

    /// Creates a step that defers `task`: the broker publishes it to `topic` once, when the
    /// recording task ends in one of the ways in `on`. With an empty `on`, that is never.
    ///
    /// Record this step before the effect that the deferred task undoes. The deferred task is
    /// outside the recording task's tree, and has a [`parent_end`](crate::Task::parent_end).
    pub fn defer(name: impl Into<String>, topic: &str, task: NewMessage, on: &[TaskEnd]) -> Step {
        let spawn = (!on.is_empty()).then(|| stream::Spawn {
            topic: qualified(topic).into_owned(),
            messages: vec![wire_message(task)],
            on: on.iter().map(|end| end.as_str().to_owned()).collect(),
            is_successor: false,
        });
        Step(stream::Step { name: name.into(), spawn, ..Default::default() }).tag("defer")
    }

    /// Creates the step that continues a task as `next`, with an empty log. Record it
    /// [with the ack](crate::Task::record_with_ack), and set no result.
    ///
    /// The new task inherits this task's name, keys, priority, deferred tasks and unconsumed
    /// signals.
    pub fn continue_with(next: NewMessage) -> Step {
        let messages = vec![wire_message(next)];
        let spawn = Some(stream::Spawn { messages, is_successor: true, ..Default::default() });
        Step(stream::Step { name: tag::CONTINUE.into(), spawn, ..Default::default() })
            .tag(tag::CONTINUE)
    }

    /// Marks the step as a failure. A retry of the task keeps only the steps before the first one.
    #[must_use]
    pub fn failure(self) -> Step {
        Step(stream::Step { is_failure: true, ..self.0 })
    }

    /// Labels the step with what it records, such as `sleep`, in at most 32 bytes.
    #[must_use]
    pub fn tag(self, tag: impl Into<String>) -> Step {
        Step(stream::Step { tag: tag.into(), ..self.0 })
    }

    /// Sets how long the step has run, for the task's timeline.
    #[must_use]
    pub fn ran(self, time: Duration) -> Step {
        Step(stream::Step { ran_ms: millis(time), ..self.0 })
    }

    pub(super) fn is_large(&self) -> bool {
        self.0.allow_large
    }

    /// Returns an upper bound of the encoded size.
    pub(super) fn size(&self) -> usize {
        let step = &self.0;
        let children = step.spawn.iter().flat_map(|spawn| &spawn.messages).map(|message| {
            let attributes = message.attributes.iter();
            let attributes = attributes.map(|(name, value)| name.len() + value.len() + 8);
            let key = message.routing_key.as_ref().map_or(0, String::len);
            OVERHEAD + message.payload.len() + key + attributes.sum::<usize>()
        });
        let topic = step.spawn.as_ref().map_or(0, |spawn| {
            spawn.topic.len() + spawn.on.iter().map(|end| end.len() + 2).sum::<usize>()
        });
        let names = step.name.len() + step.tag.len() + step.content_type.len() + topic;
        OVERHEAD + names + step.value.len() + children.sum::<usize>()
    }

    pub(super) fn into_proto(mut self, index: u32, partition: &str) -> stream::Step {
        if let Some(spawn) = self.0.spawn.as_mut().filter(|spawn| spawn.is_successor)
            && let Ok(partition) = TopicName::parse(partition)
        {
            spawn.topic = partition.base().to_string();
        }
        stream::Step { index, ..self.0 }
    }
}

pub(super) fn wire_message(mut message: NewMessage) -> stream::Message {
    message.join_current_trace();
    let publish_time = message.to_wire().publish_time.0;
    let (payload, routing_key, attributes) = message.into_parts();
    let attributes = attributes.into_iter().collect();
    stream::Message { payload, publish_time, routing_key, attributes, ..Default::default() }
}

/// The step log of a task.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
#[non_exhaustive]
pub struct StepLog {
    /// All entries, oldest first.
    pub entries: Vec<StepEntry>,
    /// The time at which the log was read, by the broker's clock, which also timestamps the entries
    /// and resumes parked tasks.
    pub now_ms: u64,
}

impl StepLog {
    /// Returns the index for the next [`Step`] that a worker records.
    pub fn next_index(&self) -> u32 {
        self.entries.iter().filter(|entry| entry.kind == "step" || entry.kind == "spawn").count()
            as u32
    }

    /// Returns the number of entries, for [`Park::for_steps`](crate::Park::for_steps).
    pub fn seen(&self) -> u32 {
        self.entries.len() as u32
    }

    /// Returns the entries of one kind and name.
    pub fn named<'a>(
        &'a self,
        kind: &'a str,
        name: &'a str,
    ) -> impl Iterator<Item = &'a StepEntry> {
        self.entries.iter().filter(move |entry| entry.kind == kind && entry.name == name)
    }
}

/// An entry of a [`StepLog`]. A field that its kind does not have is empty or 0.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct StepEntry {
    /// From a worker: `step` or `spawn`. From a client: `signal`. From the broker: `spawned`, when
    /// it has published the children of a spawn, and one `outcome` for each of them.
    pub kind: String,
    /// The entry's name. A `spawned` or an `outcome` entry has the name of the step that spawned
    /// the children.
    pub name: String,
    /// The index of a `step` or `spawn` entry. A `spawned` or `outcome` entry has the index of its
    /// `spawn`.
    pub index: u32,
    /// The time, in milliseconds since the Unix epoch.
    pub at_ms: u64,
    /// The value of a step or a signal, or the result of a child.
    pub value: TaskResult,
    /// Whether the entry is a [failure](Step::failure), or the outcome of a child that is not
    /// `done`.
    pub is_failure: bool,
    /// The label of what the step records, such as `sleep`. See [`Step::tag`].
    pub tag: String,
    /// How long the step has run, in milliseconds. See [`Step::ran`].
    pub ran_ms: u64,
    /// The id of a signal. Ignore a signal with the name and the id of an earlier one.
    pub id: String,
    /// Who has sent a signal.
    pub principal: String,
    /// The number of children of a spawn.
    pub count: u32,
    /// For a step that [defers](Step::defer) a task, the outcomes of the recording task on which
    /// the deferred task is published.
    pub on: Vec<String>,
    /// For a `spawned` entry, the ids of the child tasks, in order. The id is empty for a child
    /// that the broker has refused.
    pub children: Vec<String>,
    /// For an `outcome`, the child's position among the children that were spawned together, from
    /// 0.
    pub child: u32,
    /// For an `outcome`, the id of the child task.
    pub task: String,
    /// For an `outcome`, the child's final state, or `refused`.
    pub state: String,
    /// For an `outcome`, why the child has not succeeded.
    pub error: Option<TaskError>,
}

impl StepEntry {
    fn from_proto(entry: proto::StepEntry) -> StepEntry {
        let value = TaskResult::new(entry.value, entry.content_type);
        StepEntry {
            kind: entry.kind,
            name: entry.name,
            index: entry.index,
            at_ms: entry.at,
            value,
            is_failure: entry.is_failure,
            tag: entry.tag,
            ran_ms: entry.ran_ms,
            id: entry.id,
            principal: entry.principal,
            count: entry.count,
            on: entry.on,
            children: entry.children,
            child: entry.child,
            task: entry.task,
            state: entry.state,
            error: entry.error.map(TaskError::from_proto),
        }
    }
}

impl Client {
    /// Reads the step log of a task. Needs the permission `Consume` or `ReadPayload`.
    ///
    /// # Errors
    /// Returns [`Error::ResultExpired`] if the log is no longer kept, or fails if there is no such
    /// task.
    pub async fn steps(&self, task: impl Display) -> Result<StepLog, Error> {
        self.read_steps(task.to_string(), "").await
    }

    pub(super) async fn read_steps(
        &self,
        task: String,
        subscription: &str,
    ) -> Result<StepLog, Error> {
        let id = self.resolve(task, "Consume").await?;
        let mut log = StepLog::default();
        loop {
            let request = proto::ReadStepsRequest {
                task: id.to_string(),
                subscription: subscription.to_owned(),
                after: log.seen(),
                ..Default::default()
            };
            let page = self
                .call_with_retry(id.topic.as_str(), request, |mut tasks, request| async move {
                    tasks.read_steps(request).await
                })
                .await?;
            if page.is_expired {
                return Err(Error::ResultExpired { task: id.to_string() });
            }
            let is_last = page.entries.last().is_none_or(|last| last.position >= page.len);
            log.now_ms = page.now;
            log.entries.extend(page.entries.into_iter().map(StepEntry::from_proto));
            if is_last {
                return Ok(log);
            }
        }
    }

    /// Appends a signal to the step log of a task, and ends its [wait](crate::Park::for_steps).
    /// Handlers ignore a signal with the name and the `id` of an earlier one. Without an id, the
    /// signal gets a random one, so that a resend by this call is harmless.
    ///
    /// # Errors
    /// Fails if the task has ended, or its log has no room for signals.
    pub async fn signal(
        &self,
        task: impl Display,
        name: &str,
        value: TaskResult,
        id: Option<&str>,
    ) -> Result<(), Error> {
        let task = parse_task(&task.to_string())?;
        let request =
            proto::SignalTaskRequest { task: task.to_string(), ..signal_request(name, value, id) };
        self.call_with_retry(task.topic().as_str(), request, |mut tasks, request| async move {
            tasks.signal_task(request).await
        })
        .await
        .map(drop)
    }
}

/// Builds a signal request that does not name its target task yet.
pub(super) fn signal_request(
    name: &str,
    value: TaskResult,
    id: Option<&str>,
) -> proto::SignalTaskRequest {
    let stream::TaskResult { payload, content_type, allow_large } = value.into_proto();
    proto::SignalTaskRequest {
        name: name.to_owned(),
        value: payload,
        content_type,
        allow_large,
        id: id.map_or_else(unique_name, str::to_owned),
        ..Default::default()
    }
}

/// Returns the reason text for a task that is parked to wait for the signals `names`. The broker
/// reads the names as JSON, so those that do not fit are left out whole, and counted.
pub(super) fn signals_reason(names: &[&str]) -> String {
    /// Leaves space for the count of omitted names within the 1,024 bytes of a reason that the
    /// broker keeps.
    const NAMES_END: usize = 1_000;
    let mut text = SIGNAL_REASON.to_owned();
    let mut separator = "";
    let mut omitted = 0;
    for name in names {
        let longer = format!("{text}{separator}{}", serde_json::Value::from(*name));
        if longer.len() <= NAMES_END {
            text = longer;
            separator = " or ";
        } else {
            omitted += 1;
        }
    }
    if omitted == 0 { text } else { format!("{text}{separator}{omitted} more") }
}
