//! `topics subscriptions`: lists a topic's subscriptions.

use crate::admin_client::AdminClient;
use crate::args::TopicArg;
use crate::channel::{self, call};
use crate::error::OpError;
use crate::operation::{Operation, Output, Spec};
use danube_catalog::access::{self, Effect};
use danube_wire::proto::danube_admin::TopicRequest;
use schemars::JsonSchema;
use serde::Serialize;

/// List the names of a topic's subscriptions
#[derive(Debug, clap::Args)]
pub struct Subscriptions {
    #[command(flatten)]
    topic: TopicArg,
}

/// Subscription names, sorted.
#[derive(Debug, Serialize, JsonSchema)]
#[serde(transparent)]
pub struct SubscriptionNames(Vec<String>);

impl Operation for Subscriptions {
    type Output = SubscriptionNames;
    const SPEC: Spec = Spec {
        path: ("topics", "subscriptions"),
        access: access::of("/danube_admin.TopicAdmin/ListSubscriptions"),
        effect: Effect::Read,
        example: "/default/agent-jobs",
    };

    async fn run(self, admin: &AdminClient) -> Result<SubscriptionNames, OpError> {
        let topic = self.topic.name()?;
        let mut topics = admin.topics().await?;
        let request = TopicRequest { name: topic.to_string() };
        let response = call(topics.list_subscriptions(request)).await.map_err(|status| {
            channel::error(&format!("subscriptions of topic `{topic}` cannot be listed"), &status)
        })?;
        Ok(SubscriptionNames(response.subscriptions))
    }
}

impl Output for SubscriptionNames {
    fn text(&self) -> String {
        self.0.join("\n")
    }
}
