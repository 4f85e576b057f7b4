//! The traits through which topics use the cluster. A standalone broker implements none of them.

use danube_core::{Fault, NodeId, TopicId, TopicName, WallMs};
use danube_wire::peer::{Copies, CopiesStored, EarlierKeysPage, FindEarlierKeys};
use futures::future::BoxFuture;
use std::sync::Arc;
use tokio::sync::futures::OwnedNotified;

/// This broker's lease: while it is held, no other broker can have taken over its topics.
pub trait BrokerLease: Send + Sync {
    /// Returns whether the lease is held at this moment.
    fn is_held(&self) -> bool;

    /// Returns a future that resolves after the next attempt to renew the lease.
    fn next_renewal(&self) -> OwnedNotified;
}

/// Calls the topics that other brokers own.
pub trait RemoteTopics: Send + Sync {
    /// Sends dead letters or other copies to `owner`, and resolves once they are as durable as
    /// their topic promises.
    fn publish(&self, owner: NodeId, copies: Copies) -> BoxFuture<'_, Result<CopiesStored, Fault>>;

    /// Returns [`Topics::earlier_keys_page`](crate::Topics::earlier_keys_page) at the `owner` of
    /// `partition`.
    fn earlier_keys(
        &self,
        owner: NodeId,
        partition: TopicName,
        request: FindEarlierKeys,
    ) -> BoxFuture<'_, Result<EarlierKeysPage, Fault>>;

    /// Returns [`Topics::retry_horizon`](crate::Topics::retry_horizon) at the `owner` of the
    /// dead-letter topic `topic`.
    fn retry_horizon(
        &self,
        owner: NodeId,
        topic: TopicName,
    ) -> BoxFuture<'_, Result<Option<WallMs>, Fault>>;

    /// Returns [`Topics::time_to_expiry`](crate::Topics::time_to_expiry) at the `owner` of
    /// `partition`.
    fn time_to_expiry(
        &self,
        owner: NodeId,
        partition: TopicName,
    ) -> BoxFuture<'_, Result<u64, Fault>>;
}

/// Moves the logs of topics between brokers, on behalf of the reconciler.
pub trait TopicMover: Send + Sync {
    /// Starts sending a topic to the broker that the catalog names, unless that is in progress.
    fn start_sending(self: Arc<Self>, id: TopicId);

    /// Drops the state of an incoming transfer whose topic is now this broker's, or deleted.
    fn finish_receiving(&self, id: TopicId);

    /// Deletes the local log of a topic that another broker owns, unless it is still needed.
    fn forget_foreign(&self, id: TopicId) -> BoxFuture<'_, Result<(), Fault>>;
}
