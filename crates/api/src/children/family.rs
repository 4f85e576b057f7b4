//! Access to the parent tasks' partition, for the code that publishes and watches their children.

use super::lanes::Spawn;
use super::watches::ParentId;
use crate::tasks::TaskDeps;
use danube_broker_access::shares::{Account, Holder, ReadBudget, Resource};
use danube_broker_topics::scan;
use danube_broker_topics::topic::TopicHandle;
use danube_catalog::Catalog;
use danube_core::delivery::task_log::{LogHead, LogTable};
use danube_core::task::{TaskId, attribute, lineage};
use danube_core::{Epoch, Fault, Offset, SubscriptionId, TopicId, TopicName};
use danube_store::{ReadLimit, TopicLog};
use danube_wire::proto::stream::Message;
use danube_wire::record::Record;
use std::sync::Arc;

/// One partition of parent tasks, for as long as this broker owns it.
pub(super) struct Family {
    pub deps: Arc<TaskDeps>,
    pub id: TopicId,
    pub name: TopicName,
    epoch: Epoch,
    log: TopicLog,
}

/// The parent, root and ancestor ids by which a cancellation reaches the children of one task.
pub(super) struct Lineage {
    pub parent: String,
    /// The ids that the parent had before its queue was restored under another name. Its earlier
    /// children still refer to them.
    pub former_ids: Vec<TaskId>,
    root: String,
    /// The ids of the children's ancestors, beginning with the parent.
    ancestors: String,
}

impl Lineage {
    pub(super) fn names(&self) -> impl Iterator<Item = &str> {
        std::iter::once(self.root.as_str()).chain(lineage::ids(&self.ancestors))
    }

    /// Sets a child's parent, root and ancestors attributes, unless it has them already.
    pub(super) fn add_to(&self, child: &mut Message) {
        for (name, value) in [
            (attribute::PARENT, &self.parent),
            (attribute::ROOT, &self.root),
            (attribute::ANCESTORS, &self.ancestors),
        ] {
            child.attributes.entry(name.to_owned()).or_insert_with(|| value.clone());
        }
    }
}

impl Family {
    /// Opens the partition `id`. Returns `None` unless this broker owns it.
    pub(super) fn of(deps: &Arc<TaskDeps>, id: TopicId) -> Option<Family> {
        let view = deps.catalog.view();
        let (name, topic) = view.topic_by_id(id)?;
        let log = deps.topics.log_of(name, topic).ok()?;
        Some(Family { deps: Arc::clone(deps), id, name: name.clone(), epoch: topic.epoch, log })
    }

    pub(super) fn is_owned(&self, view: &Catalog) -> bool {
        view.topic_by_id(self.id).is_some_and(|(_, topic)| {
            topic.owner == self.deps.catalog.node() && topic.epoch == self.epoch
        })
    }

    /// Returns whether `partition` is on this broker, like the parent tasks' partition.
    pub(super) fn is_neighbour(&self, partition: &TopicName) -> bool {
        let catalog = &self.deps.catalog;
        catalog.view().topic(partition).is_some_and(|topic| topic.owner == catalog.node())
    }

    /// Returns the partition's actor. Holding it keeps the partition loaded.
    pub(super) async fn handle(&self) -> Result<TopicHandle, Fault> {
        let handle = self.deps.topics.get_by_id(self.id).await?;
        let handle = handle.filter(|handle| handle.identity().epoch == self.epoch);
        handle.ok_or_else(|| Fault::retry(format!("topic `{}` has left this broker", self.name)))
    }

    /// Waits until everything that the partition's actor has committed so far is durable.
    pub(super) async fn barrier(&self) -> Result<(), Fault> {
        self.handle().await?.barrier().await
    }

    /// Restores the pending spawns that were lost by a failed write and a crash.
    pub(super) async fn restore_spawns(&self) -> Result<(), Fault> {
        let queue = self.handle().await?;
        self.deps.topics.restore_spawns(&queue).await
    }

    /// Returns the `resource` quota account of the parent tasks' namespace. All work of publishing
    /// and watching their children is charged to it.
    pub(super) fn account(&self, resource: Resource) -> Account {
        self.deps.access.shares().pool(resource).account(&self.holder())
    }

