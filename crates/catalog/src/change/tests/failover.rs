//! Tests of failover from an unreachable broker, and of the cluster health report.

use super::brokers::{apply_from, lose, lost_offsets, owner, register, three_brokers};
use super::*;
use crate::{RaftMemberStatus, Storage, StorageMode};

/// Returns a catalog with three brokers and shared storage. Broker 7 owns the queue `/default/t`
/// and its dead-letter topic.
pub(super) fn cluster_with_storage() -> Catalog {
    let mut catalog = three_brokers();
    let backend = "filesystem".into();
    let root = "/mnt".into();
    let storage =
        Storage { mode: StorageMode::SharedFs, backend, root, options: Default::default() };
    apply_from(&mut catalog, 7, ConfigureStorage { storage: Some(storage), force: false });
    apply_from(&mut catalog, 7, queue("/default/t"));
    catalog
}

/// Builds the change that `successor` proposes after copying every topic that is failing over to
/// it.
pub(super) fn takeover_change(catalog: &Catalog, successor: u64, end: u64) -> TakeOver {
    let copied = catalog.topics().filter_map(|(_, record)| {
        let attempt = record.failover.filter(|failover| failover.successor.0 == successor)?.attempt;
        Some(CopiedTopic {
            topic: record.id,
            epoch: record.epoch,
            attempt,
            end: Offset(end),
            lost: None,
            is_verified: false,
        })
    });
    TakeOver { incarnation: Incarnation(0), topics: copied.collect(), log_end: None }
}

fn take_over(catalog: &mut Catalog, successor: u64, end: u64) {
    let change = takeover_change(catalog, successor, end);
    assert_eq!(apply_from(catalog, successor, change), Outcome::BrokerChanged { moved: 2 });
}

#[test]
fn an_unreachable_successor_is_replaced_and_its_late_takeover_is_ignored() {
    let mut catalog = cluster_with_storage();
    apply_from(&mut catalog, 9, lose(7));
    let late = takeover_change(&catalog, 8, 40);
    assert!(late.topics.len() == 2 && !catalog.has_topics_awaiting_failover(NodeId(7)));
    apply_from(&mut catalog, 9, lose(8));
    assert!(catalog.has_topics_awaiting_failover(NodeId(7)));
    apply_from(&mut catalog, 9, lose(7));
    assert_eq!(apply_from(&mut catalog, 8, late), Outcome::BrokerChanged { moved: 0 });
    assert_eq!(Catalog::decode(&catalog.encode()).as_ref(), Ok(&catalog));
    take_over(&mut catalog, 9, 40);
    assert_eq!(owner(&catalog, "/default/t-dlq"), 9);
    assert_eq!(Catalog::decode(&catalog.encode()), Ok(catalog));
}

#[test]
fn offsets_grow_with_each_failover_and_no_unreplicated_suffix_is_overwritten() {
    let mut catalog = cluster_with_storage();
    apply_from(&mut catalog, 9, lose(7));
    take_over(&mut catalog, 8, 40);
    apply_from(&mut catalog, 7, register("a"));
    apply_from(&mut catalog, 7, lose(9));
    apply_from(&mut catalog, 7, lose(8));
    assert!(
        takeover_change(&catalog, 7, 40).topics.is_empty()
            && !catalog.has_topics_awaiting_failover(NodeId(8))
    );
    assert!(catalog.awaits_recovery(TopicId(1)));
    apply_from(&mut catalog, 7, ForgetTails { topics: vec![TopicId(1), TopicId(2)] });
    assert!(!catalog.awaits_recovery(TopicId(1)));
    apply_from(&mut catalog, 7, lose(8));
    // The second owner uploaded nothing, but may have acknowledged many messages.
    take_over(&mut catalog, 7, 40);
    let first = catalog.topic(&topic("/default/t")).map(|record| record.first_offset);
    assert_eq!(first, Some(Offset(40 + (2 << 32))));
}

