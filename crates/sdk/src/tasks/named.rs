//! Starts tasks under names, and finds the task that has a name.

use super::proto;
use super::result::TaskResult;
use super::steps::{signal_request, wire_message};
use crate::names::{qualified, unique_name};
use crate::{Client, Error, NewMessage};
use danube_core::Fault;
use danube_core::task::{TaskId, TaskRef};
use std::fmt;

/// An application's own name for a task. It is accepted wherever a task id is.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct TaskName {
    queue: String,
    text: String,
}

impl TaskName {
    /// Names a task of `queue`. Calls fail unless `text` has 1 to 256 bytes and no control
    /// characters.
    pub fn new(queue: &str, text: impl Into<String>) -> TaskName {
        TaskName { queue: qualified(queue).into_owned(), text: text.into() }
    }

    fn start_request(&self, message: NewMessage) -> proto::StartTaskRequest {
        proto::StartTaskRequest {
            topic: self.queue.clone(),
            task_name: self.text.clone(),
            message: Some(wire_message(message)),
            request_id: unique_name(),
            ..Default::default()
        }
    }
}

/// Formats the name as `/default/chat@name:order-42`.
impl fmt::Display for TaskName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}@name:{}", self.queue, self.text)
    }
}

/// The result of starting a task by name: the task that now has that name.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Started {
    /// The task's id, such as `/default/chat@17`.
    pub task: String,
    /// Whether this call has submitted the task, instead of finding an existing one.
    pub is_new: bool,
}

impl Client {
    /// Submits a task under `name`, unless an unfinished task has that name, or a finished one that
    /// is still retained.
    ///
    /// # Errors
    /// Fails like [`submit`](Self::submit), if `message` has a deduplication key, or if the broker
    /// is of a release without names.
    pub async fn submit_named(
        &self,
        name: &TaskName,
        message: NewMessage,
    ) -> Result<Started, Error> {
        self.start_task(name.start_request(message)).await
    }

    /// Like [`submit_named`](Self::submit_named), but replaces a finished task.
    pub async fn restart_named(
        &self,
        name: &TaskName,
        message: NewMessage,
    ) -> Result<Started, Error> {
        let request = proto::StartTaskRequest { restart: true, ..name.start_request(message) };
        self.start_task(request).await
    }

    /// [Signals](Self::signal) the unfinished task with the name `task`. If there is none, submits
    /// `start` as a new task with the signal in its step log. `start` is also submitted if the
    /// signalled task later succeeds without [consuming](crate::Step::take) the signal.
    pub async fn signal_with_start(
        &self,
        task: &TaskName,
        name: &str,
        value: TaskResult,
        id: Option<&str>,
        start: NewMessage,
    ) -> Result<Started, Error> {
        let signal = Some(signal_request(name, value, id));
        self.start_task(proto::StartTaskRequest { signal, ..task.start_request(start) }).await
    }

    /// Cancels the task that has `name`, like [`cancel_task_tree`](Self::cancel_task_tree).
    pub async fn cancel_named(&self, name: &TaskName, reason: Option<&str>) -> Result<u32, Error> {
        self.cancel_task_tree(&name.queue, &name.to_string(), reason).await
    }

    async fn start_task(&self, request: proto::StartTaskRequest) -> Result<Started, Error> {
        let queue = request.topic.clone();
        let started = self
            .call_with_retry(&queue, request, |mut tasks, request| async move {
                tasks.start_task(request).await
            })
            .await?;
        Ok(Started { task: started.task, is_new: started.is_new })
    }

    /// Parses an id, or returns the id of the task that has a name now. A denial names the
    /// `permission` that the call with the id needs.
    pub(super) async fn resolve(&self, task: String, permission: &str) -> Result<TaskId, Error> {
        let task = parse_task(&task)?;
        if let TaskRef::Id(id) = task {
            return Ok(id);
        }
        let request = proto::ResolveTaskRequest {
            task: task.to_string(),
            with_first_task: false,
            for_permission: permission.to_owned(),
        };
        let found = self
            .call_with_retry(task.topic().as_str(), request, |mut tasks, request| async move {
                tasks.resolve_task(request).await
            })
            .await?;
        found.task.parse().map_err(bad_id)
    }
}

pub(super) fn parse_task(text: &str) -> Result<TaskRef, Error> {
    // Only the queue is completed, because a name may have slashes.
    let task = match text.split_once('@') {
        Some((queue, rest)) => format!("{}@{rest}", qualified(queue)),
        None => qualified(text).into_owned(),
    };
    task.parse().map_err(bad_id)
}

fn bad_id(fault: Fault) -> Error {
    Error::refused(fault.kind, "task id", fault.message)
}
