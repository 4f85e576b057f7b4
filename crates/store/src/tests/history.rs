//! Tests reading older messages across compaction, restarts, missing files and damage.

use super::*;
use crate::disk::{Disk, OsDisk};
use crate::{OpenError, doctor};
use danube_core::Retention;
use std::sync::Arc;

/// Returns options with small journal files that are sealed as soon as they are full.
fn small(dir: &Path) -> StoreOptions {
    StoreOptions { journal_files_keep: 0, cache_bytes_max: 20_000, ..options(dir) }
}

fn open_small(dir: &Path) -> Store {
    Store::open(small(dir), &mut |_| {}).expect("opens")
}

fn text(at: u64) -> String {
    format!("{at}: {}", "x".repeat(5_000))
}

/// Appends the messages in `range`. The next offset of `log` must be `range.start`.
fn fill(log: &TopicLog, range: std::ops::Range<u64>) {
    for at in range {
        assert_eq!(put(log, &text(at)), Offset(at));
    }
}

fn expected(range: std::ops::Range<u64>) -> Vec<String> {
    range.map(text).collect()
}

fn finished(first: u64, end: u64) -> ProgressStep {
    ProgressStep::Finished { first: Offset(first), end: Offset(end) }
}

#[test]
fn reads_are_contiguous_across_compacted_files_journal_and_cache() {
    let dir = tempfile::tempdir().expect("directory");
    let store = open_small(dir.path());
    let one = topic(&store, 1);
    let two = topic(&store, 2);
    for round in 0..4 {
        fill(&one, round * 20..round * 20 + 20);
        put(&two, &format!("two {round}"));
        store.run_maintenance().expect("runs maintenance");
        assert_eq!(texts(&one), expected(0..round * 20 + 20), "round {round}");
    }
    let stats = store.stats();
    assert!(stats.segments >= 2 && stats.files <= 2, "{stats:?}");
    assert_eq!(texts(&two), ["two 0", "two 1", "two 2", "two 3"]);
    let middle = read(&one, 33, ReadLimit { records_max: 2, bytes_max: usize::MAX });
    let middle = middle.expect("reads");
    assert_eq!((middle.start, middle.next), (Offset(33), Offset(35)));
    for _ in 0..2 {
        drop(open_small_after(dir.path(), &[1, 2], 80));
    }
    drop(store);
    let store = open_small_after(dir.path(), &[1, 2], 80);
    fill(&topic(&store, 1), 80..100);
    store.run_maintenance().expect("runs maintenance");
    assert_eq!(texts(&topic(&store, 1)), expected(0..100));
}

/// Asserts that a crash copy of `dir` has `count` messages in topic 1. Returns a store on `dir`, or
/// on the copy if `dir` is locked.
fn open_small_after(dir: &Path, topics: &[u32], count: u64) -> Store {
    let copy = tempfile::tempdir().expect("directory");
    copy_dir(dir, copy.path());
    let store = open_small(copy.path());
    store.retain(&|id| topics.contains(&id.0));
    assert_eq!(store.stats().topics_damaged, 0);
    assert_eq!(texts(&topic(&store, 1)), expected(0..count));
    drop(store);
    // The original directory must open too, unless its store is still running.
    match Store::open(small(dir), &mut |_| {}) {
        Ok(store) => store,
        Err(OpenError::Locked { .. }) => open_small(copy.path()),
        Err(error) => panic!("{error}"),
    }
}

/// Copies a directory that is in use, starting over if a file is renamed or deleted meanwhile.
pub(super) fn copy_dir(from: &Path, to: &Path) {
    while let Err(error) = try_copy_dir(from, to) {
        assert_eq!(error.kind(), std::io::ErrorKind::NotFound, "{error}");
        fs::remove_dir_all(to).expect("removes");
    }
}

fn try_copy_dir(from: &Path, to: &Path) -> std::io::Result<()> {
    fs::create_dir_all(to)?;
    for entry in fs::read_dir(from)? {
        let path = entry?.path();
        let target = to.join(path.file_name().expect("name"));
        if path.is_dir() {
            try_copy_dir(&path, &target)?;
        } else {
            fs::copy(&path, target)?;
        }
    }
    Ok(())
}

