//! Plans failovers: which topics of an unreachable broker move, and which successor takes each.
//!
//! A topic keeps its owner until the successor has copied it from remote storage and committed
//! [`TakeOver`](crate::change::TakeOver). If the owner returns first, the failover is cancelled,
//! because the owner's disk is more complete than remote storage. Failure detection, fencing and
//! copying are done by the brokers.
//!
//! Invariant: a cancelled or reassigned failover never completes, because each attempt has its own
//! number.

use crate::owner_index::{List, fails_over};
use crate::placement::PartitionCounts;
use crate::topic_table::NamedTopic;
use crate::{Broker, Catalog, Failover, Topic, UnreplicatedSuffix, is_audit_topic};
use danube_core::ids::{NodeId, TopicId};
use danube_core::name::TopicName;
use std::collections::BTreeMap;

/// Topics that are placed on the same broker. See [`Catalog::placement_group`].
pub(crate) type PlacementGroup<'a> = Vec<NamedTopic<'a>>;

/// Which placement groups of a broker fail over.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Selection<'a> {
    /// The placement groups that can be restored from remote storage.
    Recoverable,
    /// Fail over all placement groups except audit logs, even if that loses data.
    Forced,
    /// Fail over only this topic and the topics that move with it, even if that loses data.
    ForcedTopic(&'a TopicName),
}

impl Selection<'_> {
    fn accepts_loss(self) -> bool {
        !matches!(self, Selection::Recoverable)
    }

    fn includes(self, catalog: &Catalog, group: &PlacementGroup<'_>) -> bool {
        match self {
            Selection::Recoverable => fails_over(group.iter().copied()),
            Selection::Forced => group.iter().any(|(name, _)| !is_audit_topic(name)),
            Selection::ForcedTopic(selected) => {
                group.iter().any(|(name, _)| catalog.moves_with(selected, name))
            }
        }
    }
}

