//! The load of brokers, and which topics to move so that it is even.
//!
//! A load is the sum of what a broker's topics weigh, and of its memory; so the effect of a move is known before it is made. What
//! this leaves to others: measuring, when topics move by themselves ([`Balancer`]), and moving anything.
//!
//! Law: each move makes the difference between its two brokers smaller, and so the deviation of all; plans come to an
//! end. A broker that has not reported is unknown, never idle: it neither gives nor gets.

mod balancer;
#[cfg(test)]
mod tests;

pub use balancer::Balancer;

use crate::change::{AssignTopic, SetBrokerBusy};
use crate::failover::Company;
use crate::{Catalog, Topic, is_audit_topic};
use danube_core::ids::{NodeId, TopicId};
use danube_core::name::TopicName;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// Percent of processor and of memory that count as none: what idle brokers differ by is no load.
const IDLE: f64 = 10.0;
/// Percent of either from which on it counts double with `weighted_load`.
const SCARCE: f64 = 70.0;
/// What a topic is by itself, in the official formula.
const TOPIC: f64 = 0.2;
/// A broker is busy from so much activity above that of the calmest one, and is so no more below half of it.
const BUSY: f64 = 10.0;
/// Loads that differ by less than this part of the greater one are even.
const EVEN: f64 = 0.02;
/// The part of a difference that a move may carry: with more it would do little but change who has more.
const CARRIED_MAX: f64 = 0.7;

/// What a broker has to do.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Report {
    /// Of all its processors, in percent.
    pub cpu: f64,
    /// Of the memory that it may have, in percent.
    pub memory: f64,
    /// What its log takes in.
    pub megabytes_per_s: f64,
    /// Those that are not idle.
    pub topics: BTreeMap<TopicId, Activity>,
}

/// What a topic has to do.
#[derive(Debug, Clone, Copy, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Activity {
    /// Published and finished.
    pub messages_per_s: f64,
    /// Producers and consumers.
    pub clients: u64,
    /// Unfinished messages.
    pub backlog: u64,
}

/// How much a broker has, once all moves are done.
#[derive(Debug, Clone, Copy, Default, PartialEq)]
pub struct Load {
    /// By the cluster's strategy.
    pub score: f64,
    /// Topics and topic partitions.
    pub topics: u64,
}

/// A topic that is to go to another broker, with its partitions and dead letters.
#[derive(Debug, Clone, PartialEq)]
pub struct Move {
    /// Each of them, with the change that sends it there.
    pub topics: Vec<(TopicName, AssignTopic)>,
    /// Who has it.
    pub from: NodeId,
    /// What it weighs.
    pub weight: f64,
    /// Why, for people.
    pub reason: String,
}

/// The brokers that take topics, and what weighs on them.
#[derive(Debug, Clone)]
pub struct Scales<'a> {
    catalog: &'a Catalog,
    /// By broker.
    pub loads: BTreeMap<NodeId, Load>,
    /// What an idle topic weighs, and what others weigh beside that.
    idle: f64,
    active: BTreeMap<TopicId, f64>,
}

impl Report {
    /// Each topic with the official measure of its activity, and with the percent of processor that go with it. Bytes and
    /// processor are shared out by messages.
    fn shares(&self) -> impl Iterator<Item = (TopicId, f64, f64)> {
        let all: f64 = self.topics.values().map(|it| it.messages_per_s).sum();
        self.topics.iter().map(move |(id, it)| {
            let share = if all > 0.0 { it.messages_per_s / all } else { 0.0 };
            let activity = 0.3 * share * self.megabytes_per_s
                + 0.3 * it.clients as f64
                + 0.2 * it.backlog as f64 / 10_000.0;
            (*id, activity, share * (self.cpu - IDLE).max(0.0))
        })
    }
}

/// How much it counts by the catalog's strategy: that a topic is there, its activity, processor, and memory.
fn factors(catalog: &Catalog, reports: &BTreeMap<NodeId, Report>) -> [f64; 4] {
    let [topics, cpu, memory] = match catalog.load_manager().rules().assignment_strategy {
        "fair" => return [1.0, 0.0, 0.0, 0.0],
        "weighted_load" => {
            let most = |of: fn(&Report) -> f64| reports.values().map(of).fold(0.0, f64::max);
            let [topics, cpu, memory] = match (most(|it| it.cpu), most(|it| it.memory)) {
                (cpu, memory) if cpu.max(memory) <= SCARCE => [1.0 / 3.0; 3],
                (cpu, memory) if cpu >= memory => [0.25, 0.5, 0.25],
                _ => [0.25, 0.25, 0.5],
            };
            let activity: f64 = reports.values().flat_map(Report::shares).map(|it| it.1).sum();
            // In percent of what all brokers have.
            [topics * 100.0 / (activity + TOPIC * catalog.topics.size().max(1) as f64), cpu, memory]
        }
        _ => [0.3, 0.35, 0.35],
    };
    [TOPIC * topics, topics, cpu, memory]
}

