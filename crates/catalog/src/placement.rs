//! Chooses the brokers that own topics and partitions.
//!
//! Topics are placed, moved and failed over in placement groups. A dead-letter topic is in the
//! group of its source topic, or of that topic's partition 0. Every other partition is a group of
//! its own, and goes to the broker that has the fewest partitions of its topic.
//!
//! Below [`SPREAD_LEVEL`], all partitions of a topic form one group.

#[cfg(test)]
mod tests;

use crate::groups::{is_later_partition, names_in_group};
use crate::topic_table::NamedTopic;
use crate::{Catalog, Topic, is_audit_topic};
use danube_core::ids::{NodeId, TopicId, partition_of};
use danube_core::name::TopicName;
use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};

/// The format level from which the partitions of a topic are spread over brokers.
pub const SPREAD_LEVEL: u32 = 17;

/// The number of partitions of each topic that each broker has once pending moves and failovers
/// complete. A topic is counted on first use.
pub(crate) struct PartitionCounts<'a> {
    catalog: &'a Catalog,
    by_topic: BTreeMap<TopicName, BTreeMap<NodeId, u32>>,
}

impl<'a> PartitionCounts<'a> {
    pub(crate) fn new(catalog: &'a Catalog) -> PartitionCounts<'a> {
        PartitionCounts { catalog, by_topic: BTreeMap::new() }
    }

    /// Returns how many partitions `node` has of the topic that `member` is a partition or the
    /// dead-letter topic of. Returns 0 if that topic is not spread over brokers.
    pub(crate) fn on(&mut self, member: &TopicName, node: NodeId) -> u32 {
        if self.is_unpartitioned(member) {
            return 0;
        }
        self.counts_of(member).get(&node).copied().unwrap_or(0)
    }

    /// Records the planned move of the placement group of `member`.
    pub(crate) fn record_move(&mut self, member: &TopicName, from: NodeId, to: NodeId) {
        if self.is_unpartitioned(member) {
            return;
        }
        let counts = self.counts_of(member);
        if !counts.is_empty() {
            counts.entry(from).and_modify(|count| *count = count.saturating_sub(1));
            *counts.entry(to).or_default() += 1;
        }
    }

    /// Returns whether the name `member` is enough to rule out a partitioned topic, as it is for
    /// most queues. Placement can then skip counting partitions per broker.
    fn is_unpartitioned(&self, member: &TopicName) -> bool {
        self.catalog.moves_groups()
            && !member.is_dead_letter()
            && !member.is_in(crate::SYSTEM_NAMESPACE)
            && member.partition().is_none()
    }

    fn counts_of(&mut self, member: &TopicName) -> &mut BTreeMap<NodeId, u32> {
        let catalog = self.catalog;
        self.by_topic.entry(catalog.resolve_companion(member).placement_group()).or_insert_with_key(
            |base| {
                let mut counts = BTreeMap::new();
                for name in catalog.partitions(base).iter().filter(|name| *name != base) {
                    if let Some(topic) = catalog.topic(name).filter(|_| catalog.spreads()) {
                        let successor = topic.failover.map(|failover| failover.successor);
                        *counts.entry(successor.unwrap_or(topic.eventual_owner())).or_default() +=
                            1;
                    }
                }
                counts
            },
        )
    }
}

impl Catalog {
    /// Returns whether the partitions of a topic are placed apart.
    fn spreads(&self) -> bool {
        self.level >= SPREAD_LEVEL
    }

    /// Returns the name that identifies the placement group of a topic or partition.
    pub fn placement_group(&self, name: &TopicName) -> TopicName {
        let name = self.resolve_companion(name);
        if is_later_partition(name) && self.spreads() && self.topic(name).is_some() {
            return name.clone();
        }
        name.placement_group()
    }

    /// Returns whether a request to move `selected`, which may be the name of a partitioned topic,
    /// also moves `other`.
    pub fn moves_with(&self, selected: &TopicName, other: &TopicName) -> bool {
        self.resolve_companion(other).base() == *selected
            || self.placement_group(other) == self.placement_group(selected)
    }

    /// Returns the topics that [move with](Self::moves_with) `selected`, ordered by name.
    pub(crate) fn topics_moving_with(&self, selected: &TopicName) -> Vec<NamedTopic<'_>> {
        let key = self.placement_group(selected);
        let related = names_in_group(&key).chain([selected.clone()]);
        let found: BTreeMap<_, _> = related
            .flat_map(|name| self.partitions(&name))
            .filter_map(|name| self.topics.id_of(&name))
            .flat_map(|id| self.group_of(id))
            .collect();
        found.into_iter().filter(|(name, _)| self.moves_with(selected, name)).collect()
    }

    /// Returns the brokers that own the partitions of the topic `name`.
    pub fn partition_owners(&self, name: &TopicName) -> BTreeSet<NodeId> {
        self.partitions(name).iter().filter_map(|name| Some(self.topic(name)?.owner)).collect()
    }

    /// Returns the partition of `base` for a message: by its routing key, or else by `round_robin`.
    /// Returns `None` unless `base` is a partitioned topic.
    pub fn partition_for(
        &self,
        base: &TopicName,
        key: Option<&str>,
        round_robin: u64,
    ) -> Option<TopicName> {
        if self.topic(base).is_some() {
            return None;
        }
        let partitions = self.partitions(base);
        let turn = usize::try_from(round_robin.checked_rem(partitions.len() as u64)?).ok()?;
        partitions.get(key.map_or(turn, |key| partition_of(key, partitions.len()))).cloned()
    }

