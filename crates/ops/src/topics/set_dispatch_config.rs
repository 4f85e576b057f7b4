//! `topics set-dispatch-config`: sets a subscription's in-flight limit.

use super::get_dispatch_config::DispatchConfig;
use crate::admin_client::AdminClient;
use crate::args::SubscriptionArg;
use crate::channel::{self, call};
use crate::error::OpError;
use crate::operation::{Operation, Spec};
use danube_catalog::access::{self, Effect};
use danube_catalog::change::UNACKED_MESSAGES_MAX;
use danube_wire::proto::danube_admin::{
    SetSubscriptionDispatchConfigRequest, SubscriptionDispatchConfig,
};

/// Set the maximum number of delivered but unacknowledged messages for a subscription
#[derive(Debug, clap::Args)]
pub struct SetDispatchConfig {
    #[command(flatten)]
    subscription: SubscriptionArg,
    /// Maximum number of unacknowledged messages, from 1 to 10000
    #[arg(
        long,
        value_name = "N",
        value_parser = clap::value_parser!(u32).range(1..=i64::from(UNACKED_MESSAGES_MAX))
    )]
    max_unacked_messages: u32,
}

impl Operation for SetDispatchConfig {
    type Output = DispatchConfig;
    const SPEC: Spec = Spec {
        path: ("topics", "set-dispatch-config"),
        access: access::of("/danube_admin.TopicAdmin/SetSubscriptionDispatchConfig"),
        effect: Effect::Write,
        example: "/default/agent-jobs -s worker-pool --max-unacked-messages 256",
    };

    async fn run(self, admin: &AdminClient) -> Result<DispatchConfig, OpError> {
        let (topic, subscription) = self.subscription.names()?;
        let max_unacked_messages = self.max_unacked_messages;
        let mut topics = admin.topics().await?;
        let request = SetSubscriptionDispatchConfigRequest {
            topic: topic.to_string(),
            subscription: subscription.to_string(),
            dispatch_config: Some(SubscriptionDispatchConfig { max_unacked_messages }),
        };
        call(topics.set_subscription_dispatch_config(admin.request(request))).await.map_err(
            |status| {
                let context =
                    format!("dispatch config of `{subscription}` on `{topic}` cannot be set");
                channel::error(&context, &status)
            },
        )?;
        Ok(DispatchConfig { topic, subscription, max_unacked_messages })
    }
}
