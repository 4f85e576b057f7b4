//! `tasks park`.

use super::{Changed, TaskArg};
use crate::channel::{self, call};
use crate::error::OpError;
use crate::operation::{Operation, Spec};
use crate::session::Session;
use danube_catalog::access::{self, Effect};
use danube_core::quantity::duration_ms;
use danube_wire::proto::task::ParkTaskRequest;

/// Have a task wait until it is resumed; whoever runs it loses it, and no attempt is used
#[derive(Debug, clap::Args)]
pub struct Park {
    #[command(flatten)]
    task: TaskArg,
    /// Only for this subscription
    #[arg(short, long, value_name = "NAME")]
    subscription: Option<String>,
    /// What it waits for
    #[arg(long, value_name = "TEXT")]
    reason: Option<String>,
    /// After so long it goes on by itself: 30m, 12h, 7d
    #[arg(long, value_name = "DURATION")]
    at_most: Option<String>,
    /// The answer that it gets then
    #[arg(long, value_name = "TEXT", requires = "at_most")]
    default: Option<String>,
}

impl Operation for Park {
    type Output = Changed;
    const SPEC: Spec = Spec {
        path: ("tasks", "park"),
        access: access::of("/danube.task.v1.Tasks/ParkTask"),
        effect: Effect::Write,
        example: "/default/agent-jobs@0 --reason review --at-most 24h --default no",
    };

    async fn run(self, session: &Session) -> Result<Changed, OpError> {
        let task = self.task.id()?.to_string();
        let request = ParkTaskRequest {
            task: task.clone(),
            subscription: self.subscription.unwrap_or_default(),
            reason: self.reason.unwrap_or_default(),
            timeout_ms: self.at_most.as_deref().map_or(Ok(0), duration_ms)?,
            default_answer: self.default.unwrap_or_default().into(),
        };
        let answer = call(session.tasks().await?.park_task(request)).await;
        let answer =
            answer.map_err(|status| channel::error("the task cannot be parked", &status))?;
        Ok(Changed { task, change: "parked", subscriptions: answer.subscriptions })
    }
}
