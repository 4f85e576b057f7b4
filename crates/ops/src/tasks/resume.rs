//! `tasks resume`: resumes a parked task.

use super::{TaskArg, TaskStateChange};
use crate::channel::{self, call};
use crate::error::OpError;
use crate::operation::{Operation, Spec};
use crate::session::Session;
use danube_catalog::access::{self, Effect};
use danube_wire::proto::task::ResumeTaskRequest;

/// Resume a parked (suspended) task, so that a worker gets it again
#[derive(Debug, clap::Args)]
pub struct Resume {
    #[command(flatten)]
    task: TaskArg,
    /// Answer for the worker; a yes-or-no question takes yes, no, true or false
    #[arg(long, value_name = "TEXT")]
    answer: Option<String>,
    /// Resume the task only in this subscription
    #[arg(short, long, value_name = "NAME")]
    subscription: Option<String>,
}

impl Operation for Resume {
    type Output = TaskStateChange;
    const SPEC: Spec = Spec {
        path: ("tasks", "resume"),
        access: access::of("/danube.task.v1.Tasks/ResumeTask"),
        effect: Effect::Write,
        example: "/default/agent-jobs@0 --answer yes",
    };

    async fn run(self, session: &Session) -> Result<TaskStateChange, OpError> {
        let task = self.task.id(session, Self::SPEC.access).await?.to_string();
        let request = ResumeTaskRequest {
            wait_id: String::new(),
            task: task.clone(),
            subscription: self.subscription.unwrap_or_default(),
            answer: self.answer.unwrap_or_default().into(),
        };
        let answer = call(session.tasks().await?.resume_task(session.request(request))).await;
        let answer =
            answer.map_err(|status| channel::error("the task cannot be resumed", &status))?;
        Ok(TaskStateChange { task, change: "resumed", subscriptions: answer.subscriptions })
    }
}