#[test]
fn a_drained_work_queue_is_never_written_twice() {
    let dir = tempfile::tempdir().expect("directory");
    let store = open_small(dir.path());
    let log = topic(&store, 1);
    log.set_retention(Retention { drop_finished: true, ..Retention::FOREVER });
    fill(&log, 0..40);
    store.run_maintenance().expect("runs maintenance");
    assert!(store.stats().segments > 0, "messages are kept until the subscriptions are set");
    log.set_subscriptions([(SubscriptionId(1), Offset(0)), (SubscriptionId(2), Offset(0))]);
    fill(&log, 40..80);
    record(&log, 1, finished(0, 80)).expect("records");
    store.run_maintenance().expect("runs maintenance");
    assert!(store.stats().segments > 0, "subscription 2 has acknowledged nothing");
    // Acknowledge everything except offset 17, which is in a segment by now.
    record(&log, 2, finished(0, 17)).expect("records");
    record(&log, 2, finished(18, 80)).expect("records");
    fill(&log, 80..100);
    store.run_maintenance().expect("runs maintenance");
    let left = read(&log, 0, ALL).expect("reads");
    assert_eq!((left.start, left.records[0].0), (Offset(17), Offset(17)), "the gap is explicit");
    assert_eq!(left.records[1].0, Offset(80), "acknowledged messages are dropped");
    fill(&log, 100..101);
    record(&log, 2, finished(17, 18)).expect("records");
    record(&log, 1, finished(80, 101)).expect("records");
    record(&log, 2, finished(80, 101)).expect("records");
    store.run_maintenance().expect("runs maintenance");
    assert_eq!(store.stats().segments, 0);
    assert_eq!(files(dir.path(), "compacted-").len(), 0);
    drop(store);
    let store = open_small(dir.path());
    let log = topic(&store, 1);
    assert_eq!(log.bounds().next, Offset(101), "offsets do not restart");
    assert_eq!(log.subscription(SubscriptionId(2), Offset(0)).cursor(), Offset(101));
}

#[test]
fn progress_outlives_the_journal_files_it_was_written_to() {
    let dir = tempfile::tempdir().expect("directory");
    let store = open_small(dir.path());
    let log = topic(&store, 1);
    for at in (0..400).filter(|at| *at != 7) {
        record(&log, 1, finished(at, at + 1)).expect("records");
    }
    let failed = ProgressStep::Failed {
        offset: Offset(7),
        attempt: 3,
        blocked: true,
        reason: "no".to_owned(),
    };
    record(&log, 1, failed).expect("records");
    record(&log, 2, ProgressStep::Moved { cursor: Offset(5) }).expect("records");
    fill(&topic(&store, 2), 0..30);
    store.run_maintenance().expect("runs maintenance");
    let before = log.subscriptions();
    assert!(!journal_files(dir.path()).iter().any(|path| path.ends_with(format!("{:020}.log", 0))));
    drop(store);
    let store = open_small(dir.path());
    let log = topic(&store, 1);
    assert_eq!(log.subscriptions(), before);
    let progress = log.subscription(SubscriptionId(1), Offset(0));
    assert_eq!(progress.backlog(Offset(400)), 1, "one hole, one message");
    assert_eq!(progress.attempts(Offset(7)).map(|a| (a.count, a.blocked)), Some((3, true)));
}

#[test]
fn one_checkpoint_copy_is_enough_and_losing_both_fails_the_open() {
    let dir = tempfile::tempdir().expect("directory");
    let store = open_small(dir.path());
    fill(&topic(&store, 1), 0..40);
    store.run_maintenance().expect("runs maintenance");
    assert!(store.stats().checkpoint > 0);
    fill(&topic(&store, 1), 40..50);
    drop(store);
    let corruptions: [fn(&Path); 3] = [
        |path| fs::remove_file(path).expect("removes"),
        |path| fs::write(path, vec![0; 500]).expect("writes"),
        |path| {
            let mut bytes = fs::read(path).expect("reads");
            let at = bytes.len() / 2;
            bytes[at] ^= 4;
            fs::write(path, bytes).expect("writes");
        },
    ];
    for corrupt in corruptions {
        for corrupted in [&[1][..], &[2], &[1, 2]] {
            let copy = tempfile::tempdir().expect("directory");
            copy_dir(dir.path(), copy.path());
            for number in corrupted {
                corrupt(&copy.path().join(format!("checkpoint.{number}")));
            }
            match Store::open(small(copy.path()), &mut |_| {}) {
                Ok(store) => {
                    assert_eq!(corrupted.len(), 1);
                    assert_eq!(texts(&topic(&store, 1)), expected(0..50));
                }
                Err(error) => {
                    assert_eq!(corrupted.len(), 2, "{error}");
                    assert!(error.to_string().contains("checkpoint."), "{error}");
                    assert!(matches!(error, OpenError::Checkpoint { .. }), "{error}");
                }
            }
        }
    }
}

