//! `tasks park`: suspends a task.

use super::{TaskArg, TaskStateChange};
use crate::admin_client::AdminClient;
use crate::channel::{self, call};
use crate::error::OpError;
use crate::operation::{Operation, Spec};
use danube_catalog::access::{self, Effect};
use danube_core::quantity::duration_ms;
use danube_wire::proto::task::ParkTaskRequest;

/// Park (suspend) a task until it is resumed; a running one loses its lease, but no attempt
#[derive(Debug, clap::Args)]
pub struct Park {
    #[command(flatten)]
    task: TaskArg,
    /// Suspend the task only in this subscription
    #[arg(short, long, value_name = "NAME")]
    subscription: Option<String>,
    /// Reason to show in task listings
    #[arg(long, value_name = "TEXT")]
    reason: Option<String>,
    /// Resume the task after this long, such as 30m, 12h or 7d
    #[arg(long, value_name = "DURATION")]
    at_most: Option<String>,
    /// Answer for the worker if --at-most expires
    #[arg(long, value_name = "TEXT", requires = "at_most")]
    default: Option<String>,
    /// Accept only yes or no, and pass the worker a boolean
    #[arg(long)]
    yes_or_no: bool,
}

impl Operation for Park {
    type Output = TaskStateChange;
    const SPEC: Spec = Spec {
        path: ("tasks", "park"),
        access: access::of("/danube.task.v1.Tasks/ParkTask"),
        effect: Effect::Write,
        example: "/default/agent-jobs@0 --reason review --at-most 24h --default no",
    };

    async fn run(self, admin: &AdminClient) -> Result<TaskStateChange, OpError> {
        let task = self.task.id(admin, Self::SPEC.access).await?.to_string();
        let request = ParkTaskRequest {
            task: task.clone(),
            subscription: self.subscription.unwrap_or_default(),
            reason: self.reason.unwrap_or_default(),
            timeout_ms: self.at_most.as_deref().map_or(Ok(0), duration_ms)?,
            default_answer: self.default.unwrap_or_default().into(),
            yes_or_no: self.yes_or_no,
        };
        let response = call(admin.tasks().await?.park_task(admin.request(request))).await;
        let response =
            response.map_err(|status| channel::error("the task cannot be parked", &status))?;
        Ok(TaskStateChange { task, change: "parked", subscriptions: response.subscriptions })
    }
}
