//! Simulates days of automatic rebalancing with a fake clock.

use super::*;
use crate::change::{Change, Command, ConfigureLoadManager, CreateTopic, LEVEL, RegisterBroker};
use crate::{BrokerAddresses, LoadManager, PROFILES, STRATEGIES};
use danube_core::{Delivery, WallMs};

/// Number of load reports per simulated hour.
const REPORTS_PER_HOUR: u32 = 120;

struct Cluster {
    catalog: Catalog,
    balancer: Balancer,
    now: u64,
}

impl Cluster {
    /// Creates three brokers and spreads `topics` topics evenly; the first broker owns topic IDs 1,
    /// 4, 7 and so on.
    fn new(topics: u32, set: LoadManager) -> Cluster {
        let mut cluster =
            Cluster { catalog: Catalog::default(), balancer: Balancer::default(), now: 0 };
        (7..=9).for_each(|node| cluster.join(node));
        cluster.apply(7, ConfigureLoadManager { set });
        for at in 0..topics {
            cluster.create(at);
        }
        cluster
    }

    fn apply(&mut self, node: u64, change: impl Into<Change>) {
        let command = Command::new(change.into(), WallMs(self.now)).from_node(NodeId(node));
        self.catalog.apply(&command).expect("the change is accepted");
    }

    fn join(&mut self, node: u64) {
        let [broker, admin, http, raft] = Default::default();
        let at = BrokerAddresses { broker, admin, http, raft, proxy: None };
        self.apply(node, RegisterBroker { at, level: LEVEL, drained: false });
    }

    /// Creates a topic and returns the node ID of its owner.
    fn create(&mut self, at: u32) -> u64 {
        let name = TopicName::parse(&format!("/default/t{at}")).expect("well formed");
        let (partitions, intent, schema_subject, dead_letter_topic, implicit) = Default::default();
        let delivery = Delivery::Reliable;
        self.apply(
            7,
            CreateTopic {
                name: name.clone(),
                partitions,
                intent,
                delivery,
                schema_subject,
                dead_letter_topic,
                implicit,
            },
        );
        self.catalog.topic(&name).expect("it exists").owner.0
    }

    /// Builds a load report for each broker. `cpu` gives each topic's CPU use in percent.
    fn reports(&self, cpu: impl Fn(&Topic) -> f64) -> BTreeMap<NodeId, BrokerLoadReport> {
        let idle = BrokerLoadReport { cpu: IDLE_PERCENT, ..BrokerLoadReport::default() };
        let mut reports: BTreeMap<_, _> =
            self.catalog.brokers().map(|(node, _)| (node, idle.clone())).collect();
        for (_, topic) in self.catalog.topics() {
            let report = reports.get_mut(&topic.owner).expect("a broker");
            report.cpu += cpu(topic);
            report.topics.insert(
                topic.id,
                TopicTraffic { messages_per_s: cpu(topic), ..TopicTraffic::default() },
            );
        }
        reports
    }

    /// Simulates `reports` reporting intervals and returns the IDs of the topics that moved.
    fn run(&mut self, reports: u32, cpu: impl Fn(u64, &Topic) -> f64) -> Vec<u32> {
        let mut moved = Vec::new();
        for _ in 0..reports {
            self.now += 30_000;
            let model = LoadModel::new(&self.catalog, &self.reports(|topic| cpu(self.now, topic)));
            let busy = model.busy_flag_changes();
            let moves = self.balancer.decide(model, WallMs(self.now));
            busy.into_iter().for_each(|change| self.apply(7, change));
            for (_, assign) in moves.into_iter().flat_map(|planned| planned.topics) {
                moved.push(assign.topic.0);
                self.apply(7, AssignTopic { is_free: true, ..assign });
            }
        }
        moved
    }
}

fn rebalancing_enabled() -> LoadManager {
    LoadManager { rebalance: Some(true), ..LoadManager::default() }
}

/// Gives 25 % CPU use to the first broker's first three topics and none to the others.
fn hot(_: u64, topic: &Topic) -> f64 {
    if [1, 4, 7].contains(&topic.id.0) { 25.0 } else { 0.0 }
}

