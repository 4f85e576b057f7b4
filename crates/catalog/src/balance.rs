//! Computes a load score for each broker and plans topic moves that even out the scores.
//!
//! A broker's score is the sum of its topics' weights plus a term for memory use, so the effect of
//! a move is known in advance. A broker that has not reported its load is treated as unknown, not
//! idle: it neither gives nor receives topics. [`Balancer`] decides when to rebalance
//! automatically.
//!
//! Invariant: each move reduces the difference between its two brokers, and thus the standard
//! deviation of all scores, so planning terminates.

mod balancer;
#[cfg(test)]
mod tests;

pub use balancer::Balancer;

use crate::change::{AssignTopic, SetBrokerBusy};
use crate::failover::PlacementGroup;
use crate::owner_index::List;
use crate::placement::PartitionCounts;
use crate::{Catalog, Topic, is_audit_topic};
use danube_core::ids::{NodeId, TopicId};
use danube_core::name::TopicName;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// CPU and memory use up to this percentage counts as zero load, so that differences between idle
/// brokers are ignored.
const IDLE_PERCENT: f64 = 10.0;
/// With the `weighted_load` strategy, CPU or memory counts double once a broker uses more than this
/// percentage of it.
const SCARCE_PERCENT: f64 = 70.0;
/// The base weight of an idle topic in the upstream Danube project's load formula.
const TOPIC_BASE_WEIGHT: f64 = 0.2;
/// A broker is marked busy when its activity score exceeds that of the least active broker by this
/// margin. The mark is cleared below half the margin.
const BUSY_MARGIN: f64 = 10.0;
/// Two load scores count as balanced if they differ by less than this fraction of the greater one.
const BALANCE_TOLERANCE: f64 = 0.02;
/// Maximum fraction of the load difference between two brokers that one move may transfer. A larger
/// move would merely reverse the imbalance.
const CARRIED_MAX: f64 = 0.7;

/// The resource use and topic activity that a broker reports to the leader for load balancing.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct BrokerLoadReport {
    /// CPU use across all cores, in percent.
    pub cpu: f64,
    /// Memory use, in percent of the broker's memory limit.
    pub memory: f64,
    /// Write throughput of the broker's local log.
    pub megabytes_per_s: f64,
    /// The activity of each topic that is not idle.
    pub topics: BTreeMap<TopicId, TopicTraffic>,
}

/// The traffic on one topic, as reported for load balancing.
#[derive(Debug, Clone, Copy, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct TopicTraffic {
    /// Messages published plus messages finished by consumers, per second.
    pub messages_per_s: f64,
    /// Number of connected producers and consumers.
    pub clients: u64,
    /// Number of messages that consumers have not finished.
    pub backlog: u64,
}

/// The load that a broker will have once all pending topic moves complete.
#[derive(Debug, Clone, Copy, Default, PartialEq)]
pub struct LoadScore {
    /// The load score under the cluster's assignment strategy.
    pub score: f64,
    /// Number of topics and topic partitions.
    pub topics: u64,
}

/// A planned move of a placement group to another broker.
#[derive(Debug, Clone, PartialEq)]
pub struct PlannedMove {
    /// Each topic or partition to move, with the catalog change that reassigns it.
    pub topics: Vec<(TopicName, AssignTopic)>,
    /// The current owner.
    pub from: NodeId,
    /// The load score that moves with the topics.
    pub weight: f64,
    /// A human-readable reason for the move.
    pub reason: String,
}

/// The load scores of the brokers that accept topics, and the weights of the topics.
#[derive(Debug, Clone)]
pub struct LoadModel<'a> {
    catalog: &'a Catalog,
    pub loads: BTreeMap<NodeId, LoadScore>,
    /// The base weight of every topic. `active` holds the additional weight of topics with traffic.
    idle: f64,
    active: BTreeMap<TopicId, f64>,
}

impl BrokerLoadReport {
    /// Returns, for each topic, its activity score (by the upstream Danube project's formula) and
    /// its share of CPU in percent. The broker's throughput and CPU are apportioned by message
    /// rate.
    fn shares(&self) -> impl Iterator<Item = (TopicId, f64, f64)> {
        let all: f64 = self.topics.values().map(|traffic| traffic.messages_per_s).sum();
        self.topics.iter().map(move |(id, traffic)| {
            let share = if all > 0.0 { traffic.messages_per_s / all } else { 0.0 };
            let activity = 0.3 * share * self.megabytes_per_s
                + 0.3 * traffic.clients as f64
                + 0.2 * traffic.backlog as f64 / 10_000.0;
            (*id, activity, share * (self.cpu - IDLE_PERCENT).max(0.0))
        })
    }
}

