//! Tests repairs that are interrupted by a full disk, a read error or a crash.

use super::failing_disk::{Condition, FailingDisk};
use super::history::copy_dir;
use super::*;
use crate::disk::{Disk, OsDisk};
use crate::doctor::{self, LostRange};
use std::sync::Arc;

/// Number of messages per topic.
const MESSAGES: u64 = 15;
const DAMAGED_OFFSET: u64 = 2;

fn text(id: u32, at: u64) -> String {
    format!("{id}: {at}: {}", "x".repeat(30_000))
}

fn small(dir: &Path, sealed_only: bool) -> StoreOptions {
    StoreOptions {
        file_bytes_max: 300_000,
        journal_files_keep: 0,
        spare_files_max: 0,
        cache_bytes_max: 0,
        large_frame_bytes_min: if sealed_only { 1000 } else { 1 << 20 },
        ..options(dir)
    }
}

/// Creates a log with topics 1 and 2 in segments, which are compacted unless `sealed_only` is set,
/// and damages one message of topic 1. Returns the directory and the damaged file.
fn damaged_log(sealed_only: bool) -> (tempfile::TempDir, PathBuf) {
    let dir = tempfile::tempdir().expect("directory");
    let store = Store::open(small(dir.path(), sealed_only), &mut |_| {}).expect("opens");
    for at in 0..MESSAGES {
        for id in [1, 2] {
            assert_eq!(put(&topic(&store, id), &text(id, at)), Offset(at));
        }
    }
    store.run_maintenance().expect("runs maintenance");
    store.run_maintenance().expect("runs maintenance");
    assert_eq!(store.stats().files_compacted > 0, !sealed_only);
    drop(store);
    let mark = format!("1: {DAMAGED_OFFSET}: ");
    for (path, mut bytes) in read_all_files(dir.path()) {
        if let Some(at) = bytes.windows(mark.len()).position(|window| window == mark.as_bytes()) {
            bytes[at + 1000] ^= 1;
            fs::write(&path, bytes).expect("writes");
            return (dir, path);
        }
    }
    panic!("no file contains the message to damage");
}

/// Returns the path and contents of every file under `dir`, except the lock file.
fn read_all_files(dir: &Path) -> Vec<(PathBuf, Vec<u8>)> {
    let mut all = Vec::new();
    for entry in fs::read_dir(dir).expect("lists") {
        let path = entry.expect("entry").path();
        if path.is_dir() {
            all.extend(read_all_files(&path));
        } else if !path.ends_with("LOCK") {
            all.push((path.clone(), fs::read(&path).expect("reads")));
        }
    }
    all.sort();
    all
}

fn read_all(log: &TopicLog) -> Result<Vec<u64>, ReadError> {
    let mut next = 0;
    let mut all = Vec::new();
    loop {
        let batch = read(log, next, ALL)?;
        if batch.records.is_empty() {
            return Ok(all);
        }
        next = batch.next.0;
        for (offset, bytes) in batch.records {
            assert_eq!(bytes, text(log.id().0, offset.0).as_bytes());
            all.push(offset.0);
        }
    }
}

/// Repairs `dir` on a healthy disk, and asserts that all intact messages are readable and that the
/// damaged file is quarantined.
fn check_repaired(dir: &Path, sealed_only: bool, damaged: &[u8], what: &str) {
    let disk: Arc<dyn Disk> = Arc::new(OsDisk);
    let repaired = doctor::repair(&disk, dir).expect("repairs");
    assert!(repaired.after.problems.is_empty(), "{what}: {:?}", repaired.after.problems);
    let store = Store::open(small(dir, sealed_only), &mut |_| {}).expect("opens");
    let one = read_all(&topic(&store, 1)).expect("reads");
    // Messages in the same frame as the damaged one are lost too.
    let lost: Vec<u64> = (0..MESSAGES).filter(|at| !one.contains(at)).collect();
    assert!(
        lost.contains(&DAMAGED_OFFSET) && lost.len() <= if sealed_only { 1 } else { 3 },
        "{what}: {lost:?}"
    );
    let two = read_all(&topic(&store, 2)).expect("reads");
    assert_eq!(two, (0..MESSAGES).collect::<Vec<_>>(), "{what}");
    store.run_maintenance().expect("runs maintenance");
    drop(store);
    let kept = read_all_files(&dir.join("quarantine"));
    assert!(kept.iter().any(|(_, bytes)| bytes == damaged), "{what}");
}

#[test]
fn a_crash_at_any_step_of_a_repair_loses_nothing_and_the_next_repair_completes() {
    for sealed_only in [false, true] {
        let (dir, victim) = damaged_log(sealed_only);
        let damaged = fs::read(&victim).expect("reads");
        let mut steps = 0;
        loop {
            let copy = tempfile::tempdir().expect("directory");
            copy_dir(dir.path(), copy.path());
            let disk = FailingDisk::default();
            disk.set(|condition| condition.changes_left = Some(steps));
            let disk: Arc<dyn Disk> = Arc::new(disk);
            if doctor::repair(&disk, copy.path()).is_ok() {
                break;
            }
            let what = format!("{sealed_only}, after {steps} changes");
            let started = tempfile::tempdir().expect("directory");
            copy_dir(copy.path(), started.path());
            check_repaired(copy.path(), sealed_only, &damaged, &what);
            // Also open the store before the second repair, which removes the leftover files.
            let store =
                Store::open(small(started.path(), sealed_only), &mut |_| {}).expect("opens");
            let _ = read_all(&topic(&store, 1));
            store.run_maintenance().expect("runs maintenance");
            drop(store);
            check_repaired(started.path(), sealed_only, &damaged, &format!("{what}, and a start"));
            steps += 1;
        }
        assert!(steps > 10, "{steps}");
    }
}

