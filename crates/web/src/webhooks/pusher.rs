//! Delivers the messages of one subscription on one partition to its webhook: pulls each message,
//! posts it, and acks or nacks it.
//!
//! Invariant: a message is leased only when its HTTP request can start, and the webhook is read
//! from the catalog and authorized again for each request.

use super::client::{Failure, WebhookClient};
use super::headers;
use danube_broker_access::push::{PushEndpoint, PushPolicy};
use danube_broker_api::queues::{
    Ack, Action, Extend, InternalCalls, Lease, Nack, Pull, PullCreates, PullSource, Settle,
    Settlement,
};
use danube_broker_node::{CALL_TIMEOUT, CatalogClient};
use danube_broker_telemetry::Clock;
use danube_broker_topics::LeaseIssuer;
use danube_catalog::time_limits::DURATION_MS_MAX;
use danube_core::task::TaskId;
use danube_core::{Fault, FaultKind, SubscriptionName, SubscriptionType, TopicName};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::task::JoinSet;
use tokio::time::sleep;

/// Maximum number of concurrent webhook requests for one subscription of one partition.
const PARTITION_REQUESTS_MAX: usize = 16;
/// Maximum number of concurrent webhook requests of one broker. Half are reserved for subscriptions
/// that have no request in progress, so that a few slow endpoints do not hold up the others.
const BROKER_REQUESTS_MAX: usize = 512;
/// Delay before webhook delivery tries again, after it has failed to pull messages or has found the
/// webhook suspended.
const RETRY_DELAY: Duration = Duration::from_secs(1);

/// The handles and limits that all webhooks of a broker share.
pub(super) struct Pusher {
    catalog: CatalogClient,
    queues: InternalCalls,
    policy: Arc<PushPolicy>,
    client: WebhookClient,
    first_requests: Arc<Semaphore>,
    further_requests: Arc<Semaphore>,
}

/// The subscription and partition whose messages are posted to a webhook.
#[derive(Clone)]
struct Source {
    topic: TopicName,
    subscription: SubscriptionName,
}

struct Destination {
    endpoint: PushEndpoint,
    concurrency: usize,
}

impl Pusher {
    pub(super) fn new(
        catalog: CatalogClient,
        queues: InternalCalls,
        policy: Arc<PushPolicy>,
    ) -> Pusher {
        let half = || Arc::new(Semaphore::new(BROKER_REQUESTS_MAX / 2));
        Pusher {
            catalog,
            queues,
            policy,
            client: WebhookClient::default(),
            first_requests: half(),
            further_requests: half(),
        }
    }

    /// Posts a subscription's messages to its webhook until the future is dropped, which also
    /// aborts the requests in progress.
    pub(super) async fn run(self: Arc<Self>, topic: TopicName, subscription: SubscriptionName) {
        let source = Source { topic, subscription };
        let mut requests = JoinSet::new();
        let mut logged = None;
        loop {
            let fault = self.start_requests(&source, &mut requests).await.err();
            if let Some(fault) = &fault {
                let is_routine = matches!(fault.kind, FaultKind::Retry | FaultKind::NotFound);
                if !is_routine && logged.as_ref() != Some(fault) {
                    tracing::warn!(
                        topic = %source.topic,
                        subscription = %source.subscription,
                        %fault,
                        "webhook is suspended"
                    );
                }
                sleep(RETRY_DELAY).await;
            }
            logged = fault;
        }
    }