/// Which of these, sorted by weight, leaves the least of a `difference` between two brokers.
fn best_fit(movable: &[(f64, Company<'_>)], difference: f64, topics_max: usize) -> Option<usize> {
    let up_to = |part: f64| movable.partition_point(|(weight, _)| *weight <= part * difference);
    let is_allowed = |at: &usize| movable[*at].1.len() <= topics_max;
    let lighter = (0..up_to(0.5)).rfind(is_allowed);
    let heavier = (up_to(0.5)..up_to(CARRIED_MAX)).find(is_allowed);
    let left = |at: &usize| (difference - 2.0 * movable[*at].0).abs();
    lighter.into_iter().chain(heavier).min_by(|a, b| left(a).total_cmp(&left(b)))
}

impl<'a> Scales<'a> {
    /// Weighs by what these brokers have reported.
    pub fn new(catalog: &'a Catalog, reports: &BTreeMap<NodeId, Report>) -> Scales<'a> {
        let [idle, activity, cpu, memory] = factors(catalog, reports);
        let takers = catalog.brokers().filter(|(_, broker)| broker.takes_topics());
        let loads = takers.filter_map(|(node, _)| {
            let score = memory * (reports.get(&node)?.memory - IDLE).max(0.0);
            Some((node, Load { score, topics: 0 }))
        });
        let shares = reports.values().flat_map(Report::shares);
        let active =
            shares.map(|(id, its, percent)| (id, activity * its + cpu * percent)).collect();
        let mut scales = Scales { catalog, loads: loads.collect(), idle, active };
        for (_, topic) in catalog.topics() {
            scales.add(topic.goes_to(), scales.weight(topic), 1);
        }
        scales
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

    /// The mean of the loads, and their standard deviation.
    pub fn spread(&self) -> (f64, f64) {
        let (scores, count) =
            (|| self.loads.values().map(|it| it.score), self.loads.len().max(1) as f64);
        let mean = scores().sum::<f64>() / count;
        (mean, (scores().map(|score| (score - mean).powi(2)).sum::<f64>() / count).sqrt())
    }

    /// Their coefficient of variation: 0 is even.
    pub fn imbalance(&self) -> f64 {
        let (mean, deviation) = self.spread();
        if mean > 0.0 { deviation / mean } else { 0.0 }
    }

    /// Who has become busy, or is so no more. The number of topics is left out here, as new ones are placed by it anyway.
    pub fn busy(&self) -> Vec<SetBrokerBusy> {
        let activity = |load: &Load| load.score - self.idle * load.topics as f64;
        let calmest = self.loads.values().map(activity).fold(f64::INFINITY, f64::min);
        let changes = self.loads.iter().filter_map(|(broker, load)| {
            let was_busy = self.catalog.broker(*broker)?.is_busy;
            let margin = BUSY.max(calmest / 10.0) / if was_busy { 2.0 } else { 1.0 };
            let is_busy = activity(load) > calmest + margin;
            (is_busy != was_busy).then_some(SetBrokerBusy { broker: *broker, is_busy })
        });
        changes.collect()
    }

    /// What to move of the topics that `may_move`, at most so many, so that loads are even; they are so here afterwards.
    pub fn plan(&mut self, mut topics_max: usize, may_move: impl Fn(&Topic) -> bool) -> Vec<Move> {
        let (mut movable, mut moves) = (self.movable(may_move), Vec::new());
        loop {
            let mut ranked: Vec<_> =
                self.loads.iter().map(|(node, it)| (*node, it.score)).collect();
            ranked.sort_by(|a, b| b.1.total_cmp(&a.1));
            let Some((to, least)) = ranked.pop() else { return moves };
            let mut heavier = ranked.into_iter().filter(|(_, most)| most - least > EVEN * most);
            let found = heavier.find_map(|(from, most)| {
                let theirs = movable.get_mut(&from)?;
                let at = best_fit(theirs, most - least, topics_max)?;
                Some((from, most, theirs.remove(at)))
            });
            let Some((from, most, (weight, company))) = found else { return moves };
            topics_max -= company.len();
            self.add(from, -weight, -(company.len() as i64));
            self.add(to, weight, company.len() as i64);
            let topics = company.into_iter().map(|(name, it)| {
                (name.clone(), AssignTopic { topic: it.id, epoch: it.epoch, to, is_free: false })
            });
            let reason =
                format!("their loads are {most:.2} and {least:.2}, and it weighs {weight:.2}");
            moves.push(Move { topics: topics.collect(), from, weight, reason });
        }
    }

    /// What each broker can give away, the lightest first.
    fn movable(
        &self,
        may_move: impl Fn(&Topic) -> bool,
    ) -> BTreeMap<NodeId, Vec<(f64, Company<'a>)>> {
        let catalog = self.catalog;
        let stays = |(name, topic): &(&TopicName, &Topic)| {
            topic.moving_to.is_some()
                || is_audit_topic(name)
                || catalog.load_manager().excludes(name)
                || !may_move(topic)
        };
        let of = |node: &NodeId| {
            let movable = catalog.companies(*node).filter(|company| !company.iter().any(stays));
            let weighed =
                movable.map(|it| (it.iter().map(|(_, topic)| self.weight(topic)).sum(), it));
            let mut weighed: Vec<(f64, Company<'a>)> = weighed.collect();
            weighed.sort_by(|a, b| a.0.total_cmp(&b.0));
            (*node, weighed)
        };
        self.loads.keys().map(of).collect()
    }
}
