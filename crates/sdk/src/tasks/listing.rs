//! Lists tasks in pages.

use super::named::parse_task;
use super::{TaskInfo, proto};
use crate::names::qualified;
use crate::{Client, Error, FaultKind};
use danube_core::task::TaskRef;

/// Selects the tasks of [`Client::task_page`].
#[derive(Debug, Clone, PartialEq, Eq)]
#[must_use]
pub struct TaskFilter(proto::ListTasksRequest);

impl TaskFilter {
    /// Selects the unfinished tasks of a topic or a pattern.
    pub fn new(topic: &str) -> TaskFilter {
        TaskFilter(proto::ListTasksRequest { topic: qualified(topic).into(), ..Default::default() })
    }

    /// Selects the tasks in a [state](TaskInfo::state). Also accepts `failed`, and `held` for tasks
    /// on hold after a change to their workflow code.
    pub fn state(mut self, state: impl Into<String>) -> TaskFilter {
        self.0.state = state.into();
        self
    }

    /// Selects the tasks with this fairness, routing or deduplication key, also finished ones.
    pub fn key(mut self, key: impl Into<String>) -> TaskFilter {
        self.0.key = key.into();
        self
    }

    /// Selects the tasks that have this [name](crate::TaskName) now, also finished ones.
    pub fn task_name(mut self, name: impl Into<String>) -> TaskFilter {
        self.0.task_name = name.into();
        self
    }

    /// Selects the tasks of a tree, also finished ones. A task id must be given in full, and
    /// `jobs@name:order-42` means the task with that name.
    pub fn root(mut self, root: impl Into<String>) -> TaskFilter {
        self.0.root = root.into();
        self
    }

    /// Selects the tasks that wait for the signal with this name.
    pub fn signal(mut self, name: impl Into<String>) -> TaskFilter {
        self.0.signal = name.into();
        self
    }

    /// Selects the tasks that wait for any signal or answer.
    pub fn needs_input(mut self) -> TaskFilter {
        self.0.needs_input = true;
        self
    }

    /// Sets the most tasks in a page. The default is 100, and the broker returns at most 1,000.
    pub fn limit(mut self, limit: u32) -> TaskFilter {
        self.0.limit = limit;
        self
    }
}

/// A part of a listing. Returned by [`Client::task_page`].
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct TaskPage {
    /// The tasks, without their results, attempts and events. Only the last page can be empty.
    pub tasks: Vec<TaskInfo>,
    /// The cursor of the next page, or `None` after the last.
    pub next_cursor: Option<String>,
}

impl Client {
    /// Returns the first page of a listing, or the one at the previous page's `next_cursor`.
    ///
    /// # Errors
    /// Fails without the permission `ReadPayload`, if a partition is unavailable for the call
    /// timeout, or if the broker cannot tell whether a task matches.
    pub async fn task_page(
        &self,
        filter: &TaskFilter,
        cursor: Option<&str>,
    ) -> Result<TaskPage, Error> {
        let topic = &filter.0.topic;
        let mut cursor = cursor.filter(|cursor| !cursor.is_empty()).unwrap_or("start").to_owned();
        let mut filter = filter.0.clone();
        if let Ok(TaskRef::Name(_)) = parse_task(&filter.root) {
            filter.root = self.resolve(filter.root, "ReadPayload").await?.to_string();
        }
        loop {
            let request = proto::ListTasksRequest { cursor, ..filter.clone() };
            let found = self
                .call_with_retry(topic, request, |mut tasks, request| async move {
                    tasks.list_tasks(request).await
                })
                .await?;
            if !found.gaps.is_empty() {
                let why = format!("it is incomplete: {}", found.gaps.join("; "));
                return Err(Error::refused(FaultKind::Precondition, "task listing", why));
            }
            cursor = found.next_cursor;
            // The broker bounds the work of a page, so it may return an empty one before the end.
            if !found.tasks.is_empty() || cursor.is_empty() {
                let tasks = found.tasks.into_iter().map(TaskInfo::from_proto).collect();
                let next_cursor = Some(cursor).filter(|cursor| !cursor.is_empty());
                return Ok(TaskPage { tasks, next_cursor });
            }
        }
    }
}