    /// Chooses the owner of a new topic: the owner of its placement group, else the preferred
    /// broker, else `proposer`.
    pub(crate) fn choose_owner(&self, name: &TopicName, proposer: NodeId) -> NodeId {
        if self.brokers.is_empty() || is_audit_topic(name) {
            return proposer;
        }
        self.owner_of_group(name).or_else(|| self.preferred_broker(name)).unwrap_or(proposer)
    }

    /// Returns the owner of the placement group that the new topic `name` joins, if it joins one.
    fn owner_of_group(&self, name: &TopicName) -> Option<NodeId> {
        let base = name.base();
        let source = base.source_of_dead_letters();
        let dead_letters = base.dead_letter().ok();
        let related = [Some(base), source, dead_letters].into_iter().flatten();
        related.flat_map(|related| self.partitions(&related).into_iter().take(1)).find_map(
            |first| {
                let topic = self.topic(&first)?;
                let is_apart =
                    self.spreads() && (is_later_partition(name) || is_later_partition(&first));
                let owner = if first.placement_group() == name.placement_group() {
                    self.owner_of_new_member(topic)
                } else {
                    topic.eventual_owner()
                };
                (!is_apart).then_some(owner)
            },
        )
    }

    /// Returns the broker for a new topic in the placement group of `member`. If groups move as a
    /// whole, it is the current owner of `member`, and the new topic joins any pending move. If
    /// topics move singly, it is the broker that will own `member` after any pending move.
    pub(crate) fn owner_of_new_member(&self, member: &Topic) -> NodeId {
        if self.moves_groups() { member.owner } else { member.eventual_owner() }
    }

    /// If the topic `id` is on another broker than the queue of its placement group, returns the
    /// broker that will own that queue after any pending move or failover.
    pub(crate) fn reunion_target(&self, id: TopicId) -> Option<NodeId> {
        let queue = self.distant_queue_of(id).filter(|_| self.moves_groups())?;
        Some(queue.failover.map_or(queue.eventual_owner(), |failover| failover.successor))
    }

    /// Returns the broker that should get `name`: of those that accept topics, the one with the
    /// fewest partitions of the same topic, and then the least loaded.
    pub(crate) fn preferred_broker(&self, name: &TopicName) -> Option<NodeId> {
        let mut counts = PartitionCounts::new(self);
        self.brokers()
            .filter(|(_, broker)| broker.accepts_topics())
            .min_by_key(|(node, broker)| {
                (counts.on(name, *node), broker.is_busy, self.topics_owned(*node))
            })
            .map(|(node, _)| node)
    }

    /// Chooses a new owner for each of the given topics of broker `from`, by the preferences of a
    /// failover. A placement group stays together. Returns `None` if no other broker accepts
    /// topics.
    pub fn choose_successors<'a>(
        &self,
        from: NodeId,
        topics: impl Iterator<Item = &'a TopicName>,
    ) -> Option<Vec<NodeId>> {
        let mut owned = self.eligible_brokers(from);
        let mut counts = PartitionCounts::new(self);
        let mut by_group = BTreeMap::new();
        let successors = topics.map(|name| {
            let successor = match by_group.entry(self.placement_group(name)) {
                Entry::Occupied(chosen) => *chosen.get(),
                Entry::Vacant(new) => {
                    let id = self.topics.id_of(name);
                    let reunion = id.and_then(|id| self.reunion_target(id));
                    let (least, _) = owned.iter().min_by_key(|(node, load)| {
                        let node = **node;
                        let has_suffix =
                            id.is_some_and(|id| self.has_suffix_of(node, self.unit_of(id)));
                        let must_copy = !self.shares_replicas(from, node);
                        (
                            has_suffix,
                            reunion != Some(node),
                            must_copy,
                            counts.on(name, node),
                            **load,
                        )
                    })?;
                    counts.record_move(name, from, *least);
                    *new.insert(*least)
                }
            };
            *owned.entry(successor).or_default() += 1;
            Some(successor)
        });
        successors.collect()
    }

    /// Chooses another owner for `selected` and everything that [moves with](Self::moves_with) it.
    /// Omits topics that no other broker accepts, and audit logs.
    pub fn plan_unload(&self, selected: &TopicName) -> Vec<(&Topic, NodeId)> {
        let owners = self.partition_owners(selected);
        let moving = self
            .topics_moving_with(selected)
            .into_iter()
            .filter(|(name, topic)| owners.contains(&topic.owner) && !is_audit_topic(name));
        let (names, topics): (Vec<_>, Vec<_>) = moving.unzip();
        if let Some(owner) = owners.first().filter(|_| owners.len() == 1) {
            let successors = self.choose_successors(*owner, names.into_iter());
            return topics.into_iter().zip(successors.unwrap_or_default()).collect();
        }
        // Each broker passes its partitions to the next one, which keeps them evenly spread.
        let next_after = |owner: NodeId| {
            self.eligible_brokers(owner).into_keys().min_by_key(|node| (*node < owner, *node))
        };
        topics.into_iter().filter_map(|topic| Some((topic, next_after(topic.owner)?))).collect()
    }
}
