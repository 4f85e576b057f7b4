//! Tests of the persistence level that a topic gets from what its cluster has.

use super::brokers::{apply_from, lose, register};
use super::failover::cluster_with_storage;
use super::*;
use crate::{RaftMemberStatus, WriteBuffer};
use danube_core::intent::Persistence::{self, Tier, Wal, WalBuffered, WalShipped};

/// The topics that [`add_topics`] creates without naming a level.
const TOPICS: [&str; 6] = ["jobs", "jobs-dlq", "events", "events-dlq", "ledger", "plain"];

fn join(catalog: &mut Catalog, node: u64, level: u32) {
    apply_from(catalog, node, RegisterBroker { level, ..register(&format!("host-{node}")) });
}

/// Returns a cluster of `size` brokers from 10 on. The first one owns the topics.
fn cluster(size: u64, level: u32) -> Catalog {
    let mut catalog = Catalog::default();
    join(&mut catalog, 10, level);
    add_topics(&mut catalog, 10);
    (11..10 + size).for_each(|node| join(&mut catalog, node, level));
    catalog
}

fn add_topics(catalog: &mut Catalog, node: u64) {
    for (name, intent) in [
        ("jobs", Some(Intent::TaskQueue)),
        ("events", Some(Intent::EventStream)),
        ("ledger", Some(Intent::AuditLog)),
        ("plain", None),
    ] {
        apply_from(catalog, node, CreateTopic { intent, ..create(&format!("/default/{name}")) });
    }
}

fn level(catalog: &Catalog, name: &str) -> Persistence {
    catalog.topic(&topic(&format!("/default/{name}"))).expect(name).persistence()
}

#[track_caller]
fn assert_all(catalog: &Catalog, expected: Persistence) {
    assert_eq!(TOPICS.map(|name| level(catalog, name)), [expected; 6]);
    assert_eq!(Catalog::decode(&catalog.encode()).as_ref(), Ok(catalog));
}

fn name_level(catalog: &mut Catalog, name: &str, persistence: Option<Persistence>) {
    let set = TopicOverrides { persistence, ..TopicOverrides::default() };
    let clear = if persistence.is_none() { vec!["persistence".into()] } else { vec![] };
    let topic = topic(&format!("/default/{name}"));
    apply_from(catalog, 11, ConfigureTopic { topic, set, clear });
}

fn share_storage() -> ConfigureStorage {
    ConfigureStorage { storage: cluster_with_storage().storage().cloned(), force: false }
}

fn buffer(profile: Option<&str>) -> ConfigureWriteBuffer {
    let build = |profile| WriteBuffer::of_profile(vec!["redis://b:1".to_owned()], Some(profile));
    ConfigureWriteBuffer { buffer: profile.map(|profile| build(profile).unwrap()) }
}

fn health(catalog: &Catalog) -> &'static str {
    let member =
        |(node, _)| RaftMemberStatus { node, is_voter: true, is_alive: true, cannot_serve: false };
    catalog.diagnose(&catalog.brokers().map(member).collect::<Vec<_>>(), WallMs(9)).health
}

#[test]
fn topics_are_replicated_from_the_third_broker_on_and_the_cluster_is_degraded_until_then() {
    let mut catalog = cluster(2, LEVEL);
    assert_all(&catalog, Wal);
    assert_eq!(health(&catalog), "degraded");
    let mut without_copies = catalog.clone();
    let disable = UpdateReplication::Enabled { is_enabled: false, force: true };
    apply_from(&mut without_copies, 10, disable.clone());
    assert_eq!(health(&without_copies), "healthy");

    join(&mut catalog, 12, LEVEL);
    assert_all(&catalog, Tier);
    assert_eq!((health(&catalog), catalog.pinned_count(NodeId(10))), ("healthy", 0));
    let mut shrunk = catalog.clone();
    apply_from(&mut shrunk, 10, RemoveBroker { broker: NodeId(12) });
    assert_eq!(health(&shrunk), "degraded");

    apply_from(&mut catalog, 10, disable);
    assert_all(&catalog, Wal);
    apply_from(&mut catalog, 10, UpdateReplication::Enabled { is_enabled: true, force: false });
    assert_all(&catalog, Tier);
}

#[test]
fn a_named_level_stays_and_its_dead_letter_topic_follows_it() {
    let mut catalog = cluster(2, LEVEL);
    name_level(&mut catalog, "jobs", Some(Wal));
    join(&mut catalog, 12, LEVEL);
    name_level(&mut catalog, "events", Some(WalShipped));
    let levels = |catalog: &Catalog| TOPICS.map(|name| level(catalog, name));
    let named = [Wal, Wal, WalShipped, WalShipped, Tier, Tier];
    assert_eq!(levels(&catalog), named);
    apply_from(&mut catalog, 10, share_storage());
    apply_from(&mut catalog, 10, ConfigureStorage { storage: None, force: true });
    assert_eq!(levels(&catalog), named);

    name_level(&mut catalog, "jobs", None);
    apply_from(&mut catalog, 10, DeleteTopic { name: topic("/default/events") });
    assert_eq!(["jobs", "jobs-dlq", "events-dlq"].map(|name| level(&catalog, name)), [Tier; 3]);
}

