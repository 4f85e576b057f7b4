//! `tasks retry`: unblocks one task, or replays its dead letter.

use super::{TaskArg, find_one_with_gaps};
use crate::admin_client::AdminClient;
use crate::channel::{self, call};
use crate::error::OpError;
use crate::operation::{Operation, Output, Spec};
use crate::retry_steps::{RetriedSteps, RetryStepsArgs};
use danube_catalog::access::{self, Effect};
use danube_wire::proto::control::{ReplayDeadLettersRequest, ReplayDeadLettersResponse};
use danube_wire::proto::task::{Changed, RetryTaskRequest, UnblockTaskRequest};
use danube_wire::task_retry::{self, RetryCalls, RetryRefusal};
use schemars::JsonSchema;
use serde::Serialize;

/// Run a failed task again: a blocked one under its ID, a dead-lettered one as a new task that
/// continues it
#[derive(Debug, clap::Args)]
pub struct Retry {
    #[command(flatten)]
    task: TaskArg,
    /// Subscription in which it failed [default: the first]
    #[arg(short, long, value_name = "NAME")]
    subscription: Option<String>,
    /// Retry even if already retried or discarded
    #[arg(long)]
    again: bool,
    /// If false, all subscriptions get it
    #[arg(
        long,
        value_name = "BOOL",
        num_args = 0..=1,
        require_equals = true,
        default_missing_value = "true",
        hide_possible_values = true
    )]
    only_failed_subscription: Option<bool>,
    /// Retry although a later, finished task has its name
    #[arg(long)]
    take_name: bool,
    #[command(flatten)]
    steps: RetryStepsArgs,
}

/// A task that was submitted again.
#[derive(Debug, Serialize, JsonSchema)]
pub struct Retried {
    /// The task that failed.
    task: String,
    subscription: String,
    /// The topic that received the copy.
    topic: String,
    /// The ID under which it runs again.
    new_task: Option<String>,
    /// Present and true if the task's steps are no longer kept, so that they all run again.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    has_expired_steps: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    steps: Option<RetriedSteps>,
}

impl Operation for Retry {
    type Output = Retried;
    const SPEC: Spec = Spec {
        path: ("tasks", "retry"),
        access: access::of("/danube.control.v1.Control/ReplayDeadLetters"),
        effect: Effect::Write,
        example: "/default/agent-jobs@0",
    };

    async fn run(self, admin: &AdminClient) -> Result<Retried, OpError> {
        // The first call with the ID reads the task.
        let id = self.task.id(admin, access::of("/danube.task.v1.Tasks/ListTasks")).await?;
        let found = find_one_with_gaps(admin, &id).await?;
        let request = RetryTaskRequest {
            task: id.to_string(),
            subscription: self.subscription,
            from_start: self.steps.from_start,
            from_step: self.steps.from_step,
            new_keys: self.steps.new_key,
            again: self.again,
            only_failed_subscription: self.only_failed_subscription != Some(false),
            all_subscriptions: self.only_failed_subscription == Some(false),
            take_name: self.take_name,
        };
        let calls = AdminRpcs { admin, failure: format!("task `{id}` cannot be retried") };
        let retried = task_retry::retry(&calls, &id, found, request).await?;
        Ok(Retried {
            task: id.to_string(),
            subscription: retried.subscription,
            topic: id.topic.to_string(),
            new_task: retried.new_task,
            has_expired_steps: retried.has_expired_steps,
            steps: retried.plan.map(RetriedSteps::from),
        })
    }
}

struct AdminRpcs<'a> {
    admin: &'a AdminClient,
    /// The beginning of each error message.
    failure: String,
}

impl RetryCalls for AdminRpcs<'_> {
    type Error = OpError;

    async fn unblock(&self, request: UnblockTaskRequest) -> Result<Changed, OpError> {
        let mut tasks = self.admin.tasks().await?;
        let response = call(tasks.unblock_task(self.admin.request(request))).await;
        response.map_err(|status| channel::error(&self.failure, &status))
    }

    async fn replay(
        &self,
        request: ReplayDeadLettersRequest,
    ) -> Result<ReplayDeadLettersResponse, OpError> {
        let mut control = self.admin.control().await?;
        let response = call(control.replay_dead_letters(self.admin.request(request))).await;
        response.map_err(|status| channel::error(&self.failure, &status))
    }

    fn is_not_found(error: &OpError) -> bool {
        error.not_found
    }

    fn refuse(&self, refusal: RetryRefusal) -> OpError {
        let error = OpError::refused(format!("{}: {refusal}", self.failure));
        match refusal {
            RetryRefusal::Expired => error
                .help("if its dead letter is kept, danube ctl topics replay-dlq submits it again"),
            RetryRefusal::RetriedAs(_) | RetryRefusal::RetriedOrDiscarded => {
                error.help("use --again to submit another copy")
            }
            _ => error,
        }
    }
}

impl Output for Retried {
    fn text(&self) -> String {
        let mut text = match self.new_task.as_deref() {
            Some(same) if same == self.task => format!("retried {same}"),
            copy => format!("retried {} as {}", self.task, copy.unwrap_or("a new task")),
        };
        if self.has_expired_steps {
            text += "\nits steps have expired, so it starts afresh; steps last for the retention \
                     time of the dead-letter topic";
        }
        text
    }

    fn notes(&self) -> Vec<String> {
        self.steps.iter().flat_map(RetriedSteps::lines).collect()
    }
}
