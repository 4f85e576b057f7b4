//! Failover: which topics of a broker that is away go on elsewhere, and who takes each.
//!
//! A topic stays its owner's until its heir has copied what the shared store has of it and says so
//! ([`TakeOver`](crate::change::TakeOver)). An owner that is back before that calls the failover off, as its disk has more than
//! the store. What this leaves to others: who is away, fencing, and copying.
//!
//! Law: a failover that was called off or given to another heir never completes, because each has a number of its own.

use crate::{Broker, Catalog, Failover, Tail, Topic, is_audit_topic};
use danube_core::ids::{NodeId, TopicId};
use danube_core::name::TopicName;
use std::collections::BTreeMap;

/// Partitions of a topic and their dead letters, which stay together.
pub(crate) type Company<'a> = Vec<(&'a TopicName, &'a Topic)>;

/// Whether it fails over by itself. Dead letters do as their topic does: a broker ships its whole journal, so the store has both.
pub(crate) fn fails_over(company: &Company<'_>) -> bool {
    let deciding = company.iter().find(|(name, _)| !name.is_dead_letter()).or(company.first());
    // A broker goes on with its own audit log when it is back.
    deciding.is_some_and(|(name, it)| it.persistence().needs_store() && !is_audit_topic(name))
        || company.iter().any(|(_, topic)| topic.failover.is_some())
}

impl Catalog {
    /// Whether [`LoseBroker`](crate::change::LoseBroker) would find somebody for a topic of `broker` that has nobody.
    pub fn has_orphans(&self, broker: NodeId) -> bool {
        let is_free = |topic: &Topic| topic.owner == broker && topic.is_free_to_go();
        let has_free = || self.topics().any(|(_, topic)| is_free(topic));
        self.least_loaded(Some(broker)).is_some()
            && (has_free() || !self.plan_failover(broker, false, fails_over).is_empty())
    }

    /// The topics of `broker` that nobody can serve without its disk, its audit log aside.
    pub fn pinned(&self, broker: NodeId) -> impl Iterator<Item = &TopicName> {
        let pinned = self.kept_by(broker).filter(|company| !fails_over(company)).flatten();
        pinned.map(|(name, _)| name).filter(|name| !is_audit_topic(name))
    }

    /// What the disk of `broker` still has of a topic that failed over from there.
    pub fn tail(&self, broker: NodeId, topic: TopicId) -> Option<Tail> {
        self.broker(broker)?.tails.get(&topic).copied()
    }

    /// Whether a former owner may still have acknowledged messages of a topic, however empty it looks.
    pub fn awaits_recovery(&self, topic: TopicId) -> bool {
        let mut tails = self.brokers().filter_map(|(node, _)| self.tail(node, topic));
        tails.any(|tail| tail.unshipped_from.is_some())
    }

    /// The topics of `broker` that keep messages.
    fn kept_by(&self, broker: NodeId) -> impl Iterator<Item = Company<'_>> {
        self.companies(broker).filter_map(|mut company| {
            company.retain(|(_, topic)| !topic.is_free_to_go());
            (!company.is_empty()).then_some(company)
        })
    }

    /// All topics of `broker`.
    pub(crate) fn companies(&self, broker: NodeId) -> impl Iterator<Item = Company<'_>> {
        let mut together: BTreeMap<TopicName, Company<'_>> = BTreeMap::new();
        for (name, topic) in self.topics() {
            if topic.owner == broker {
                together.entry(name.company()).or_default().push((name, topic));
            }
        }
        together.into_values()
    }

    /// Heirs for the topics of `broker` that are meant and have none that is there: whoever has the fewest topics by then.
    pub(crate) fn plan_failover(
        &self,
        broker: NodeId,
        accepts_loss: bool,
        is_meant: impl Fn(&Company<'_>) -> bool,
    ) -> Vec<(TopicName, Failover)> {
        let attempt = self.broker(broker).map_or(0, |known| known.failovers) + 1;
        let is_settled = |failover: Failover| {
            self.broker(failover.heir).is_some_and(Broker::takes_topics)
                && failover.accepts_loss >= accepts_loss
        };
        let (mut loads, mut plan) = (self.takers(broker), Vec::new());
        for company in self.kept_by(broker).filter(is_meant) {
            let failovers = || company.iter().map(|(_, topic)| topic.failover);
            if failovers().all(|failover| failover.is_some_and(is_settled)) {
                continue;
            }
            // A copy would take the place of a tail that is not recovered yet.
            let has_tail = |node| company.iter().any(|(_, it)| self.tail(node, it.id).is_some());
            let able = loads.iter_mut().filter(|(node, _)| !has_tail(**node));
            let Some((heir, load)) = able.min_by_key(|(_, load)| **load) else { continue };
            *load += company.len() as u64;
            let accepts_loss = accepts_loss || failovers().flatten().any(|it| it.accepts_loss);
            let failover = Failover { heir: *heir, attempt, accepts_loss };
            plan.extend(company.iter().map(|(name, _)| ((*name).clone(), failover)));
        }
        plan
    }

    /// Begins what was planned; how many topics that are.
    pub(crate) fn fail_over(&mut self, broker: NodeId, plan: &[(TopicName, Failover)]) -> u32 {
        if let Some(known) = self.brokers.get_mut(&broker).filter(|_| !plan.is_empty()) {
            known.failovers += 1;
        }
        for (name, failover) in plan {
            if let Some(topic) = self.topic_mut(name) {
                (topic.failover, topic.moving_to) = (Some(*failover), None);
            }
        }
        u32::try_from(plan.len()).unwrap_or(u32::MAX)
    }

    /// Has `broker` keep the topics that nobody has taken over yet.
    pub(crate) fn call_off_failovers(&mut self, broker: NodeId) {
        let pending = self.topics().filter(|(_, it)| it.owner == broker && it.failover.is_some());
        for name in pending.map(|(name, _)| name.clone()).collect::<Vec<_>>() {
            self.topic_mut(&name).into_iter().for_each(|topic| topic.failover = None);
        }
    }
}
