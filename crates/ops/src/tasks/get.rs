//! `tasks get`: shows one task.

use super::events::{Event, events_table};
use super::history::{Attempt, TaskError, TaskResult, attempts_table};
use super::steps::{self, Steps};
use super::wait::answer_command;
use super::{Task, TaskArg, find_one_with_gaps, user_frames};
use crate::admin_client::AdminClient;
use crate::error::OpError;
use crate::operation::{Operation, Output, Spec};
use crate::view::{duration, one_line, time};
use danube_catalog::access::{self, Effect};
use danube_core::task::TaskState;
use danube_core::text::shell_flag;
use danube_wire::proto::task as wire;
use schemars::JsonSchema;
use serde::Serialize;

/// Maximum length of the result that is shown with a task, in bytes.
const SHOWN_RESULT_LEN_MAX: usize = 8 << 10;
const UNRECORDED: &str =
    "none kept; a queue records its workers' successes once it has a result or `keep_finished`";

/// Show one task, finished or not: its state, progress, steps, attempts, events, result or error
#[derive(Debug, clap::Args)]
pub struct Get {
    #[command(flatten)]
    task: TaskArg,
    /// Number of steps to show, from the end
    #[arg(
        long,
        value_name = "N",
        default_value_t = steps::SHOWN_BY_DEFAULT,
        value_parser = clap::value_parser!(u32).range(0..=10_000)
    )]
    steps: u32,
}

impl Operation for Get {
    type Output = TaskDetails;
    const SPEC: Spec = Spec {
        path: ("tasks", "get"),
        access: access::of("/danube.task.v1.Tasks/ListTasks"),
        effect: Effect::Read,
        example: "/default/agent-jobs@0",
    };

    async fn run(self, admin: &AdminClient) -> Result<TaskDetails, OpError> {
        let found =
            find_one_with_gaps(admin, &self.task.id(admin, Self::SPEC.access).await?).await?;
        let mut tasks = Vec::new();
        for task in found.tasks {
            let steps = if task.steps > 0 && self.steps > 0 {
                Some(steps::read(admin, &task, self.steps).await)
            } else {
                None
            };
            let mut detailed = DetailedTask::from(task);
            if let Some(steps) = &steps {
                steps.complete_questions(&mut detailed.task.wait.questions);
            }
            tasks.push(DetailedTask { steps, ..detailed });
        }
        Ok(TaskDetails { tasks, gaps: found.gaps })
    }
}

/// The state of one task in each subscription of its topic.
#[derive(Debug, Serialize, JsonSchema)]
pub struct TaskDetails {
    tasks: Vec<DetailedTask>,
    /// Why this may be incomplete or outdated.
    gaps: Vec<String>,
}

#[derive(Debug, Serialize, JsonSchema)]
struct DetailedTask {
    #[serde(flatten)]
    task: Task,
    result: Option<TaskResult>,
    /// The last recorded attempts that have ended, oldest first.
    history: Vec<Attempt>,
    /// Its parks, answers, cancellation and retries, oldest first.
    events: Vec<Event>,
    /// What it has recorded, waited for and spawned. Null if it has no step log.
    steps: Option<Steps>,
    /// Whether the task has finished and its result or error is no longer kept.
    is_expired: bool,
}

impl From<wire::Task> for DetailedTask {
    fn from(mut task: wire::Task) -> DetailedTask {
        DetailedTask {
            result: task
                .result
                .take()
                .map(|result| TaskResult::from(result).truncated(SHOWN_RESULT_LEN_MAX)),
            history: task.history.drain(..).map(Attempt::from).collect(),
            events: task.events.drain(..).map(Event::from).collect(),
            steps: None,
            is_expired: task.is_expired,
            task: task.into(),
        }
    }
}

impl Output for TaskDetails {
    fn text(&self) -> String {
        let gaps = self.gaps.iter().map(|gap| format!("warning: {}", one_line(gap)));
        let tasks = self.tasks.iter().map(|task| lines(task, self.tasks.len() > 1));
        tasks.chain(gaps).collect::<Vec<_>>().join("\n\n")
    }
}

fn hold_advice(task: &Task) -> String {
    format!(
        "roll back or fix its code, or run danube ctl tasks accept {} to let it do that, with all \
         effects; a failure starts its deferred tasks",
        task.id
    )
}

