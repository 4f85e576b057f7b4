//! The subscription and partition whose messages are posted to a webhook, and the broker services
//! that their delivery uses.

use super::client::WebhookClient;
use super::endpoint::Endpoint;
use danube_broker_access::guard::AccessControl;
use danube_broker_access::push::{PushEndpoint, PushPolicy, RequestGate};
use danube_broker_access::shares::{Pool, Resource};
use danube_broker_api::queues::{InternalCalls, Settle, Settlement};
use danube_broker_node::CatalogClient;
use danube_broker_telemetry::Clock;
use danube_catalog::Webhook;
use danube_core::delivery::LeaseReceipt;
use danube_core::{
    FailurePolicy, Fault, SubscriptionId, SubscriptionName, SubscriptionType, TopicId, TopicName,
    WallMs,
};
use std::sync::Arc;

/// The handles that all webhooks of a broker share.
pub(super) struct WebhookDeps {
    pub catalog: CatalogClient,
    pub queues: InternalCalls,
    pub policy: Arc<PushPolicy>,
    pub requests: Pool,
    pub client: WebhookClient,
    started_at: WallMs,
}

impl WebhookDeps {
    pub(super) fn new(
        catalog: CatalogClient,
        queues: InternalCalls,
        access: &AccessControl,
        policy: Arc<PushPolicy>,
    ) -> WebhookDeps {
        WebhookDeps {
            catalog,
            queues,
            policy,
            requests: access.shares().pool(Resource::WebhookRequests).clone(),
            client: WebhookClient::default(),
            started_at: Clock::wall(),
        }
    }

    /// Returns whether a message is new enough that its CloudEvents attributes are known to be
    /// percent-decoded. Earlier releases stored the header values unchanged.
    pub(super) fn is_decoded(&self, webhook: &Webhook, published_at: WallMs) -> bool {
        let created_at = webhook.origin.map(|origin| origin.at);
        self.started_at <= published_at || created_at.is_some_and(|at| at <= published_at)
    }
}

pub(super) struct Source {
    pub deps: Arc<WebhookDeps>,
    /// The topic or partition.
    pub topic: TopicName,
    pub topic_id: TopicId,
    pub subscription: SubscriptionName,
    pub subscription_id: SubscriptionId,
    pub endpoint: Arc<Endpoint>,
    pub gate: Arc<RequestGate>,
}

/// The current settings of a webhook that may be called.
pub(super) struct Destination {
    pub webhook: Arc<Webhook>,
    pub target: PushEndpoint,
    pub failure_policy: Option<FailurePolicy>,
    /// Whether the messages must arrive in the order of their offsets.
    pub is_ordered: bool,
}

impl Source {
    /// Reads the webhook from the catalog and authorizes it. Fails if it is removed, suspended or
    /// paused.
    pub(super) fn destination(&self) -> Result<Destination, Fault> {
        let view = self.deps.catalog.view();
        let removed = || Fault::not_found("the webhook was removed");
        let (_, topic) = view.topic_by_id(self.topic_id).ok_or_else(removed)?;
        let record = topic
            .subscriptions
            .get(&self.subscription)
            .filter(|record| record.id == self.subscription_id)
            .ok_or_else(removed)?;
        let webhook = record.webhook.clone().ok_or_else(removed)?;
        Ok(Destination {
            target: self.deps.policy.endpoint(&view, &self.topic, &webhook)?,
            webhook,
            failure_policy: record.failure_policy.clone(),
            is_ordered: match record.kind {
                SubscriptionType::Exclusive | SubscriptionType::Failover => true,
                SubscriptionType::Shared | SubscriptionType::KeyShared => {
                    view.order(topic, &self.subscription).is_ordered
                }
            },
        })
    }

    pub(super) async fn settle(&self, settlements: Vec<Settlement>) {
        if let Err(fault) = self.deps.queues.settle(Settle(settlements)).await {
            tracing::debug!(
                topic = %self.topic,
                %fault,
                "cannot record a webhook's response; the message will be posted again"
            );
        }
    }

    /// Gives messages back without using an attempt.
    pub(super) async fn give_back(&self, receipts: Vec<LeaseReceipt>) {
        if let Err(fault) = self.deps.queues.give_back(receipts).await {
            tracing::debug!(
                topic = %self.topic,
                %fault,
                "cannot give a webhook's messages back; they wait until their leases expire"
            );
        }
    }
}