    async fn start_requests(
        self: &Arc<Self>,
        source: &Source,
        requests: &mut JoinSet<()>,
    ) -> Result<(), Fault> {
        let Source { topic, subscription } = source;
        // Fail early if the webhook is removed or no longer allowed, so that the wait below does
        // not keep its topic loaded in memory.
        self.destination(source)?;
        self.queues.until_ready(topic, subscription).await?;
        self.client.get().await?;
        let mut permits = self.reserve(self.destination(source)?.concurrency, requests).await;
        let pull = |count: usize, wait: Duration| {
            self.queues.pull(Pull {
                max: count as u32,
                wait_ms: wait.as_millis() as u64,
                creates: PullCreates::Nothing,
                ..Pull::new(PullSource::Topic(topic.clone()), subscription.clone())
            })
        };
        let mut messages = pull(permits.len(), Duration::ZERO).await?.leases;
        if messages.is_empty() {
            // A message was ready, but the pull returned none: a rate limit holds it back, or
            // another consumer has taken it. Wait for one message.
            permits.truncate(1);
            messages = pull(1, CALL_TIMEOUT).await?.leases;
        }
        for (message, permit) in messages.into_iter().zip(permits) {
            requests.spawn(self.clone().deliver(source.clone(), message, permit));
        }
        Ok(())
    }

    /// Waits until the concurrency limits allow another webhook request, and returns one permit for
    /// each request that may start now.
    async fn reserve(
        &self,
        concurrency: usize,
        requests: &mut JoinSet<()>,
    ) -> Vec<OwnedSemaphorePermit> {
        let mut permits = Vec::new();
        loop {
            while requests.try_join_next().is_some() {}
            if requests.is_empty() {
                permits.push(
                    self.first_requests.clone().acquire_owned().await.expect("it is never closed"),
                );
            }
            while requests.len() + permits.len() < concurrency
                && let Ok(permit) = self.further_requests.clone().try_acquire_owned()
            {
                permits.push(permit);
            }
            if !permits.is_empty() {
                return permits;
            }
            requests.join_next().await;
        }
    }

    fn destination(&self, source: &Source) -> Result<Destination, Fault> {
        let view = self.catalog.view();
        let removed = || Fault::not_found("the webhook was removed");
        let record = view
            .topic(&source.topic)
            .and_then(|topic| topic.subscriptions.get(&source.subscription))
            .ok_or_else(removed)?;
        let webhook = record.webhook.as_deref().ok_or_else(removed)?;
        let concurrency = match record.kind {
            // Send one webhook request at a time, because concurrent ones could arrive out of
            // order.
            SubscriptionType::Exclusive | SubscriptionType::Failover => 1,
            SubscriptionType::Shared | SubscriptionType::KeyShared => PARTITION_REQUESTS_MAX,
        };
        Ok(Destination {
            endpoint: self.policy.endpoint(&view, &source.topic, webhook)?,
            concurrency,
        })
    }

    async fn deliver(
        self: Arc<Self>,
        source: Source,
        message: Lease,
        permit: OwnedSemaphorePermit,
    ) {
        let receipt = message.receipt;
        let issuer = LeaseIssuer::of(&self.catalog.view(), receipt);
        let action = match self.destination(&source) {
            Ok(Destination { endpoint, .. }) if issuer.is_some() => {
                self.post(&source, endpoint, message).await
            }
            _ => Action::Extend(Extend { lease_ms: Some(0), ..Extend::default() }),
        };
        drop(permit);
        if let Err(fault) = self.queues.settle(Settle(vec![Settlement { receipt, action }])).await {
            tracing::debug!(
                topic = %source.topic,
                %fault,
                "cannot record a webhook's response; the message will be posted again"
            );
        }
    }

    async fn post(&self, source: &Source, endpoint: PushEndpoint, message: Lease) -> Action {
        let Lease { receipt, lease_ms, message, .. } = message;
        let id = TaskId { topic: source.topic.clone(), offset: receipt.offset };
        let mut headers = headers::metadata(&message, receipt.attempt);
        headers::sign(
            &mut headers,
            &endpoint.key,
            &id.to_string(),
            Clock::wall(),
            &message.payload,
        );
        // Time the request out before the message's lease expires, so that the nack can still
        // record the reason for the failure.
        let limit = Duration::from_millis(lease_ms - lease_ms / 10);
        match self.client.post(endpoint.url, headers, message.payload, limit).await {
            Ok(()) => Action::Ack(Ack::default()),
            Err(Failure { reason, delay_ms }) => {
                let delay_ms = delay_ms.unwrap_or(0).min(DURATION_MS_MAX);
                Action::Nack(Nack { delay_ms, reason, error: None })
            }
        }
    }
}
