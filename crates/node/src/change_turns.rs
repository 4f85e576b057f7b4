//! Bounds the catalog changes that one namespace has in Raft's queue.
//!
//! A proposal can time out while it waits in Raft's queue. A namespace's changes beyond its limit
//! therefore wait in this module, where they do not delay other namespaces.

use crate::CALL_TIMEOUT;
use danube_catalog::change::{Change, Command, UpdateQueue};
use danube_catalog::settings::Authority;
use danube_catalog::{Catalog, ObjectKey, SYSTEM_NAMESPACE};
use danube_core::{Fault, NamespaceName, TopicName};
use parking_lot::Mutex;
use std::collections::HashMap;
use std::sync::{Arc, Weak};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// Maximum number of partitions that one namespace's proposals in progress may change. Each
/// schedule that must be validated counts like a partition.
const PROPOSED_PARTITIONS_MAX: usize = 1_024;

/// The namespace that a change concerns, and the effort of applying it.
struct Work {
    namespace: NamespaceName,
    partitions: usize,
}

impl Work {
    /// Returns the namespace and the cost of a catalog change, or `None` for the changes of brokers
    /// and of the cluster's administrators, which are not limited.
    fn of(view: &Catalog, command: &Command) -> Option<Work> {
        if is_by_cluster_administrator(command) {
            return None;
        }
        let on_topic = |name: &TopicName, added: usize| Work {
            namespace: name.namespace(),
            partitions: view.partitions(name).len() + added,
        };
        let work = match &command.change {
            Change::CreateTopic(create) => {
                on_topic(&create.name, create.partitions.unwrap_or(1) as usize)
            }
            Change::AddPartitions(add) => on_topic(&add.topic, add.partitions as usize),
            Change::BranchTopic(branch) => {
                on_topic(&branch.target, view.partitions(&branch.source).len())
            }
            Change::ConfigureTopic(configure) => {
                let first = view.first_partition(&configure.topic);
                let schedules = first.map_or(0, |first| first.overrides.schedules.len());
                on_topic(&configure.topic, schedules + configure.set.schedules.len())
            }
            Change::CancelTree(cancel) => on_topic(&cancel.topic, 0),
            Change::RecordPattern(record) => {
                Work { namespace: record.namespace.clone()?, partitions: 1 }
            }
            Change::AttachConsumer(attach) => on_topic(view.topic_by_id(attach.topic)?.0, 0),
            Change::UpdateQueue(
                UpdateQueue::Subscribe { topic, .. } | UpdateQueue::Retry { topic, .. },
            ) => on_topic(view.topic_by_id(*topic)?.0, 0),
            change => match change.object()? {
                ObjectKey::Topic(name) | ObjectKey::Subscription(name, _) => on_topic(&name, 0),
                ObjectKey::Namespace(namespace) => Work { namespace, partitions: 1 },
                _ => return None,
            },
        };
        (work.namespace.as_str() != SYSTEM_NAMESPACE).then_some(work)
    }
}

/// Returns whether the command is known to come from a cluster administrator. Only some kinds of
/// change record the scope of their author's rights.
fn is_by_cluster_administrator(command: &Command) -> bool {
    let has_authority = matches!(
        command.change,
        Change::ConfigureTopic(_)
            | Change::DeleteTopic(_)
            | Change::SetNamespacePolicies(_)
            | Change::DeleteNamespace(_)
    );
    has_authority && command.by.is_some() && command.stamp.authority == Authority::Cluster
}

#[derive(Default)]
pub(crate) struct ChangeTurns(Mutex<HashMap<NamespaceName, Weak<Semaphore>>>);

impl ChangeTurns {
    /// Waits until `command` may be proposed. Keep the permit until the proposal has ended.
    ///
    /// # Errors
    /// `Retry` if the namespace's earlier changes take too long.
    pub(crate) async fn wait(
        &self,
        view: Arc<Catalog>,
        command: &Command,
    ) -> Result<Option<OwnedSemaphorePermit>, Fault> {
        let Some(work) = Work::of(&view, command) else { return Ok(None) };
        drop(view);
        let turn = tokio::time::timeout(CALL_TIMEOUT / 2, self.take(&work)).await;
        turn.map(Some).map_err(|_| {
            Fault::retry(format!(
                "namespace `{}` has too many catalog changes in progress; try again",
                work.namespace
            ))
        })
    }

    async fn take(&self, work: &Work) -> OwnedSemaphorePermit {
        let amount = work.partitions.clamp(1, PROPOSED_PARTITIONS_MAX) as u32;
        let turn = self.queue_of(&work.namespace).acquire_many_owned(amount).await;
        turn.expect("the semaphore is never closed")
    }

    fn queue_of(&self, namespace: &NamespaceName) -> Arc<Semaphore> {
        let mut queues = self.0.lock();
        if let Some(queue) = queues.get(namespace).and_then(Weak::upgrade) {
            return queue;
        }
        queues.retain(|_, queue| queue.strong_count() > 0);
        let queue = Arc::new(Semaphore::new(PROPOSED_PARTITIONS_MAX));
        queues.insert(namespace.clone(), Arc::downgrade(&queue));
        queue
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use danube_catalog::change::AddPartitions;
    use danube_core::WallMs;
    use std::pin::pin;
    use std::task::{Context, Waker};

    fn widen(topic: &str) -> Command {
        let add = AddPartitions { topic: TopicName::parse(topic).unwrap(), partitions: 1_000 };
        Command::new(add.into(), WallMs(0))
    }

    #[tokio::test]
    async fn a_change_waits_only_for_those_of_its_own_namespace() {
        let turns = ChangeTurns::default();
        let view = Arc::new(Catalog::default());
        let greedy = widen("/greedy/jobs");
        let first = turns.wait(Arc::clone(&view), &greedy).await.unwrap();
        let mut second = pin!(turns.wait(Arc::clone(&view), &greedy));
        assert!(second.as_mut().poll(&mut Context::from_waker(Waker::noop())).is_pending());
        assert!(turns.wait(view, &widen("/quiet/jobs")).await.unwrap().is_some());
        drop(first);
        assert!(second.await.unwrap().is_some());
    }
}
