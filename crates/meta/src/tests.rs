//! Tests that committed catalog changes survive restarts, crashes and snapshots.

mod bad_networks;
mod cluster;
mod compaction;
mod damage;
mod erasure;
mod min_level;
mod restarts;
mod storage;

use crate::cluster::RaftCluster;
use crate::file::CatalogFile;
use crate::lockstep::LockstepClock;
use crate::log::{APPEND_BYTES_MAX, RaftLogStore};
use crate::node::{NodeRequest, PROPOSALS_MAX, start_standalone};
use crate::published::PublishedState;
use crate::state_machine::CatalogStateMachine;
use crate::state_machine::Raft;
use crate::types::CommandBatch;
use crate::{Meta, MetaError, MetaOptions};
use danube_catalog::Catalog;
use danube_catalog::change::{
    CreateNamespace, CreateTopic, DeleteTopic, Outcome, StartIncarnation,
};
use danube_core::{
    Delivery, Fault, FaultKind, Incarnation, Intent, NamespaceName, TopicName, WallMs,
};
use std::path::Path;
use std::sync::Arc;
use tokio::sync::oneshot;

fn topic(name: &str) -> TopicName {
    TopicName::parse(name).expect("well formed")
}

fn create(name: &str) -> CreateTopic {
    CreateTopic {
        name: topic(name),
        partitions: None,
        intent: Some(Intent::AuditLog),
        delivery: Delivery::Reliable,
        schema_subject: None,
        dead_letter_topic: None,
        implicit: false,
    }
}

async fn open(dir: &Path) -> Meta {
    Meta::open(MetaOptions::new(dir)).await.expect("the catalog opens")
}

/// Opens the catalog on a simulated clock, on which a large change takes no time and so cannot time
/// out. A test can call this only once.
async fn open_without_timeouts(dir: &Path) -> Meta {
    let clock = Some(LockstepClock::start().await.add_member());
    Meta::open(MetaOptions { clock, ..MetaOptions::new(dir) }).await.expect("the catalog opens")
}

/// Creates the topics numbered `first..end` and returns the resulting catalog.
async fn fill(meta: &Meta, first: u32, end: u32) -> Catalog {
    for at in first..end {
        let outcome = meta.propose(create(&format!("/default/t{at}")), WallMs(u64::from(at))).await;
        assert!(outcome.is_ok(), "{outcome:?}");
    }
    meta.view().as_ref().clone()
}

/// Starts a standalone Raft instance without its thread, for tests that call openraft directly.
async fn start_raft(dir: &Path) -> (Raft, Arc<PublishedState>) {
    let options = MetaOptions::new(dir);
    let file = Arc::new(CatalogFile::open(dir, 1).expect("the file opens"));
    let published = Arc::new(PublishedState::new());
    let machine = CatalogStateMachine::load(Arc::clone(&file), Arc::clone(&published))
        .expect("the file is intact")
        .expect("the snapshot can be read");
    let log = RaftLogStore::new(Arc::clone(&file), Arc::clone(&published));
    let standalone = RaftCluster::new(
        1,
        String::new(),
        Vec::new(),
        None,
        file,
        Default::default(),
        Arc::clone(&published),
    );
    (
        start_standalone(&options, &standalone, log, machine)
            .await
            .expect("the node becomes leader"),
        published,
    )
}

#[tokio::test]
async fn committed_changes_survive_restarts() {
    let dir = tempfile::tempdir().expect("a directory");
    let mut before = Catalog::default();
    for start in 1..=4_u32 {
        let opening = std::time::Instant::now();
        let meta = open(dir.path()).await;
        println!("open number {start} took {:?}", opening.elapsed());
        assert_eq!(*meta.view(), before);
        let started = meta.propose(StartIncarnation {}, WallMs(1)).await;
        let incarnation = Incarnation(start);
        assert_eq!(started, Ok(Outcome::IncarnationStarted { incarnation }));
        before = fill(&meta, start * 10, start * 10 + 5).await;
        meta.close().await;
    }
    assert_eq!(before.topics().count(), 20);
}

/// A copy of the open catalog file is what `kill -9` would leave behind.
#[tokio::test]
async fn copy_of_the_open_file_has_every_committed_change() {
    let dir = tempfile::tempdir().expect("a directory");
    let meta = open(dir.path()).await;
    for round in 0..3 {
        let confirmed = fill(&meta, round * 5, round * 5 + 5).await;
        let copy = tempfile::tempdir().expect("a directory");
        std::fs::copy(dir.path().join("raft.redb"), copy.path().join("raft.redb")).expect("copied");
        let survivor = open(copy.path()).await;
        assert_eq!(*survivor.view(), confirmed);
        survivor.close().await;
    }
    meta.close().await;
}

