//! Operations on tasks and schedules: one file per verb.

mod accept;
mod cancel;
mod chain;
mod depth;
mod events;
mod export;
mod get;
mod history;
mod list;
mod output;
mod park;
mod result;
mod resume;
mod retry;
mod schedule;
mod schedules;
mod signal;
mod skip;
mod step;
mod steps;
mod submit;
mod target;
mod timing;
mod traceback;
mod tree;
mod unschedule;
mod wait;

pub use accept::Accept;
pub use cancel::Cancel;
pub use chain::untaken_warning;
pub use danube_core::delivery::FAILING_LEN_MAX;
pub use danube_core::task::{
    REFUSED_CHILD, SpanKind, StateFilter, TaskId, TaskRef, TaskState, result_error_type,
};
pub use depth::GetDepth;
pub use export::Export;
pub use get::Get;
pub use list::List;
pub use output::{GetOutput, TaskOutput, Transcript};
pub use park::Park;
pub use result::GetResult;
pub use resume::Resume;
pub use retry::Retry;
pub use schedule::Schedule;
pub use schedules::Schedules;
pub use signal::Signal;
pub use skip::{DeadLetter, Skip};
pub use step::GetStep;
pub use submit::Submit;
pub use traceback::user_frames;
pub use tree::Tree;
pub use unschedule::Unschedule;
pub use wait::needs_input;

use crate::admin_client::AdminClient;
use crate::args::{topic_name, topic_pattern};
use crate::channel::{self, call};
use crate::error::OpError;
use crate::holds::HoldReason;
use crate::operation::Output;
use crate::view::{Table, duration, one_line, time};
use chain::ChainLink;
use danube_wire::proto::task::{self as wire, ListTasksRequest, ListTasksResponse};
use history::{TaskError, at, text};
use schemars::JsonSchema;
use serde::Serialize;
use std::collections::{BTreeMap, BTreeSet};
use target::{TaskArg, resolve_named_root, resolve_root};
use timing::Span;
use wait::Wait;

/// The topics in which to search for tasks.
#[derive(Debug, clap::Args)]
struct TopicScopeArg {
    /// Topic, or a pattern such as /agents/** [default: all task queues]
    #[arg(short, long, value_name = "TOPIC")]
    topic: Option<String>,
}

impl TopicScopeArg {
    fn request(&self) -> Result<ListTasksRequest, OpError> {
        let topic = match self.topic.as_deref() {
            Some(name) if !name.contains('*') => topic_name(name)?.to_string(),
            Some(pattern) => topic_pattern(pattern)?.to_string(),
            None => String::new(),
        };
        Ok(ListTasksRequest { topic, ..ListTasksRequest::default() })
    }
}

/// The state of a task in one subscription. Times are in milliseconds since the Unix epoch.
#[derive(Debug, Serialize, JsonSchema)]
pub struct Task {
    id: String,
    subscription: Option<String>,
    /// Task state. Unfinished: running, parked, blocked, retrying, waiting or delayed. Finished:
    /// dead_lettered, dropped, discarded, cancelled, duplicate or done.
    state: String,
    /// What the task is waiting for, or why it ended.
    detail: Option<String>,
    /// The worker that is running the task.
    worker: Option<String>,
    /// When the task entered its current state.
    since: Option<u64>,
    /// When the task's lease expires or its wait ends.
    until: Option<u64>,
    attempts: u32,
    /// The latest progress status that the worker reported.
    status: Option<String>,
    /// When the worker last reported progress.
    reported: Option<u64>,
    checkpoint_bytes: u32,
    root: Option<String>,
    parent: Option<String>,
    /// The key by which the queue shares capacity fairly between tasks: the task's fairness key, or
    /// its routing key if it has none.
    key: Option<String>,
    /// The routing key, if it differs from `key`.
    routing_key: Option<String>,
    dedup_key: Option<String>,
    priority: Option<String>,
    published: Option<u64>,
    /// How long the task has waited for a worker or a retry. Null if it was not recorded.
    waited_ms: Option<u64>,
    /// How long the task has run, in all attempts. Null if it was not recorded.
    ran_ms: Option<u64>,
    /// What the task has done so far, oldest first. Only for a single task and for a tree.
    spans: Vec<Span>,
    /// Number of ancestors above the task, in a tree listing.
    depth: usize,
    /// The task that runs instead of this duplicate.
    duplicate_of: Option<String>,
    /// The error of the last failed attempt, or why the task ended without one.
    error: Option<TaskError>,
    /// Whether its dead letter was submitted again.
    is_retried: bool,
    /// The task that continues this one after a retry.
    retried_as: Option<String>,
    /// The failed task that this one continues.
    retry_of: Option<String>,
    /// For a deferred task, the id of its parent.
    #[serde(skip_serializing_if = "Option::is_none")]
    deferred_by: Option<String>,
    /// For a deferred task, the state in which its parent has ended.
    #[serde(skip_serializing_if = "Option::is_none")]
    parent_end: Option<String>,
    /// Whether it is parked with a question that takes only yes or no.
    yes_or_no: bool,
    #[serde(flatten)]
    wait: Wait,
    #[serde(flatten)]
    link: ChainLink,
    /// Number of records in its output, which `tasks output` shows.
    output_records: u32,
}

