//! An index of the topics by owner, and by their pending or required move or failover. It is
//! derived from the topics and never stored.
//!
//! The index is updated only at the end of each catalog command, so a change must read it before
//! modifying topics.

use crate::id_map::IdSet;
use crate::topic_table::NamedTopic;
use crate::{BrokerState, Catalog, Map, Topic, is_audit_topic};
use danube_core::ids::{NodeId, TopicId};
use danube_core::name::TopicName;

/// The key of one list of topics in the index. Unless a variant says otherwise, its broker is the
/// topics' owner.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum List {
    Owned(NodeId),
    Leaving(NodeId),
    /// The topics that are moving to this broker.
    Arriving(NodeId),
    Stateless(NodeId),
    /// The topics that store messages and can fail over, but have no failover target yet.
    Recoverable(NodeId),
    /// The topics whose messages only the owner's disk has, other than audit logs.
    Pinned(NodeId),
    FailingOver {
        owner: NodeId,
        successor: NodeId,
        accepts_loss: bool,
    },
    /// The members of placement groups whose queue is on another broker. With `is_in_transit`, the
    /// member or its queue is changing owner.
    Separated {
        owner: NodeId,
        queue_owner: NodeId,
        is_in_transit: bool,
    },
}

/// The IDs of the topics in each list of the index. Empty lists are not stored.
#[derive(Debug, Clone, Default, PartialEq)]
pub(crate) struct OwnerIndex(Map<List, IdSet>);

impl OwnerIndex {
    pub(crate) fn build(catalog: &Catalog) -> OwnerIndex {
        let mut index = OwnerIndex::default();
        for (id, _) in catalog.topics_from(TopicId(0)) {
            for list in lists_of(catalog, id).into_iter().flatten() {
                index.set(list, id, true);
            }
        }
        index
    }

    fn set(&mut self, list: List, id: TopicId, is_member: bool) {
        if let Some(ids) = self.0.get_mut(&list) {
            ids.set(id.0, is_member);
            if ids.len() == 0 {
                self.0.remove_mut(&list);
            }
        } else if is_member {
            let mut ids = IdSet::default();
            ids.set(id.0, true);
            self.0.insert_mut(list, ids);
        }
    }
}

/// Returns whether the members of a placement group that store messages fail over automatically.
/// Dead-letter topics follow their source topic: a broker uploads its whole journal, so remote
/// storage has both.
pub(crate) fn fails_over<'a>(mut stored: impl Iterator<Item = NamedTopic<'a>> + Clone) -> bool {
    let queue = stored.clone().find(|(name, _)| !name.is_dead_letter());
    // An audit log never fails over: its broker continues it after returning.
    queue.or_else(|| stored.clone().next()).is_some_and(|(name, topic)| {
        topic.persistence().needs_object_store() && !is_audit_topic(name)
    }) || stored.any(|(_, topic)| topic.failover.is_some())
}

/// Returns the index lists that a topic belongs in. Each kind of list has a fixed position in the
/// array.
fn lists_of(catalog: &Catalog, id: TopicId) -> [Option<List>; 5] {
    let Some((name, topic)) = catalog.topic_by_id(id) else { return [None; 5] };
    let owner = topic.owner;
    let recovery = if let Some(failover) = topic.failover {
        let successor = failover.successor;
        Some(List::FailingOver { owner, successor, accepts_loss: failover.accepts_loss })
    } else if topic.is_stateless() {
        Some(List::Stateless(owner))
    } else if fails_over(catalog.unit_of(id).filter(|(_, member)| !member.is_stateless())) {
        Some(List::Recoverable(owner))
    } else {
        (!is_audit_topic(name)).then_some(List::Pinned(owner))
    };
    let separated = catalog.distant_queue_of(id).map(|queue| List::Separated {
        owner,
        queue_owner: queue.owner,
        is_in_transit: topic.is_in_transit() || queue.is_in_transit(),
    });
    [
        Some(List::Owned(owner)),
        topic.moving_to.map(|_| List::Leaving(owner)),
        topic.moving_to.map(List::Arriving),
        recovery,
        separated,
    ]
}

