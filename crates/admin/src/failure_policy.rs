//! Gets and sets a subscription's failure policy.
//!
//! A policy may be set before its subscription exists, and then applies once it is created. Both
//! operations cover all partitions of a topic. A change takes effect immediately for connected
//! consumers.

use crate::deps::AdminDeps;
use danube_broker_access::guard::Caller;
use danube_catalog::change::{CreateDeadLetterTopic, SetFailurePolicy};
use danube_core::{
    Fault, PolicySource, PolicySources, SubscriptionName, SubscriptionType, TopicName,
};
use danube_wire::convert;
use danube_wire::proto::{control, danube_admin as proto};
use std::sync::Arc;

pub(super) async fn set(
    deps: &Arc<AdminDeps>,
    caller: Caller,
    request: proto::SetSubscriptionFailurePolicyRequest,
) -> Result<proto::SubscriptionResponse, Fault> {
    let topic = TopicName::parse(&request.topic)?;
    let subscription = SubscriptionName::parse(&request.subscription)?;
    let wire = request.failure_policy.ok_or_else(|| Fault::invalid("failure_policy is missing"))?;
    let policy = convert::failure_policy(&wire)?;
    let change = SetFailurePolicy {
        topic: topic.clone(),
        subscription: subscription.clone(),
        policy: policy.clone(),
        by_hand: true,
    };
    let view = deps.catalog.view();
    if let Some(create) = CreateDeadLetterTopic::needed_by(&change, &view) {
        // A policy that will be refused must not leave a topic behind.
        let both = vec![create.clone().into(), change.clone().into()];
        deps.access.check_changes(&view, both, &caller)?;
        deps.access.commit_and_wait_as(create, &caller).await?;
    }
    deps.access.commit_and_wait_as(change, &caller).await?;
    tracing::info!(%topic, %subscription, ?policy, "failure policy set");
    Ok(proto::SubscriptionResponse { success: true })
}

pub(super) async fn explain(
    deps: &AdminDeps,
    request: control::ExplainFailurePolicyRequest,
) -> Result<control::ExplainFailurePolicyResponse, Fault> {
    let name = TopicName::parse(&request.topic)?;
    let subscription = SubscriptionName::parse(&request.subscription)?;
    let view = deps.catalog.view();
    let partitions = deps.catalog.partitions(&name)?;
    let topics = partitions.iter().filter_map(|name| Some((name, view.topic(name)?)));
    // All partitions have the same policy, except those on which the subscription does not exist
    // yet.
    let mut response = control::ExplainFailurePolicyResponse::default();
    for (name, topic) in topics {
        response.is_there |= topic.subscriptions.contains_key(&subscription);
        let topic_default = topic.default_failure_policy(name);
        response.inherited = topic_default.as_ref().map(convert::to_control_failure_policy);
        if let (Some(policy), Some(topic_default)) =
            (topic.failure_policy(&subscription), topic_default)
        {
            response.policy = Some(convert::to_control_failure_policy(policy));
            response.sources = sources(policy.sources(&topic_default, topic.settings.is_some()));
            break;
        }
    }
    Ok(response)
}

fn sources(sources: PolicySources) -> Vec<control::FieldSource> {
    let fields = [
        ("max_redelivery_count", sources.max_redelivery_count),
        ("ack_timeout_ms", sources.ack_timeout_ms),
        ("base_redelivery_delay_ms", sources.base_redelivery_delay_ms),
        ("max_redelivery_delay_ms", sources.max_redelivery_delay_ms),
        ("backoff_strategy", sources.backoff_strategy),
        ("dead_letter_topic", sources.dead_letter_topic),
        ("poison_policy", sources.poison_policy),
    ];
    let to_wire = |(field, source): (&str, PolicySource)| control::FieldSource {
        field: field.to_owned(),
        source: source.as_str().to_owned(),
    };
    fields.map(to_wire).into()
}

pub(super) async fn get(
    deps: &AdminDeps,
    request: proto::GetSubscriptionFailurePolicyRequest,
) -> Result<proto::GetSubscriptionFailurePolicyResponse, Fault> {
    let topic = TopicName::parse(&request.topic)?;
    let subscription = SubscriptionName::parse(&request.subscription)?;
    let view = deps.catalog.view();
    let partitions = deps.catalog.partitions(&topic)?;
    let entry = partitions
        .iter()
        .filter_map(|partition| view.topic(partition))
        .find_map(|topic| {
            let kind = topic.subscriptions.get(&subscription).map(|entry| entry.kind);
            let policy = topic.failure_policy(&subscription);
            (kind.is_some() || policy.is_some()).then_some((kind, policy))
        })
        .ok_or_else(|| {
            Fault::not_found(format!(
                "topic `{topic}` has no subscription `{subscription}` and no policy was set for one"
            ))
        })?;
    let (kind, policy) = entry;
    Ok(proto::GetSubscriptionFailurePolicyResponse {
        failure_policy: policy.map(convert::to_admin_failure_policy).transpose()?,
        subscription_type: convert::subscription_type_number(
            kind.unwrap_or(SubscriptionType::Shared),
        ),
    })
}