#[test]
fn a_repair_changes_nothing_on_a_full_or_unreadable_disk() {
    type Change = fn(&mut Condition, &Path);
    let table: [(&str, Change); 5] = [
        ("writes fail", |condition, _| condition.fail_write = true),
        ("file creation fails", |condition, _| condition.fail_create = true),
        ("syncs fail", |condition, _| condition.fail_sync = true),
        ("later syncs fail", |condition, _| condition.fail_syncs_from = Some(2)),
        ("reads fail", |condition, path| condition.fail_read = Some(path.to_path_buf())),
    ];
    for sealed_only in [false, true] {
        let (dir, victim) = damaged_log(sealed_only);
        let damaged = fs::read(&victim).expect("reads");
        let before = read_all_files(dir.path());
        for (what, change) in table {
            let failing = FailingDisk::default();
            failing.set(|condition| change(condition, &victim));
            let disk: Arc<dyn Disk> = Arc::new(failing.clone());
            let error = doctor::repair(&disk, dir.path()).map(|_| ()).expect_err(what);
            assert!(read_all_files(dir.path()) == before, "{sealed_only}, {what}: {error}");
            if what.contains("read") {
                let name = victim.file_name().expect("name").to_string_lossy();
                assert!(error.to_string().contains(&*name), "{error}");
                doctor::examine(&disk, dir.path()).map(|_| ()).expect_err(what);
            }
        }
        check_repaired(dir.path(), sealed_only, &damaged, "after the disk has recovered");
    }
}

#[test]
fn a_repair_can_be_repeated_after_a_sync_failure_at_any_step() {
    for sealed_only in [false, true] {
        let (dir, victim) = damaged_log(sealed_only);
        let damaged = fs::read(&victim).expect("reads");
        let mut first = 1;
        loop {
            let copy = tempfile::tempdir().expect("directory");
            copy_dir(dir.path(), copy.path());
            let disk = FailingDisk::default();
            disk.set(|condition| condition.fail_syncs_from = Some(first));
            let disk: Arc<dyn Disk> = Arc::new(disk);
            if doctor::repair(&disk, copy.path()).is_ok() {
                break;
            }
            check_repaired(
                copy.path(),
                sealed_only,
                &damaged,
                &format!("{sealed_only}, from sync {first} on"),
            );
            first += 1;
        }
        assert!(first > 3, "{first}");
    }
}

#[test]
fn repairing_a_sparse_segment_loses_only_the_damaged_message_and_keeps_progress() {
    let dir = tempfile::tempdir().expect("directory");
    let store = Store::open(small(dir.path(), false), &mut |_| {}).expect("opens");
    let log = topic(&store, 1);
    log.set_retention(danube_core::Retention {
        drop_finished: true,
        ..danube_core::Retention::FOREVER
    });
    log.set_subscriptions([(SubscriptionId(1), Offset(0))]);
    let messages = 2 * MESSAGES;
    for at in 0..messages {
        put(&log, &text(1, at));
    }
    // Leave every third message unacknowledged.
    for at in (0..messages).filter(|at| at % 3 != 0) {
        let step = ProgressStep::Finished { first: Offset(at), end: Offset(at + 1) };
        record(&log, 1, step).expect("records");
    }
    store.run_maintenance().expect("runs maintenance");
    store.run_maintenance().expect("runs maintenance");
    drop(store);
    let mut files = read_all_files(dir.path());
    files.retain(|(_, bytes)| bytes.windows(6).any(|window| window == b"1: 6: "));
    let (path, mut bytes) = files.remove(0);
    let at = bytes
        .windows(6)
        .position(|window| window == b"1: 6: ")
        .expect("the file contains the message");
    bytes[at + 1000] ^= 1;
    fs::write(path, bytes).expect("writes");
    let disk: Arc<dyn Disk> = Arc::new(OsDisk);
    let repaired = doctor::repair(&disk, dir.path()).expect("repairs");
    assert!(repaired.after.problems.is_empty(), "{:?}", repaired.after.problems);
    let lost = [LostRange { topic: TopicId(1), first: 6, end: 7 }];
    assert_eq!(repaired.before.problems[0].lost, lost);
    let store = Store::open(small(dir.path(), false), &mut |_| {}).expect("opens");
    let log = topic(&store, 1);
    let found = read_all(&log).expect("reads");
    assert!(found.starts_with(&[0, 3, 9]), "{found:?}");
    let progress = log.subscription(SubscriptionId(1), Offset(0));
    assert_eq!(progress.cursor(), Offset(0), "the cursor has not moved");
    for (from, next) in [(1, 3), (4, 9), (6, 9), (7, 9)] {
        let batch = read(&log, from, ReadLimit { records_max: 1, bytes_max: 1 }).expect("reads");
        assert_eq!(batch.start, Offset(next), "from {from}");
    }
}
