//! Tests of when a cluster replicates, and where it places the copies.

use super::brokers::{apply_from, lose, register};
use super::failover::cluster_with_storage;
use super::*;
use crate::ReplicaSet;
use danube_core::intent::Persistence;

fn zone(name: &str) -> UpdateReplication {
    UpdateReplication::Zone { zone: Some(name.to_owned()) }
}

fn found(owner: u64) -> UpdateReplication {
    let owner = NodeId(owner);
    let after = ReplicaSet {
        epoch: 1,
        members: [owner].into(),
        founder: Some(owner),
        is_incomplete: false,
    };
    UpdateReplication::Replicas { owner, before: ReplicaSet::default(), after }
}

pub(super) fn rows() -> Vec<Row> {
    let registered = || vec![register("a").into()];
    vec![
        ("updated", registered(), zone("eu-1a").into()),
        ("outdated: precondition", registered(), found(1).into()),
        ("too long: invalid", registered(), zone(&"z".repeat(513)).into()),
        ("unknown broker: not_found", vec![], zone("eu-1a").into()),
    ]
}

pub(super) fn samples() -> [Change; 4] {
    let disable = UpdateReplication::Enabled { is_enabled: false, force: true };
    [found(7), zone("eu-1a"), UpdateReplication::Lost { broker: NodeId(7) }, disable]
        .map(Change::from)
}

fn join(catalog: &mut Catalog, node: u64, host: u64) {
    apply_from(catalog, node, RegisterBroker { level: LEVEL, ..register(&format!("host-{host}")) });
}

/// Returns a cluster of the brokers 10, 11 and so on.
fn cluster(size: u64) -> Catalog {
    let mut catalog = Catalog::default();
    (10..10 + size).for_each(|node| join(&mut catalog, node, node));
    catalog
}

fn wanted(catalog: &Catalog, owner: u64, now: u64) -> Vec<u64> {
    catalog.wanted_replicas(NodeId(owner), WallMs(now)).iter().map(|node| node.0).collect()
}

fn is_refused(catalog: &mut Catalog, change: impl Into<Change>) -> bool {
    catalog.apply(&Command::new(change.into(), WallMs(1))).is_err()
}

#[test]
fn replication_begins_with_the_third_broker_and_ends_only_by_force() {
    let mut catalog = cluster(2);
    apply_from(&mut catalog, 10, queue("/default/old"));
    join(&mut catalog, 12, 12);
    apply_from(&mut catalog, 10, queue("/default/new"));
    let levels = |catalog: &Catalog| {
        ["/default/old", "/default/new"]
            .map(|name| catalog.topic(&topic(name)).unwrap().persistence())
    };
    assert_eq!(levels(&catalog), [Persistence::Tier; 2]);

    apply_from(&mut catalog, 10, found(10));
    assert!(is_refused(&mut catalog, found(10)), "a repeated proposal has no effect");
    apply_from(&mut catalog, 10, RemoveBroker { broker: NodeId(12) });
    assert!(catalog.replicates());
    assert_eq!(Catalog::decode(&catalog.encode()).as_ref(), Ok(&catalog));

    assert!(is_refused(
        &mut catalog,
        UpdateReplication::Enabled { is_enabled: false, force: false }
    ));
    apply_from(&mut catalog, 10, UpdateReplication::Enabled { is_enabled: false, force: true });
    assert_eq!(levels(&catalog), [Persistence::Wal; 2]);
    assert!(!catalog.hosts_replica(NodeId(10), NodeId(10)));
}

#[test]
fn remote_storage_replaces_the_replicas_unless_a_failover_needs_them() {
    let mut catalog = cluster(3);
    let configure =
        ConfigureStorage { storage: cluster_with_storage().storage().cloned(), force: false };
    apply_from(&mut catalog, 10, found(10));
    apply_from(&mut catalog, 10, queue("/default/t"));
    apply_from(&mut catalog, 11, lose(10));
    assert!(is_refused(&mut catalog, configure.clone()));
    join(&mut catalog, 10, 10);
    apply_from(&mut catalog, 10, configure);
    assert!(!catalog.replicates() && catalog.replica_set(NodeId(10)).is_none());
    assert_eq!(catalog.recorded_replica_set(NodeId(10)).epoch, 1);
}