#[test]
fn the_health_report_says_when_only_former_owners_could_take_a_topic() {
    let mut catalog = cluster_with_storage();
    let advice = |catalog: &Catalog| {
        let member = |node| RaftMemberStatus {
            node: NodeId(node),
            is_voter: true,
            is_alive: !catalog.is_declared_dead(NodeId(node)),
            cannot_serve: false,
        };
        format!("{:?}", catalog.diagnose(&[7, 8, 9].map(member), WallMs(13_000)).problems)
    };
    apply_from(&mut catalog, 9, lose(7));
    take_over(&mut catalog, 8, 40);
    apply_from(&mut catalog, 7, register("a"));
    apply_from(&mut catalog, 7, lose(8));
    assert!(!advice(&catalog).contains("cannot fail over"));
    apply_from(&mut catalog, 7, lose(9));
    let advice = advice(&catalog);
    assert!(advice.contains("2 topics cannot fail over until another broker is added"), "{advice}");
}

#[test]
fn the_former_owner_learns_of_all_offsets_that_repairs_have_removed() {
    let mut catalog = cluster_with_storage();
    apply_from(&mut catalog, 9, lose(7));
    take_over(&mut catalog, 8, 40);
    apply_from(&mut catalog, 8, lost_offsets(20, 30));
    apply_from(&mut catalog, 8, lost_offsets(3, 5));
    let lost = |topic| catalog.unreplicated_suffix(NodeId(7), TopicId(topic)).unwrap().lost;
    assert_eq!(lost(1), Some(lost_offsets(3, 30).lost));
    assert_eq!(lost(2), None);
    assert_eq!(Vec::from_iter(catalog.former_owners(TopicId(1))), [NodeId(7)]);
}

#[test]
fn a_takeover_must_reach_the_uploaded_end_that_was_recorded_during_the_failover() {
    for (level, log_end, moved) in [(21, 49, 0), (21, 50, 2), (20, 49, 2)] {
        let mut catalog = cluster_with_storage();
        for node in [7, 8, 9] {
            apply_from(&mut catalog, node, RegisterBroker { level, ..register("a") });
        }
        apply_from(&mut catalog, 7, FinalizeUpgrade {});
        apply_from(&mut catalog, 9, lose(7));
        let change = TakeOver { log_end: Some(log_end), ..takeover_change(&catalog, 8, 40) };
        let record = RecordLogEnd { incarnation: Incarnation(0), end: 50, uploaded: Some(50) };
        apply_from(&mut catalog, 7, record);
        assert_eq!(apply_from(&mut catalog, 8, change), Outcome::BrokerChanged { moved });
    }
}

#[test]
fn a_cluster_stays_at_its_level_until_it_is_raised() {
    let mut catalog = three_brokers();
    let newer = Command { level: 12, ..Command::new(lose(7).into(), WallMs(1)) };
    for node in [7, 8, 9] {
        apply_from(&mut catalog, node, RegisterBroker { level: 12, ..register("a") });
    }
    assert!(
        catalog.check_level(&newer).is_err_and(|fault| fault.message.contains("finalize-upgrade"))
    );
    // One broker is downgraded and upgraded again.
    apply_from(&mut catalog, 9, register("a"));
    apply_from(&mut catalog, 9, RegisterBroker { level: 12, ..register("a") });
    apply_from(&mut catalog, 7, FinalizeUpgrade {});
    assert_eq!(catalog.check_level(&newer), Ok(()));
}

