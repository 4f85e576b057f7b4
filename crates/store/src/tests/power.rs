//! Tests power loss, in which some unsynced pages are lost while later ones survive.

use super::failing_disk::{Condition, FailingDisk};
use super::history::copy_dir;
use super::*;
use crate::format::frame::FRAME_HEADER_LEN;
use crate::topic::UNSYNCED_MESSAGES_MAX;
use std::sync::Arc;

/// Opens a store on a disk without a boot id, so that recovery must assume a power loss.
fn open_without_boot_id(dir: &Path) -> (FailingDisk, Store) {
    let disk = FailingDisk::default();
    let opened = Store::open_on(Arc::new(disk.clone()), options(dir), &mut |_| {});
    (disk, opened.expect("opens"))
}

/// Calls `append` and returns the position of its first frame in the only journal file.
fn frame_start(store: &Store, append: impl FnOnce()) -> usize {
    let begin = 64 + store.stats().bytes as usize;
    append();
    begin
}

/// Simulates a power loss: copies `dir` and zeroes the range `gone` of its last journal file.
fn lose_power(dir: &Path, gone: std::ops::Range<usize>) -> tempfile::TempDir {
    let copy = tempfile::tempdir().expect("directory");
    copy_dir(dir, copy.path());
    let last = journal_files(copy.path()).pop().expect("a file");
    let mut bytes = fs::read(&last).expect("reads");
    bytes[gone].fill(0);
    fs::write(last, bytes).expect("writes");
    copy
}

#[test]
fn losing_unsynced_frames_stops_no_topic() {
    let dir = tempfile::tempdir().expect("directory");
    let (_disk, store) = open_without_boot_id(dir.path());
    let flushed = topic(&store, 1);
    let synced = topic(&store, 2);
    put(&flushed, "safe, as a sync follows");
    append(&synced, "promised", WalSyncMode::FsyncBatch).expect("appends");
    let mut at = Vec::new();
    for text in ["a", "b", "c"] {
        at.push(frame_start(&store, || assert!(put(&flushed, text).0 > 0)));
    }
    let end = 64 + store.stats().bytes as usize;
    // Lose each of the three frames: part of its header, its middle, or everything from it on.
    for (hit, from) in at.iter().enumerate() {
        for gone in [*from..from + 10, from + 10..from + FRAME_HEADER_LEN + 5, *from..end] {
            let copy = lose_power(dir.path(), gone.clone());
            for _ in 0..2 {
                let (_disk, store) = open_without_boot_id(copy.path());
                assert_eq!(store.stats().topics_damaged, 0, "{gone:?}");
                assert_eq!(texts(&topic(&store, 1)).len(), 1 + hit, "{gone:?}");
                assert_eq!(texts(&topic(&store, 2)), ["promised"]);
            }
            let (_disk, store) = open_without_boot_id(copy.path());
            let new = put(&topic(&store, 1), "new");
            assert!(new.0 >= 4, "above every acknowledged offset: {new}");
            let appended = append(&topic(&store, 2), "new", WalSyncMode::FsyncBatch);
            assert_eq!(
                appended.expect("appends").first,
                Offset(1),
                "the synced topic lost nothing"
            );
            drop(store);
            let (_disk, store) = open_without_boot_id(copy.path());
            assert_eq!(store.stats().topics_damaged, 0, "{gone:?}");
            let last = read(&topic(&store, 1), 4, ALL).expect("reads");
            assert_eq!((last.start, last.records.len()), (new, 1));
        }
    }
}

#[test]
fn an_unreadable_synced_frame_is_damage() {
    let dir = tempfile::tempdir().expect("directory");
    let (_disk, store) = open_without_boot_id(dir.path());
    let at = frame_start(&store, || {
        put(&topic(&store, 1), "safe, as a sync follows");
    });
    append(&topic(&store, 2), "promised", WalSyncMode::FsyncBatch).expect("appends");
    // This frame records that the earlier frames were synced.
    put(&topic(&store, 2), "witness");
    let copy = lose_power(dir.path(), at..at + 70);
    let (_disk, store) = open_without_boot_id(copy.path());
    assert!(topic(&store, 1).damage().is_some());
    assert_eq!(texts(&topic(&store, 2)), ["promised", "witness"]);
}