#[test]
fn every_broker_holds_three_logs_and_copies_are_in_different_zones() {
    for (size, zones) in [(3, ""), (4, ""), (7, ""), (6, "aabbcc"), (4, "aabb")] {
        let mut catalog = cluster(size);
        for (node, name) in (10..).zip(zones.chars()) {
            apply_from(&mut catalog, node, zone(&name.to_string()));
        }
        let zones_of = |nodes: &[u64]| {
            BTreeSet::from_iter(nodes.iter().map(|node| catalog.zone(NodeId(*node))))
        };
        let all: Vec<_> = (10..10 + size).collect();
        for node in &all {
            assert_eq!(
                all.iter().filter(|owner| wanted(&catalog, **owner, 0).contains(node)).count(),
                3
            );
            assert_eq!(zones_of(&wanted(&catalog, *node, 0)), zones_of(&all));
        }
    }
}

#[test]
fn a_dead_broker_is_replaced_after_a_while_or_once_its_address_is_taken() {
    let mut catalog = cluster(4);
    apply_from(&mut catalog, 10, lose(11));
    let since = catalog.broker(NodeId(11)).unwrap().unreachable_since.unwrap().0;
    assert_eq!(wanted(&catalog, 10, since + 29_999), [10, 11, 12]);
    assert_eq!(wanted(&catalog, 10, since + 30_000), [10, 12, 13]);
    join(&mut catalog, 14, 11);
    assert_eq!(wanted(&catalog, 10, since), [10, 12, 13]);
}

/// A successor that shares the replicas adopts the backlog by hard links, whatever its size.
#[test]
fn every_broker_has_a_successor_that_shares_its_replicas_in_any_layout_of_zones() {
    // The digits are the numbers of brokers without a zone, and in each of four zones.
    for layout in 0..4_usize.pow(5) {
        let zones = [None, Some("a"), Some("b"), Some("c"), Some("d")].into_iter().enumerate();
        let zones: Vec<_> =
            zones.flat_map(|(at, name)| vec![name; (layout >> (2 * at)) & 3]).collect();
        if zones.len() < 3 {
            continue;
        }
        let mut catalog = cluster(zones.len() as u64);
        let nodes = 10..10 + zones.len() as u64;
        for (node, name) in nodes.clone().zip(&zones) {
            apply_from(
                &mut catalog,
                node,
                UpdateReplication::Zone { zone: name.map(str::to_owned) },
            );
        }
        for owner in nodes.clone().map(NodeId) {
            let members = catalog.wanted_replicas(owner, WallMs(0));
            catalog
                .replication_mut()
                .sets
                .insert(owner, ReplicaSet { members, ..ReplicaSet::default() });
        }
        for owner in nodes.clone() {
            let shares =
                |other| other != owner && catalog.shares_replicas(NodeId(owner), NodeId(other));
            assert!(nodes.clone().any(shares), "broker {owner} of {zones:?}");
        }
    }
}

#[test]
fn a_clock_jump_shifts_the_replacement_of_a_dead_broker_by_its_size() {
    const DAY: u64 = 24 * 3_600_000;
    const NOW: u64 = 100 * DAY;
    let is_replaced = |lost_at, now| {
        let mut catalog = cluster(4);
        let command = Command::new(lose(11).into(), WallMs(lost_at)).from_node(NodeId(10));
        catalog.apply(&command).unwrap();
        !wanted(&catalog, 10, now).contains(&11)
    };
    assert!(is_replaced(NOW, NOW + DAY));
    assert!(!is_replaced(NOW, NOW - DAY + 30_000));
    assert!(is_replaced(NOW - DAY, NOW));
    assert!(!is_replaced(NOW + DAY, NOW + DAY + 29_999));
    assert!(is_replaced(NOW + DAY, NOW + DAY + 30_000));
}