#[tokio::test]
async fn dropping_the_last_handle_closes_the_catalog() {
    let dir = tempfile::tempdir().expect("a directory");
    let meta = open(dir.path()).await;
    let confirmed = fill(&meta, 0, 3).await;
    let mut alive = meta.alive();
    drop(meta);
    while alive.changed().await.is_ok() {}
    let again = open(dir.path()).await;
    assert_eq!(*again.view(), confirmed);
    again.close().await;
}

#[tokio::test]
async fn restart_recovers_from_the_snapshot_after_the_log_is_purged() {
    let dir = tempfile::tempdir().expect("a directory");
    let meta = open(dir.path()).await;
    let confirmed = fill(&meta, 0, 20).await;
    meta.close().await;

    let (raft, _) = start_raft(dir.path()).await;
    let last = openraft::async_runtime::WatchReceiver::borrow_watched(&raft.metrics())
        .last_applied
        .expect("entries were applied");
    raft.trigger().snapshot().await.expect("Raft is running");
    raft.wait(None).snapshot(last, "a snapshot of everything").await.expect("Raft is running");
    raft.trigger().purge_log(last.index).await.expect("Raft is running");
    raft.wait(None).purged(Some(last), "no log left").await.expect("Raft is running");
    raft.shutdown().await.expect("Raft shuts down cleanly");
    drop(raft);

    let meta = reopen_when_free(dir.path()).await;
    assert_eq!(*meta.view(), confirmed);
    let confirmed = fill(&meta, 20, 25).await;
    meta.close().await;
    let file = CatalogFile::open(dir.path(), 1).expect("the file opens");
    let entries = file.entries(..).expect("the log is intact");
    assert!(entries.first().is_some_and(|first| first.log_id.index > last.index));
    drop(file);
    let meta = open(dir.path()).await;
    assert_eq!(*meta.view(), confirmed);
    meta.close().await;
}

/// Opens the catalog, retrying while openraft's tasks still hold the file after shutdown.
async fn reopen_when_free(dir: &Path) -> Meta {
    loop {
        match Meta::open(MetaOptions::new(dir)).await {
            Err(MetaError::InUse { .. }) => tokio::task::yield_now().await,
            opened => return opened.expect("the catalog opens"),
        }
    }
}