/// Returns the fields that say what a parked task asks, and the commands that let it continue.
fn input_fields(task: &Task, subscription_flag: &str) -> Vec<(&'static str, Option<String>)> {
    let target = format!("{}{subscription_flag}", task.id);
    let mut fields = Vec::new();
    for question in &task.wait.questions {
        fields.push(("question", Some(question.quoted())));
        fields.push(("to approve", Some(answer_command(&target, question, "yes"))));
        fields.push(("to reject", Some(answer_command(&target, question, "no"))));
    }
    let needs_answer = task.state() == TaskState::Parked && task.wait.awaits.is_none();
    fields.push(("to answer", needs_answer.then(|| task.wait.resume_command(&target))));
    fields.push(("to continue", task.wait.signal_command(&target)));
    fields
}

fn lines(detailed: &DetailedTask, has_other_subscriptions: bool) -> String {
    let DetailedTask { task, result, history, events, steps, is_expired } = detailed;
    let shown = |result: &TaskResult| {
        if result.is_truncated {
            format!("{}… (see danube ctl tasks result {})", result.payload, task.id)
        } else {
            result.payload.clone()
        }
    };
    let described = |result: &TaskResult| {
        let kind = if result.content_type.is_empty() { "not stated" } else { &result.content_type };
        format!("{kind}, {} bytes, shown as {}", result.bytes, result.encoding)
    };
    let is_unrecorded = task.state() == TaskState::Done && history.is_empty() && !is_expired;
    let subscription = task.subscription.as_ref().filter(|_| has_other_subscriptions);
    let flag = subscription.map(|name| format!(" {}", shell_flag("subscription", name)));
    let state_fields = [
        ("task", Some(task.id.clone())),
        ("name", task.link.task_name.clone()),
        ("subscription", task.subscription.clone()),
        ("state", Some(task.wait.shown_state(&task.state).to_owned())),
        ("detail", task.detail.as_deref().map(|detail| task.wait.shown_detail(detail))),
        ("warning", task.link.warning()),
        ("answers", task.yes_or_no.then(|| "yes or no".to_owned())),
    ];
    let other_fields = [
        ("held since", task.wait.held_since.map(time)),
        ("to continue", task.wait.held_since.map(|_| hold_advice(task))),
        ("duplicate of", task.duplicate_of.clone()),
        ("worker", task.worker.clone()),
        ("attempts", (task.attempts > 0).then(|| task.attempts.to_string())),
        ("since", task.since.map(time)),
        ("until", task.until.map(time)),
        ("progress", task.status.clone()),
        ("reported", task.reported.map(time)),
        (
            "checkpoint",
            (task.checkpoint_bytes > 0).then(|| format!("{} bytes", task.checkpoint_bytes)),
        ),
        (
            "output",
            (task.output_records > 0).then(|| format!("see danube ctl tasks output {}", task.id)),
        ),
        ("root", task.root.clone()),
        ("parent", task.parent.clone()),
        ("retry of", task.retry_of.clone()),
        ("deferred by", task.deferred_by.clone()),
        ("parent end", task.parent_end.clone()),
        ("retried as", task.retried_as.clone()),
        ("continued as", task.link.continued_as.clone()),
        ("first task", task.link.first_task.clone()),
        ("key", task.key.clone()),
        ("routing key", task.routing_key.clone()),
        ("dedup key", task.dedup_key.clone()),
        ("priority", task.priority.clone()),
        ("published", task.published.map(time)),
        ("waited", task.waited_ms.map(duration)),
        ("ran", task.ran_ms.map(duration)),
        ("result", result.as_ref().map(shown).or_else(|| is_expired.then(|| "expired".to_owned()))),
        ("result type", result.as_ref().map(described)),
        ("failed step", task.failed_step().map(str::to_owned)),
        ("error", task.error.as_ref().map(TaskError::summary)),
        ("history", is_unrecorded.then(|| UNRECORDED.to_owned())),
    ];
    let present = state_fields
        .into_iter()
        .chain(input_fields(task, &flag.unwrap_or_default()))
        .chain(other_fields)
        .filter_map(|(name, value)| Some(format!("{name:<14}{}", one_line(&value?))));
    let mut lines: Vec<_> = present.collect();
    if let Some(traceback) = task.error.as_ref().and_then(|error| error.traceback.as_ref()) {
        lines.push("traceback".to_owned());
        lines.extend(user_frames(traceback).lines().map(|line| format!("  | {}", one_line(line))));
    }
    if let Some(steps) = steps {
        lines.push("steps".to_owned());
        lines.extend(steps.lines(&task.id));
    }
    if !history.is_empty() {
        lines.extend(["history".to_owned(), attempts_table(history).render_indented()]);
    }
    if !events.is_empty() {
        lines.extend(["events".to_owned(), events_table(events).render_indented()]);
    }
    lines.join("\n")
}
