//! `topics get-failure-policy`: shows a subscription's failure policy.

use super::failure_policy::{SubscriptionFailurePolicyView, explain};
use crate::admin_client::AdminClient;
use crate::args::SubscriptionArg;
use crate::error::OpError;
use crate::operation::{Operation, Output, Spec};
use danube_catalog::access::{self, Effect};
use danube_core::{SubscriptionName, TopicName};
use schemars::JsonSchema;
use serde::Serialize;

/// Show a subscription's failure policy: ack timeout, retries, backoff and dead-lettering
#[derive(Debug, clap::Args)]
pub struct GetFailurePolicy {
    #[command(flatten)]
    subscription: SubscriptionArg,
}

/// A subscription's failure policy; null if the topic does not track delivery failures.
#[derive(Debug, Serialize, JsonSchema)]
#[serde(transparent)]
pub struct OptionalFailurePolicy {
    policy: Option<SubscriptionFailurePolicyView>,
    #[serde(skip)]
    asked: (TopicName, SubscriptionName),
}

impl Operation for GetFailurePolicy {
    type Output = OptionalFailurePolicy;
    const SPEC: Spec = Spec {
        path: ("topics", "get-failure-policy"),
        access: access::of("/danube_admin.TopicAdmin/GetSubscriptionFailurePolicy"),
        effect: Effect::Read,
        example: "/default/agent-jobs -s worker-pool",
    };

    async fn run(self, admin: &AdminClient) -> Result<OptionalFailurePolicy, OpError> {
        let (topic, subscription) = self.subscription.names()?;
        let context = format!("failure policy of `{subscription}` on `{topic}` cannot be read");
        let found = explain(&topic, &subscription, admin, &context).await?;
        if found.policy.is_none() && found.inherited.is_some() {
            return Err(OpError::refused(format!(
                "topic `{topic}` has no subscription `{subscription}` and no policy was set for one"
            ))
            .help(format!("list its subscriptions: danube ctl topics subscriptions {topic}")));
        }
        let to_view = |policy| {
            SubscriptionFailurePolicyView::new(
                &topic,
                &subscription,
                policy,
                found.subscription_exists,
            )
        };
        let policy = found.policy.map(to_view);
        let policy = policy.map(|policy| policy.with_sources(found.sources));
        Ok(OptionalFailurePolicy { policy, asked: (topic, subscription) })
    }
}

impl Output for OptionalFailurePolicy {
    fn text(&self) -> String {
        let (topic, subscription) = &self.asked;
        self.policy.as_ref().map_or_else(
            || format!("Topic: {topic}\nSubscription: {subscription}\nFailure Policy: None"),
            Output::text,
        )
    }

    fn notes(&self) -> Vec<String> {
        self.policy.as_ref().map(Output::notes).unwrap_or_default()
    }
}