impl Catalog {
    /// Returns the topics and partitions that `node` owns, ordered by ID.
    pub fn topics_owned_by(&self, node: NodeId) -> impl Iterator<Item = (&TopicName, &Topic)> {
        self.listed(List::Owned(node))
    }

    /// Returns the topics that `node` owns and must move to another broker, ordered by ID.
    pub fn topics_leaving(&self, node: NodeId) -> impl Iterator<Item = (&TopicName, &Topic)> {
        self.listed(List::Leaving(node))
    }

    /// Returns the topics that are moving to `node`, ordered by ID.
    pub fn topics_arriving(&self, node: NodeId) -> impl Iterator<Item = (&TopicName, &Topic)> {
        self.listed(List::Arriving(node))
    }

    /// Returns the topics that `node` must take over, ordered by owner.
    pub fn failovers_to(&self, node: NodeId) -> impl Iterator<Item = (&TopicName, &Topic)> {
        self.listed_where(
            move |list| matches!(list, List::FailingOver { successor, .. } if successor == node),
        )
    }

    /// Returns the topics of `node` that other brokers must take over, ordered by successor.
    pub fn failovers_from(&self, node: NodeId) -> impl Iterator<Item = (&TopicName, &Topic)> {
        self.listed_where(
            move |list| matches!(list, List::FailingOver { owner, .. } if owner == node),
        )
    }

    /// Returns whether topics are moving or failing over, or a drain is between two batches.
    pub fn is_changing_owners(&self) -> bool {
        self.lists().any(|list| matches!(list, List::Leaving(_) | List::FailingOver { .. }))
            || self.brokers().any(|(_, broker)| broker.state == BrokerState::Draining)
    }

    /// Returns the internal companion topics and dead-letter topics that are not on the broker of
    /// their queue.
    pub fn separated_topics(&self) -> impl Iterator<Item = (&TopicName, &Topic)> {
        self.listed_where(|list| matches!(list, List::Separated { .. }))
    }

    /// Returns the task queue that topic `id` belongs with, if the two are on different brokers.
    pub(crate) fn distant_queue_of(&self, id: TopicId) -> Option<&Topic> {
        let (name, topic) = self.topic_by_id(id)?;
        let (_, queue) = self.group_of(id).next()?;
        (queue.owner != topic.owner && !is_audit_topic(name)).then_some(queue)
    }

    /// Returns the topics of a list, ordered by ID.
    pub(crate) fn listed(&self, list: List) -> impl Iterator<Item = NamedTopic<'_>> {
        let ids = self.owner_index.0.get(&list).into_iter().flat_map(IdSet::iter);
        ids.filter_map(|id| self.topic_by_id(TopicId(id)))
    }

    /// Returns the topics in all index lists whose key matches the predicate `selects`.
    pub(crate) fn listed_where(
        &self,
        selects: impl Fn(List) -> bool,
    ) -> impl Iterator<Item = NamedTopic<'_>> {
        self.lists().filter(move |list| selects(*list)).flat_map(|list| self.listed(list))
    }

    /// Returns the keys of the index lists that contain a topic.
    pub(crate) fn lists(&self) -> impl Iterator<Item = List> {
        self.owner_index.0.keys().copied()
    }

    pub(crate) fn list_len(&self, list: List) -> u64 {
        self.owner_index.0.get(&list).map_or(0, IdSet::len)
    }

    /// Updates the index for `topics`, which must include every group that changed since `before`.
    pub(crate) fn index_owners(&mut self, before: &Catalog, topics: &[TopicId]) {
        for &id in topics {
            let lists = lists_of(before, id).into_iter().zip(lists_of(self, id));
            for (old, new) in lists.filter(|(old, new)| old != new) {
                if let Some(list) = old {
                    self.owner_index.set(list, id, false);
                }
                if let Some(list) = new {
                    self.owner_index.set(list, id, true);
                }
            }
        }
    }
}
