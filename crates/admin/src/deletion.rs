//! Deletes queues and subscriptions without dropping the children that their tasks have spawned.

use crate::deps::AdminDeps;
use danube_broker_node::Hold;
use danube_catalog::change::{Command, Outcome};
use danube_core::{Fault, SubscriptionName, TopicName};
use std::sync::Arc;
use std::time::Duration;
use tokio::task::JoinSet;

/// How often a queue that is being deleted is told again to refuse new child tasks. The refusal
/// expires unless it is renewed.
const RENEW_INTERVAL: Duration = Duration::from_secs(3);

/// Keeps the tasks of queues that are being deleted from spawning children, until the deletion has
/// succeeded or failed.
#[derive(Default)]
pub(crate) struct Deletion {
    renewals: JoinSet<()>,
}

impl Deletion {
    /// Stops the tasks of a topic or of one subscription from spawning children, and waits until
    /// the pending children are published.
    ///
    /// # Errors
    /// `Precondition` if spawns or deferred tasks remain.
    pub(crate) async fn prepare(
        &mut self,
        deps: &AdminDeps,
        topic: &TopicName,
        subscription: Option<&SubscriptionName>,
    ) -> Result<(), Fault> {
        // Deferred tasks prevent the deletion, so check for them before stopping the queue's tasks
        // from spawning children.
        check_none_deferred(deps, topic, subscription).await?;
        deps.partitions.drain_spawns(topic, subscription).await?;
        check_none_deferred(deps, topic, subscription).await?;
        // Wait for pending children again: a task that has just finished may have triggered a
        // deferred task that it registered before spawning was stopped.
        deps.partitions.drain_spawns(topic, subscription).await?;
        let partitions = Arc::clone(&deps.partitions);
        let topic = topic.clone();
        let subscription = subscription.cloned();
        self.renewals.spawn(async move {
            loop {
                tokio::time::sleep(RENEW_INTERVAL).await;
                if let Err(fault) = partitions.drain_spawns(&topic, subscription.as_ref()).await {
                    tracing::warn!(%topic, %fault, "cannot stop spawns during a deletion");
                }
            }
        });
        Ok(())
    }

    /// Commits `command`, and waits until this broker has applied it.
    pub(crate) async fn commit(self, deps: &AdminDeps, command: Command) -> Result<Outcome, Fault> {
        let outcome = deps.catalog.commit_holding(command, Hold::new(self.renewals)).await?;
        deps.catalog.wait_for_reconciler().await;
        Ok(outcome)
    }
}

async fn check_none_deferred(
    deps: &AdminDeps,
    topic: &TopicName,
    subscription: Option<&SubscriptionName>,
) -> Result<(), Fault> {
    let count = deps.partitions.count_deferring(topic, subscription).await?;
    if count == 0 {
        return Ok(());
    }
    let plural = if count == 1 { "" } else { "s" };
    let remedy =
        if subscription.is_some() { "seek the subscription to its end" } else { "purge the queue" };
    Err(Fault::precondition(format!(
        "the deferred tasks of {count} unfinished task{plural} of `{topic}` would be lost; \
         {remedy} first, which publishes those that are deferred on `cancelled`. To delete the \
         queue and publish none, use topics delete --drop-deferred"
    )))
}