#[test]
fn failover_is_reported_as_available_only_if_every_broker_can_use_the_shared_directory() {
    let diagnose = |unusable: Option<&[u64]>| {
        let members = [7, 8, 9].map(|node| RaftMemberStatus {
            node: NodeId(node),
            is_voter: true,
            is_alive: true,
            cannot_serve: false,
        });
        let refusal = |owner: &u64| (NodeId(*owner), format!("cannot read folder {owner}"));
        let unusable = unusable.map(|owners| owners.iter().map(refusal).collect());
        let checks = [(NodeId(7), unusable)].into();
        let found =
            cluster_with_storage().diagnose_with_reports(&members, &checks, false, WallMs(1));
        let findings = found.findings.iter().map(|finding| finding.description.as_str());
        let findings: Vec<_> = findings.filter(|what| !what.contains("voting")).collect();
        format!("{}: {}\n", found.health, findings.join(" "))
    };
    expect![[r#"
        healthy: Every topic fails over when its broker is lost.
        degraded: Broker 7 cannot take over the topics of broker 8 or broker 9: cannot read folder 8.
        degraded: Broker 7 cannot use its own folder in the shared directory, so its topics cannot fail over: cannot read folder 7.
        healthy: Broker 7 has not confirmed its access to the shared directory.
    "#]]
    .assert_eq(&[Some(&[][..]), Some(&[8, 9]), Some(&[7, 8]), None].map(diagnose).concat());
}

#[test]
fn the_health_report_states_fault_tolerance_and_remedies() {
    let mut catalog = cluster_with_storage();
    let report = |catalog: &Catalog, alive: &[u64]| {
        let member = |node| RaftMemberStatus {
            node: NodeId(node),
            is_voter: true,
            is_alive: alive.contains(&node),
            cannot_serve: false,
        };
        let found = catalog.diagnose(&[7, 8, 9].map(member), WallMs(13_000));
        let lines = found
            .findings
            .iter()
            .map(|finding| format!("  {} {:?}\n", finding.description, finding.remedy));
        format!("{}\n{}", found.health, lines.collect::<String>())
    };
    let mut all = report(&catalog, &[7, 8, 9]);
    apply_from(&mut catalog, 7, create("/default/local"));
    apply_from(&mut catalog, 9, lose(7));
    take_over(&mut catalog, 9, 40);
    all += &(report(&catalog, &[8, 9]) + &report(&catalog, &[9]));
    expect![[r#"
        healthy
          3 of 3 voting brokers are reachable: the cluster survives the loss of 1 of them. None
          Every topic fails over when its broker is lost. None
        degraded
          Broker 7 has been unreachable for 12 s. Its disk may have the last messages of 2 topics that failed over to other brokers. Some("start it again; if its disk is lost: danube ctl cluster remove-node --node-id 7")
          2 of 3 voting brokers are reachable: the cluster cannot lose another one. None
          Shared storage is not enabled for 1 topic: such a topic is unavailable while its broker is down. Some("danube ctl topics configure TOPIC --persistence tier")
        no quorum
          Broker 7 has been unreachable for 12 s. Its disk may have the last messages of 2 topics that failed over to other brokers. Some("start it again; if its disk is lost: danube ctl cluster remove-node --node-id 7")
          Broker 8 does not respond. Its disk has the only copy of 1 topic. Some("start it again; if its disk is lost: danube ctl topics force-move --accept-loss --broker-id 8")
          1 of 3 voting brokers are reachable: nothing fails over, and no topic or setting can change. None
          Shared storage is not enabled for 1 topic: such a topic is unavailable while its broker is down. Some("danube ctl topics configure TOPIC --persistence tier")
    "#]].assert_eq(&all);
}

#[test]
fn a_dead_broker_that_responds_is_not_called_unreachable_and_no_loss_is_advised() {
    let mut catalog = cluster_with_storage();
    apply_from(&mut catalog, 7, create("/default/local"));
    apply_from(&mut catalog, 9, lose(8));
    let member = |node| RaftMemberStatus {
        node: NodeId(node),
        is_voter: true,
        is_alive: true,
        cannot_serve: false,
    };
    let found = catalog.diagnose(&[7, 8, 9].map(member), WallMs(13_000));
    let [problem] = &found.problems[..] else { panic!("{found:?}") };
    assert_eq!(problem.kind, crate::ProblemKind::NotServing);
    assert_eq!(
        problem.finding.description,
        "Broker 8 responds, but has been out of service for 12 s. Its disk has the only copy of 1 \
         topic."
    );
    assert!(!format!("{found:?}").contains("--accept-loss"), "{found:?}");
}

#[test]
fn a_broker_that_reports_why_it_cannot_serve_is_neither_unreachable_nor_counted() {
    let mut catalog = cluster_with_storage();
    let members = [7, 8, 9].map(|node| RaftMemberStatus {
        node: NodeId(node),
        is_voter: true,
        is_alive: node != 8,
        cannot_serve: node == 8,
    });
    let text = |catalog: &Catalog| format!("{:?}", catalog.diagnose(&members, WallMs(13_000)));
    let before = text(&catalog);
    apply_from(&mut catalog, 9, lose(8));
    let after = text(&catalog);
    assert!(after.contains("Broker 8 responds, but has been out of service"), "{after}");
    for text in [before, after] {
        assert!(text.contains("2 of 3 voting brokers can serve"), "{text}");
        for untrue in ["reachable", "does not respond", "start it again", "rejoins by itself"] {
            assert!(!text.contains(untrue), "{text}");
        }
    }
}
