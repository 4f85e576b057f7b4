//! Tests of what replicated logs and topics are reported to survive.

use super::brokers::{apply_from, register};
use super::*;
use crate::{ObservedLog, REPLICATION_LEVEL, Redundancy};
use danube_core::intent::Persistence;

fn join(catalog: &mut Catalog, node: u64, level: u32) {
    apply_from(catalog, node, RegisterBroker { level, ..register(&format!("host-{node}")) });
}

fn cluster(size: u64, level: u32) -> Catalog {
    let mut catalog = Catalog::default();
    (10..10 + size).for_each(|node| join(&mut catalog, node, level));
    catalog
}

fn in_sync(nodes: &[u64]) -> ObservedLog {
    let in_sync = nodes.iter().copied().map(NodeId).collect();
    ObservedLog { in_sync, has_majority: true, is_uploaded: true }
}

fn warning(catalog: &Catalog, name: &str) -> String {
    let name = topic(name);
    catalog.replication_warning(&name, catalog.topic(&name).unwrap()).unwrap_or_default()
}

#[test]
fn redundancy_follows_the_copies_in_sync() {
    let catalog = cluster(3, LEVEL);
    for (observed, expected) in [
        (in_sync(&[10, 11, 12]), Redundancy::OneBroker),
        (in_sync(&[10, 11]), Redundancy::OneDisk),
        (in_sync(&[11, 12]), Redundancy::OneDisk),
        (in_sync(&[10]), Redundancy::OwnerOnly),
        (ObservedLog { is_uploaded: false, ..in_sync(&[10, 11, 12]) }, Redundancy::OwnerOnly),
        (ObservedLog { has_majority: false, ..in_sync(&[10]) }, Redundancy::NoMajority),
    ] {
        assert_eq!(catalog.redundancy(NodeId(10), Some(&observed)), expected, "{observed:?}");
    }
    assert_eq!(catalog.redundancy(NodeId(10), None), Redundancy::Unknown);
}

#[test]
fn a_zone_may_be_lost_only_if_each_copy_has_its_own() {
    let mut catalog = cluster(3, LEVEL);
    for (node, zone, expected) in [
        (10, "a", Redundancy::OneBroker),
        (11, "b", Redundancy::OneBroker),
        (12, "b", Redundancy::OneBroker),
        (12, "c", Redundancy::OneZone),
    ] {
        apply_from(&mut catalog, node, UpdateReplication::Zone { zone: Some(zone.to_owned()) });
        assert_eq!(catalog.redundancy(NodeId(10), Some(&in_sync(&[10, 11, 12]))), expected);
    }
}

#[test]
fn only_background_replication_can_lose_recent_writes() {
    let mentions_lag = |level| Redundancy::OneBroker.topic_survives(level).contains("lag");
    assert_eq!([Persistence::Tier, Persistence::WalShipped].map(mentions_lag), [false, true]);
}

#[test]
fn a_topic_with_too_few_copies_has_a_warning_with_the_reason() {
    let mut catalog = cluster(2, LEVEL);
    apply_from(&mut catalog, 10, queue("/default/old"));
    assert!(warning(&catalog, "/default/old").contains("at least three brokers"));

    join(&mut catalog, 12, LEVEL);
    assert!(warning(&catalog, "/default/old").contains("its persistence is wal"));
    let set = crate::TopicOverrides { persistence: Some(Persistence::Tier), ..Default::default() };
    apply_from(
        &mut catalog,
        10,
        ConfigureTopic { topic: topic("/default/old"), set, clear: vec![] },
    );
    assert_eq!(warning(&catalog, "/default/old"), "");
    assert_eq!(warning(&catalog, "/default/old-dlq"), "");

    apply_from(&mut catalog, 10, RemoveBroker { broker: NodeId(12) });
    assert!(warning(&catalog, "/default/old").contains("only 2 of the 3 brokers"));
    apply_from(&mut catalog, 10, create("/default/plain"));
    assert!(warning(&catalog, "/default/plain").contains("it has no intent"));
    let live = CreateTopic { delivery: Delivery::NonReliable, ..create("/default/live") };
    apply_from(&mut catalog, 10, live);
    assert_eq!(warning(&catalog, "/default/live"), "");
}

#[test]
fn an_upgrade_announces_replication_only_if_it_will_start() {
    for size in [2, 3] {
        let mut catalog = cluster(size, REPLICATION_LEVEL - 1);
        assert!(!catalog.replicates_after_upgrade());
        (10..10 + size).for_each(|node| join(&mut catalog, node, LEVEL));
        assert_eq!(catalog.replicates_after_upgrade(), size == 3);
        apply_from(&mut catalog, 10, FinalizeUpgrade {});
        assert_eq!((catalog.replicates(), catalog.replicates_after_upgrade()), (size == 3, false));
    }
}
