//! Plans failovers: which topics of an unreachable broker move, and which successor takes each.
//!
//! A topic keeps its owner until the successor has copied it from remote storage and committed
//! [`TakeOver`](crate::change::TakeOver). If the owner returns first, the failover is cancelled,
//! because the owner's disk is more complete than remote storage. Failure detection, fencing and
//! copying are done by the brokers.
//!
//! Invariant: a cancelled or reassigned failover never completes, because each attempt has its own
//! number.

use crate::placement::PartitionCounts;
use crate::{Broker, Catalog, Failover, Topic, UnreplicatedSuffix, is_audit_topic};
use danube_core::ids::{NodeId, TopicId};
use danube_core::name::TopicName;
use std::collections::BTreeMap;

/// Topics that are placed on the same broker. See [`Catalog::placement_group`].
pub(crate) type PlacementGroup<'a> = Vec<(&'a TopicName, &'a Topic)>;

/// Returns whether a placement group fails over automatically. Dead-letter topics follow their
/// source topic: a broker uploads its whole journal, so remote storage has both.
pub(crate) fn fails_over(group: &PlacementGroup<'_>) -> bool {
    let deciding = group.iter().find(|(name, _)| !name.is_dead_letter()).or(group.first());
    // An audit log never fails over: its broker continues it after returning.
    deciding.is_some_and(|(name, topic)| {
        topic.persistence().needs_object_store() && !is_audit_topic(name)
    }) || group.iter().any(|(_, topic)| topic.failover.is_some())
}

impl Catalog {
    /// Returns whether `broker` owns a topic that has no successor yet and that
    /// [`LoseBroker`](crate::change::LoseBroker) could assign to another broker.
    pub fn has_topics_awaiting_failover(&self, broker: NodeId) -> bool {
        let is_stateless = |topic: &Topic| topic.owner == broker && topic.is_stateless();
        let has_stateless = || self.topics().any(|(_, topic)| is_stateless(topic));
        self.least_loaded(Some(broker)).is_some()
            && (has_stateless() || !self.plan_failover(broker, false, fails_over).is_empty())
    }

    /// Returns the topics of `broker` that cannot fail over because only its disk has their
    /// messages. Its audit log is excluded.
    pub fn pinned_topics(&self, broker: NodeId) -> impl Iterator<Item = &TopicName> {
        let pinned = self.persistent_groups(broker).filter(|group| !fails_over(group)).flatten();
        pinned.map(|(name, _)| name).filter(|name| !is_audit_topic(name))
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

    /// Returns whether a former owner may still hold acknowledged messages of the topic, even if
    /// the topic appears empty.
    pub fn awaits_recovery(&self, topic: TopicId) -> bool {
        let mut suffixes =
            self.brokers().filter_map(|(node, _)| self.unreplicated_suffix(node, topic));
        suffixes.any(|suffix| suffix.unshipped_from.is_some())
    }

    /// Returns the placement groups of `broker`, restricted to topics that store messages.
    fn persistent_groups(&self, broker: NodeId) -> impl Iterator<Item = PlacementGroup<'_>> {
        self.placement_groups(broker).filter_map(|mut group| {
            group.retain(|(_, topic)| !topic.is_stateless());
            (!group.is_empty()).then_some(group)
        })
    }

    /// Returns all topics of `broker`, grouped into placement groups.
    pub(crate) fn placement_groups(
        &self,
        broker: NodeId,
    ) -> impl Iterator<Item = PlacementGroup<'_>> {
        let mut groups: BTreeMap<TopicName, PlacementGroup<'_>> = BTreeMap::new();
        for (name, topic) in self.topics() {
            if topic.owner == broker {
                groups.entry(self.placement_group(name)).or_default().push((name, topic));
            }
        }
        groups.into_values()
    }

    /// Chooses a successor for each placement group of `broker` that `is_selected` accepts and that
    /// has no usable successor yet. Each group goes to a broker that need not copy its segments,
    /// then to the one with the fewest partitions of the same topic, and then with the fewest
    /// topics.
    pub(crate) fn plan_failover(
        &self,
        broker: NodeId,
        accepts_loss: bool,
        is_selected: impl Fn(&PlacementGroup<'_>) -> bool,
    ) -> Vec<(TopicName, Failover)> {
        let attempt = self.broker(broker).map_or(0, |record| record.failovers) + 1;
        let is_settled = |failover: Failover| {
            self.broker(failover.successor).is_some_and(Broker::accepts_topics)
                && failover.accepts_loss >= accepts_loss
        };
        let mut loads = self.eligible_brokers(broker);
        let mut plan = Vec::new();
        let mut counts = PartitionCounts::new(self);
        for group in self.persistent_groups(broker).filter(is_selected) {
            let Some((member, _)) = group.first() else { continue };
            let failovers = || group.iter().map(|(_, topic)| topic.failover);
            if failovers().all(|failover| failover.is_some_and(is_settled)) {
                continue;
            }
            // Skip brokers with an unrecovered suffix of these topics: copying the topic there
            // would overwrite it.
            let has_suffix = |node| {
                group.iter().any(|(_, topic)| self.unreplicated_suffix(node, topic.id).is_some())
            };
            let candidates = loads.iter_mut().filter(|(node, _)| !has_suffix(**node));
            let Some((successor, load)) = candidates.min_by_key(|(node, load)| {
                (!self.shares_replicas(broker, **node), counts.on(member, **node), **load)
            }) else {
                continue;
            };
            counts.record_move(member, broker, *successor);
            *load += group.len() as u64;
            let accepts_loss =
                accepts_loss || failovers().flatten().any(|failover| failover.accepts_loss);
            let failover = Failover { successor: *successor, attempt, accepts_loss };
            plan.extend(group.iter().map(|(name, _)| ((*name).clone(), failover)));
        }
        plan
    }

    /// Records the planned failovers on their topics and returns the number of topics.
    pub(crate) fn start_failovers(
        &mut self,
        broker: NodeId,
        plan: &[(TopicName, Failover)],
    ) -> u32 {
        if let Some(record) = self.brokers.get_mut(&broker).filter(|_| !plan.is_empty()) {
            record.failovers += 1;
        }
        for (name, failover) in plan {
            if let Some(topic) = self.topic_mut(name) {
                topic.failover = Some(*failover);
                topic.moving_to = None;
            }
        }
        u32::try_from(plan.len()).unwrap_or(u32::MAX)
    }

    /// Cancels the pending failovers from `broker`, so that it keeps every topic that has not been
    /// taken over yet.
    pub(crate) fn cancel_failovers(&mut self, broker: NodeId) {
        let pending =
            self.topics().filter(|(_, topic)| topic.owner == broker && topic.failover.is_some());
        for name in pending.map(|(name, _)| name.clone()).collect::<Vec<_>>() {
            self.topic_mut(&name).into_iter().for_each(|topic| topic.failover = None);
        }
    }
}
