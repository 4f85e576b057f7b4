//! Tests that the store reports a disk failure for as long as it lasts.

use super::failing_disk::{Condition, FailingDisk};
use super::*;
use crate::compact::checkpoint::{Checkpoint, store_using_reserve};
use crate::format::directory::TopicDirectory;
use std::collections::BTreeMap;
use std::sync::Arc;

#[test]
fn a_disk_failure_is_reported_until_a_write_or_probe_succeeds() {
    let dir = tempfile::tempdir().expect("directory");
    let disk = FailingDisk::default();
    let store = Store::open_on(Arc::new(disk.clone()), options(dir.path()), &mut |_| {});
    let store = store.expect("opens");
    let log = topic(&store, 1);
    put(&log, "before");
    assert_eq!(store.disk_failure(), None);
    let faults: [fn(&mut Condition); 2] =
        [|condition| condition.fail_sync = true, |condition| condition.fail_write = true];
    for fault in faults {
        for by_probe in [true, false] {
            disk.set(fault);
            append(&log, "refused", WalSyncMode::FsyncBatch).expect_err("the disk fails");
            let why = store.disk_failure().expect("the failure is recorded").why;
            assert!(why.contains("journal") && why.contains("os error 28"), "{why}");
            assert!(store.disk_failure().is_some_and(|failure| failure.is_full));
            store.probe().expect_err("the disk fails");
            assert!(store.disk_failure().is_some(), "the probe fails as well");
            disk.set(|condition| *condition = Condition::default());
            assert!(store.disk_failure().is_some(), "no write or probe has succeeded yet");
            if by_probe {
                store.probe().expect("the disk works");
            } else {
                append(&log, "after", WalSyncMode::FsyncBatch).expect("stored");
            }
            assert_eq!(store.disk_failure(), None);
        }
    }
    store.close().expect("closes");
    assert!(store.disk_failure().is_some(), "a closed log reports a failure");
}

#[test]
fn a_sync_that_hangs_is_pending_until_it_ends() {
    let dir = tempfile::tempdir().expect("directory");
    let disk = FailingDisk::default();
    let store = Store::open_on(Arc::new(disk.clone()), options(dir.path()), &mut |_| {});
    let store = store.expect("opens");
    let log = topic(&store, 1);
    append(&log, "before", WalSyncMode::FsyncBatch).expect("stored");
    disk.set(|condition| condition.stall_sync = true);
    let stalled =
        start_append(&log, vec![bytes::Bytes::from_static(b"x")], WalSyncMode::FsyncBatch);
    disk.wait_for_stall();
    let pending = store.pending_io().writer;
    assert!(pending.is_some());
    disk.set(|condition| condition.stall_sync = false);
    wait(&stalled).expect("stored");
    append(&log, "after", WalSyncMode::FsyncBatch).expect("stored");
    assert_ne!(store.pending_io().writer, pending);
}

#[test]
fn a_sync_that_failed_once_is_remembered() {
    let dir = tempfile::tempdir().expect("directory");
    let disk = FailingDisk::default();
    let store = Store::open_on(Arc::new(disk.clone()), options(dir.path()), &mut |_| {});
    let store = store.expect("opens");
    let log = topic(&store, 1);
    append(&log, "before", WalSyncMode::FsyncBatch).expect("stored");
    assert_eq!(store.since_io_failure(), None);
    disk.set(|condition| condition.fail_sync = true);
    append(&log, "refused", WalSyncMode::FsyncBatch).expect_err("the disk fails");
    disk.set(|condition| condition.fail_sync = false);
    append(&log, "after", WalSyncMode::FsyncBatch).expect("stored");
    assert_eq!(store.disk_failure(), None);
    assert!(store.since_io_failure().is_some());
}

#[test]
fn a_checkpoint_without_a_reserve_reports_the_full_disk() {
    let dir = tempfile::tempdir().expect("directory");
    let disk = FailingDisk::default();
    disk.set(|condition| condition.fail_create = true);
    let checkpoint = Checkpoint {
        id: 1,
        incarnation: 1,
        journal_from: 1,
        journal_lsn: 1,
        files: BTreeMap::new(),
        topics: TopicDirectory::default(),
    };
    let error = store_using_reserve(&disk, dir.path(), &checkpoint).expect_err("the disk is full");
    assert!(crate::disk::is_full(&error), "{error}");
}
