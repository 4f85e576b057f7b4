//! Placement of partitions, and the persistence of their dead-letter topic.

use super::*;
use crate::balance::{BrokerLoadReport, LoadModel};
use crate::change::{
    AddPartitions, AssignTopic, Change, Command, ConfigureStorage, ConfigureTopic, CreateTopic,
    FinalizeUpgrade, ForceMove, LoseBroker, RegisterBroker,
};
use crate::{BrokerAddresses, Storage, StorageMode, TopicOverrides};
use danube_core::intent::Persistence;
use danube_core::{Delivery, Intent, WallMs};

const NODES: [NodeId; 3] = [NodeId(7), NodeId(8), NodeId(9)];

fn name(topic: &str) -> TopicName {
    TopicName::parse(&format!("/default/{topic}")).expect("well formed")
}

fn topic<'a>(catalog: &'a Catalog, topic: &str) -> &'a Topic {
    catalog.topic(&name(topic)).expect("it exists")
}

fn apply(catalog: &mut Catalog, change: impl Into<Change>) {
    catalog.apply(&Command::new(change.into(), WallMs(1))).expect("the change is accepted");
}

fn register(catalog: &mut Catalog, level: u32) {
    register_all(catalog, &NODES, level);
}

fn register_all(catalog: &mut Catalog, nodes: &[NodeId], level: u32) {
    for node in nodes.iter().copied() {
        let [broker, admin, http, raft] = Default::default();
        let at = BrokerAddresses { broker, admin, http, raft, proxy: None };
        let register = Command::new(RegisterBroker { at, level, drained: false }.into(), WallMs(1));
        catalog.apply(&register.from_node(node)).expect("registered");
    }
}

fn cluster(level: u32) -> Catalog {
    let mut catalog = Catalog::default();
    register(&mut catalog, level);
    let storage = Storage {
        mode: StorageMode::SharedFs,
        backend: "filesystem".into(),
        root: "/shared".into(),
        options: BTreeMap::new(),
    };
    apply(&mut catalog, ConfigureStorage { storage: Some(storage), force: false });
    catalog
}

fn queue(topic: &str, partitions: Option<u32>) -> CreateTopic {
    CreateTopic {
        name: name(topic),
        partitions,
        intent: Some(Intent::TaskQueue),
        delivery: Delivery::Reliable,
        schema_subject: None,
        dead_letter_topic: None,
        implicit: false,
    }
}

fn persistence(topic: &str, level: Persistence) -> ConfigureTopic {
    let set = TopicOverrides { persistence: Some(level), ..TopicOverrides::default() };
    ConfigureTopic { topic: name(topic), set, clear: Vec::new() }
}

fn assignment(topic: &Topic, to: NodeId) -> AssignTopic {
    AssignTopic { topic: topic.id, epoch: topic.epoch, to, is_free: true }
}

/// Returns a cluster whose last broker has many topics, and then creates `jobs` with 6 partitions.
fn uneven_cluster() -> Catalog {
    let mut catalog = cluster(SPREAD_LEVEL);
    (0..10).for_each(|index| apply(&mut catalog, queue(&format!("other{index}"), None)));
    let moves: Vec<_> = catalog.topics().map(|(_, topic)| assignment(topic, NODES[2])).collect();
    moves.into_iter().for_each(|assign| apply(&mut catalog, assign));
    apply(&mut catalog, queue("jobs", Some(6)));
    catalog
}

fn spread(catalog: &Catalog) -> Vec<u32> {
    NODES.map(|node| PartitionCounts::new(catalog).on(&name("jobs"), node)).into()
}

fn rebalance(catalog: &mut Catalog) {
    let reports = NODES.map(|node| (node, BrokerLoadReport::default())).into();
    let planned = LoadModel::new(catalog, &reports).plan(usize::MAX, |_| true);
    for (_, assign) in planned.into_iter().flat_map(|planned| planned.topics) {
        apply(catalog, assign);
    }
}

#[test]
fn partitions_are_spread_evenly_whatever_else_the_brokers_own() {
    let mut catalog = uneven_cluster();
    assert_eq!(spread(&catalog), [2, 2, 2]);
    assert_eq!(topic(&catalog, "jobs-dlq").owner, topic(&catalog, "jobs-part-0").owner);
    apply(&mut catalog, AddPartitions { topic: name("jobs"), partitions: 9 });
    assert_eq!(spread(&catalog), [3, 3, 3]);
    rebalance(&mut catalog);
    assert_eq!(spread(&catalog), [3, 3, 3]);
}

