//! `topics create-subscription`: creates a subscription ahead of its first consumer.

use super::set_webhook::{PushArgs, explain_unimplemented};
use crate::args::SubscriptionArg;
use crate::channel::{self, call};
use crate::choices;
use crate::error::OpError;
use crate::flags;
use crate::operation::{Operation, Output, Spec};
use crate::session::Session;
use danube_catalog::access::{self, Effect};
use danube_core::Position;
use danube_wire::proto::control::{CreateSubscriptionRequest, NewSubscription, SetWebhookRequest};
use schemars::JsonSchema;
use serde::Serialize;

/// Create a subscription before its first consumer connects
#[derive(Debug, clap::Args)]
pub struct CreateSubscription {
    #[command(flatten)]
    subscription: SubscriptionArg,
    /// Subscription type, which decides how messages are distributed among consumers [default:
    /// shared]
    #[arg(long = "type", value_name = "TYPE", value_parser = choices::subscription_type())]
    r#type: Option<String>,
    /// Position to start from: earliest, latest, offset:N or a time such as -1h [default: latest;
    /// earliest for the first subscription of a task_queue or audit_log]
    #[arg(
        long,
        value_name = "POSITION",
        value_parser = flags::position,
        allow_hyphen_values = true
    )]
    start: Option<Position>,
    /// Succeed without changes if the subscription already exists, whatever its settings
    #[arg(long)]
    if_not_exists: bool,
    #[command(flatten)]
    push: PushArgs,
}

/// The result of creating a subscription.
#[derive(Debug, Serialize, JsonSchema)]
pub struct Created {
    subscription: String,
    /// The topic or partitions on which the subscription was created. Empty if it already existed.
    topics: Vec<String>,
}

impl Operation for CreateSubscription {
    type Output = Created;
    const SPEC: Spec = Spec {
        path: ("topics", "create-subscription"),
        access: access::of("/danube.control.v1.Control/CreateSubscription"),
        effect: Effect::Write,
        example: "/default/agent-jobs -s worker-pool --type shared --start earliest",
    };

    async fn run(self, session: &Session) -> Result<Created, OpError> {
        let (topic, subscription) = self.subscription.names()?;
        let r#type = self.r#type;
        let position = self.start.map(String::from);
        let mut control = session.control().await?;
        let response = if self.push.is_empty() {
            let topic = topic.to_string();
            let subscription = subscription.to_string();
            let request = CreateSubscriptionRequest { topic, subscription, r#type, position };
            let response = call(control.create_subscription(session.request(request))).await;
            response.map(|created| created.topics)
        } else {
            // An older broker refuses this RPC, whereas it would ignore new fields of the other.
            let create = Some(NewSubscription { r#type, position });
            let request = SetWebhookRequest { create, ..self.push.request(&self.subscription)? };
            let response = call(control.set_webhook(session.request(request))).await;
            response.map(|created| created.topics).map_err(explain_unimplemented)
        };
        let context = format!("subscription `{subscription}` of `{topic}` cannot be created");
        let outcome = channel::created_unless_exists(&context, self.if_not_exists, response)?;
        let topics = outcome.unwrap_or_default();
        Ok(Created { subscription: subscription.to_string(), topics })
    }
}

impl Output for Created {
    fn text(&self) -> String {
        if self.topics.is_empty() {
            return format!("subscription {} already exists", self.subscription);
        }
        let lines = self.topics.iter();
        let lines = lines
            .map(|topic| format!("created subscription {} of topic {topic}", self.subscription));
        lines.collect::<Vec<_>>().join("\n")
    }
}