#[tokio::test]
async fn snapshots_are_taken_automatically() {
    let dir = tempfile::tempdir().expect("a directory");
    let options = MetaOptions { snapshot_every: 8, ..MetaOptions::new(dir.path()) };
    let meta = Meta::open(options.clone()).await.expect("the catalog opens");
    let mut confirmed = Catalog::default();
    // Snapshots are built in the background, so their number varies.
    for round in 0..10 {
        confirmed = fill(&meta, round * 10, round * 10 + 10).await;
    }
    meta.close().await;
    let file = CatalogFile::open(dir.path(), 1).expect("the file opens");
    assert!(file.snapshot().expect("the file is intact").is_some());
    drop(file);
    let meta = Meta::open(options).await.expect("the catalog opens");
    assert_eq!(*meta.view(), confirmed);
    meta.close().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn concurrent_proposals_each_get_their_own_result() {
    let dir = tempfile::tempdir().expect("a directory");
    let meta = open(dir.path()).await;
    let mut proposals = tokio::task::JoinSet::new();
    for at in 0..50 {
        let meta = meta.clone();
        proposals.spawn(async move {
            let name = format!("/default/t{}", at % 25);
            let result = meta.propose(create(&name), WallMs(at)).await;
            assert!(
                meta.view().topic(&topic(&name)).is_some(),
                "the topic is in the view when the proposal returns"
            );
            result
        });
    }
    let results = proposals.join_all().await;
    let ids: std::collections::BTreeSet<u32> = results
        .iter()
        .filter_map(|result| match result {
            Ok(Outcome::TopicCreated { created, .. }) => Some(created[0].id.0),
            Err(fault) if fault.kind == FaultKind::AlreadyExists => None,
            other => panic!("{other:?}"),
        })
        .collect();
    assert_eq!(ids, (1..=25).collect());
    meta.close().await;
}

#[tokio::test]
async fn a_batch_of_proposals_is_limited_by_bytes() {
    let dir = tempfile::tempdir().expect("a directory");
    let meta = open_without_timeouts(dir.path()).await;
    let mut proposals = tokio::task::JoinSet::new();
    for at in 0..PROPOSALS_MAX {
        let meta = meta.clone();
        let name = format!("/default/{}{at}", "x".repeat(200));
        proposals.spawn(async move { meta.propose(create(&name), WallMs(1)).await });
    }
    for result in proposals.join_all().await {
        result.expect("the topic is created");
    }
    meta.close().await;
    let file = CatalogFile::open(dir.path(), 1).expect("the file opens");
    let sizes = file.entries(..).expect("the log is intact").into_iter().map(|entry| {
        let openraft::EntryPayload::Normal(batch) = entry.payload else { return 0 };
        batch.commands.iter().map(|command| command.as_str().len()).sum()
    });
    let sizes: Vec<usize> = sizes.collect();
    assert!(sizes.iter().sum::<usize>() > APPEND_BYTES_MAX, "{sizes:?}");
    assert!(sizes.iter().all(|size| *size <= APPEND_BYTES_MAX), "{sizes:?}");
}

#[tokio::test]
async fn rejected_change_returns_its_error_and_leaves_the_view_unchanged() {
    let dir = tempfile::tempdir().expect("a directory");
    let meta = open(dir.path()).await;
    let agents = CreateNamespace { name: NamespaceName::parse("agents").expect("well formed") };
    assert_eq!(meta.propose(agents.clone(), WallMs(1)).await, Ok(Outcome::NamespaceCreated));
    let view = meta.view();
    let fault = meta.propose(agents, WallMs(2)).await.expect_err("it exists");
    assert_eq!(fault, Fault::already_exists("namespace `agents` exists"));
    assert!(Arc::ptr_eq(&view, &meta.view()));
    meta.close().await;
}

#[tokio::test]
async fn watch_fires_only_for_changes_that_brokers_must_act_on() {
    let dir = tempfile::tempdir().expect("a directory");
    let meta = open(dir.path()).await;
    let mut revisions = meta.watch();
    let mut last = *revisions.borrow_and_update();
    for round in 0..2 {
        fill(&meta, 0, 1).await;
        assert!(!revisions.has_changed().expect("open"), "no broker serves a new topic yet");
        let deleted = meta.propose(DeleteTopic { name: topic("/default/t0") }, WallMs(9)).await;
        assert!(deleted.is_ok(), "{deleted:?}");
        let now = *revisions.borrow_and_update();
        assert!(now > last, "round {round}: {now} and {last}");
        last = now;
        assert!(meta.propose(DeleteTopic { name: topic("/default/t0") }, WallMs(9)).await.is_err());
        assert!(!revisions.has_changed().expect("open"), "a refusal changes nothing");
    }
    meta.close().await;
}

#[tokio::test]
async fn proposal_after_close_fails_with_retry() {
    let dir = tempfile::tempdir().expect("a directory");
    let meta = open(dir.path()).await;
    let confirmed = fill(&meta, 0, 1).await;
    let other = meta.clone();
    tokio::join!(meta.close(), other.close());
    meta.close().await;
    let fault = meta.propose(StartIncarnation {}, WallMs(1)).await.expect_err("closed");
    assert_eq!(fault.kind, FaultKind::Retry);
    assert_eq!(*meta.view(), confirmed, "the last view is still readable");
    // The files are released, so the same process can reopen the catalog.
    open(dir.path()).await.close().await;
}

#[tokio::test]
async fn a_directory_in_use_is_refused() {
    let dir = tempfile::tempdir().expect("a directory");
    let meta = open(dir.path()).await;
    let error = Meta::open(MetaOptions::new(dir.path())).await.expect_err("in use");
    assert!(matches!(&error, MetaError::InUse { .. }), "{error}");
    assert_eq!(
        error.to_string(),
        format!(
            "the catalog in `{}` is in use by another process; stop it, or give this one another \
             data directory",
            dir.path().display()
        )
    );
    meta.close().await;
}

#[tokio::test]
async fn command_of_a_newer_level_stops_the_catalog_permanently() {
    let dir = tempfile::tempdir().expect("a directory");
    let meta = open(dir.path()).await;
    let confirmed = fill(&meta, 0, 3).await;
    let (reply, response) = oneshot::channel();
    let level = danube_catalog::change::LEVEL + 1;
    let command =
        serde_json::json!({"level": level, "stamp": {"at": 1}, "change": {"fly": {}}}).into();
    meta.requests
        .send(NodeRequest::Propose { command, reply })
        .await
        .expect("the Raft thread is running");
    let fault = response.await.expect("the proposal gets a response").expect_err("unreadable");
    assert_eq!(fault.kind, FaultKind::Unsupported);
    assert!(fault.message.contains(&format!("command needs level {level}")), "{fault}");
    // The command is in the Raft log, so no later entry can be applied, even after a restart.
    let again = meta.propose(StartIncarnation {}, WallMs(1)).await.expect_err("stopped");
    assert_eq!(again, fault);
    assert_eq!(*meta.view(), confirmed);
    meta.close().await;
    let error = Meta::open(MetaOptions::new(dir.path())).await.expect_err("unreadable");
    assert!(matches!(&error, MetaError::Unreadable { .. }), "{error}");
    assert!(error.to_string().contains(&format!("command needs level {level}")), "{error}");
}

#[tokio::test]
async fn a_change_that_visits_many_topics_is_applied_in_order_and_replayed() {
    use danube_catalog::change::{CreateTopic, FinalizeUpgrade};
    let dir = tempfile::tempdir().expect("a directory");
    let meta = open_without_timeouts(dir.path()).await;
    for name in ["/default/a", "/default/b", "/default/c"] {
        let partitioned = CreateTopic { partitions: Some(1_000), ..create(name) };
        meta.propose(partitioned, WallMs(1)).await.expect("created");
    }
    let (long, next) = tokio::join!(
        meta.propose(FinalizeUpgrade {}, WallMs(2)),
        meta.propose(create("/default/d"), WallMs(2))
    );
    long.and(next).expect("both are applied");
    let confirmed = meta.view();
    assert_eq!(confirmed.topic_count(), 3_001);
    meta.close().await;
    let meta = open(dir.path()).await;
    assert_eq!(meta.view(), confirmed);
    meta.close().await;
}

#[tokio::test]
async fn watchers_are_notified_of_a_new_topic_that_joins_a_move() {
    use danube_catalog::change::{AssignTopic, AssignTopics};
    let dir = tempfile::tempdir().expect("a directory");
    let meta = open(dir.path()).await;
    meta.propose(create("/default/t"), WallMs(1)).await.expect("created");
    let moves = meta
        .view()
        .topics()
        .map(|(_, topic)| AssignTopic {
            topic: topic.id,
            epoch: topic.epoch,
            to: danube_core::NodeId(2),
            is_free: false,
        })
        .collect();
    meta.propose(AssignTopics { moves }, WallMs(2)).await.expect("assigned");
    let revisions = meta.watch();
    for (name, notifies) in [("/default/other", false), ("/default/t-dlq", true)] {
        meta.propose(create(name), WallMs(3)).await.expect("created");
        assert_eq!(revisions.has_changed().expect("it is open"), notifies, "{name}");
    }
    meta.close().await;
}

#[tokio::test]
async fn a_batch_with_an_unreadable_command_is_not_applied_in_part() {
    let dir = tempfile::tempdir().expect("a directory");
    let (raft, published) = start_raft(dir.path()).await;
    let good =
        danube_catalog::change::Command::new(create("/default/t").into(), WallMs(1)).encode();
    let batch =
        CommandBatch { commands: vec![good.into(), serde_json::json!({"level": 1}).into()] };
    assert!(raft.client_write(batch).await.is_err());
    assert!(published.stopped().is_some());
    assert_eq!(*published.view(), Catalog::default());
}

#[test]
fn multipart_snapshot_replaces_older_ones_of_any_size_but_never_a_newer_one() {
    let dir = tempfile::tempdir().expect("a directory");
    let meta = |index| {
        let last_log_id = Some(crate::raft_proto::log_id(0, 0, index));
        crate::types::SnapshotMeta { last_log_id, ..Default::default() }
    };
    for (index, (level, len)) in
        (1..).zip([(13, 9), (14, 3_000_001), (14, 7), (14, 1_000_000), (14, 2_500_000)])
    {
        let bytes: Vec<u8> = (0..len).map(|at| (at / 999 + index) as u8).collect();
        let file = CatalogFile::open(dir.path(), 1).expect("the file opens");
        file.save_snapshot(&meta(index), level, &bytes).expect("saved");
        file.save_snapshot(&meta(index - 1), level, b"late")
            .expect("an older snapshot is ignored without an error");
        assert!(
            file.snapshot().expect("the file is intact") == Some((meta(index), bytes)),
            "{index}"
        );
    }
}
