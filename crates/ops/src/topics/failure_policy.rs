//! Fetches and renders a subscription's failure policy, for the get and set operations.

use crate::admin_client::AdminClient;
use crate::channel::{self, call};
use crate::error::OpError;
use crate::operation::Output;
use danube_core::{Backoff, FailurePolicy, SubscriptionName, TopicName};
use danube_wire::convert;
use danube_wire::proto::control;
use schemars::JsonSchema;
use serde::Serialize;
use std::collections::BTreeMap;

/// The retry and dead-letter policy of a subscription.
#[derive(Debug, Serialize, JsonSchema)]
pub struct SubscriptionFailurePolicyView {
    #[schemars(with = "String")]
    topic: TopicName,
    #[schemars(with = "String")]
    subscription: SubscriptionName,
    max_redelivery_count: u32,
    ack_timeout_ms: u64,
    base_redelivery_delay_ms: u64,
    max_redelivery_delay_ms: u64,
    backoff_strategy: &'static str,
    #[schemars(with = "Option<String>")]
    dead_letter_topic: Option<TopicName>,
    poison_policy: &'static str,
    /// Whether the subscription exists. If not, the policy applies once it is created.
    is_there: bool,
    /// The origin of each field: `fallback`, `intent` or `override`. Omitted in the result of
    /// setting a policy.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    source: BTreeMap<String, String>,
}

impl SubscriptionFailurePolicyView {
    pub(super) fn new(
        topic: &TopicName,
        subscription: &SubscriptionName,
        policy: FailurePolicy,
        is_there: bool,
    ) -> SubscriptionFailurePolicyView {
        SubscriptionFailurePolicyView {
            topic: topic.clone(),
            subscription: subscription.clone(),
            max_redelivery_count: policy.max_redelivery_count,
            ack_timeout_ms: policy.ack_timeout_ms,
            base_redelivery_delay_ms: policy.base_redelivery_delay_ms,
            max_redelivery_delay_ms: policy.max_redelivery_delay_ms,
            backoff_strategy: match policy.backoff_strategy {
                Backoff::Fixed => "fixed",
                Backoff::Exponential => "exponential",
            },
            dead_letter_topic: policy.dead_letter_topic,
            poison_policy: policy.poison_policy.as_str(),
            is_there,
            source: BTreeMap::new(),
        }
    }

    pub(super) fn with_sources(
        self,
        sources: Vec<control::FieldSource>,
    ) -> SubscriptionFailurePolicyView {
        let source = sources.into_iter().map(|entry| (entry.field, entry.source)).collect();
        SubscriptionFailurePolicyView { source, ..self }
    }

    /// Lists the fields grouped by origin, such as `intent (poison_policy), fallback
    /// (ack_timeout_ms)`.
    fn sources(&self) -> String {
        let mut fields: BTreeMap<&str, Vec<&str>> = BTreeMap::new();
        for (field, source) in &self.source {
            fields.entry(source).or_default().push(field);
        }
        let format_group =
            |(source, fields): (&str, Vec<&str>)| format!("{source} ({})", fields.join(", "));
        fields.into_iter().rev().map(format_group).collect::<Vec<_>>().join(", ")
    }
}

impl Output for SubscriptionFailurePolicyView {
    fn text(&self) -> String {
        let dead_letters = self.dead_letter_topic.as_ref().map(ToString::to_string);
        let mut text = format!(
            "Topic: {}\n\
             Subscription: {}{}\n\
             Max Redelivery Count: {}\n\
             Ack Timeout Ms: {}\n\
             Base Redelivery Delay Ms: {}\n\
             Max Redelivery Delay Ms: {}\n\
             Backoff Strategy: {}\n\
             Dead Letter Topic: {}\n\
             Poison Policy: {}",
            self.topic,
            self.subscription,
            if self.is_there { "" } else { ", which does not exist yet" },
            self.max_redelivery_count,
            self.ack_timeout_ms,
            self.base_redelivery_delay_ms,
            self.max_redelivery_delay_ms,
            self.backoff_strategy,
            dead_letters.as_deref().unwrap_or("None"),
            self.poison_policy,
        );
        if !self.source.is_empty() {
            text.push_str(&format!("\nSource: {}", self.sources()));
        }
        text
    }

    fn notes(&self) -> Vec<String> {
        let SubscriptionFailurePolicyView { topic, subscription, is_there, .. } = self;
        let note = format!(
            "topic `{topic}` has no subscription `{subscription}` yet; the policy applies \
             once it is created; `danube ctl topics subscriptions {topic}` lists the existing \
             ones"
        );
        if *is_there { Vec::new() } else { vec![note] }
    }
}

/// The broker's response about a subscription's failure policy.
pub(super) struct PolicyLookup {
    /// The effective policy, or the one that was set in advance for a subscription that does not
    /// exist yet.
    pub(super) policy: Option<FailurePolicy>,
    /// The policy that applies without an override; `None` if the topic does not track delivery
    /// failures.
    pub(super) inherited: Option<FailurePolicy>,
    pub(super) sources: Vec<control::FieldSource>,
    /// Whether the subscription exists.
    pub(super) subscription_exists: bool,
}

/// Fetches a subscription's current failure policy. `context` is the prefix for error messages.
pub(super) async fn explain(
    topic: &TopicName,
    subscription: &SubscriptionName,
    admin: &AdminClient,
    context: &str,
) -> Result<PolicyLookup, OpError> {
    let mut control = admin.control().await?;
    let request = control::ExplainFailurePolicyRequest {
        topic: topic.to_string(),
        subscription: subscription.to_string(),
    };
    let response = call(control.explain_failure_policy(request)).await;
    let response = response.map_err(|status| channel::error(context, &status))?;
    let read = |wire: Option<control::FailurePolicy>| {
        wire.as_ref().map(convert::control_failure_policy).transpose()
    };
    Ok(PolicyLookup {
        policy: read(response.policy)?,
        inherited: read(response.inherited)?,
        sources: response.sources,
        subscription_exists: response.is_there,
    })
}
