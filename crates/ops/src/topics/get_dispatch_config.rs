//! `topics get-dispatch-config`: shows a subscription's in-flight limit.

use crate::admin_client::AdminClient;
use crate::args::SubscriptionArg;
use crate::channel::{self, call};
use crate::error::OpError;
use crate::operation::{Operation, Output, Spec};
use danube_catalog::access::{self, Effect};
use danube_core::{SubscriptionName, TopicName};
use danube_wire::proto::danube_admin::GetSubscriptionDispatchConfigRequest;
use schemars::JsonSchema;
use serde::Serialize;

/// Show the maximum number of delivered but unacknowledged messages for a subscription
#[derive(Debug, clap::Args)]
pub struct GetDispatchConfig {
    #[command(flatten)]
    subscription: SubscriptionArg,
}

/// The effective limit on a subscription's unacknowledged messages.
#[derive(Debug, Serialize, JsonSchema)]
pub struct DispatchConfig {
    #[schemars(with = "String")]
    pub(super) topic: TopicName,
    #[schemars(with = "String")]
    pub(super) subscription: SubscriptionName,
    pub(super) max_unacked_messages: u32,
}

impl Operation for GetDispatchConfig {
    type Output = DispatchConfig;
    const SPEC: Spec = Spec {
        path: ("topics", "get-dispatch-config"),
        access: access::of("/danube_admin.TopicAdmin/GetSubscriptionDispatchConfig"),
        effect: Effect::Read,
        example: "/default/agent-jobs -s worker-pool",
    };

    async fn run(self, admin: &AdminClient) -> Result<DispatchConfig, OpError> {
        let (topic, subscription) = self.subscription.names()?;
        let mut topics = admin.topics().await?;
        let request = GetSubscriptionDispatchConfigRequest {
            topic: topic.to_string(),
            subscription: subscription.to_string(),
        };
        let context = format!("dispatch config of `{subscription}` on `{topic}` cannot be read");
        let response = call(topics.get_subscription_dispatch_config(request)).await;
        let response = response.map_err(|status| channel::error(&context, &status))?;
        let config = response.dispatch_config.ok_or_else(|| {
            OpError::refused(format!("{context}: the broker's response has no dispatch config"))
        })?;
        let max_unacked_messages = config.max_unacked_messages;
        Ok(DispatchConfig { topic, subscription, max_unacked_messages })
    }
}

impl Output for DispatchConfig {
    fn text(&self) -> String {
        format!(
            "Topic: {}\nSubscription: {}\nMax Unacked Messages: {}",
            self.topic, self.subscription, self.max_unacked_messages
        )
    }
}
