//! Lists, creates and deletes a topic's subscriptions, and gets and sets their limit on
//! unacknowledged messages.

use crate::deletion::Deletion;
use crate::deps::AdminDeps;
use danube_broker_access::guard::Caller;
use danube_catalog::change::{
    Change, ConfigureSubscription, CreateSubscription, DeleteSubscription, Outcome,
    SetDispatchConfig, SubscriptionUpdate,
};
use danube_core::{
    AttributeFilter, Fault, Position, SubscriptionName, SubscriptionType, TopicName,
};
use danube_wire::proto::{control, danube_admin as proto};
use std::collections::{BTreeMap, BTreeSet};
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
    let set = parse_update(deps, &topic, request.set)?;
    let view = deps.catalog.view();
    let has = |partition: &TopicName| view.subscription(partition, &subscription).is_some();
    let (existing, missing): (Vec<_>, Vec<_>) =
        deps.catalog.partitions(&topic)?.into_iter().partition(has);
    if let Some(partition) = existing.first() {
        let stored = view.subscription(partition, &subscription).map(|record| record.kind);
        let changes_type = kind.is_some() && kind != stored;
        if !request.update_existing || (set.is_empty() && !changes_type) {
            return Err(Fault::already_exists(format!(
                "subscription `{subscription}` of topic `{partition}` exists"
            )));
        }
        check_type_change(deps, &topic, &subscription, kind).await?;
    }
    let mut starts = BTreeMap::new();
    if !missing.is_empty() {
        starts = super::start_offsets(deps, &topic, position).await?;
    }
    for (partition, start) in starts.iter().filter(|_| position.is_some()) {
        let lowest =
            view.topic(partition).map_or(*start, |one| one.allowed_start(&subscription, *start));
        if *start < lowest {
            return Err(Fault::precondition(format!(
                "`{partition}` has named or continued tasks, and those before offset {lowest} have \
                 ended; a subscription that runs them must start there or later"
            )));
        }
    }
    let change: Change = {
        let topic = topic.clone();
        let subscription = subscription.clone();
        if set.is_empty() {
            let kind = kind.unwrap_or(SubscriptionType::Shared);
            CreateSubscription { topic, subscription, kind, starts }.into()
        } else {
            ConfigureSubscription { topic, subscription, kind, starts, set }.into()
        }
    };
    let created = match deps.access.commit_and_wait_as(change, &caller).await? {
        Outcome::SubscriptionCreated { topics } => {
            topics.into_iter().map(|topic| topic.name).collect()
        }
        _ => missing,
    };
    if existing.is_empty() {
        tracing::info!(%topic, %subscription, "subscription created");
    } else {
        tracing::info!(%topic, %subscription, "subscription changed");
    }
    let view = deps.catalog.view();
    let record = view.subscription(&topic, &subscription);
    let filter = record.and_then(|record| record.filter.as_deref());
    Ok(control::CreateSubscriptionResponse {
        topics: created.iter().map(ToString::to_string).collect(),
        r#type: record.map(|record| record.kind.as_str().to_owned()).unwrap_or_default(),
        is_ordered: view
            .first_partition(&topic)
            .is_some_and(|one| view.order(one, &subscription).is_ordered),
        filter: filter.iter().flat_map(|filter| filter.conditions()).collect(),
    })
}

pub(super) fn parse_update(
    deps: &AdminDeps,
    topic: &TopicName,
    update: Option<control::SubscriptionUpdate>,
) -> Result<SubscriptionUpdate, Fault> {
    let control::SubscriptionUpdate { ordered, filter, remove_filter } = update.unwrap_or_default();
    let filter = match (filter.is_empty(), remove_filter) {
        (true, false) => None,
        (false, true) => return Err(Fault::invalid("either give a filter, or remove it")),
        _ => Some(Arc::new(AttributeFilter::parse(&filter)?)),
    };
    let order = SubscriptionUpdate::of_order(&deps.catalog.view(), topic, ordered);
    Ok(SubscriptionUpdate { filter, ..order })
}

/// Fails if the subscription would get the type `kind` while it has connected consumers.
async fn check_type_change(
    deps: &Arc<AdminDeps>,
    topic: &TopicName,
    subscription: &SubscriptionName,
    kind: Option<SubscriptionType>,
) -> Result<(), Fault> {
    let stored = deps.catalog.view().subscription(topic, subscription).map(|record| record.kind);
    let Some(stored) = stored.filter(|stored| kind.is_some_and(|kind| kind != *stored)) else {
        return Ok(());
    };
    let described = deps.partitions.describe(topic).await?;
    let is_in_use = described
        .iter()
        .flat_map(|(_, partition)| &partition.subscriptions)
        .filter(|found| found.name == subscription.as_str())
        .any(|found| found.consumers.iter().any(|consumer| consumer.connected));
    if is_in_use {
        return Err(Fault::precondition(format!(
            "subscription `{subscription}` is {} and has consumers, so its type cannot change; \
             stop them, or omit the type",
            stored.as_str()
        )));
    }
    Ok(())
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
        max_unacked_messages: Some(max_unacked_messages),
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