#[test]
fn offsets_jump_only_where_a_power_loss_may_have_lost_acknowledged_messages() {
    let dir = tempfile::tempdir().expect("directory");
    let (_disk, store) = open_without_boot_id(dir.path());
    put(&topic(&store, 1), "zero");
    let copy = lose_power(dir.path(), 0..0);
    let (_disk, store) = open_without_boot_id(copy.path());
    store.register_topics([TopicId(1), TopicId(7)]);
    assert_eq!(put(&topic(&store, 1), "after"), Offset(1 + UNSYNCED_MESSAGES_MAX));
    let gap = vec![Offset(1)..Offset(1 + UNSYNCED_MESSAGES_MAX)];
    assert_eq!(topic(&store, 1).gaps(), gap, "skipped offsets are recorded as a gap");
    let behind = topic(&store, 1).subscription(SubscriptionId(9), Offset(0));
    assert_eq!(behind.backlog(topic(&store, 1).bounds().next), 2, "`zero` and `after`");
    assert_eq!(put(&topic(&store, 1), "after"), Offset(2 + UNSYNCED_MESSAGES_MAX));
    assert_eq!(put(&topic(&store, 7), "all of it may be lost"), Offset(UNSYNCED_MESSAGES_MAX));
    assert_eq!(put(&topic(&store, 8), "a new topic"), Offset(0));
    store.close().expect("closes");
    drop(store);
    let (_disk, store) = open_without_boot_id(copy.path());
    store.register_topics([TopicId(1), TopicId(7), TopicId(8)]);
    assert_eq!(topic(&store, 1).gaps(), gap);
    store.run_maintenance().expect("writes a checkpoint");
    assert_eq!(put(&topic(&store, 1), "after a clean close"), Offset(3 + UNSYNCED_MESSAGES_MAX));
    assert_eq!(put(&topic(&store, 8), "after a clean close"), Offset(1));
    drop(store);
    let (_disk, store) = open_without_boot_id(copy.path());
    assert_eq!(topic(&store, 1).gaps()[..1], gap, "the checkpoint keeps the gap");
    drop(store);
    let killed = tempfile::tempdir().expect("directory");
    let store = open(killed.path());
    put(&topic(&store, 1), "zero");
    let copy = lose_power(killed.path(), 0..0);
    // With the same boot id only the process died, so the page cache has all writes.
    assert_eq!(put(&topic(&open(copy.path()), 1), "one"), Offset(1));
}

#[test]
fn a_power_loss_is_remembered_across_interrupted_starts_and_restarts() {
    let dir = tempfile::tempdir().expect("directory");
    let (_disk, store) = open_without_boot_id(dir.path());
    put(&topic(&store, 1), "zero");
    let copy = lose_power(dir.path(), 0..0);
    let reopen = || {
        let options = StoreOptions { awaits_topics: true, ..options(copy.path()) };
        Store::open_on(Arc::new(FailingDisk::default()), options, &mut |_| {}).expect("opens")
    };
    let stop = |store: Store| {
        drop(store.wal_reader());
        store.run_maintenance().expect("maintenance succeeds");
        store.close().expect("closes");
    };
    stop(reopen());

    let store = reopen();
    assert!(store.may_lack_tail(), "the interrupted start has sealed nothing");
    store.register_topics([TopicId(1), TopicId(7)]);
    stop(store);

    let store = reopen();
    assert!(!store.may_lack_tail(), "the complete start has sealed the journal");
    store.register_topics([TopicId(1), TopicId(7), TopicId(8)]);
    assert!(!store.has_topic(TopicId(7)));
    for (sync, first) in
        [(WalSyncMode::FsyncBatch, 0), (WalSyncMode::OsCacheFlush, UNSYNCED_MESSAGES_MAX)]
    {
        let elsewhere = tempfile::tempdir().expect("directory");
        let target = open(elsewhere.path());
        let state = topic(&store, 7).export_state(sync);
        topic(&target, 7).import_frames(&state.into()).expect("imports");
        assert_eq!(put(&topic(&target, 7), "after a move"), Offset(first));
    }
    assert_eq!(put(&topic(&store, 7), "all of it may be lost"), Offset(UNSYNCED_MESSAGES_MAX));
    assert_eq!(put(&topic(&store, 8), "a new topic"), Offset(0));
}

#[test]
fn unsynced_frames_are_rewritten_after_a_failed_sync() {
    let dir = tempfile::tempdir().expect("directory");
    let (disk, store) = open_without_boot_id(dir.path());
    let flushed = topic(&store, 1);
    let synced = topic(&store, 2);
    append(&synced, "durable", WalSyncMode::FsyncBatch).expect("appends");
    put(&flushed, "acknowledged and unsafe");
    record(&flushed, 3, ProgressStep::Moved { cursor: Offset(1) }).expect("records");
    disk.set(|condition| condition.fail_sync = true);
    append(&synced, "refused", WalSyncMode::FsyncBatch).expect_err("the disk fails");
    append(&synced, "refused", WalSyncMode::FsyncBatch).expect_err("no new file can be synced");
    assert_eq!(texts(&flushed), ["acknowledged and unsafe"], "reads still work");
    let meanwhile = lose_power(dir.path(), 0..0);
    disk.set(|condition| *condition = Condition::default());
    append(&synced, "after", WalSyncMode::FsyncBatch).expect("appends");
    // Simulate a power loss that drops everything after the first file's last successful sync.
    let first = journal_files(dir.path()).remove(0);
    let copy = lose_power(dir.path(), 0..0);
    let mut bytes = fs::read(&first).expect("reads");
    let end = 64 + FRAME_HEADER_LEN + 4 + "durable".len();
    bytes[end..].fill(0);
    fs::write(copy.path().join(first.file_name().expect("name")), bytes).expect("writes");
    for (dir, synced) in [(copy, &["durable", "after"][..]), (meanwhile, &["durable"])] {
        let (_disk, store) = open_without_boot_id(dir.path());
        assert_eq!(store.stats().topics_damaged, 0);
        assert_eq!(texts(&topic(&store, 1)), ["acknowledged and unsafe"]);
        assert_eq!(texts(&topic(&store, 2)), synced);
        let progress = topic(&store, 1).subscription(SubscriptionId(3), Offset(0));
        assert_eq!(progress.cursor(), Offset(1));
    }
}
