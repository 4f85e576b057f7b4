//! Tests when snapshots are taken and the log is purged, by counting bytes and entries.

use super::*;
use crate::compaction::{Compaction, LogGrowth};
use crate::types::{Entry, LogId};
use danube_catalog::change::Command;
use openraft::storage::RaftStateMachine;
use openraft::{EntryPayload, RaftSnapshotBuilder};
use tempfile::TempDir;

#[test]
fn snapshots_cost_a_constant_amount_per_created_topic() {
    const TOPIC_BYTES: usize = 450;
    const COMMAND_BYTES: usize = 220;
    for batch in [1, 64, PROPOSALS_MAX] {
        let mut growth = LogGrowth::after_snapshot(0);
        let mut encoded = 0;
        for topics in (batch..2_000_000).step_by(batch) {
            growth.add(1, batch * COMMAND_BYTES);
            if growth.is_snapshot_due(1_000) {
                encoded += topics;
                growth = LogGrowth::after_snapshot(topics * TOPIC_BYTES);
            }
            assert!(encoded <= 3 * topics, "{encoded} topics encoded to create {topics}");
            assert!(growth.bytes <= (topics * TOPIC_BYTES / 4).max(1 << 20), "{growth:?}");
        }
    }
}

#[test]
fn a_snapshot_waits_for_enough_log_and_for_the_previous_snapshot() {
    for (entries, bytes, snapshot_len, is_due) in [
        (999, 200_000, Some(0), false),
        (1_000, 200_000, Some(0), true),
        (4, 1 << 20, Some(0), true),
        (9_000, 2 << 20, Some(9 << 20), false),
        (9_000, 2 << 20, Some(8 << 20), true),
        (9_000, 2 << 20, None, false),
    ] {
        let growth = LogGrowth { entries, bytes, snapshot_len, is_changing_owners: false };
        assert_eq!(growth.is_snapshot_due(1_000), is_due, "{growth:?}");
    }
}

#[test]
fn changes_of_owner_postpone_a_snapshot_until_the_log_is_as_large() {
    let mut growth = LogGrowth::after_snapshot(8 << 20);
    growth.add(9_000, (8 << 20) - 1);
    assert!(growth.is_snapshot_due(1_000));
    growth.is_changing_owners = true;
    assert!(!growth.is_snapshot_due(1_000));
    growth.add(1, 1);
    assert!(growth.is_snapshot_due(1_000));
}

#[test]
fn the_log_is_purged_in_steps_up_to_the_kept_entries() {
    let compaction = Compaction { entries_min: 1_000, entries_kept: 100 };
    let steps = [0, 1_000, 2_000, 2_400].map(|start| compaction.next_purge(start, 2_500));
    assert_eq!(steps, [Some(999), Some(1_999), Some(2_399), None]);
    assert_eq!(compaction.next_purge(0, 100), None);
}

#[tokio::test]
async fn building_loading_and_installing_a_snapshot_record_its_uncompressed_size() {
    let load = |dir: &TempDir| {
        let file = Arc::new(CatalogFile::open(dir.path(), 1).expect("the file opens"));
        let loaded = CatalogStateMachine::load(file, Arc::new(PublishedState::new()));
        loaded.expect("the file is intact").expect("the snapshot can be read")
    };
    let dirs = [(); 2].map(|()| tempfile::tempdir().expect("a directory"));
    let mut leader = load(&dirs[0]);
    let mut follower = load(&dirs[1]);
    let commands = (0..1_000).map(|at| {
        let mut command = Command::new(create(&format!("/default/t{at}")).into(), WallMs(1));
        command.level = danube_catalog::RESULTS_LEVEL;
        command.encode().into()
    });
    let payload = EntryPayload::Normal(CommandBatch { commands: commands.collect() });
    let entry = Entry { log_id: crate::raft_proto::log_id(0, 0, 0), payload };
    leader.apply(futures::stream::iter([Ok((entry, None))])).await.expect("applied");
    let built = leader.get_snapshot_builder().await.build_snapshot().await.expect("written");
    let growth = *leader.log_growth().borrow();
    assert!(growth.snapshot_len > Some(4 * built.snapshot.len()), "{growth:?}");

    follower.install_snapshot(&built.meta, built.snapshot).await.expect("installed");
    drop(leader);
    for machine in [follower, load(&dirs[0])] {
        assert_eq!(*machine.log_growth().borrow(), growth);
    }
}

#[tokio::test]
async fn a_long_log_from_before_a_restart_is_compacted() {
    let dir = tempfile::tempdir().expect("a directory");
    let meta = open(dir.path()).await;
    let confirmed = fill(&meta, 0, 3).await;
    meta.close().await;
    let file = CatalogFile::open(dir.path(), 1).expect("the file opens");
    let last = file.last_entry().expect("the log is intact").expect("an entry").log_id;
    let blank =
        |index| Entry { log_id: LogId::new(last.leader_id, index), payload: EntryPayload::Blank };
    file.append(&(last.index + 1..2_500).map(blank).collect::<Vec<_>>()).expect("written");
    drop(file);

    let (raft, _) = start_raft(dir.path()).await;
    let is_compacted = |metrics: &crate::types::RaftMetrics| {
        let indexes = metrics.snapshot.zip(metrics.purged);
        indexes.is_some_and(|(snapshot, purged)| snapshot.index == purged.index + 100)
    };
    raft.wait(None).metrics(is_compacted, "100 entries kept").await.expect("Raft is running");
    raft.shutdown().await.expect("Raft shuts down cleanly");
    drop(raft);
    let meta = reopen_when_free(dir.path()).await;
    assert_eq!(*meta.view(), confirmed);
    meta.close().await;
}
