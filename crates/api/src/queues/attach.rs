//! `Queues/Attach`: attaches a consumer at the owner of its topic, or lists the topics to attach
//! to.

use super::deps::QueueDeps;
use super::find_ready::PULLED_TOPICS_MAX;
use super::selection::Selection;
use danube_broker_access::guard::Caller;
use danube_catalog::access::Permission;
use danube_core::name::ConsumerName;
use danube_core::{Delivery, Fault, SubscriptionName, TopicName};
use danube_wire::convert;
use danube_wire::proto::queue::{AttachRequest, AttachResponse};
use danube_wire::proto::stream;

pub(super) async fn call(
    deps: &QueueDeps,
    caller: Caller,
    request: AttachRequest,
) -> Result<AttachResponse, Fault> {
    // Checked here, so that a malformed request creates no topic.
    let subscription = SubscriptionName::parse(&request.subscription)?;
    ConsumerName::parse(&request.consumer_name)?;
    convert::stream_subscription_type(request.r#type)?;
    if request.topic.contains('*') {
        return list(deps, &caller, &request.topic);
    }
    let name = TopicName::parse(&request.topic)?;
    deps.catalog.catch_up_if_missing(&name).await;
    let partitions = deps.catalog.view().partitions(&name);
    if partitions.iter().any(|partition| *partition != name) {
        return list(deps, &caller, &request.topic);
    }
    if partitions.is_empty()
        && let Some(delivery) = delivery_of(request.create_as())
        && caller.check(&deps.access, Permission::Produce, &name).is_ok()
    {
        deps.create_topic(&name, Some(delivery)).await?;
    }
    let open = stream::OpenConsumer {
        subscription: request.subscription,
        consumer_name: request.consumer_name,
        r#type: request.r#type,
        start: request.start,
        ..Default::default()
    };
    let handle = deps.attached.attach(caller, name, subscription, open).await?;
    Ok(AttachResponse { handle, topics: Vec::new() })
}

pub(super) fn delivery_of(delivery: stream::Delivery) -> Option<Delivery> {
    match delivery {
        stream::Delivery::Unspecified => None,
        stream::Delivery::Reliable => Some(Delivery::Reliable),
        stream::Delivery::NonReliable => Some(Delivery::NonReliable),
    }
}

fn list(deps: &QueueDeps, caller: &Caller, text: &str) -> Result<AttachResponse, Fault> {
    let selection = Selection::parse(text)?;
    let view = deps.catalog.view();
    let topics: Vec<String> = selection
        .all(&view)
        .filter(|name| caller.check(&deps.access, Permission::Consume, name).is_ok())
        .take(PULLED_TOPICS_MAX + 1)
        .map(ToString::to_string)
        .collect();
    if topics.len() > PULLED_TOPICS_MAX {
        return Err(Fault::precondition(format!(
            "`{text}` matches more than {PULLED_TOPICS_MAX} topics; use a narrower pattern"
        )));
    }
    Ok(AttachResponse { handle: String::new(), topics })
}