impl Task {
    fn state(&self) -> TaskState {
        TaskState::from_name(&self.state)
    }

    /// Returns the step whose error has put the task in its state.
    fn failed_step(&self) -> Option<&str> {
        self.error.as_ref()?.step.as_deref().filter(|_| self.state().is_failing())
    }
}

impl From<wire::Task> for Task {
    fn from(task: wire::Task) -> Task {
        Task {
            wait: Wait::of(&task),
            link: ChainLink::of(&task),
            output_records: task.output_records,
            id: task.id,
            subscription: text(task.subscription),
            state: task.state,
            detail: text(task.detail),
            worker: text(task.worker),
            since: at(task.since),
            until: at(task.until),
            attempts: task.attempts,
            status: text(task.status),
            reported: at(task.reported),
            checkpoint_bytes: task.checkpoint_bytes,
            root: text(task.root),
            parent: text(task.parent),
            key: text(task.key),
            routing_key: text(task.routing_key),
            dedup_key: text(task.dedup_key),
            priority: text(task.priority),
            published: at(task.published),
            waited_ms: task.waited_ms,
            ran_ms: task.ran_ms,
            spans: task.spans.into_iter().map(Span::from).collect(),
            depth: 0,
            is_retried: task.is_retried,
            retried_as: text(task.retried_as),
            retry_of: text(task.retry_of),
            deferred_by: text(task.deferred_by),
            parent_end: text(task.parent_end),
            duplicate_of: text(task.duplicate_of),
            yes_or_no: task.yes_or_no,
            error: task.error.map(TaskError::from),
        }
    }
}

/// A list of tasks with counts by state.
#[derive(Debug, Serialize, JsonSchema)]
pub struct TaskList {
    tasks: Vec<Task>,
    /// Number of scanned tasks in each state.
    states: BTreeMap<String, u64>,
    /// Number of tasks in the requested state, listed or not. Only for failed, held and finished
    /// tasks.
    total: Option<u64>,
    /// For the state held, the 20 most frequent reasons.
    hold_reasons: Vec<HoldReason>,
    /// The queue of the listed tasks, if they have only one.
    #[serde(skip)]
    queue: Option<String>,
    /// The topics or brokers that could not be searched. If there are any, the list may be
    /// incomplete.
    gaps: Vec<String>,
    /// Whether more tasks may match, because a limit was reached or there is a gap.
    is_truncated: bool,
    /// With a cursor: that of the next page, even after an empty one. Null after the last.
    next_cursor: Option<String>,
    /// Whether the command takes a cursor.
    #[serde(skip)]
    has_pages: bool,
}

impl From<ListTasksResponse> for TaskList {
    fn from(found: ListTasksResponse) -> TaskList {
        let hold_reasons = HoldReason::all_of(&found);
        let partitions = found.topics.iter().filter_map(|name| topic_name(name).ok());
        let mut queues = BTreeSet::from_iter(partitions.map(|name| name.base().to_string()));
        let queue = queues.pop_first().filter(|_| queues.is_empty());
        let tasks = found.tasks.into_iter().map(Task::from).collect();
        let states = found.states.into_iter().collect();
        TaskList {
            tasks,
            states,
            total: found.total,
            hold_reasons,
            queue,
            gaps: found.gaps,
            is_truncated: found.is_truncated,
            next_cursor: text(found.next_cursor),
            has_pages: false,
        }
    }
}

impl TaskList {
    /// Describes the number of tasks in `state`. The broker's count of parked tasks includes those
    /// on hold after a code change.
    fn count_text(&self, state: TaskState) -> Option<String> {
        let count = *self.states.get(state.as_str())?;
        let listed = || self.tasks.iter().filter(|task| task.state() == state);
        let held = listed().filter(|task| task.wait.is_hold()).count() as u64;
        Some(if held == 0 {
            format!("{count} {state}")
        } else if listed().count() as u64 != count {
            format!("{count} {state} or held")
        } else if held == count {
            format!("{held} held")
        } else {
            format!("{} {state}, {held} held", count - held)
        })
    }
}

