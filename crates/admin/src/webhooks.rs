//! Sets, changes and removes the webhook of a subscription.

use crate::deps::AdminDeps;
use danube_broker_access::guard::Caller;
use danube_broker_access::push::parse_secret;
use danube_catalog::Webhook;
use danube_catalog::change::{NewSubscription, SetFailurePolicy, SetWebhook, WebhookUpdate};
use danube_core::policy::FailurePolicy;
use danube_core::{Fault, Position, Secret, SubscriptionName, SubscriptionType, TopicName};
use danube_wire::proto::control::{SetWebhookRequest, SetWebhookResponse};
use std::sync::Arc;

/// The maximum redelivery delay of a new webhook subscription, which also caps `Retry-After`.
const LONGEST_DELAY_MS: u64 = 3_600_000;

pub(super) async fn set(
    deps: &Arc<AdminDeps>,
    caller: Caller,
    request: SetWebhookRequest,
) -> Result<SetWebhookResponse, Fault> {
    let topic = TopicName::parse(&request.topic)?;
    let subscription = SubscriptionName::parse(&request.subscription)?;
    let set = update(deps, &request)?;
    let topics = deps.catalog.partitions(&topic)?.iter().map(ToString::to_string).collect();
    let create = match request.create {
        Some(create) => {
            let kind = create.r#type.as_deref().map(SubscriptionType::parse).transpose()?;
            let position = create.position.as_deref().map(Position::parse).transpose()?;
            let starts = super::start_offsets(deps, &topic, position).await?;
            Some(NewSubscription { kind: kind.unwrap_or(SubscriptionType::Shared), starts })
        }
        None => None,
    };
    let is_new = create.is_some();
    let change =
        SetWebhook { topic: topic.clone(), subscription: subscription.clone(), create, set };
    deps.access.commit_and_wait_as(change, &caller).await?;
    if is_new && let Err(fault) = allow_long_delays(deps, &topic, &subscription).await {
        tracing::warn!(
            %topic,
            %subscription,
            %fault,
            "cannot raise the webhook's maximum redelivery delay; use `danube ctl topics \
             set-failure-policy`"
        );
    }
    let url = deps.catalog.view().webhook(&topic, &subscription).map(Webhook::shown_url);
    match &url {
        Some(url) => tracing::info!(%topic, %subscription, %url, "webhook set"),
        None => tracing::info!(%topic, %subscription, "webhook removed"),
    }
    Ok(SetWebhookResponse { topics, url })
}

/// Raises the maximum redelivery delay, unless an operator has set a failure policy in advance.
async fn allow_long_delays(
    deps: &AdminDeps,
    topic: &TopicName,
    subscription: &SubscriptionName,
) -> Result<(), Fault> {
    let view = deps.catalog.view();
    let inherited = view.partitions(topic).first().and_then(|name| {
        let record = view.topic(name)?.subscriptions.get(subscription)?;
        record.failure_policy.clone().filter(|_| !record.policy_set_manually)
    });
    let Some(inherited) = inherited else { return Ok(()) };
    let policy = FailurePolicy { max_redelivery_delay_ms: LONGEST_DELAY_MS, ..inherited };
    let topic = topic.clone();
    let subscription = subscription.clone();
    let change = SetFailurePolicy { topic, subscription, policy, by_hand: false };
    deps.catalog.commit_and_wait(change).await.map(drop)
}

/// Returns the validated new values, or `None` if the webhook is to be removed.
fn update(deps: &AdminDeps, request: &SetWebhookRequest) -> Result<Option<WebhookUpdate>, Fault> {
    let has_values = request.url.is_some() || request.secret.is_some() || request.create.is_some();
    if has_values == request.remove {
        return Err(Fault::invalid("either give a URL or a secret, or remove the webhook"));
    }
    let url = request.url.as_deref().map(|url| deps.push_policy.allowed_url(url)).transpose()?;
    request.secret.as_deref().map(parse_secret).transpose()?;
    Ok(has_values.then(|| WebhookUpdate {
        url: url.map(String::from).map(Secret::from),
        secret: request.secret.clone().map(Secret::from),
        creator: None,
    }))
}
