//! Tests journal file rotation under load: slow syncs, and creating the next file in advance.

use super::failing_disk::FailingDisk;
use super::history::copy_dir;
use super::*;
use crate::format::header::journal_new_path;
use std::sync::Arc;

/// Message size at which exactly two messages fit in a journal file.
const LARGE: usize = 30 << 10;

/// Opens a store with background threads, on a disk that reports a boot id.
fn open_busy(dir: &Path) -> (FailingDisk, Store) {
    let disk = FailingDisk::default();
    disk.set(|condition| condition.has_boot_id = true);
    let options = StoreOptions { background: true, ..options(dir) };
    (disk.clone(), Store::open_on(Arc::new(disk), options, &mut |_| {}).expect("opens"))
}

/// Appends one large message per number, filled with that number.
fn put_large(log: &TopicLog, numbers: std::ops::Range<u8>) {
    for number in numbers {
        let message = Bytes::from(vec![number; LARGE]);
        let appended = wait(&start_append(log, vec![message], WalSyncMode::OsCacheFlush));
        assert_eq!(appended.expect("appends").first, Offset(number.into()));
    }
}

fn numbers(log: &TopicLog) -> Vec<u8> {
    let mut numbers = Vec::new();
    while (numbers.len() as u64) < log.bounds().next.0 {
        for (_, message) in read(log, numbers.len() as u64, ALL).expect("reads").records {
            assert!(message.len() == LARGE && message.iter().all(|byte| *byte == message[0]));
            numbers.push(message[0]);
        }
    }
    numbers
}

/// Returns a copy of `dir` as a killed process would leave it.
fn killed(dir: &Path) -> tempfile::TempDir {
    let copy = tempfile::tempdir().expect("directory");
    copy_dir(dir, copy.path());
    copy
}

#[test]
fn a_slow_sync_extends_the_active_file_instead_of_blocking_appends() {
    let dir = tempfile::tempdir().expect("directory");
    let (disk, store) = open_busy(dir.path());
    let log = topic(&store, 1);
    put_large(&log, 0..2);
    disk.set(|condition| condition.stall_sync = true);
    // The second file takes four messages instead of two, because the first is not yet synced.
    put_large(&log, 2..6);
    let temporary = journal_new_path(dir.path());
    assert!(fs::metadata(&temporary).expect("exists").len() > 4 * LARGE as u64);
    let copy = killed(dir.path());
    let (_disk, after) = open_busy(copy.path());
    assert_eq!(numbers(&topic(&after, 1)), [0, 1, 2, 3, 4, 5], "after a kill");
    assert_eq!(numbers(&log), [0, 1, 2, 3, 4, 5]);
    disk.set(|condition| condition.stall_sync = false);
    put_large(&log, 6..12);
    store.close().expect("closes");
    assert!(!temporary.exists(), "every file has its final name");
    let (_disk, store) = open_busy(dir.path());
    assert_eq!(numbers(&topic(&store, 1)), (0..12).collect::<Vec<u8>>());
}

#[test]
fn the_next_file_is_created_in_advance_and_removed_if_unused() {
    let dir = tempfile::tempdir().expect("directory");
    let (disk, store) = open_busy(dir.path());
    let log = topic(&store, 1);
    put_large(&log, 0..2);
    let early = journal_new_path(dir.path());
    // Wait for the second creation: the first journal file had the same temporary name.
    disk.wait_for_creates(&early, 2);
    assert!(early.exists());
    let copy = killed(dir.path());
    let (_disk, after) = open_busy(copy.path());
    assert!(!journal_new_path(copy.path()).exists(), "recovery removes the unused file");
    assert_eq!(numbers(&topic(&after, 1)), [0, 1]);
    put_large(&log, 2..3);
    put_large(&log, 3..4);
    store.close().expect("closes");
    assert!(!early.exists(), "closing removes the unused file");
    let (_disk, store) = open_busy(dir.path());
    assert_eq!(numbers(&topic(&store, 1)), [0, 1, 2, 3]);
}

#[test]
fn the_next_file_is_created_on_rotation_if_creating_it_in_advance_fails() {
    let dir = tempfile::tempdir().expect("directory");
    let (disk, store) = open_busy(dir.path());
    let log = topic(&store, 1);
    put_large(&log, 0..1);
    disk.set(|condition| condition.fail_create = true);
    put_large(&log, 1..2);
    disk.wait_for_creates(&journal_new_path(dir.path()), 2);
    disk.set(|condition| condition.fail_create = false);
    put_large(&log, 2..6);
    assert_eq!(numbers(&log), [0, 1, 2, 3, 4, 5]);
}

#[test]
fn postponed_compaction_resumes_after_a_restart() {
    let dir = tempfile::tempdir().unwrap();
    let store = super::open(dir.path());
    store.postpone_compaction();
    for _ in 0..4 {
        put(&topic(&store, 1), "small");
        store.rotate_and_wait().unwrap();
    }
    store.run_maintenance().unwrap();
    assert_eq!((store.stats().files_sealed, store.stats().files_compacted), (4, 0));
    drop(store);

    let store = super::open(dir.path());
    store.run_maintenance().unwrap();
    assert_eq!(store.stats().files_compacted, 1);
}