    pub(super) fn read_budget(&self) -> ReadBudget {
        self.deps.access.shares().read_budget(self.holder())
    }

    fn holder(&self) -> Holder {
        Holder::Namespace(self.name.namespace())
    }

    pub(super) fn task_id(&self, offset: Offset) -> TaskId {
        TaskId { topic: self.name.clone(), offset }
    }

    /// Passes each subscription's table of task logs to `read`. The topic is locked meanwhile.
    fn for_each_table(&self, mut read: impl FnMut(SubscriptionId, &LogTable)) {
        let view = self.deps.catalog.view();
        let Some((_, topic)) = view.topic_by_id(self.id) else { return };
        for record in topic.subscriptions.values() {
            self.log.read_subscription(record.id, record.start, |progress| {
                read(record.id, &progress.tasks().logs);
            });
        }
    }

    /// Returns what `read` finds in a subscription's table of task logs, if the subscription
    /// exists.
    pub(super) fn find<T>(
        &self,
        subscription: SubscriptionId,
        read: impl FnOnce(&LogTable) -> Option<T>,
    ) -> Option<T> {
        let view = self.deps.catalog.view();
        let (_, topic) = view.topic_by_id(self.id)?;
        let record = topic.subscriptions.values().find(|record| record.id == subscription)?;
        self.log.read_subscription(record.id, record.start, |progress| read(&progress.tasks().logs))
    }

    pub(super) fn has_work(&self) -> bool {
        let mut has_work = false;
        self.for_each_table(|_, logs| {
            has_work |= logs.owing_tasks().next().is_some()
                || logs.parents().any(|(_, log)| log.counts.open_children() > 0);
        });
        has_work
    }

    /// Returns whether the queue must be loaded, because it has deferred tasks, or ended tasks
    /// whose signals or successor are still to be handed over.
    pub(super) fn needs_actor(&self) -> bool {
        let mut has_any = false;
        self.for_each_table(|_, logs| {
            has_any |= !logs.deferrals.is_empty() || logs.has_handovers();
        });
        has_any
    }

    /// Returns all pending spawns, and all tasks that have children without a recorded outcome.
    pub(super) fn scan(&self) -> (Vec<Spawn>, Vec<ParentId>) {
        let mut spawns = Vec::new();
        let mut parents = Vec::new();
        self.for_each_table(|subscription, logs| {
            spawns.extend(logs.spawns().map(|(id, spawn)| Spawn::new(subscription, id, spawn)));
            let open = logs.parents().filter(|(_, log)| log.counts.open_children() > 0);
            parents.extend(open.map(|(task, _)| ParentId { subscription, task }));
        });
        (spawns, parents)
    }

    /// Returns the tasks whose cancellation has yet to reach their children, each with the end of
    /// its step log.
    pub(super) fn cancelled_parents(&self) -> Vec<(ParentId, LogHead)> {
        let mut parents = Vec::new();
        self.for_each_table(|subscription, logs| {
            let own = logs.cancellations();
            parents.extend(own.map(|(task, log)| (ParentId { subscription, task }, log.head)));
        });
        parents
    }

    /// Reads the lineage from the parent's message. If that has expired, the parent is the root.
    pub(super) async fn lineage(&self, task: Offset) -> Result<Lineage, Fault> {
        let limit = ReadLimit { records_max: 1, bytes_max: 1 };
        let read = scan::read_within(&self.log, task, limit, &self.read_budget()).await?;
        let stored = read.records.into_iter().find(|(offset, _)| *offset == task);
        let record = stored.and_then(|(_, stored)| Record::parse(stored).ok());
        let options = record.and_then(|record| record.task()).unwrap_or_default();
        let parent = self.task_id(task).to_string();
        Ok(Lineage {
            former_ids: self.deps.catalog.view().former_ids(&self.task_id(task)),
            root: options.root.as_deref().unwrap_or(&parent).to_owned(),
            ancestors: lineage::of_child(&parent, options.ancestors.as_deref().unwrap_or_default()),
            parent,
        })
    }
}
