//! Webhook delivery: the broker that owns a partition pulls a subscription's messages and posts
//! them to the subscription's URL.
//!
//! The response becomes an ack or a nack. Retries and dead letters are left to the subscription's
//! failure policy, and `health` decides when the endpoint as a whole gets fewer requests.

mod client;
mod endpoint;
mod headers;
mod health;
mod jitter;
mod pusher;
mod request;
mod retry_after;
mod source;

use danube_broker_access::guard::AccessControl;
use danube_broker_access::push::{PushPolicy, WebhookName};
use danube_broker_api::queues::InternalCalls;
use danube_broker_node::{AffectedTopics, CatalogClient, TopicChanges};
use danube_catalog::{Catalog, Webhook};
use danube_core::{SubscriptionId, TopicId};
use endpoint::Endpoint;
use futures::future::BoxFuture;
use source::{Source, WebhookDeps};
use std::collections::HashMap;
use std::sync::{Arc, Weak};
use tokio_util::task::AbortOnDropHandle;

/// Keeps one task running for each webhook of each partition that this broker owns. Dropping the
/// future stops them all, so first [drain](danube_broker_access::push::PushActivity) them.
pub fn run(
    catalog: CatalogClient,
    queues: InternalCalls,
    access: &AccessControl,
    policy: Arc<PushPolicy>,
) -> BoxFuture<'static, ()> {
    let mut changes = TopicChanges::new(catalog.clone());
    let deps = Arc::new(WebhookDeps::new(catalog, queues, access, policy));
    let mut tasks = Tasks { deps, running: HashMap::new(), endpoints: HashMap::new() };
    Box::pin(async move {
        while let Some(AffectedTopics { view, ids }) = changes.next_change().await {
            for id in ids {
                tokio::task::consume_budget().await;
                tasks.update(&view, id);
            }
        }
    })
}

struct Tasks {
    deps: Arc<WebhookDeps>,
    running: HashMap<TopicId, HashMap<SubscriptionId, AbortOnDropHandle<()>>>,
    endpoints: HashMap<WebhookName, Weak<Endpoint>>,
}

impl Tasks {
    /// Starts and stops the webhook delivery tasks of one partition to match the catalog `view`.
    fn update(&mut self, view: &Catalog, id: TopicId) {
        let mut before = self.running.remove(&id).unwrap_or_default();
        let node = self.deps.catalog.node();
        let owned = view.topic_by_id(id).filter(|(_, topic)| topic.owner == node);
        let Some((name, topic)) = owned else { return };
        for (subscription, record) in &topic.subscriptions {
            let Some(webhook) = &record.webhook else { continue };
            let endpoint = self.endpoint(WebhookName::of(name, subscription), webhook);
            let task = before.remove(&record.id).unwrap_or_else(|| {
                let source = Source {
                    deps: Arc::clone(&self.deps),
                    topic: name.clone(),
                    topic_id: id,
                    subscription: subscription.clone(),
                    subscription_id: record.id,
                    endpoint,
                    gate: self.deps.policy.activity().gate(id),
                };
                AbortOnDropHandle::new(tokio::spawn(pusher::run(source)))
            });
            self.running.entry(id).or_default().insert(record.id, task);
        }
    }

    /// Returns the endpoint state that a webhook's partitions share, updated to the webhook's
    /// current settings.
    fn endpoint(&mut self, name: WebhookName, webhook: &Webhook) -> Arc<Endpoint> {
        if let Some(endpoint) = self.endpoints.get(&name).and_then(Weak::upgrade) {
            endpoint.follow(webhook);
            return endpoint;
        }
        if self.endpoints.len() == self.endpoints.capacity() {
            self.endpoints.retain(|_, endpoint| endpoint.strong_count() > 0);
        }
        let activity = Arc::clone(self.deps.policy.activity());
        let endpoint = Arc::new(Endpoint::new(name.clone(), webhook, activity));
        self.endpoints.insert(name, Arc::downgrade(&endpoint));
        endpoint
    }
}