#[test]
fn a_lost_or_drained_broker_shares_its_partitions_among_the_others() {
    let mut catalog = uneven_cluster();
    let owned = ["jobs-dlq", "jobs-part-0", "jobs-part-4"].map(name);
    let successors = catalog.choose_successors(NODES[0], owned.iter());
    assert_eq!(successors, Some(vec![NODES[1], NODES[1], NODES[2]]));
    apply(&mut catalog, LoseBroker { broker: NODES[0] });
    assert_eq!(spread(&catalog), [0, 3, 3]);
}

#[test]
fn a_forced_move_takes_one_partition_or_all_that_the_broker_has() {
    let mut catalog = uneven_cluster();
    apply(&mut catalog, persistence("jobs", Persistence::Wal));
    apply(&mut catalog, LoseBroker { broker: NODES[1] });
    for (selected, left) in [("jobs-part-1", 1), ("jobs", 0)] {
        apply(&mut catalog, ForceMove { broker: NODES[1], topic: Some(name(selected)) });
        assert_eq!(spread(&catalog)[1], left);
    }
}

#[test]
fn unloading_moves_one_partition_or_all_and_keeps_them_spread() {
    let mut catalog = uneven_cluster();
    assert_eq!(catalog.plan_unload(&name("jobs-part-3")).len(), 1);
    assert_eq!(catalog.plan_unload(&name("jobs-part-0")).len(), 2);
    let plan = catalog.plan_unload(&name("jobs"));
    assert!(plan.len() == 7 && plan.iter().all(|(topic, to)| topic.owner != *to));
    let moves: Vec<_> = plan.into_iter().map(|(topic, to)| assignment(topic, to)).collect();
    moves.into_iter().for_each(|assign| apply(&mut catalog, assign));
    assert_eq!(spread(&catalog), [2, 2, 2]);
}

#[test]
fn partitions_stay_together_until_the_upgrade_is_finalized() {
    let mut catalog = cluster(SPREAD_LEVEL - 1);
    apply(&mut catalog, queue("jobs", Some(6)));
    apply(&mut catalog, persistence("jobs", Persistence::Tier));
    assert_eq!(catalog.partition_owners(&name("jobs")).len(), 1);
    assert_eq!(catalog.plan_unload(&name("jobs-part-3")).len(), 7);
    assert_eq!(topic(&catalog, "jobs-dlq").persistence(), Persistence::WalShipped);
    register(&mut catalog, SPREAD_LEVEL);
    apply(&mut catalog, FinalizeUpgrade {});
    assert_eq!(topic(&catalog, "jobs-dlq").persistence(), Persistence::Tier);
    rebalance(&mut catalog);
    assert!(spread(&catalog).iter().all(|count| (1..=3).contains(count)), "{:?}", spread(&catalog));
}

#[test]
fn a_dead_letter_topic_follows_its_source_unless_it_has_its_own_level() {
    let mut catalog = uneven_cluster();
    for level in [Persistence::Tier, Persistence::Wal, Persistence::WalShipped] {
        apply(&mut catalog, persistence("jobs", level));
        assert_eq!(topic(&catalog, "jobs-dlq").persistence(), level);
    }
    apply(&mut catalog, persistence("jobs-dlq", Persistence::Wal));
    apply(&mut catalog, persistence("jobs", Persistence::Tier));
    assert_eq!(topic(&catalog, "jobs-dlq").persistence(), Persistence::Wal);
    apply(&mut catalog, persistence("jobs-dlq", Persistence::Tier));
    apply(&mut catalog, persistence("jobs", Persistence::Wal));
    assert_eq!(topic(&catalog, "jobs-dlq").persistence(), Persistence::Tier);
}

