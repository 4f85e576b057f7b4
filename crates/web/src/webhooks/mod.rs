//! Webhook delivery: the broker that owns a partition pulls a subscription's messages and posts
//! them to the subscription's URL.
//!
//! The response becomes an ack or a nack. Retries and dead letters are left to the subscription's
//! failure policy. If a shutdown or a partition's move to another broker interrupts a request, the
//! message is posted again when its lease expires.

mod client;
mod headers;
mod pusher;
mod retry_after;

use danube_broker_access::push::PushPolicy;
use danube_broker_api::queues::InternalCalls;
use danube_broker_node::{AffectedTopics, CatalogClient, TopicChanges};
use danube_core::{SubscriptionId, TopicId};
use futures::future::BoxFuture;
use pusher::Pusher;
use std::collections::HashMap;
use std::sync::Arc;
use tokio_util::task::AbortOnDropHandle;

/// Keeps one task running for each webhook of each partition that this broker owns. Dropping the
/// future stops them all.
pub fn run(
    catalog: CatalogClient,
    queues: InternalCalls,
    policy: Arc<PushPolicy>,
) -> BoxFuture<'static, ()> {
    Box::pin(async move {
        let pusher = Arc::new(Pusher::new(catalog.clone(), queues, policy));
        let mut running: HashMap<TopicId, HashMap<SubscriptionId, AbortOnDropHandle<()>>> =
            HashMap::new();
        let mut changes = TopicChanges::new(catalog.clone());
        while let Some(AffectedTopics { view, ids }) = changes.next_change().await {
            for id in ids {
                let mut before = running.remove(&id).unwrap_or_default();
                let owned = view.topic_by_id(id).filter(|(_, topic)| topic.owner == catalog.node());
                let Some((name, topic)) = owned else { continue };
                for (subscription, record) in
                    topic.subscriptions.iter().filter(|(_, record)| record.webhook.is_some())
                {
                    let task = before.remove(&record.id).unwrap_or_else(|| {
                        AbortOnDropHandle::new(tokio::spawn(
                            pusher.clone().run(name.clone(), subscription.clone()),
                        ))
                    });
                    running.entry(id).or_default().insert(record.id, task);
                }
            }
        }
    })
}
