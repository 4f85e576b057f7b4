//! `tasks resume`: resumes a parked task.

use super::wait::{Wait, answer_command};
use super::{TaskArg, TaskStateChange, find_one};
use crate::admin_client::AdminClient;
use crate::channel::{self, call};
use crate::error::OpError;
use crate::operation::{Operation, Spec};
use clap::builder::NonEmptyStringValueParser;
use danube_catalog::access::{self, Effect};
use danube_core::task::{TaskId, answer};
use danube_wire::proto::task::ResumeTaskRequest;
use tonic::Code;

/// Resume a parked (suspended) task, so that it runs again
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
    /// Refuse if this wait is over
    #[arg(long, value_name = "ID", value_parser = NonEmptyStringValueParser::new())]
    wait_id: Option<String>,
}

impl Operation for Resume {
    type Output = TaskStateChange;
    const SPEC: Spec = Spec {
        path: ("tasks", "resume"),
        access: access::of("/danube.task.v1.Tasks/ResumeTask"),
        effect: Effect::Write,
        example: "/default/agent-jobs@0 --answer yes",
    };

    async fn run(self, admin: &AdminClient) -> Result<TaskStateChange, OpError> {
        let id = self.task.id(admin, Self::SPEC.access).await?;
        let task = id.to_string();
        let request = ResumeTaskRequest {
            task: task.clone(),
            subscription: self.subscription.clone().unwrap_or_default(),
            answer: self.answer.clone().unwrap_or_default().into(),
            wait_id: self.wait_id.clone().unwrap_or_default(),
        };
        match call(admin.tasks().await?.resume_task(admin.request(request))).await {
            Ok(changed) => Ok(TaskStateChange {
                task,
                change: "resumed",
                subscriptions: changed.subscriptions,
            }),
            Err(status) => {
                let error = channel::error("the task cannot be resumed", &status);
                if status.code() != Code::FailedPrecondition {
                    return Err(error);
                }
                Err(self.explain_question(admin, &id).await.unwrap_or(error))
            }
        }
    }
}

impl Resume {
    /// Returns an error with the right command, if the answer was meant for an open question.
    async fn explain_question(&self, admin: &AdminClient, id: &TaskId) -> Option<OpError> {
        let given = self.answer.as_ref()?;
        // The caller may be allowed to resume the task, but not to read it.
        let mut tasks = find_one(admin, id).await.ok()?;
        tasks.retain(|task| {
            self.subscription.as_ref().is_none_or(|name| *name == task.subscription)
                && self.wait_id.as_ref().is_none_or(|wait| *wait == task.wait_id)
        });
        let question = tasks.iter().flat_map(|task| Wait::of(task).questions).next()?;
        let value = match answer::parse(given.as_bytes()) {
            Ok(true) => "yes",
            Ok(false) => "no",
            Err(_) => "YES_OR_NO",
        };
        let message = format!(
            "task `{id}` asks {}, and takes the answer as a signal; nothing was changed",
            question.quoted()
        );
        let command = answer_command(&id.to_string(), &question, value);
        Some(OpError::refused(message).help(format!("run {command}")))
    }
}
