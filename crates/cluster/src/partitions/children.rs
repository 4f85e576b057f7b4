//! Publishes and watches the children of tasks at the owners of their partitions.

use super::Partitions;
use danube_core::{Fault, TopicName};
use danube_wire::peer::partition_call::Operation;
use danube_wire::peer::{PublishChildren, PublishedChildren, WatchChildren};
use danube_wire::proto::task::GetResultsResponse;
use futures::future::BoxFuture;
use std::sync::{Arc, Weak};

/// Runs these calls on a partition of this broker. They need the services of a later crate.
pub trait ChildCalls: Send + Sync {
    fn publish<'a>(
        &'a self,
        partition: &'a TopicName,
        request: &'a PublishChildren,
    ) -> BoxFuture<'a, Result<PublishedChildren, Fault>>;

    fn watch<'a>(
        &'a self,
        partition: &'a TopicName,
        request: &'a WatchChildren,
    ) -> BoxFuture<'a, Result<GetResultsResponse, Fault>>;
}

impl Partitions {
    /// Stores children in one partition. A repeat returns the same offsets.
    pub async fn publish_children(
        &self,
        partition: &TopicName,
        request: PublishChildren,
    ) -> Result<PublishedChildren, Fault> {
        self.call(partition, Operation::PublishChildren(request)).await
    }

    /// Waits a few seconds for tasks of one partition to end, and returns those that have.
    pub async fn watch_children(
        &self,
        partition: &TopicName,
        request: WatchChildren,
    ) -> Result<GetResultsResponse, Fault> {
        self.call(partition, Operation::WatchChildren(request)).await
    }

    pub(super) fn child_calls(&self) -> Result<Arc<dyn ChildCalls>, Fault> {
        let calls = self.children.get().and_then(Weak::upgrade);
        calls.ok_or_else(|| Fault::retry("the broker is starting or stopping; try again"))
    }
}
