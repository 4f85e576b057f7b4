//! The calls that a broker makes for its own webhooks and schedules, and for tasks' children.

use super::deps::QueueDeps;
use super::{
    Message, Published, Pull, Pulled, QueueService, Settle, Settled, publish, pull, settle,
};
use danube_broker_access::guard::{CallContext, Caller};
use danube_broker_access::shares::Holder;
use danube_broker_topics::LeaseIssuer;
use danube_broker_topics::topic::{ScheduleMark, TopicHandle};
use danube_core::delivery::{Extension, LeaseReceipt};
use danube_core::{Fault, SubscriptionName, TopicName};
use futures::future::BoxFuture;
use std::collections::BTreeMap;
use std::sync::Arc;

/// The [`QueueService`] without routing and authorization. Each call names one partition, which
/// this broker must own. The caller checks the permissions of the principal for which it acts.
#[derive(Clone)]
pub struct InternalCalls(Arc<QueueDeps>);

impl QueueService {
    pub fn internal(&self) -> InternalCalls {
        InternalCalls(Arc::clone(&self.deps))
    }
}

impl InternalCalls {
    /// Waits until a pull is likely to get a message. The topic can be unloaded meanwhile.
    pub fn until_ready<'a>(
        &'a self,
        topic: &'a TopicName,
        subscription: &'a SubscriptionName,
    ) -> BoxFuture<'a, Result<(), Fault>> {
        Box::pin(self.0.topics.until_ready(topic, subscription, 0, true))
    }

    /// Leases messages of a local partition. See [`QueueService::pull`].
    pub fn pull(&self, request: Pull) -> BoxFuture<'_, Result<Pulled, Fault>> {
        Box::pin(async move {
            pull::at_owner(&self.0, &CallContext::default(), Caller::default(), request).await
        })
    }

    /// See [`QueueService::settle`]. All receipts must be of one subscription.
    pub fn settle(&self, request: Settle) -> BoxFuture<'_, Result<Vec<Settled>, Fault>> {
        Box::pin(async move {
            settle::at_owner(&self.0, &CallContext::default(), Caller::default(), request).await
        })
    }

    /// Gives back leased messages of one subscription that were never sent to their recipient.
    /// Unlike a client's release, this does not mark the tasks as started.
    pub fn give_back(&self, receipts: Vec<LeaseReceipt>) -> BoxFuture<'_, Result<(), Fault>> {
        Box::pin(async move {
            let view = self.0.catalog.view();
            let issuer = receipts.first().and_then(|first| LeaseIssuer::of(&view, *first));
            let Some(issuer) = issuer else { return Ok(()) };
            let leases = receipts.into_iter().map(|receipt| (receipt, Extension::Return.into()));
            let leases = leases.collect();
            self.0.topics.settle_leases(issuer, leases).await.map(drop)
        })
    }

    /// Stores messages under their sequence numbers, so that a repeat returns the same ids. Those
    /// with consecutive numbers are one batch.
    pub(crate) async fn publish_numbered(
        &self,
        holder: &Holder,
        partition: &TopicName,
        producer: &str,
        source: publish::Source<'_>,
        messages: BTreeMap<u64, Message>,
    ) -> Result<Published, Fault> {
        publish::store_numbered(&self.0, holder, partition, producer, source, messages).await
    }

    /// Stores scheduled messages in the same log record as the marks that record their schedules'
    /// progress. Returns the messages that the topic has refused, whose marks are stored too.
    pub(crate) async fn publish_scheduled(
        &self,
        topic: &TopicHandle,
        messages: Vec<Message>,
        marks: &[ScheduleMark],
    ) -> Result<Vec<publish::Refused>, Fault> {
        publish::store_scheduled(topic, messages, marks).await
    }
}
