//! Repairs that something comes between: a full disk, one that refuses to read, a crash.

use super::failing_disk::{Condition, FailingDisk};
use super::history::copy_dir;
use super::*;
use crate::disk::{Disk, OsDisk};
use crate::doctor::{self, LostRange};
use std::sync::Arc;

/// Messages of each topic, and the one that is damaged.
const MESSAGES: u64 = 15;
const HIT: u64 = 2;

fn text(id: u32, at: u64) -> String {
    format!("{id}: {at}: {}", "x".repeat(30_000))
}

fn small(dir: &Path, stays: bool) -> StoreOptions {
    StoreOptions {
        file_bytes_max: 300_000,
        journal_files_keep: 0,
        spare_files_max: 0,
        cache_bytes_max: 0,
        large_frame_bytes_min: if stays { 1000 } else { 1 << 20 },
        ..options(dir)
    }
}

/// Topics 1 and 2 in sealed files, compacted unless they are to stay; the damaged message is one of
/// topic 1. Returns the file that it is in, too.
fn patient(stays: bool) -> (tempfile::TempDir, PathBuf) {
    let dir = tempfile::tempdir().expect("directory");
    let store = Store::open(small(dir.path(), stays), &mut |_| {}).expect("opens");
    for at in 0..MESSAGES {
        for id in [1, 2] {
            assert_eq!(put(&topic(&store, id), &text(id, at)), Offset(at));
        }
    }
    store.run_maintenance().expect("tends");
    store.run_maintenance().expect("tends");
    assert_eq!(store.stats().files_compacted > 0, !stays);
    drop(store);
    let mark = format!("1: {HIT}: ");
    for (path, mut bytes) in everything(dir.path()) {
        if let Some(at) = bytes.windows(mark.len()).position(|it| it == mark.as_bytes()) {
            bytes[at + 1000] ^= 1;
            fs::write(&path, bytes).expect("writes");
            return (dir, path);
        }
    }
    panic!("it is in no file");
}

/// All files with their bytes.
fn everything(dir: &Path) -> Vec<(PathBuf, Vec<u8>)> {
    let mut all = Vec::new();
    for entry in fs::read_dir(dir).expect("lists") {
        let path = entry.expect("entry").path();
        if path.is_dir() {
            all.extend(everything(&path));
        } else if !path.ends_with("LOCK") {
            all.push((path.clone(), fs::read(&path).expect("reads")));
        }
    }
    all.sort();
    all
}

fn read_all(log: &TopicLog) -> Result<Vec<u64>, ReadError> {
    let (mut next, mut all) = (0, Vec::new());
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

/// What a repair on a disk that is well comes to: all that holds, and the damaged bytes kept.
fn check_repaired(dir: &Path, stays: bool, damaged: &[u8], what: &str) {
    let disk: Arc<dyn Disk> = Arc::new(OsDisk);
    let repaired = doctor::repair(&disk, dir).expect("repairs");
    assert!(repaired.after.problems.is_empty(), "{what}: {:?}", repaired.after.problems);
    let store = Store::open(small(dir, stays), &mut |_| {}).expect("opens");
    let one = read_all(&topic(&store, 1)).expect("reads");
    // Those in the same frame are lost with it.
    let lost: Vec<u64> = (0..MESSAGES).filter(|at| !one.contains(at)).collect();
    assert!(lost.contains(&HIT) && lost.len() <= if stays { 1 } else { 3 }, "{what}: {lost:?}");
    let two = read_all(&topic(&store, 2)).expect("reads");
    assert_eq!(two, (0..MESSAGES).collect::<Vec<_>>(), "{what}");
    store.run_maintenance().expect("tends");
    drop(store);
    let kept = everything(&dir.join("quarantine"));
    assert!(kept.iter().any(|(_, bytes)| bytes == damaged), "{what}");
}

#[test]
fn a_crash_anywhere_in_a_repair_loses_nothing_and_the_next_one_goes_on() {
    for stays in [false, true] {
        let (dir, victim) = patient(stays);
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
            let what = format!("{stays}, after {steps} changes");
            let started = tempfile::tempdir().expect("directory");
            copy_dir(copy.path(), started.path());
            check_repaired(copy.path(), stays, &damaged, &what);
            // A start comes first, and removes what is left over.
            let store = Store::open(small(started.path(), stays), &mut |_| {}).expect("opens");
            let _ = read_all(&topic(&store, 1));
            store.run_maintenance().expect("tends");
            drop(store);
            check_repaired(started.path(), stays, &damaged, &format!("{what}, and a start"));
            steps += 1;
        }
        assert!(steps > 10, "{steps}");
    }
}

#[test]
fn a_disk_that_is_full_or_refuses_to_read_changes_nothing() {
    type Change = fn(&mut Condition, &Path);
    let table: [(&str, Change); 5] = [
        ("no room for bytes", |it, _| it.fail_write = true),
        ("no room for a file", |it, _| it.fail_create = true),
        ("no sync", |it, _| it.fail_sync = true),
        ("not the first time, but then", |it, _| it.fail_syncs_from = Some(2)),
        ("a read that fails is no damage", |it, path| it.fail_read = Some(path.to_path_buf())),
    ];
    for stays in [false, true] {
        let (dir, victim) = patient(stays);
        let damaged = fs::read(&victim).expect("reads");
        let before = everything(dir.path());
        for (what, change) in table {
            let failing = FailingDisk::default();
            failing.set(|condition| change(condition, &victim));
            let disk: Arc<dyn Disk> = Arc::new(failing.clone());
            let error = doctor::repair(&disk, dir.path()).map(|_| ()).expect_err(what);
            assert!(everything(dir.path()) == before, "{stays}, {what}: {error}");
            if what.contains("read") {
                let name = victim.file_name().expect("name").to_string_lossy();
                assert!(error.to_string().contains(&*name), "{error}");
                doctor::examine(&disk, dir.path()).map(|_| ()).expect_err(what);
            }
        }
        check_repaired(dir.path(), stays, &damaged, "on a disk that is well again");
    }
}

#[test]
fn what_a_checkpoint_has_by_now_stays_when_the_disk_refuses_the_rest() {
    for stays in [false, true] {
        let (dir, victim) = patient(stays);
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
            check_repaired(copy.path(), stays, &damaged, &format!("{stays}, from sync {first} on"));
            first += 1;
        }
        assert!(first > 3, "{first}");
    }
}

#[test]
fn a_file_with_gaps_loses_no_more_than_was_hit_and_progress_stays() {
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
    // Every third message is still to be finished.
    for at in (0..messages).filter(|at| at % 3 != 0) {
        let step = ProgressStep::Finished { first: Offset(at), end: Offset(at + 1) };
        record(&log, 1, step).expect("records");
    }
    store.run_maintenance().expect("tends");
    store.run_maintenance().expect("tends");
    drop(store);
    let mut files = everything(dir.path());
    files.retain(|(_, bytes)| bytes.windows(6).any(|it| it == b"1: 6: "));
    let (path, mut bytes) = files.remove(0);
    let at = bytes.windows(6).position(|it| it == b"1: 6: ").expect("it is there");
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
    assert_eq!(progress.cursor(), Offset(0), "nothing that was not finished counts as finished");
    for (from, next) in [(1, 3), (4, 9), (6, 9), (7, 9)] {
        let batch = read(&log, from, ReadLimit { records_max: 1, bytes_max: 1 }).expect("reads");
        assert_eq!(batch.start, Offset(next), "from {from}");
    }
}
