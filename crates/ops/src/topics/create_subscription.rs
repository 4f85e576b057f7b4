//! `topics create-subscription`: creates a subscription ahead of its first consumer.

use crate::args::SubscriptionArg;
use crate::channel::{self, call};
use crate::choices;
use crate::error::OpError;
use crate::flags;
use crate::operation::{Operation, Output, Spec};
use crate::session::Session;
use danube_catalog::access::{self, Effect};
use danube_core::Position;
use danube_wire::proto::control::CreateSubscriptionRequest;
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
        let request = CreateSubscriptionRequest {
            topic: topic.to_string(),
            subscription: subscription.to_string(),
            r#type: self.r#type,
            position: self.start.map(String::from),
        };
        let mut control = session.control().await?;
        let response = call(control.create_subscription(session.request(request))).await;
        let context = format!("subscription `{subscription}` of `{topic}` cannot be created");
        let outcome = channel::created_unless_exists(&context, self.if_not_exists, response)?;
        let topics = outcome.map(|response| response.topics).unwrap_or_default();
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
