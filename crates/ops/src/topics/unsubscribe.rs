//! `topics unsubscribe`: deletes a subscription.

use crate::admin_client::AdminClient;
use crate::args::SubscriptionArg;
use crate::channel::{self, call};
use crate::error::OpError;
use crate::operation::{Operation, Output, Spec};
use danube_catalog::access::{self, Effect};
use danube_core::{SubscriptionName, TopicName};
use danube_wire::proto::danube_admin::SubscriptionRequest;
use schemars::JsonSchema;
use serde::Serialize;

/// Delete a subscription and disconnect its consumers
#[derive(Debug, clap::Args)]
pub struct Unsubscribe {
    #[command(flatten)]
    subscription: SubscriptionArg,
}

/// The subscription that was deleted.
#[derive(Debug, Serialize, JsonSchema)]
pub struct Unsubscribed {
    #[schemars(with = "String")]
    topic: TopicName,
    #[schemars(with = "String")]
    subscription: SubscriptionName,
}

impl Operation for Unsubscribe {
    type Output = Unsubscribed;
    const SPEC: Spec = Spec {
        path: ("topics", "unsubscribe"),
        access: access::of("/danube_admin.TopicAdmin/Unsubscribe"),
        effect: Effect::Destructive,
        example: "/default/agent-jobs -s worker-pool",
    };

    fn warning(&self) -> Option<String> {
        let (topic, subscription) = self.subscription.names().ok()?;
        Some(format!(
            "subscription `{subscription}` of topic `{topic}` will be deleted, together with \
             its backlog"
        ))
    }

    async fn run(self, admin: &AdminClient) -> Result<Unsubscribed, OpError> {
        let (topic, subscription) = self.subscription.names()?;
        let mut topics = admin.topics().await?;
        let request = SubscriptionRequest {
            topic: topic.to_string(),
            subscription: subscription.to_string(),
        };
        call(topics.unsubscribe(admin.request(request))).await.map_err(|status| {
            let context =
                format!("subscription `{subscription}` of topic `{topic}` cannot be deleted");
            channel::error(&context, &status)
        })?;
        Ok(Unsubscribed { topic, subscription })
    }
}

impl Output for Unsubscribed {
    fn text(&self) -> String {
        format!("deleted subscription {} of topic {}", self.subscription, self.topic)
    }
}