/// Returns the coefficients of the load score under the configured strategy, in this order: per
/// topic, topic activity, CPU, memory.
fn factors(catalog: &Catalog, reports: &BTreeMap<NodeId, BrokerLoadReport>) -> [f64; 4] {
    let [topics, cpu, memory] = match catalog.load_manager().rules().assignment_strategy {
        "fair" => return [1.0, 0.0, 0.0, 0.0],
        "weighted_load" => {
            let most =
                |of: fn(&BrokerLoadReport) -> f64| reports.values().map(of).fold(0.0, f64::max);
            let [topics, cpu, memory] =
                match (most(|report| report.cpu), most(|report| report.memory)) {
                    (cpu, memory) if cpu.max(memory) <= SCARCE_PERCENT => [1.0 / 3.0; 3],
                    (cpu, memory) if cpu >= memory => [0.25, 0.5, 0.25],
                    _ => [0.25, 0.25, 0.5],
                };
            let activity: f64 =
                reports.values().flat_map(BrokerLoadReport::shares).map(|share| share.1).sum();
            // Normalize to a percentage of the cluster's total topic load.
            [
                topics * 100.0
                    / (activity + TOPIC_BASE_WEIGHT * catalog.topics.size().max(1) as f64),
                cpu,
                memory,
            ]
        }
        _ => [0.3, 0.35, 0.35],
    };
    [TOPIC_BASE_WEIGHT * topics, topics, cpu, memory]
}

