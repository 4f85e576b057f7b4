//! Pauses and resumes delivery.
//!
//! The RPC returns after every partition has applied the change. A later owner receives the topic
//! through a later catalog change, so it sees the pause before it delivers anything.

use crate::deps::AdminDeps;
use danube_broker_access::guard::Caller;
use danube_catalog::Pause;
use danube_catalog::change::SetPaused;
use danube_core::{Fault, SubscriptionName, TopicName};
use danube_wire::proto::control::{self, SetPausedRequest, SetPausedResponse};
use std::sync::Arc;

pub(super) async fn set(
    deps: &Arc<AdminDeps>,
    caller: Caller,
    request: SetPausedRequest,
) -> Result<SetPausedResponse, Fault> {
    let topic = TopicName::parse(&request.topic)?;
    let subscription = request.subscription.as_deref().map(SubscriptionName::parse).transpose()?;
    let is_paused = request.is_paused;
    let change = SetPaused { topic: topic.clone(), subscription, is_paused };
    deps.access.commit_and_wait_as(change, &caller).await?;
    let verb = if is_paused { "paused" } else { "resumed" };
    tracing::info!(%topic, subscription = request.subscription.as_deref(), "delivery {verb}");
    deps.partitions.apply_pause(&topic).await.map_err(|fault| {
        Fault::retry(format!(
            "the change is stored, but not every partition has confirmed it: {}",
            fault.message
        ))
    })?;
    Ok(SetPausedResponse { pause: deps.catalog.view().pause(&topic).map(to_proto) })
}

pub(super) fn to_proto(pause: &Pause) -> control::Pause {
    let subscriptions = pause.subscriptions.iter().map(|(name, since)| (name.to_string(), since.0));
    control::Pause {
        since: pause.since.map(|since| since.0),
        subscriptions: subscriptions.collect(),
    }
}
