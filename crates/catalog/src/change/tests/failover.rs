//! Who takes the topics of a broker that is away, and what is told of it.

use super::brokers::{lose, owner, register, take, three};
use super::*;
use crate::{RaftMemberStatus, Storage, StorageMode};

/// Three brokers with shared storage; the first has the queue `/default/t` and its dead letters.
pub(super) fn shared() -> Catalog {
    let mut catalog = three();
    let (backend, root) = ("filesystem".into(), "/mnt".into());
    let storage =
        Storage { mode: StorageMode::SharedFs, backend, root, options: Default::default() };
    take(&mut catalog, 7, ConfigureStorage { storage: Some(storage), force: false });
    take(&mut catalog, 7, queue("/default/t"));
    catalog
}

/// What `heir` proposes once it has copied what the catalog gives it now.
pub(super) fn claim(catalog: &Catalog, heir: u64, end: u64) -> TakeOver {
    let copied = catalog.topics().filter_map(|(_, it)| {
        let attempt = it.failover.filter(|failover| failover.successor.0 == heir)?.attempt;
        Some(CopiedTopic { topic: it.id, epoch: it.epoch, attempt, end: Offset(end) })
    });
    TakeOver { incarnation: Incarnation(0), topics: copied.collect() }
}

fn take_over(catalog: &mut Catalog, heir: u64, end: u64) {
    let claim = claim(catalog, heir, end);
    assert_eq!(take(catalog, heir, claim), Outcome::BrokerChanged { moved: 2 });
}

#[test]
fn an_heir_that_is_away_too_is_replaced_and_its_late_claim_changes_nothing() {
    let mut catalog = shared();
    take(&mut catalog, 9, lose(7));
    let late = claim(&catalog, 8, 40);
    assert!(late.topics.len() == 2 && !catalog.has_topics_awaiting_failover(NodeId(7)));
    take(&mut catalog, 9, lose(8));
    assert!(catalog.has_topics_awaiting_failover(NodeId(7)));
    take(&mut catalog, 9, lose(7));
    assert_eq!(take(&mut catalog, 8, late), Outcome::BrokerChanged { moved: 0 });
    assert_eq!(Catalog::decode(&catalog.encode()).as_ref(), Ok(&catalog));
    take_over(&mut catalog, 9, 40);
    assert_eq!(owner(&catalog, "/default/t-dlq"), 9);
    assert_eq!(Catalog::decode(&catalog.encode()), Ok(catalog));
}

#[test]
fn offsets_grow_with_each_failover_and_no_copy_takes_the_place_of_a_tail() {
    let mut catalog = shared();
    take(&mut catalog, 9, lose(7));
    take_over(&mut catalog, 8, 40);
    take(&mut catalog, 7, register("a"));
    take(&mut catalog, 7, lose(9));
    take(&mut catalog, 7, lose(8));
    assert!(
        claim(&catalog, 7, 40).topics.is_empty()
            && !catalog.has_topics_awaiting_failover(NodeId(8))
    );
    assert!(catalog.awaits_recovery(TopicId(1)));
    take(&mut catalog, 7, ForgetTails { topics: vec![TopicId(1), TopicId(2)] });
    assert!(!catalog.awaits_recovery(TopicId(1)));
    take(&mut catalog, 7, lose(8));
    // The second owner has shipped nothing, and may have promised much.
    take_over(&mut catalog, 7, 40);
    let first = catalog.topic(&topic("/default/t")).map(|it| it.first_offset);
    assert_eq!(first, Some(Offset(40 + (2 << 32))));
}

#[test]
fn a_cluster_stays_at_its_level_until_it_is_raised() {
    let mut catalog = three();
    let newer = Command { level: 12, ..Command::new(lose(7).into(), WallMs(1)) };
    for node in [7, 8, 9] {
        take(&mut catalog, node, RegisterBroker { level: 12, ..register("a") });
    }
    assert!(catalog.check_level(&newer).is_err_and(|it| it.message.contains("finalize-upgrade")));
    // One goes back, and forth.
    take(&mut catalog, 9, register("a"));
    take(&mut catalog, 9, RegisterBroker { level: 12, ..register("a") });
    take(&mut catalog, 7, FinalizeUpgrade {});
    assert_eq!(catalog.check_level(&newer), Ok(()));
}

#[test]
fn failover_is_promised_only_if_every_broker_can_use_the_shared_directory() {
    let diagnose = |unusable: Option<&[u64]>| {
        let members = [7, 8, 9].map(|node| RaftMemberStatus {
            node: NodeId(node),
            is_voter: true,
            is_alive: true,
        });
        let refusal = |owner: &u64| (NodeId(*owner), format!("cannot read folder {owner}"));
        let unusable = unusable.map(|owners| owners.iter().map(refusal).collect());
        let checks = [(NodeId(7), unusable)].into();
        let found = shared().diagnose_with_folders(&members, &checks, WallMs(1));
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
fn it_is_told_what_a_cluster_survives_and_what_to_do() {
    let mut catalog = shared();
    let told = |catalog: &Catalog, alive: &[u64]| {
        let presence = |node| RaftMemberStatus {
            node: NodeId(node),
            is_voter: true,
            is_alive: alive.contains(&node),
        };
        let found = catalog.diagnose(&[7, 8, 9].map(presence), WallMs(13_000));
        let lines =
            found.findings.iter().map(|it| format!("  {} {:?}\n", it.description, it.remedy));
        format!("{}\n{}", found.health, lines.collect::<String>())
    };
    let mut all = told(&catalog, &[7, 8, 9]);
    take(&mut catalog, 7, create("/default/local"));
    take(&mut catalog, 9, lose(7));
    take_over(&mut catalog, 9, 40);
    all += &(told(&catalog, &[8, 9]) + &told(&catalog, &[9]));
    expect![[r#"
        healthy
          3 of 3 voting brokers are reachable: the cluster survives the loss of 1 of them. None
          Every topic fails over when its broker is lost. None
        degraded
          Broker 7 has been unreachable for 12 s. Its disk may have the last messages of 2 topics that failed over to other brokers. Some("start it again; if its disk is lost: danube ctl cluster remove-node --node-id 7")
          2 of 3 voting brokers are reachable: the cluster cannot lose another one. None
          Shared storage is not enabled for 1 topic: such a topic is unavailable while its broker is down. Some("danube ctl topics configure TOPIC --persistence wal_shipped")
        no quorum
          Broker 7 has been unreachable for 12 s. Its disk may have the last messages of 2 topics that failed over to other brokers. Some("start it again; if its disk is lost: danube ctl cluster remove-node --node-id 7")
          Broker 8 does not respond. Its disk has the only copy of 1 topic. Some("start it again; if its disk is lost: danube ctl topics force-move --accept-loss --broker-id 8")
          1 of 3 voting brokers are reachable: nothing fails over, and no topic or setting can change. None
          Shared storage is not enabled for 1 topic: such a topic is unavailable while its broker is down. Some("danube ctl topics configure TOPIC --persistence wal_shipped")
    "#]].assert_eq(&all);
}
