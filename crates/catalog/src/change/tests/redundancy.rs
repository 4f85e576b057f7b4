//! Tests of what replicated logs and topics are reported to survive.

use super::brokers::{apply_from, lose, register};
use super::*;
use crate::{ObservedLog, RaftMemberStatus, Redundancy, ReplicaSet};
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
    assert_eq!(warning(&catalog, "/default/old"), "");
    assert_eq!(warning(&catalog, "/default/old-dlq"), "");

    apply_from(&mut catalog, 10, RemoveBroker { broker: NodeId(12) });
    assert!(warning(&catalog, "/default/old").contains("only 2 of the 3 brokers"));
    apply_from(&mut catalog, 10, create("/default/plain"));
    let set = crate::TopicOverrides { persistence: Some(Persistence::Wal), ..Default::default() };
    let name_wal = ConfigureTopic { topic: topic("/default/plain"), set, clear: vec![] };
    apply_from(&mut catalog, 10, name_wal);
    assert!(warning(&catalog, "/default/plain").ends_with("--unset persistence"));
    let live = CreateTopic { delivery: Delivery::NonReliable, ..create("/default/live") };
    apply_from(&mut catalog, 10, live);
    assert_eq!(warning(&catalog, "/default/live"), "");
}

/// Returns five members from 10 on, of which the first `voters` vote and the first `alive` respond.
fn five_members(voters: u64, alive: u64) -> Vec<RaftMemberStatus> {
    let member = |at| RaftMemberStatus {
        node: NodeId(10 + at),
        is_voter: at < voters,
        is_alive: at < alive,
        cannot_serve: false,
    };
    (0..5).map(member).collect()
}

fn place_replicas(catalog: &mut Catalog, now: WallMs) {
    for owner in (10..15).map(NodeId) {
        let before = catalog.recorded_replica_set(owner);
        let members = catalog.wanted_replicas(owner, now);
        let after = ReplicaSet { epoch: 1, members, ..ReplicaSet::default() };
        apply_from(catalog, owner.0, UpdateReplication::Replicas { owner, before, after });
    }
}

#[test]
fn the_summary_is_the_minimum_over_the_catalog_and_all_logs() {
    let summary = |catalog: &Catalog, members: Vec<RaftMemberStatus>, is_log_exposed| {
        let found = catalog.diagnose_with_reports(&members, &[].into(), is_log_exposed, WallMs(1));
        let texts = found.findings.into_iter().map(|finding| finding.description);
        let texts = texts.filter(|text| text.contains("voting") || text.starts_with("Every"));
        texts.collect::<Vec<_>>().join(" ") + "\n"
    };
    let mut catalog = cluster(5, LEVEL);
    place_replicas(&mut catalog, WallMs(1));
    let mut all = summary(&catalog, five_members(5, 5), false);
    all += &summary(&catalog, five_members(2, 5), false);
    all += &summary(&catalog, five_members(5, 5), true);
    all += &summary(&catalog, five_members(3, 4), false);
    apply_from(&mut catalog, 10, lose(14));
    all += &summary(&catalog, five_members(5, 4), false);
    place_replicas(&mut catalog, WallMs(u64::MAX));
    all += &summary(&catalog, five_members(5, 4), false);
    apply_from(&mut catalog, 10, UpdateReplication::Enabled { is_enabled: false, force: true });
    all += &summary(&catalog, five_members(5, 4), false);
    expect![[r#"
        5 of 5 voting brokers are reachable: the cluster survives the loss of 1 of them at a time, since a log has 3 copies. Every topic fails over when its broker is lost.
        2 of 2 voting brokers are reachable: the cluster cannot lose another one.
        5 of 5 voting brokers are reachable: the cluster cannot lose another one until every log has all its copies.
        3 of 3 voting brokers are reachable: the cluster cannot lose another one until every log has all its copies.
        4 of 5 voting brokers are reachable: the cluster cannot lose another one until every log has all its copies.
        4 of 5 voting brokers are reachable: the cluster survives the loss of 1 of them. Every topic fails over when its broker is lost.
        4 of 5 voting brokers are reachable: the cluster survives the loss of 1 of them, but a topic that is only on its broker's disk does not.
    "#]].assert_eq(&all);
}

#[test]
fn no_log_survives_a_failure_that_the_catalog_does_not() {
    let mut catalog = cluster(5, LEVEL);
    for (node, zone) in (10..).zip(["a", "a", "b", "b", "c"]) {
        apply_from(&mut catalog, node, UpdateReplication::Zone { zone: Some(zone.to_owned()) });
    }
    for (voters, alive, expected) in [
        (5, 5, Redundancy::OneZone),
        (3, 5, Redundancy::OneBroker),
        (5, 4, Redundancy::OneBroker),
        (5, 3, Redundancy::NoSpareVoter),
        (1, 5, Redundancy::NoSpareVoter),
    ] {
        assert_eq!(catalog.quorum_redundancy(&five_members(voters, alive)), expected);
    }
}
