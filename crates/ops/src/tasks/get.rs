//! `tasks get`: shows one task.

use super::{Task, TaskArg, TaskList, find};
use crate::error::OpError;
use crate::operation::{Operation, Output, Spec};
use crate::session::Session;
use crate::view::{one_line, time};
use danube_catalog::access::{self, Effect};
use danube_core::Fault;
use danube_wire::proto::task::ListTasksRequest;
use schemars::JsonSchema;
use serde::Serialize;

/// Show the state of one task, whether it has finished or not
#[derive(Debug, clap::Args)]
pub struct Get {
    #[command(flatten)]
    task: TaskArg,
}

impl Operation for Get {
    type Output = TaskDetails;
    const SPEC: Spec = Spec {
        path: ("tasks", "get"),
        access: access::of("/danube.task.v1.Tasks/ListTasks"),
        effect: Effect::Read,
        example: "/default/agent-jobs@0",
    };

    async fn run(self, session: &Session) -> Result<TaskDetails, OpError> {
        let id = self.task.id()?;
        let request = ListTasksRequest { task: id.to_string(), ..ListTasksRequest::default() };
        match TaskList::from(find(session, request).await?) {
            TaskList { tasks, .. } if !tasks.is_empty() => Ok(TaskDetails { tasks }),
            TaskList { gaps, .. } if gaps.is_empty() => {
                Err(Fault::not_found(format!("there is no task `{id}`; see danube ctl tasks list"))
                    .into())
            }
            TaskList { gaps, .. } => {
                Err(OpError::refused(format!("task `{id}` cannot be read: {}", gaps.join("; "))))
            }
        }
    }
}

/// The state of one task in each subscription of its topic.
#[derive(Debug, Serialize, JsonSchema)]
pub struct TaskDetails {
    tasks: Vec<Task>,
}

impl Output for TaskDetails {
    fn text(&self) -> String {
        self.tasks.iter().map(lines).collect::<Vec<_>>().join("\n\n")
    }
}

fn lines(task: &Task) -> String {
    let fields = [
        ("task", Some(task.id.clone())),
        ("subscription", task.subscription.clone()),
        ("state", Some(task.state.clone())),
        ("detail", task.detail.clone()),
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
        ("root", task.root.clone()),
        ("parent", task.parent.clone()),
        ("key", task.key.clone()),
        ("priority", task.priority.clone()),
        ("published", task.published.map(time)),
    ];
    let present = fields
        .into_iter()
        .filter_map(|(name, value)| Some(format!("{name:<14}{}", one_line(&value?))));
    present.collect::<Vec<_>>().join("\n")
}
