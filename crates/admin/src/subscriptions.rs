//! Lists, creates and deletes a topic's subscriptions, and gets and sets their limit on
//! unacknowledged messages.

use crate::deletion::Deletion;
use crate::deps::AdminDeps;
use danube_broker_access::guard::Caller;
use danube_catalog::change::{
    Change, CreateSubscription, DeleteSubscription, Outcome, SetDispatchConfig,
};
use danube_core::{Fault, Position, SubscriptionName, SubscriptionType, TopicName};
use danube_wire::proto::{control, danube_admin as proto};
use std::collections::BTreeSet;
use std::sync::Arc;

pub(super) async fn list(
    deps: &AdminDeps,
    request: proto::TopicRequest,
) -> Result<proto::SubscriptionListResponse, Fault> {
    let name = TopicName::parse(&request.name)?;
    let view = deps.catalog.view();
    let names: BTreeSet<String> = deps
        .catalog
        .partitions(&name)?
        .iter()
        .filter_map(|partition| view.topic(partition))
        .flat_map(|topic| topic.subscriptions.keys().map(ToString::to_string))
        .collect();
    Ok(proto::SubscriptionListResponse { subscriptions: names.into_iter().collect() })
}

pub(super) async fn delete(
    deps: &Arc<AdminDeps>,
    caller: Caller,
    request: proto::SubscriptionRequest,
) -> Result<proto::SubscriptionResponse, Fault> {
    let topic = TopicName::parse(&request.topic)?;
    let subscription = SubscriptionName::parse(&request.subscription)?;
    deps.catalog.partitions(&topic)?;
    let mut deletion = Deletion::default();
    deletion.prepare(deps, &topic, Some(&subscription)).await?;
    let change = Change::DeleteSubscription(DeleteSubscription {
        topic: topic.clone(),
        subscription: subscription.clone(),
        ends: super::end_offsets(deps, &topic).await?,
    });
    let command = deps.access.command_of(change, &caller)?.by(caller.attribution(""));
    deletion.commit(deps, command).await?;
    tracing::info!(%topic, %subscription, "subscription deleted");
    Ok(proto::SubscriptionResponse { success: true })
}

pub(super) async fn create(
    deps: &Arc<AdminDeps>,
    caller: Caller,
    request: control::CreateSubscriptionRequest,
) -> Result<control::CreateSubscriptionResponse, Fault> {
    let topic = TopicName::parse(&request.topic)?;
    let subscription = SubscriptionName::parse(&request.subscription)?;
    let kind = request.r#type.as_deref().map(SubscriptionType::parse).transpose()?;
    let position = request.position.as_deref().map(Position::parse).transpose()?;
    let view = deps.catalog.view();
    let partitions = deps.catalog.partitions(&topic)?;
    let has = |partition: &&TopicName| {
        view.topic(partition).is_some_and(|topic| topic.subscriptions.contains_key(&subscription))
    };
    if let Some(partition) = partitions.iter().find(has) {
        return Err(Fault::already_exists(format!(
            "subscription `{subscription}` of topic `{partition}` exists"
        )));
    }
    let change = CreateSubscription {
        topic: topic.clone(),
        subscription: subscription.clone(),
        kind: kind.unwrap_or(SubscriptionType::Shared),
        starts: super::start_offsets(deps, &topic, position).await?,
    };
    for (partition, start) in change.starts.iter().filter(|_| position.is_some()) {
        let lowest = view.topic(partition).map_or(*start, |one| one.lowest_start(&subscription));
        if *start < lowest {
            return Err(Fault::precondition(format!(
                "`{partition}` has named tasks, and those before offset {lowest} have ended; a \
                 subscription that runs them must start there or later"
            )));
        }
    }
    let outcome = deps.access.commit_and_wait_as(change, &caller).await?;
    let topics = match &outcome {
        Outcome::SubscriptionCreated { topics } => topics.clone(),
        _ => Vec::new(),
    };
    tracing::info!(%topic, %subscription, "subscription created");
    let topics = topics.into_iter().map(|topic| topic.name.to_string()).collect();
    Ok(control::CreateSubscriptionResponse { topics })
}

pub(super) async fn set_dispatch(
    deps: &Arc<AdminDeps>,
    caller: Caller,
    request: proto::SetSubscriptionDispatchConfigRequest,
) -> Result<proto::SubscriptionResponse, Fault> {
    let topic = TopicName::parse(&request.topic)?;
    let subscription = SubscriptionName::parse(&request.subscription)?;
    let config =
        request.dispatch_config.ok_or_else(|| Fault::invalid("dispatch_config is missing"))?;
    let max_unacked_messages = config.max_unacked_messages;
    let change = Change::SetDispatchConfig(SetDispatchConfig {
        topic: topic.clone(),
        subscription: subscription.clone(),
        max_unacked_messages,
    });
    deps.access.commit_and_wait_as(change, &caller).await?;
    tracing::info!(%topic, %subscription, max_unacked_messages, "dispatch config set");
    Ok(proto::SubscriptionResponse { success: true })
}

pub(super) async fn get_dispatch(
    deps: &AdminDeps,
    request: proto::GetSubscriptionDispatchConfigRequest,
) -> Result<proto::GetSubscriptionDispatchConfigResponse, Fault> {
    let topic = TopicName::parse(&request.topic)?;
    let subscription = SubscriptionName::parse(&request.subscription)?;
    let view = deps.catalog.view();
    let entry = deps
        .catalog
        .partitions(&topic)?
        .iter()
        .filter_map(|partition| view.topic(partition))
        .find_map(|topic| topic.subscriptions.get(&subscription))
        .ok_or_else(|| {
            Fault::not_found(format!("topic `{topic}` has no subscription `{subscription}`"))
        })?;
    let max_unacked_messages =
        entry.max_unacked_messages.unwrap_or(deps.catalog.defaults().max_unacked_messages);
    Ok(proto::GetSubscriptionDispatchConfigResponse {
        dispatch_config: Some(proto::SubscriptionDispatchConfig { max_unacked_messages }),
    })
}