/// Returns the topics of a placement group that store messages, if there are any.
fn stored_members(mut group: PlacementGroup<'_>) -> Option<PlacementGroup<'_>> {
    group.retain(|(_, topic)| !topic.is_stateless());
    (!group.is_empty()).then_some(group)
}

impl Catalog {
    /// Returns whether [`LoseBroker`](crate::change::LoseBroker) has work left: `broker` owns a
    /// topic that has no successor yet and could get one, or is the target of a move.
    pub fn has_topics_awaiting_failover(&self, broker: NodeId) -> bool {
        if self.moves_groups() && self.list_len(List::Arriving(broker)) > 0 {
            return true;
        }
        self.least_loaded(Some(broker)).is_some()
            && (self.list_len(List::Stateless(broker)) > 0
                || self.choose_failovers(broker, Selection::Recoverable).next().is_some())
    }

    /// Returns whether a successor is taking the topic over, or is about to be named because a
    /// large failover is still being planned.
    pub fn is_failing_over(&self, topic: &Topic) -> bool {
        if topic.failover.is_some() {
            return true;
        }
        if !self.moves_groups() || topic.is_stateless() || !self.is_declared_dead(topic.owner) {
            return false;
        }
        let stored = self.unit_of(topic.id).filter(|(_, member)| !member.is_stateless());
        fails_over(stored.clone())
            && self.brokers().any(|(node, broker)| {
                broker.accepts_topics() && !self.has_suffix_of(node, stored.clone())
            })
    }

    /// Returns the topics of `broker` that cannot fail over because only its disk has their
    /// messages. Its audit log is excluded.
    pub fn pinned_topics(
        &self,
        broker: NodeId,
    ) -> Box<dyn Iterator<Item = &TopicName> + Send + '_> {
        if self.moves_groups() {
            return Box::new(self.listed(List::Pinned(broker)).map(|(name, _)| name));
        }
        let groups = self.placement_groups(broker).filter_map(stored_members);
        let pinned = groups.filter(|group| !fails_over(group.iter().copied())).flatten();
        Box::new(pinned.map(|(name, _)| name).filter(|name| !is_audit_topic(name)))
    }

    /// Returns the number of [pinned topics](Self::pinned_topics) of `broker`, whose messages only
    /// its disk has.
    pub fn pinned_count(&self, broker: NodeId) -> usize {
        if self.moves_groups() {
            self.list_len(List::Pinned(broker)) as usize
        } else {
            self.pinned_topics(broker).count()
        }
    }

    /// Returns the unreplicated suffix that `broker` may still have on disk for a topic that failed
    /// over from it.
    pub fn unreplicated_suffix(
        &self,
        broker: NodeId,
        topic: TopicId,
    ) -> Option<UnreplicatedSuffix> {
        self.broker(broker)?.unreplicated_suffixes.get(&topic).copied()
    }

    /// Returns the brokers that still keep the log of a topic that has failed over from them.
    pub fn former_owners(&self, topic: TopicId) -> impl Iterator<Item = NodeId> {
        let nodes = self.brokers().map(|(node, _)| node);
        nodes.filter(move |node| self.unreplicated_suffix(*node, topic).is_some())
    }

    /// Returns the number of topics of `broker` that no broker can take over, because each one that
    /// accepts topics still keeps their log from an earlier failover.
    pub(crate) fn count_kept_by_all_successors(&self, broker: NodeId) -> usize {
        let successors = self.brokers().filter(|(node, _)| *node != broker);
        let successors: Vec<_> = successors.filter(|(_, found)| found.accepts_topics()).collect();
        let Some(((_, first), others)) = successors.split_first() else { return 0 };
        let is_owned = |id| self.topic_by_id(id).is_some_and(|(_, topic)| topic.owner == broker);
        let is_kept =
            |id| others.iter().all(|(node, _)| self.unreplicated_suffix(*node, id).is_some());
        first.unreplicated_suffixes.keys().filter(|id| is_owned(**id) && is_kept(**id)).count()
    }

    /// Returns whether a former owner may still hold acknowledged messages of the topic, even if
    /// the topic appears empty.
    pub fn awaits_recovery(&self, topic: TopicId) -> bool {
        let mut suffixes =
            self.brokers().filter_map(|(node, _)| self.unreplicated_suffix(node, topic));
        suffixes.any(|suffix| suffix.unshipped_from.is_some())
    }

    /// Returns whether `node` still has unreplicated messages of one of `topics` from an earlier
    /// failover. Copying the topic to `node` would overwrite them.
    pub(crate) fn has_suffix_of<'a>(
        &self,
        node: NodeId,
        mut topics: impl Iterator<Item = NamedTopic<'a>>,
    ) -> bool {
        topics.any(|(_, topic)| self.unreplicated_suffix(node, topic.id).is_some())
    }

    /// Returns all topics of `broker`, grouped into placement groups and ordered by name.
    pub(crate) fn placement_groups(
        &self,
        broker: NodeId,
    ) -> impl Iterator<Item = PlacementGroup<'_>> {
        let mut groups: BTreeMap<TopicName, PlacementGroup<'_>> = BTreeMap::new();
        for (name, topic) in self.topics_owned_by(broker) {
            groups.entry(self.placement_group(name)).or_default().push((name, topic));
        }
        groups.into_values().map(|mut group| {
            group.sort_by_key(|(name, _)| *name);
            group
        })
    }

    /// Returns whether a pending failover needs no new plan: its successor still accepts topics,
    /// and it already accepts data loss if `selection` does.
    fn is_settled(&self, successor: NodeId, accepts_loss: bool, selection: Selection<'_>) -> bool {
        self.broker(successor).is_some_and(Broker::accepts_topics)
            && accepts_loss >= selection.accepts_loss()
    }

    /// Returns the groups of `broker` that may need a successor.
    fn failover_candidates<'a>(
        &'a self,
        broker: NodeId,
        selection: Selection<'a>,
    ) -> Box<dyn Iterator<Item = PlacementGroup<'a>> + 'a> {
        if !self.moves_groups() {
            return Box::new(self.placement_groups(broker));
        }
        if let Selection::ForcedTopic(selected) = selection {
            let topics = self.topics_moving_with(selected).into_iter();
            return Box::new(self.units(topics.filter(move |(_, topic)| topic.owner == broker)));
        }
        Box::new(self.units(self.listed_where(move |list| match list {
            List::Recoverable(owner) => owner == broker,
            List::Pinned(owner) => owner == broker && selection.accepts_loss(),
            List::FailingOver { owner, successor, accepts_loss } => {
                owner == broker && !self.is_settled(successor, accepts_loss, selection)
            }
            _ => false,
        })))
    }

    /// Returns the brokers that can succeed `broker`, each with its topic count. When a failover is
    /// planned in several changes, that includes the topics from the earlier ones.
    fn successor_loads(&self, broker: NodeId) -> BTreeMap<NodeId, u64> {
        let mut loads = self.eligible_brokers(broker);
        if self.moves_groups() {
            for list in self.lists() {
                if let List::FailingOver { successor, .. } = list {
                    loads.entry(successor).and_modify(|load| *load += self.list_len(list));
                }
            }
        }
        loads
    }

    /// Chooses a successor for each selected placement group of `broker` that has no usable one
    /// yet. Topics that are separated from their queue go to the queue's broker. Other groups
    /// prefer a broker that need not copy their segments, then the one with the fewest partitions
    /// of the same topic, then the one with the fewest topics.
    fn choose_failovers<'a>(
        &'a self,
        broker: NodeId,
        selection: Selection<'a>,
    ) -> impl Iterator<Item = (PlacementGroup<'a>, Failover)> {
        let attempt = self.broker(broker).map_or(0, |record| record.failovers) + 1;
        let is_settled = move |failover: Failover| {
            self.is_settled(failover.successor, failover.accepts_loss, selection)
        };
        let mut loads = self.successor_loads(broker);
        let mut counts = PartitionCounts::new(self);
        let groups = self.failover_candidates(broker, selection).filter_map(stored_members);
        groups.filter(move |group| selection.includes(self, group)).filter_map(move |group| {
            let (member, first) = *group.first()?;
            let failovers = || group.iter().map(|(_, topic)| topic.failover);
            if failovers().all(|failover| failover.is_some_and(is_settled)) {
                return None;
            }
            let reunion = self.reunion_target(first.id);
            let candidates = loads
                .iter_mut()
                .filter(|(node, _)| !self.has_suffix_of(**node, group.iter().copied()));
            let (successor, load) = candidates.min_by_key(|(node, load)| {
                let must_copy = !self.shares_replicas(broker, **node);
                (reunion != Some(**node), must_copy, counts.on(member, **node), **load)
            })?;
            counts.record_move(member, broker, *successor);
            *load += group.len() as u64;
            let accepts_loss = selection.accepts_loss()
                || failovers().flatten().any(|failover| failover.accepts_loss);
            Some((group, Failover { successor: *successor, attempt, accepts_loss }))
        })
    }

    /// Starts the failover of the selected groups of `broker`, and returns the number of topics.
    /// From [`GROUP_MOVE_LEVEL`](crate::GROUP_MOVE_LEVEL) on, it stops before `topics_max` is
    /// exceeded.
    pub(crate) fn start_failovers(
        &mut self,
        broker: NodeId,
        selection: Selection<'_>,
        topics_max: usize,
    ) -> usize {
        if self.least_loaded(Some(broker)).is_none() {
            return 0;
        }
        let mut plan = Vec::new();
        for (group, failover) in self.choose_failovers(broker, selection) {
            if self.moves_groups() && plan.len() + group.len() > topics_max {
                break;
            }
            plan.extend(group.iter().map(|(_, topic)| (topic.id, failover)));
        }
        if !plan.is_empty() {
            self.count_failover(broker);
        }
        for (id, failover) in &plan {
            let topic = self.topics.by_id_mut(*id).expect("the plan listed it");
            topic.failover = Some(*failover);
            topic.moving_to = None;
        }
        plan.len()
    }

    /// Counts a new failover attempt for topics of `broker`, and returns its number.
    pub(crate) fn count_failover(&mut self, broker: NodeId) -> u64 {
        let Some(record) = self.brokers.get_mut(&broker) else { return 0 };
        record.failovers += 1;
        record.failovers
    }

    /// Cancels the pending failovers from `broker`, so that it keeps every topic that has not been
    /// taken over yet.
    pub(crate) fn cancel_failovers(&mut self, broker: NodeId) {
        let pending: Vec<_> = self.failovers_from(broker).map(|(_, topic)| topic.id).collect();
        for id in pending {
            self.topics.by_id_mut(id).expect("the index listed it").failover = None;
        }
    }
}