#[test]
fn a_damaged_compacted_file_stops_one_topic_and_a_missing_one_stops_all_its_topics() {
    let dir = tempfile::tempdir().expect("directory");
    let store = open_small(dir.path());
    put(&topic(&store, 2), "other");
    fill(&topic(&store, 1), 0..40);
    store.run_maintenance().expect("runs maintenance");
    drop(store);
    let compacted = |dir: &Path| files(dir, "compacted-").remove(0);
    let len = fs::metadata(compacted(dir.path())).expect("file").len();
    let mut stopped = 0;
    for at in (0..len).step_by(997).chain(len - 64..len).chain([u64::MAX]) {
        let copy = tempfile::tempdir().expect("directory");
        copy_dir(dir.path(), copy.path());
        let victim = compacted(copy.path());
        if at == u64::MAX {
            fs::remove_file(&victim).expect("removes");
        } else {
            let mut bytes = fs::read(&victim).expect("reads");
            bytes[at as usize] ^= 0x10;
            fs::write(&victim, bytes).expect("writes");
        }
        let store = open_small(copy.path());
        let log = topic(&store, 1);
        let mut next = 0;
        let mut seen = Vec::new();
        let error = loop {
            match read(&log, next, ReadLimit { records_max: 3, bytes_max: usize::MAX }) {
                Ok(batch) if batch.records.is_empty() => break None,
                Ok(batch) => {
                    next = batch.next.0;
                    seen.extend(batch.records.into_iter().map(|(_, record)| record));
                }
                Err(error) => break Some(error.to_string()),
            }
        };
        let seen: Vec<String> =
            seen.iter().map(|record| String::from_utf8_lossy(record).into_owned()).collect();
        assert_eq!(seen, expected(0..seen.len() as u64), "byte {at}: no wrong byte");
        let name = victim.file_name().expect("name").to_string_lossy().into_owned();
        let other = read(&topic(&store, 2), 0, ALL);
        match error {
            Some(message) => {
                assert!(message.contains(&name), "byte {at}: {message}");
                assert_eq!(other.is_ok(), at != u64::MAX, "byte {at}");
                stopped += 1;
            }
            None => assert_eq!(seen.len(), 40, "byte {at}"),
        }
    }
    assert!(stopped > 100, "{stopped}");
}

#[test]
fn recycled_journal_files_never_expose_their_old_contents() {
    let dir = tempfile::tempdir().expect("directory");
    let options =
        |dir: &Path| StoreOptions { spare_files_max: 2, journal_files_max: 0, ..small(dir) };
    let store = Store::open(options(dir.path()), &mut |_| {}).expect("opens");
    let log = topic(&store, 1);
    fill(&log, 0..60);
    store.run_maintenance().expect("runs maintenance");
    let spares = || {
        let all =
            fs::read_dir(dir.path()).expect("lists").map(|entry| entry.expect("entry").path());
        all.filter(|path| path.extension().is_some_and(|end| end == "spare")).count()
    };
    assert_eq!(spares(), 2);
    for at in 60..100 {
        fill(&log, at..at + 1);
        if at % 5 == 0 {
            let copy = tempfile::tempdir().expect("directory");
            copy_dir(dir.path(), copy.path());
            let disk: Arc<dyn Disk> = Arc::new(OsDisk);
            let report = doctor::examine(&disk, copy.path()).expect("examines");
            assert!(report.problems.is_empty(), "{:?}", report.problems);
            let store = Store::open(options(copy.path()), &mut |_| {}).expect("opens");
            assert_eq!(store.stats().topics_damaged, 0);
            assert_eq!(texts(&topic(&store, 1)), expected(0..at + 1), "killed after {at}");
        }
    }
    assert_eq!(spares(), 0, "both are in use again");
    store.run_maintenance().expect("runs maintenance");
    assert_eq!(spares(), 2);
    assert_eq!(texts(&log), expected(0..100));
}

#[test]
fn maintenance_runs_in_the_background() {
    let dir = tempfile::tempdir().expect("directory");
    let options = StoreOptions { background: true, sync_interval_ms: 1, ..small(dir.path()) };
    let store = Store::open(options, &mut |_| {}).expect("opens");
    let log = topic(&store, 1);
    let mut count = 0;
    // Keep reading while maintenance seals and compacts the files.
    while store.stats().segments == 0 || store.stats().checkpoint == 0 {
        fill(&log, count..count + 20);
        count += 20;
        assert_eq!(texts(&log), expected(0..count));
    }
    store.close().expect("closes");
    drop(store);
    assert_eq!(texts(&topic(&open_small(dir.path()), 1)), expected(0..count));
}