#[test]
fn topics_use_a_write_buffer_that_never_acknowledges_without_its_copy() {
    let mut catalog = cluster(3, LEVEL);
    apply_from(&mut catalog, 10, share_storage());
    assert_all(&catalog, Tier);
    assert_eq!(catalog.of_storage_mode(WalShipped), Tier);
    apply_from(&mut catalog, 10, buffer(Some("dev")));
    assert_all(&catalog, Tier);
    apply_from(&mut catalog, 10, buffer(Some("ha")));
    assert_all(&catalog, WalBuffered);

    name_level(&mut catalog, "events", Some(WalBuffered));
    let mut without_storage = catalog.clone();
    apply_from(&mut without_storage, 10, ConfigureStorage { storage: None, force: true });
    assert_all(&without_storage, Tier);
    apply_from(&mut catalog, 10, buffer(None));
    assert_all(&catalog, Tier);
}

#[test]
fn the_topics_of_a_dead_broker_keep_the_level_under_which_it_acknowledged() {
    let mut catalog = cluster(2, LEVEL);
    apply_from(&mut catalog, 11, lose(10));
    apply_from(&mut catalog, 11, share_storage());
    assert_all(&catalog, Wal);
    join(&mut catalog, 10, LEVEL);
    assert_all(&catalog, Tier);

    apply_from(&mut catalog, 11, buffer(Some("ha")));
    apply_from(&mut catalog, 11, lose(10));
    apply_from(&mut catalog, 11, buffer(None));
    assert_all(&catalog, WalShipped);
    let copied = |(_, topic): (&TopicName, &crate::Topic)| CopiedTopic {
        topic: topic.id,
        epoch: topic.epoch,
        attempt: topic.failover.expect("it fails over").attempt,
        end: Offset(5),
        lost: None,
        is_verified: false,
    };
    let topics: Vec<_> = catalog.topics().map(copied).collect();
    let first = topics[0].topic;
    let incarnation = catalog.log_opened_by(NodeId(11));
    apply_from(&mut catalog, 11, TakeOver { incarnation, topics, log_end: None });
    assert_all(&catalog, Tier);
    assert!(catalog.awaits_recovery(first), "the former owner republishes its last messages");
}

#[test]
fn an_upgraded_cluster_changes_its_levels_only_when_it_is_finalized() {
    let mut catalog = cluster(3, 22);
    let stream = CreateTopic { intent: Some(Intent::EventStream), ..create("/default/new") };
    apply_from(&mut catalog, 10, stream);
    (10..13).for_each(|node| join(&mut catalog, node, LEVEL));
    assert_all(&catalog, Wal);
    assert_eq!((level(&catalog, "new"), health(&catalog)), (WalShipped, "healthy"));
    apply_from(&mut catalog, 10, FinalizeUpgrade {});
    assert_all(&catalog, Tier);
    assert_eq!(level(&catalog, "new"), Tier);
}

#[test]
fn a_standalone_broker_waits_for_no_other_machine() {
    let node = NodeId::STANDALONE.0;
    let mut catalog = Catalog { level: LEVEL, ..Catalog::default() };
    add_topics(&mut catalog, node);
    assert_all(&catalog, Wal);
    apply_from(&mut catalog, node, share_storage());
    apply_from(&mut catalog, node, buffer(Some("ha")));
    assert_all(&catalog, WalShipped);
    join(&mut catalog, node, LEVEL);
    assert_all(&catalog, WalBuffered);

    let stored = catalog.without_storage();
    assert_all(&stored.clone().restored_from_backup(false), Wal);
    assert_all(&stored.restored_from_backup(true), Tier);
}

#[test]
fn a_companion_follows_its_queue_into_replication() {
    let mut catalog = cluster(2, LEVEL);
    let queue = catalog.topic(&topic("/default/jobs")).unwrap().id;
    let history = crate::history_topic(queue);
    let blank = |id| crate::Topic::new(id, WallMs(1), Delivery::Reliable, None, None);
    let before = catalog.clone();
    catalog.insert_topic_with_owner(&history, NodeId(10), blank).unwrap();
    catalog.align_companions(&before);
    catalog.align_units(&before, WallMs(1));
    join(&mut catalog, 12, LEVEL);
    assert_eq!(catalog.topic(&history).unwrap().persistence(), Tier);
}