impl Output for TaskList {
    fn text(&self) -> String {
        let mut table = Table::new(&[
            "TASK",
            "STATE",
            "SUBSCRIPTION",
            "WORKER",
            "ATTEMPTS",
            "SINCE",
            "WAITED",
            "RAN",
            "PROGRESS",
            "DETAIL",
        ]);
        let cell = |text: &Option<String>| text.as_deref().map_or_else(|| "-".to_owned(), one_line);
        for task in &self.tasks {
            let until = task
                .until
                .filter(|_| task.worker.is_none())
                .map(|ms| format!("until {}", time(ms)));
            table.row([
                "  ".repeat(task.depth) + &task.id,
                task.wait.shown_state(&task.state).to_owned(),
                cell(&task.subscription),
                cell(&task.worker),
                task.attempts.to_string(),
                cell(&task.since.map(time)),
                cell(&task.waited_ms.map(duration)),
                cell(&task.ran_ms.map(duration)),
                cell(&task.status),
                task.detail
                    .as_deref()
                    .map(|detail| one_line(&task.wait.shown_detail(detail)))
                    .or_else(|| task.error.as_ref().map(TaskError::summary))
                    .into_iter()
                    .chain(task.failed_step().map(|step| format!("in step {}", one_line(step))))
                    .chain(until)
                    .chain(task.link.remarks())
                    .collect::<Vec<_>>()
                    .join("; "),
            ]);
        }
        let counts = TaskState::ALL.into_iter().filter_map(|state| self.count_text(state));
        let none = if self.is_truncated { "no such tasks so far" } else { "no such tasks" };
        let mut lines = vec![if self.tasks.is_empty() { none.to_owned() } else { table.render() }];
        lines.extend(Some(counts.collect::<Vec<_>>().join(", ")).filter(|text| !text.is_empty()));
        let total = self.total.filter(|total| *total > self.tasks.len() as u64);
        lines.extend(total.map(|total| format!("{total} in total")));
        for held in &self.hold_reasons {
            let command = held.accept_command(self.queue.as_deref().unwrap_or("TOPIC"));
            lines.push(held.summary());
            lines.push(format!("  roll back or fix the code, or run: {command}"));
        }
        if !self.hold_reasons.is_empty() {
            lines.push("Accepting runs the new call, so a renamed step repeats its effect.".into());
        }
        lines.extend(self.gaps.iter().cloned());
        lines.join("\n")
    }

    fn notes(&self) -> Vec<String> {
        let mut notes = Vec::new();
        let explained: u64 = self.hold_reasons.iter().map(|held| held.count).sum();
        if let Some(total) = self.total.filter(|total| (1..*total).contains(&explained)) {
            notes.push(format!("{} tasks are held for rarer reasons", total - explained));
        }
        if self.is_truncated {
            let remedy = match &self.next_cursor {
                Some(cursor) => format!("; continue with --cursor {cursor}"),
                None if self.has_pages => "; --cursor start lists all of them in pages".to_owned(),
                None => String::new(),
            };
            notes.push(format!("more tasks may match{remedy}"));
        }
        notes
    }
}

/// The result of parking (suspending) or resuming a task.
#[derive(Debug, Serialize, JsonSchema)]
pub struct TaskStateChange {
    task: String,
    /// The change that was made: parked or resumed.
    change: &'static str,
    /// The subscriptions in which the task was parked or resumed.
    subscriptions: Vec<String>,
}

impl Output for TaskStateChange {
    fn text(&self) -> String {
        format!("{} {} for {}", self.change, self.task, self.subscriptions.join(", "))
    }
}

/// Returns the task `id` in each subscription of its topic.
async fn find_one(admin: &AdminClient, id: &TaskId) -> Result<Vec<wire::Task>, OpError> {
    Ok(find_one_with_gaps(admin, id).await?.tasks)
}

/// Looks up one task like [`find_one`], and also returns the reasons why the result may be
/// incomplete or outdated.
async fn find_one_with_gaps(
    admin: &AdminClient,
    id: &TaskId,
) -> Result<ListTasksResponse, OpError> {
    let request = ListTasksRequest { task: id.to_string(), ..ListTasksRequest::default() };
    match find(admin, request).await? {
        found if !found.tasks.is_empty() => Ok(found),
        ListTasksResponse { gaps, .. } if gaps.is_empty() => Err(no_such_task(id)),
        ListTasksResponse { gaps, .. } => {
            Err(OpError::refused(format!("task `{id}` cannot be read: {}", gaps.join("; "))))
        }
    }
}

fn no_such_task(id: &TaskId) -> OpError {
    let message = format!("there is no task `{id}`; see danube ctl tasks list");
    OpError { not_found: true, ..OpError::refused(message) }
}

async fn find(
    admin: &AdminClient,
    request: ListTasksRequest,
) -> Result<ListTasksResponse, OpError> {
    let found = call(admin.tasks().await?.list_tasks(request)).await;
    found.map_err(|status| channel::error("tasks cannot be listed", &status))
}
