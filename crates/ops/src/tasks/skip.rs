//! `tasks skip` and `tasks dead-letter`: end one message in one subscription.

use super::TaskArg;
use crate::admin_client::AdminClient;
use crate::channel::{self, call};
use crate::error::OpError;
use crate::operation::{Operation, Output, Spec};
use danube_catalog::access::{self, Access, Effect};
use danube_wire::proto::task::SkipTaskRequest;
use schemars::JsonSchema;
use serde::Serialize;

const ACCESS: Access = access::of("/danube.task.v1.Tasks/SkipTask");

/// Skip one unfinished message in one subscription; the failure policy stays
#[derive(Debug, clap::Args)]
pub struct Skip {
    #[command(flatten)]
    message: MessageArg,
}

/// Move one blocked message to the dead-letter topic; the failure policy stays
#[derive(Debug, clap::Args)]
pub struct DeadLetter {
    #[command(flatten)]
    message: MessageArg,
}

/// A message in one subscription.
#[derive(Debug, clap::Args)]
struct MessageArg {
    #[command(flatten)]
    task: TaskArg,
    /// Subscription name
    #[arg(short, long, value_name = "NAME")]
    subscription: String,
}

/// The message that a subscription has given up.
#[derive(Debug, Serialize, JsonSchema)]
pub struct Skipped {
    task: String,
    subscription: String,
    /// The topic that has its dead letter.
    #[serde(skip_serializing_if = "Option::is_none")]
    dead_letter_topic: Option<String>,
}

impl Operation for Skip {
    type Output = Skipped;
    const SPEC: Spec = Spec {
        path: ("tasks", "skip"),
        access: ACCESS,
        effect: Effect::Destructive,
        example: "/default/payments@17 -s ledger",
    };

    fn warning(&self) -> Option<String> {
        let MessageArg { task: TaskArg { task }, subscription } = &self.message;
        Some(format!("subscription `{subscription}` will go on without message `{task}`"))
    }

    async fn run(self, admin: &AdminClient) -> Result<Skipped, OpError> {
        let request = self.message.request(admin).await?;
        send(admin, request, "the message cannot be skipped").await
    }
}

impl Operation for DeadLetter {
    type Output = Skipped;
    const SPEC: Spec = Spec {
        path: ("tasks", "dead-letter"),
        access: ACCESS,
        effect: Effect::Destructive,
        example: "/default/payments@17 -s ledger",
    };

    fn warning(&self) -> Option<String> {
        let MessageArg { task: TaskArg { task }, subscription } = &self.message;
        Some(format!(
            "message `{task}` will become a dead letter, and subscription `{subscription}` will \
             go on with the later ones"
        ))
    }

    async fn run(self, admin: &AdminClient) -> Result<Skipped, OpError> {
        let request = SkipTaskRequest { dead_letter: true, ..self.message.request(admin).await? };
        send(admin, request, "the message cannot be dead-lettered").await
    }
}

impl MessageArg {
    async fn request(self, admin: &AdminClient) -> Result<SkipTaskRequest, OpError> {
        let task = self.task.id(admin, ACCESS).await?.to_string();
        Ok(SkipTaskRequest { task, subscription: self.subscription, dead_letter: false })
    }
}

async fn send(
    admin: &AdminClient,
    request: SkipTaskRequest,
    failure: &str,
) -> Result<Skipped, OpError> {
    let response = call(admin.tasks().await?.skip_task(admin.request(request.clone()))).await;
    let response = response.map_err(|status| channel::error(failure, &status))?;
    Ok(Skipped {
        task: request.task,
        subscription: request.subscription,
        dead_letter_topic: request.dead_letter.then_some(response.dead_letter_topic),
    })
}

impl Output for Skipped {
    fn text(&self) -> String {
        let Skipped { task, subscription, dead_letter_topic } = self;
        match dead_letter_topic {
            Some(topic) => format!("moved {task} of {subscription} to {topic}"),
            None => format!("skipped {task} for {subscription}"),
        }
    }
}
