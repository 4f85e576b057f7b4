//! Publishes and watches the children of tasks at the owners of their partitions.

use super::{CONCURRENT_PARTITIONS_MAX, Partitions};
use danube_broker_topics::owner_down;
use danube_catalog::Companion;
use danube_core::{Fault, SubscriptionName, TopicName};
use danube_wire::peer::partition_call::Operation;
use danube_wire::peer::{KeepOutcomes, PublishChildren, PublishedChildren, WatchChildren};
use danube_wire::proto::task::GetResultsResponse;
use futures::future::BoxFuture;
use futures::{StreamExt, TryStreamExt, stream};
use std::sync::{Arc, Weak};

/// Publishes and watches child tasks on a partition of this broker. It is a trait because the
/// implementation needs services from a crate that depends on this one.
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
    /// Stores child tasks in one partition. Repeating the request returns the same offsets.
    pub fn publish_children<'a>(
        &'a self,
        partition: &'a TopicName,
        request: PublishChildren,
    ) -> BoxFuture<'a, Result<PublishedChildren, Fault>> {
        Box::pin(async move { self.call(partition, Operation::PublishChildren(request)).await })
    }

    /// Waits a few seconds for tasks of one partition to end, and returns those that have.
    pub fn watch_children<'a>(
        &'a self,
        partition: &'a TopicName,
        request: WatchChildren,
    ) -> BoxFuture<'a, Result<GetResultsResponse, Fault>> {
        Box::pin(async move { self.call(partition, Operation::WatchChildren(request)).await })
    }

    /// Asks a partition's owner to archive the outcomes of the tasks at `offsets`, whenever they
    /// end.
    pub fn keep_outcomes<'a>(
        &'a self,
        partition: &'a TopicName,
        offsets: Vec<u64>,
    ) -> BoxFuture<'a, Result<(), Fault>> {
        Box::pin(async move {
            self.call(partition, Operation::KeepOutcomes(KeepOutcomes { offsets })).await
        })
    }

    /// Waits briefly until deleting a topic, or one of its subscriptions, would drop no child task
    /// that is spawned but not yet published. New spawns are refused for some seconds. A partition
    /// whose broker is down is skipped, because deleting it is the way to give it up.
    ///
    /// # Errors
    /// `Precondition` if spawns remain.
    pub fn drain_spawns<'a>(
        &'a self,
        topic: &'a TopicName,
        subscription: Option<&'a SubscriptionName>,
    ) -> BoxFuture<'a, Result<(), Fault>> {
        Box::pin(async move {
            let partitions = self.reachable_with_steps(topic);
            let drain = |partition: TopicName| async move {
                let name = subscription.map(ToString::to_string).unwrap_or_default();
                let remaining: String = self.call(&partition, Operation::DrainSpawns(name)).await?;
                if remaining.is_empty() {
                    return Ok(());
                }
                Err(Fault::precondition(format!(
                    "{remaining}; try again later, or cancel those tasks to drop their children. \
                     Deferred tasks stay until they are published, or until topics delete \
                     --drop-deferred"
                )))
            };
            let calls = stream::iter(partitions).map(drain).buffered(CONCURRENT_PARTITIONS_MAX);
            calls.boxed().try_collect().await
        })
    }

    /// Counts the unfinished tasks that have deferred other tasks, such as clean-ups, until their
    /// own end. It covers a topic or one of its subscriptions, except partitions whose broker is
    /// down.
    pub fn count_deferring<'a>(
        &'a self,
        topic: &'a TopicName,
        subscription: Option<&'a SubscriptionName>,
    ) -> BoxFuture<'a, Result<u64, Fault>> {
        Box::pin(async move {
            let count = |partition: TopicName| async move {
                let name = subscription.map(ToString::to_string).unwrap_or_default();
                self.call::<u64>(&partition, Operation::CountDeferring(name)).await
            };
            let calls = stream::iter(self.reachable_with_steps(topic)).map(count);
            let counts: Vec<_> =
                calls.buffered(CONCURRENT_PARTITIONS_MAX).boxed().try_collect().await?;
            Ok(counts.into_iter().sum())
        })
    }

    fn reachable_with_steps(&self, topic: &TopicName) -> Vec<TopicName> {
        let view = self.catalog.view();
        let mut partitions = view.partitions(topic);
        partitions.retain(|name| {
            let steps = view.topic(name).and_then(|one| view.companion(one.id, Companion::Steps));
            steps.is_some() && owner_down(&view, name).is_none()
        });
        partitions
    }

    pub(super) fn child_calls(&self) -> Result<Arc<dyn ChildCalls>, Fault> {
        let calls = self.children.get().and_then(Weak::upgrade);
        calls.ok_or_else(|| Fault::retry("the broker is starting or stopping; try again"))
    }
}
