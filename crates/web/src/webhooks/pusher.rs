//! Delivers the messages of one subscription on one partition to its webhook: pulls each message,
//! posts it, and acks or nacks it.
//!
//! Invariant: a message is leased only when its HTTP request can start, and the webhook is read
//! from the catalog and authorized again for each request.

use super::client::{Failure, WebhookClient};
use super::headers;
use danube_broker_access::push::{PushEndpoint, PushPolicy};
use danube_broker_node::{CALL_TIMEOUT, CatalogClient};
use danube_broker_telemetry::Clock;
use danube_broker_topics::topic::{ClientDisposition, PulledMessage};
use danube_broker_topics::{LeaseIssuer, Topics};
use danube_core::delivery::{LeaseReceipt, PullDemand};
use danube_core::task::TaskId;
use danube_core::{Fault, FaultKind, SubscriptionName, SubscriptionType, TopicName};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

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
    topics: Arc<Topics>,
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
        topics: Arc<Topics>,
        policy: Arc<PushPolicy>,
    ) -> Pusher {
        let half = || Arc::new(Semaphore::new(BROKER_REQUESTS_MAX / 2));
        Pusher {
            catalog,
            topics,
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
        self.topics.until_ready(topic, subscription, true).await?;
        self.client.get().await?;
        let mut permits = self.reserve(self.destination(source)?.concurrency, requests).await;
        let demand =
            |count: usize| PullDemand { messages: count as u32, bytes: u32::MAX, lease_ms: 0 };
        let mut messages =
            self.topics.pull(topic, subscription, None, demand(permits.len()), false).await?;
        if messages.is_empty() {
            // A message was ready, but the pull returned none: a rate limit holds it back, or
            // another consumer has taken it. Wait for one message.
            permits.truncate(1);
            let next = self.topics.pull(topic, subscription, None, demand(1), true);
            messages = timeout(CALL_TIMEOUT, next).await.unwrap_or(Ok(Vec::new()))?;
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
        message: PulledMessage,
        permit: OwnedSemaphorePermit,
    ) {
        let receipt = message.receipt;
        let disposition = match self.destination(&source) {
            Ok(Destination { endpoint, .. }) if self.issuer(receipt).is_some() => {
                self.post(&source, endpoint, message).await
            }
            _ => ClientDisposition::Extend { by_ms: 0 },
        };
        drop(permit);
        if let Err(fault) = self.settle(receipt, disposition).await {
            tracing::debug!(
                topic = %source.topic,
                %fault,
                "cannot record a webhook's response; the message will be posted again"
            );
        }
    }

    async fn post(
        &self,
        source: &Source,
        endpoint: PushEndpoint,
        message: PulledMessage,
    ) -> ClientDisposition {
        let PulledMessage { receipt, lease_ms, record } = message;
        let id = TaskId { topic: source.topic.clone(), offset: receipt.offset };
        let mut headers = headers::metadata(&record, receipt.attempt);
        headers::sign(
            &mut headers,
            &endpoint.key,
            &id.to_string(),
            Clock::wall(),
            &record.payload(),
        );
        // Time the request out before the message's lease expires, so that the nack can still
        // record the reason for the failure.
        let limit = Duration::from_millis(lease_ms - lease_ms / 10);
        match self.client.post(endpoint.url, headers, record.payload(), limit).await {
            Ok(()) => ClientDisposition::Ack,
            Err(Failure { reason, delay_ms }) => {
                ClientDisposition::Nack { delay_ms, reason: Some(reason) }
            }
        }
    }

    fn issuer(&self, receipt: LeaseReceipt) -> Option<LeaseIssuer> {
        LeaseIssuer::of(&self.catalog.view(), receipt)
    }

    async fn settle(
        &self,
        receipt: LeaseReceipt,
        disposition: ClientDisposition,
    ) -> Result<(), Fault> {
        let Some(issuer) = self.issuer(receipt) else { return Ok(()) };
        self.topics.settle_leases(issuer, vec![(receipt, disposition)]).await.map(drop)
    }
}