#[test]
fn a_template_gives_up_its_persistence_when_remote_storage_ends() {
    let mut catalog = cluster(SPREAD_LEVEL);
    let template = crate::Template {
        intent: Some(Intent::TaskQueue),
        delivery: Delivery::Reliable,
        schema: None,
        overrides: TopicOverrides { persistence: Some(Persistence::Tier), ..Default::default() },
        expires_after_idle_ms: None,
    };
    let pattern = serde_json::from_str(r#""/default/agents/*""#).expect("a pattern");
    apply(&mut catalog, crate::change::SetTemplate { pattern, template });
    apply(&mut catalog, ConfigureStorage { storage: None, force: true });
    let (_, template) = catalog.template_for(&name("agents/planner")).expect("it remains");
    assert_eq!(template.overrides.persistence, None);
}

fn set_template(catalog: &mut Catalog, expires_after_idle_ms: Option<u64>) {
    let template = crate::Template {
        intent: Some(Intent::TaskQueue),
        delivery: Delivery::Reliable,
        schema: None,
        overrides: TopicOverrides::default(),
        expires_after_idle_ms,
    };
    let pattern = serde_json::from_str(r#""/default/*""#).expect("a pattern");
    apply(catalog, crate::change::SetTemplate { pattern, template });
}

fn create_on_first_use(catalog: &mut Catalog, indexes: impl IntoIterator<Item = u32>) {
    for index in indexes {
        let create = queue(&format!("jobs-part-{index}"), None);
        apply(catalog, CreateTopic { intent: None, implicit: true, ..create });
    }
}

#[test]
fn partitions_that_can_expire_are_spread_until_they_are_gathered() {
    let mut catalog = cluster(SPREAD_LEVEL);
    set_template(&mut catalog, Some(60_000));
    create_on_first_use(&mut catalog, 0..6);
    assert_eq!(spread(&catalog), [2, 2, 2]);
    let first_owner = topic(&catalog, "jobs-part-0").owner;
    for assign in catalog.plan_gather(&name("jobs")) {
        apply(&mut catalog, AssignTopic { is_free: true, ..assign });
    }
    rebalance(&mut catalog);
    assert_eq!(catalog.partition_owners(&name("jobs")), [first_owner].into());
    assert_eq!(catalog.plan_gather(&name("jobs")), []);
}

#[test]
fn a_topic_whose_partitions_producers_created_can_grow() {
    let mut catalog = cluster(SPREAD_LEVEL);
    create_on_first_use(&mut catalog, [0, 2]);
    let fewer = AddPartitions { topic: name("jobs"), partitions: 2 };
    catalog.apply(&Command::new(fewer.into(), WallMs(1))).expect_err("partition 2 exists");
    apply(&mut catalog, AddPartitions { topic: name("jobs"), partitions: 6 });
    assert_eq!(spread(&catalog), [2, 2, 2]);
    assert_eq!(catalog.partition_count(&name("jobs")), Some(6));
}

#[test]
fn a_failover_prefers_the_broker_whose_replicas_already_have_the_segments() {
    let mut catalog = Catalog::default();
    let nodes = [7, 8, 9, 10, 11].map(NodeId);
    register_all(&mut catalog, &nodes, SPREAD_LEVEL);
    for owner in nodes {
        let before = crate::ReplicaSet::default();
        let members = catalog.wanted_replicas(owner, WallMs(1));
        let after = crate::ReplicaSet { epoch: 1, members, ..before.clone() };
        apply(&mut catalog, crate::change::UpdateReplication::Replicas { owner, before, after });
    }
    apply(&mut catalog, queue("jobs", Some(10)));
    apply(&mut catalog, LoseBroker { broker: NODES[1] });
    assert_eq!(spread(&catalog), [2, 0, 4]);
}

#[test]
fn a_history_topic_follows_its_queue() {
    let mut catalog = uneven_cluster();
    let Topic { id, owner, .. } = *topic(&catalog, "jobs-part-4");
    apply(&mut catalog, crate::change::UpdateQueue::KeepHistory { topic: id });
    let history = |catalog: &Catalog| catalog.topic(&crate::history_topic(id)).cloned();
    assert_eq!(history(&catalog).unwrap().overrides.retention_time_ms, Some(86_400_000));
    assert_eq!(catalog.plan_unload(&name("jobs-part-4")).len(), 2);
    assert_eq!(catalog.plan_unload(&name("jobs")).len(), 8);
    apply(&mut catalog, persistence("jobs", Persistence::Tier));
    apply(&mut catalog, LoseBroker { broker: owner });
    let moved = history(&catalog).unwrap();
    assert_eq!(
        (moved.persistence(), moved.failover),
        (Persistence::Tier, topic(&catalog, "jobs-part-4").failover)
    );
    apply(&mut catalog, crate::change::DeleteTopic { name: name("jobs") });
    assert_eq!(history(&catalog), None);
}