#[test]
fn a_day_of_noise_moves_nothing() {
    for (strategy, profile) in
        STRATEGIES.into_iter().flat_map(|name| PROFILES.map(|profile| (name, profile)))
    {
        let assignment_strategy = Some(strategy.into());
        let profile = Some(profile.into());
        let mut cluster =
            Cluster::new(30, LoadManager { assignment_strategy, profile, ..rebalancing_enabled() });
        // Each broker's load varies by up to 20 % in either direction.
        let noisy = |now: u64, topic: &Topic| {
            let noise =
                (now * topic.owner.0).wrapping_pow(3).wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 40;
            5.0 * (0.8 + (noise % 401) as f64 / 1000.0)
        };
        assert_eq!(cluster.run(24 * REPORTS_PER_HOUR, noisy), [0; 0], "{strategy}");
    }
}

#[test]
fn hot_topics_are_spread_once_and_then_stay() {
    for strategy in ["balanced", "weighted_load"] {
        let mut cluster = Cluster::new(
            9,
            LoadManager { assignment_strategy: Some(strategy.into()), ..rebalancing_enabled() },
        );
        assert_eq!(cluster.run(9, hot), [0; 0], "the topics are below the minimum age");
        assert!(!cluster.run(REPORTS_PER_HOUR, hot).is_empty());
        let model = LoadModel::new(&cluster.catalog, &cluster.reports(|topic| hot(0, topic)));
        assert!(model.imbalance() < 0.3, "{strategy}: {:?}", model.loads);
        assert_eq!(cluster.run(24 * REPORTS_PER_HOUR, hot), [0; 0]);
    }
}

#[test]
fn a_single_dominant_topic_does_not_move() {
    let only = |_, topic: &Topic| if topic.id.0 == 1 { 80.0 } else { 0.0 };
    assert_eq!(Cluster::new(9, rebalancing_enabled()).run(24 * REPORTS_PER_HOUR, only), [0; 0]);
}

#[test]
fn settings_can_prevent_all_moves() {
    for set in [
        LoadManager::default(),
        LoadManager { assignment_strategy: Some("fair".into()), ..rebalancing_enabled() },
        LoadManager { blacklist_topics: vec!["/default/*".into()], ..rebalancing_enabled() },
        LoadManager { min_brokers: Some(4), ..rebalancing_enabled() },
    ] {
        assert_eq!(Cluster::new(9, set.clone()).run(REPORTS_PER_HOUR, hot), [0; 0], "{set:?}");
    }
}

#[test]
fn a_new_broker_gets_topics_at_the_rate_limit_once_it_reports() {
    let mut cluster = Cluster::new(120, rebalancing_enabled());
    let reports = cluster.reports(|_| 0.0);
    cluster.join(10);
    assert_eq!(LoadModel::new(&cluster.catalog, &reports).plan(99, |_| true), []);
    assert_eq!(cluster.run(REPORTS_PER_HOUR, |_, _| 0.0).len(), 10);
    assert_eq!(cluster.run(REPORTS_PER_HOUR, |_, _| 0.0).len(), 10);
    assert_eq!(cluster.catalog.topics_owned(NodeId(10)), 20);
}

#[test]
fn new_topics_avoid_a_busy_broker_until_its_load_drops() {
    let mut cluster = Cluster::new(9, LoadManager::default());
    cluster.run(1, hot);
    assert_eq!([9, 10].map(|at| cluster.create(at)), [8, 9]);
    cluster.run(1, |now, topic| hot(now, topic) / 4.0);
    assert_eq!(cluster.create(11), 8);
    cluster.run(1, |_, _| 0.0);
    assert_eq!(cluster.create(12), 7);
}

#[test]
fn a_clock_jump_and_its_correction_each_end_the_cooldowns_once() {
    const DAY: i64 = 24 * 3_600_000;
    for jump_ms in [DAY, -DAY] {
        let mut cluster = Cluster::new(480, rebalancing_enabled());
        cluster.join(10);
        for step_ms in [10 * DAY, jump_ms, -jump_ms] {
            cluster.now = cluster.now.saturating_add_signed(step_ms);
            let moves = [(); 2].map(|()| cluster.run(REPORTS_PER_HOUR / 6, |_, _| 0.0).len());
            assert_eq!(moves, [10, 0], "after a step of {step_ms}");
        }
    }
}
