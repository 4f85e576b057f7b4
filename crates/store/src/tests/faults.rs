//! Tests disk errors: no acknowledged message is lost, no rejected message appears, and appends
//! resume without a restart once the error clears.

use super::failing_disk::{Condition, FailingDisk};
use super::*;
use std::sync::Arc;

fn open_failing(dir: &Path) -> (FailingDisk, Store) {
    let disk = FailingDisk::default();
    let opened = Store::open_on(Arc::new(disk.clone()), options(dir), &mut |_| {});
    (disk, opened.expect("opens"))
}

/// Appends before, during and after `fault`, and asserts that the reopened log holds exactly the
/// acknowledged messages. `refused` is whether appends must fail during the fault.
fn assert_survives(fault: fn(&mut Condition), mode: WalSyncMode, refused: bool) {
    let dir = tempfile::tempdir().expect("directory");
    let (disk, store) = open_failing(dir.path());
    let one = topic(&store, 1);
    let two = topic(&store, 2);
    put(&one, "before");
    put(&two, "before");
    disk.set(fault);
    for text in ["during", "during again"] {
        let outcome = append(&one, text, mode);
        if refused {
            let error = outcome.expect_err("the disk fails");
            let message = error.to_string();
            assert!(message.contains("journal-") && message.contains("os error 28"), "{message}");
            assert_eq!(error.kind(), danube_core::FaultKind::Retry);
        } else {
            outcome.expect("succeeds despite the fault");
        }
    }
    disk.set(|condition| *condition = Condition::default());
    let expected = if refused { 1 } else { 3 };
    let after = append(&one, "after", mode).expect("succeeds without a restart");
    assert_eq!(after.first, Offset(expected), "refused appends consume no offset");
    put(&two, "after");
    let ones = texts(&one);
    let twos = texts(&two);
    assert_eq!(twos, ["before", "after"]);
    drop(store);
    let store = open(dir.path());
    assert_eq!(texts(&topic(&store, 1)), ones);
    assert_eq!(texts(&topic(&store, 2)), twos);
    assert_eq!(store.stats().topics_damaged, 0);
}

#[test]
fn a_failed_write_is_rolled_back() {
    let fault = |condition: &mut Condition| condition.fail_write = true;
    assert_survives(fault, WalSyncMode::OsCacheFlush, true);
    assert_survives(fault, WalSyncMode::FsyncBatch, true);
}

#[test]
fn a_failed_write_rotates_the_file_if_truncation_fails() {
    assert_survives(
        |condition| (condition.fail_write, condition.fail_set_len) = (true, true),
        WalSyncMode::OsCacheFlush,
        true,
    );
}

#[test]
fn a_failed_sync_is_rolled_back_even_if_truncation_fails() {
    assert_survives(|condition| condition.fail_sync = true, WalSyncMode::FsyncBatch, true);
    assert_survives(
        |condition| (condition.fail_sync, condition.fail_set_len) = (true, true),
        WalSyncMode::FsyncBatch,
        true,
    );
}

#[test]
fn a_failed_file_creation_is_retried() {
    assert_survives(
        |condition| (condition.fail_sync, condition.fail_create) = (true, true),
        WalSyncMode::FsyncBatch,
        true,
    );
}

#[test]
fn appends_work_without_preallocation() {
    assert_survives(|condition| condition.fail_preallocate = true, WalSyncMode::FsyncBatch, false);
    let dir = tempfile::tempdir().expect("directory");
    let (disk, store) = open_failing(dir.path());
    disk.set(|condition| condition.fail_preallocate = true);
    put(&topic(&store, 1), "x");
    let len = fs::metadata(&journal_files(dir.path())[0]).expect("file").len();
    assert!(len < 200, "{len} bytes");
}

#[test]
fn a_failed_sync_fails_only_the_appends_that_need_it() {
    let dir = tempfile::tempdir().expect("directory");
    let (disk, store) = open_failing(dir.path());
    let flushed = topic(&store, 1);
    let synced = topic(&store, 2);
    put(&topic(&store, 3), "makes the file");
    // Stall a sync so that the next two appends are committed as one group.
    disk.set(|condition| condition.stall_sync = true);
    let record = |text: &'static str| vec![Bytes::from_static(text.as_bytes())];
    let stalled = start_append(&topic(&store, 3), record("x"), WalSyncMode::FsyncBatch);
    disk.wait_for_stall();
    let refused = start_append(&synced, record("refused"), WalSyncMode::FsyncBatch);
    let kept = start_append(&flushed, record("kept"), WalSyncMode::OsCacheFlush);
    disk.set(|condition| {
        condition.stall_sync = false;
        condition.fail_set_len = true;
        condition.fail_syncs_from = Some(condition.syncs + 1);
    });
    wait(&stalled).expect("its own sync succeeds");
    wait(&refused).expect_err("the next one fails");
    wait(&kept).expect("needs no sync");
    assert_eq!(texts(&flushed), ["kept"]);
    disk.set(|condition| *condition = Condition::default());
    append(&synced, "after", WalSyncMode::FsyncBatch).expect("appends");
    assert_eq!(texts(&synced), ["after"]);
    drop(store);
    let store = open(dir.path());
    assert_eq!(texts(&topic(&store, 1)), ["kept"]);
    assert_eq!(texts(&topic(&store, 2)), ["after"]);
}

#[test]
fn offsets_of_lost_async_appends_are_never_reused() {
    let dir = tempfile::tempdir().expect("directory");
    let (disk, store) = open_failing(dir.path());
    let log = topic(&store, 1);
    put(&log, "zero");
    disk.set(|condition| condition.fail_write = true);
    let lost = append(&log, "lost", WalSyncMode::Async).expect("is acknowledged before the write");
    assert_eq!(lost.first, Offset(1));
    append(&log, "refused", WalSyncMode::OsCacheFlush).expect_err("the disk fails");
    disk.set(|condition| condition.fail_write = false);
    assert_eq!(put(&log, "two"), Offset(2));
    let offsets = |log: &TopicLog| -> Vec<u64> {
        let all = read(log, 0, ALL).expect("reads").records;
        all.iter().map(|(offset, _)| offset.0).collect()
    };
    assert_eq!(offsets(&log), [0, 2]);
    drop(store);
    let store = open(dir.path());
    assert_eq!(offsets(&topic(&store, 1)), [0, 2], "the gap is not treated as damage");
    assert_eq!(read(&topic(&store, 1), 1, ALL).expect("reads").records[0].0, Offset(2));
}

#[test]
fn a_failed_append_stays_invisible_after_the_topic_written_next_is_deleted() {
    let dir = tempfile::tempdir().expect("directory");
    let (disk, store) = open_failing(dir.path());
    let kept = topic(&store, 1);
    let deleted = topic(&store, 2);
    put(&kept, "kept");
    disk.set(|condition| (condition.fail_sync, condition.fail_set_len) = (true, true));
    append(&kept, "refused", WalSyncMode::FsyncBatch).expect_err("the disk fails");
    disk.set(|condition| *condition = Condition::default());
    let text = "x".repeat(40 << 10);
    for _ in 0..5 {
        put(&deleted, &text);
    }
    store.delete_topic(TopicId(2));
    put(&kept, "after");
    assert_eq!(texts(&kept), ["kept", "after"]);
    drop(store);
    for _ in 0..2 {
        let store = open(dir.path());
        store.retain(&|id| id == TopicId(1));
        assert_eq!(texts(&topic(&store, 1)), ["kept", "after"]);
    }
}