/// Returns the index of the placement group whose move best evens out a load `difference` between
/// two brokers. `movable` must be sorted by weight; groups that `may_move` rejects are skipped.
fn best_fit(
    movable: &[(f64, PlacementGroup<'_>)],
    difference: f64,
    mut may_move: impl FnMut(&PlacementGroup<'_>) -> bool,
) -> Option<usize> {
    let up_to = |part: f64| movable.partition_point(|(weight, _)| *weight <= part * difference);
    let mut is_allowed = |at: &usize| may_move(&movable[*at].1);
    let lighter = (0..up_to(0.5)).rfind(&mut is_allowed);
    let heavier = (up_to(0.5)..up_to(CARRIED_MAX)).find(is_allowed);
    let left = |at: &usize| (difference - 2.0 * movable[*at].0).abs();
    lighter.into_iter().chain(heavier).min_by(|a, b| left(a).total_cmp(&left(b)))
}

impl<'a> LoadModel<'a> {
    /// Computes the load scores from the brokers' reports. Brokers without a report are left out.
    pub fn new(
        catalog: &'a Catalog,
        reports: &BTreeMap<NodeId, BrokerLoadReport>,
    ) -> LoadModel<'a> {
        let [idle, activity, cpu, memory] = factors(catalog, reports);
        let eligible = catalog.brokers().filter(|(_, broker)| broker.accepts_topics());
        let loads = eligible.filter_map(|(node, _)| {
            let score = memory * (reports.get(&node)?.memory - IDLE_PERCENT).max(0.0);
            Some((node, LoadScore { score, topics: 0 }))
        });
        let shares = reports.values().flat_map(BrokerLoadReport::shares);
        let active = shares
            .map(|(id, topic_activity, percent)| (id, activity * topic_activity + cpu * percent))
            .collect();
        let mut model = LoadModel { catalog, loads: loads.collect(), idle, active };
        for (node, load) in &mut model.loads {
            let staying = catalog.topics_owned(*node) - catalog.list_len(List::Leaving(*node));
            load.topics = staying + catalog.list_len(List::Arriving(*node));
            load.score += idle * load.topics as f64;
        }
        for (id, weight) in &model.active {
            if let Some((_, topic)) = catalog.topic_by_id(*id) {
                model.loads.entry(topic.eventual_owner()).and_modify(|load| load.score += weight);
            }
        }
        model
    }

    fn weight(&self, topic: &Topic) -> f64 {
        self.idle + self.active.get(&topic.id).unwrap_or(&0.0)
    }

    fn add(&mut self, node: NodeId, weight: f64, topics: i64) {
        if let Some(load) = self.loads.get_mut(&node) {
            load.score += weight;
            load.topics = load.topics.saturating_add_signed(topics);
        }
    }

    /// Returns the mean and the standard deviation of the brokers' load scores.
    pub fn mean_and_deviation(&self) -> (f64, f64) {
        let scores = || self.loads.values().map(|load| load.score);
        let count = self.loads.len().max(1) as f64;
        let mean = scores().sum::<f64>() / count;
        (mean, (scores().map(|score| (score - mean).powi(2)).sum::<f64>() / count).sqrt())
    }

    /// Returns the coefficient of variation of the brokers' load scores; 0 is perfectly balanced.
    pub fn imbalance(&self) -> f64 {
        let (mean, deviation) = self.mean_and_deviation();
        if mean > 0.0 { deviation / mean } else { 0.0 }
    }

    /// Returns a catalog change for each broker whose busy flag must be set or cleared. Topic
    /// counts are ignored here, because the placement of new topics already considers them.
    pub fn busy_flag_changes(&self) -> Vec<SetBrokerBusy> {
        let activity = |load: &LoadScore| load.score - self.idle * load.topics as f64;
        let least_activity = self.loads.values().map(activity).fold(f64::INFINITY, f64::min);
        let changes = self.loads.iter().filter_map(|(broker, load)| {
            let was_busy = self.catalog.broker(*broker)?.is_busy;
            let margin = BUSY_MARGIN.max(least_activity / 10.0) / if was_busy { 2.0 } else { 1.0 };
            let is_busy = activity(load) > least_activity + margin;
            (is_busy != was_busy).then_some(SetBrokerBusy { broker: *broker, is_busy })
        });
        changes.collect()
    }

    /// Plans moves that balance the load, moving at most `topics_max` topics and only those that
    /// `may_move` accepts. Updates the scores in `self` as if the moves were done.
    pub fn plan(
        &mut self,
        mut topics_max: usize,
        may_move: impl Fn(&Topic) -> bool,
    ) -> Vec<PlannedMove> {
        let mut movable = self.movable(may_move);
        let mut moves = Vec::new();
        let mut counts = PartitionCounts::new(self.catalog);
        loop {
            let mut ranked: Vec<_> =
                self.loads.iter().map(|(node, load)| (*node, load.score)).collect();
            ranked.sort_by(|a, b| b.1.total_cmp(&a.1));
            let Some((to, least)) = ranked.pop() else { return moves };
            let mut heavier =
                ranked.into_iter().filter(|(_, most)| most - least > BALANCE_TOLERANCE * most);
            let found = heavier.find_map(|(from, most)| {
                let candidates = movable.get_mut(&from)?;
                let fits = |group: &PlacementGroup<'_>| group.len() <= topics_max;
                // Prefer a move that does not gather the partitions of a topic on one broker.
                let keeps_spread = |group: &PlacementGroup<'_>| {
                    fits(group)
                        && group
                            .iter()
                            .all(|(name, _)| counts.on(name, to) < counts.on(name, from).max(1))
                };
                // Traffic justifies such a move, but a difference in topic counts does not.
                let has_traffic = |group: &PlacementGroup<'_>| {
                    fits(group) && group.iter().any(|(_, topic)| self.weight(topic) > self.idle)
                };
                let at = best_fit(candidates, most - least, keeps_spread)
                    .or_else(|| best_fit(candidates, most - least, has_traffic))?;
                Some((from, most, candidates.remove(at)))
            });
            let Some((from, most, (weight, group))) = found else { return moves };
            topics_max -= group.len();
            if let Some((member, _)) = group.first() {
                counts.record_move(member, from, to);
            }
            self.add(from, -weight, -(group.len() as i64));
            self.add(to, weight, group.len() as i64);
            let topics = group.into_iter().map(|(name, topic)| {
                (
                    name.clone(),
                    AssignTopic { topic: topic.id, epoch: topic.epoch, to, is_free: false },
                )
            });
            let reason = format!(
                "the brokers' loads are {most:.2} and {least:.2}, and the topic's load is \
                     {weight:.2}"
            );
            moves.push(PlannedMove { topics: topics.collect(), from, weight, reason });
        }
    }

    /// Returns each broker's movable placement groups with their weights, lightest first.
    fn movable(
        &self,
        may_move: impl Fn(&Topic) -> bool,
    ) -> BTreeMap<NodeId, Vec<(f64, PlacementGroup<'a>)>> {
        let catalog = self.catalog;
        let stays = |(name, topic): &(&TopicName, &Topic)| {
            // A placement group that is split across brokers is not rebalanced. The move that
            // reunites the group would undo the balancer's move, or would have to follow it.
            let is_split = catalog.moves_groups()
                && catalog.group_of(topic.id).any(|(_, member)| member.owner != topic.owner);
            // Moving it could keep its topic from ever being gathered and expired.
            let may_expire = name.partition().is_some()
                && self.weight(topic) <= self.idle
                && catalog.unpaused_expiry_ms(name).is_some();
            topic.moving_to.is_some()
                || is_audit_topic(name)
                || catalog.load_manager().excludes(name)
                || !may_move(topic)
                || is_split
                || may_expire
        };
        let groups_of = |node: &NodeId| {
            let movable = catalog.placement_groups(*node).filter(|group| !group.iter().any(stays));
            let weighed = movable
                .map(|group| (group.iter().map(|(_, topic)| self.weight(topic)).sum(), group));
            let mut weighed: Vec<(f64, PlacementGroup<'a>)> = weighed.collect();
            weighed.sort_by(|a, b| a.0.total_cmp(&b.0));
            (*node, weighed)
        };
        self.loads.keys().map(groups_of).collect()
    }
}
