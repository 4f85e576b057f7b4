//! Tests the migration of a format 3 log under crashes at every step, disk errors and damage.
//!
//! `crates/danube/tests/stored_data` compares the migrated messages with the old release's output.
#![cfg(test)]

use crate::settings;
use crate::sim::disk::SimDisk;
use crate::sim::faults::{Crash, Fault, Plan};
use bytes::Bytes;
use danube_core::delivery::Progress;
use danube_core::{Epoch, Incarnation, Offset, ProducerId, SubscriptionId, TopicId};
use danube_store::disk::{Disk, OsDisk};
use danube_store::started::{self, StartMarker};
use danube_store::{OpenError, ReadLimit, Store, StoreOptions, doctor, migrate};
use flate2::read::GzDecoder;
use std::collections::BTreeMap;
use std::io::IoSlice;
use std::path::{Path, PathBuf};
use std::sync::{Arc, LazyLock, mpsc};

const DIR: &str = "/log";
/// An upper bound on the topic ids in the recorded log.
const TOPICS: u32 = 16;

type Files = BTreeMap<PathBuf, Vec<u8>>;

/// The recorded log, by path below [`DIR`].
static OLD_LOG: LazyLock<Files> = LazyLock::new(|| {
    let unpacked = tempfile::tempdir().unwrap();
    let archive =
        concat!(env!("CARGO_MANIFEST_DIR"), "/../../compat/data/7d52b48/standalone.tar.gz");
    let file = std::fs::File::open(archive).unwrap();
    tar::Archive::new(GzDecoder::new(file)).unpack(unpacked.path()).unwrap();
    let wal = unpacked.path().join("data/wal");
    let paths = [OsDisk.list(&wal).unwrap(), OsDisk.list(&wal.join("segments")).unwrap()].concat();
    let is_data = |path: &&PathBuf| path.is_file() && !has_extension(path, "reserve");
    let file = |path: &PathBuf| {
        (Path::new(DIR).join(path.strip_prefix(&wal).unwrap()), std::fs::read(path).unwrap())
    };
    paths.iter().filter(is_data).map(file).collect()
});

/// The contents of the recorded log after an undisturbed migration.
static EXPECTED: LazyLock<Vec<TopicContents>> = LazyLock::new(|| {
    let disk = disk_with(&OLD_LOG, 0);
    assert!(run(&disk).unwrap());
    contents(&disk)
});

#[derive(Debug, PartialEq)]
struct TopicContents {
    messages: Vec<(Offset, Bytes)>,
    next: Offset,
    subscriptions: BTreeMap<SubscriptionId, Progress>,
    last_sequences: Vec<(ProducerId, u64)>,
}

fn has_extension(path: &Path, extension: &str) -> bool {
    path.extension().is_some_and(|end| end == extension)
}

fn disk_with(files: &Files, seed: u64) -> SimDisk {
    let disk = SimDisk::new(seed, false);
    disk.begin(Plan::default());
    let dirs = [PathBuf::from(DIR), Path::new(DIR).join("segments")];
    dirs.iter().for_each(|dir| disk.make_dir(dir).unwrap());
    for (path, bytes) in files {
        let file = disk.create(path).unwrap();
        file.write_at(0, &mut [IoSlice::new(bytes)]).unwrap();
        file.sync_data().unwrap();
    }
    dirs.iter().for_each(|dir| disk.sync_dir(dir).unwrap());
    disk.sync_dir(Path::new("/")).unwrap();
    disk.begin(Plan::default());
    disk
}

fn files_of(disk: &SimDisk) -> Files {
    let read = |path: PathBuf| {
        let file = disk.open(&path).unwrap();
        (path, file.read_new(0, file.len().unwrap() as usize).unwrap())
    };
    disk.names().into_iter().map(read).collect()
}

fn run(disk: &SimDisk) -> Result<bool, OpenError> {
    migrate(disk, Path::new(DIR), &mut |_| {})
}

fn open(disk: &SimDisk) -> Result<Store, OpenError> {
    let options = StoreOptions { background: false, ..StoreOptions::new(DIR, Incarnation(100)) };
    Store::open_on(Arc::new(disk.clone()), options, &mut |_| {})
}

fn contents(disk: &SimDisk) -> Vec<TopicContents> {
    let store = open(disk).unwrap();
    let topic = |id| {
        let log = store.topic(TopicId(id), Epoch(1));
        assert_eq!(log.damage(), None);
        let mut messages = Vec::new();
        let mut from = Offset(0);
        while from < log.bounds().next {
            let (tx, rx) = mpsc::sync_channel(1);
            let limit = ReadLimit { records_max: usize::MAX, bytes_max: usize::MAX };
            log.read(from, limit, move |batch| tx.send(batch).unwrap());
            let batch = rx.recv().unwrap().unwrap();
            from = batch.next;
            messages.extend(batch.records);
        }
        let sequences = log.sequences();
        let last_sequences = sequences.export().map(|(id, _, last, _)| (id, last)).collect();
        let next = log.bounds().next;
        let subscriptions = log.subscriptions();
        TopicContents { messages, next, subscriptions, last_sequences }
    };
    (0..TOPICS).map(topic).collect()
}

/// Asserts that the old release either finds its log unchanged, or refuses the directory.
#[track_caller]
fn assert_old_release_is_safe(disk: &SimDisk) {
    let files = files_of(disk);
    let version = files[&Path::new(DIR).join("checkpoint.1")][12];
    let is_unchanged = OLD_LOG.iter().all(|(path, bytes)| files.get(path) == Some(bytes));
    assert!(is_unchanged || version == 4);
}

#[track_caller]
fn assert_completes(disk: &SimDisk, case: &str) {
    disk.begin(Plan::default());
    assert_old_release_is_safe(disk);
    run(disk).unwrap_or_else(|error| panic!("{case}: {error}"));
    let leftovers: Vec<_> =
        disk.names().into_iter().filter(|path| path.parent() != Some(Path::new(DIR))).collect();
    assert_eq!(leftovers, Vec::<PathBuf>::new(), "{case}");
    assert!(contents(disk) == *EXPECTED, "{case}");
}

/// Returns the number of changes that an undisturbed migration makes to the disk.
fn operations() -> u64 {
    let disk = disk_with(&OLD_LOG, 0);
    let before = disk.trace().operations;
    run(&disk).unwrap();
    disk.trace().operations - before
}

/// Returns the index of each of those changes, or of `DANUBE_TEST_HISTORIES` evenly spaced ones.
fn operations_to_interrupt() -> impl Iterator<Item = u64> {
    let total = operations();
    let count = settings::histories(total).min(total);
    (0..count).map(move |index| index * total / count)
}

fn first_with(extension: &str) -> PathBuf {
    OLD_LOG.keys().find(|path| has_extension(path, extension)).unwrap().clone()
}

#[test]
fn messages_progress_and_producers_come_from_journals_segments_and_checkpoints() {
    for extension in ["log", "seg", "frames", "1"] {
        first_with(extension);
    }
    let counts = EXPECTED.iter().map(|topic| topic.messages.len());
    let mut counts: Vec<usize> = counts.filter(|count| *count > 0).collect();
    counts.sort_unstable();
    // One dead letter, the two partitions of six events, three jobs, the blobs and the ledger.
    assert_eq!(counts, [1, 3, 3, 3, 16, 26]);
    let ledger = EXPECTED.iter().find(|topic| topic.messages.len() == 26).unwrap();
    assert_eq!(ledger.subscriptions[&SubscriptionId(1)].cursor(), Offset(5));
    let last_sequences: Vec<u64> = ledger.last_sequences.iter().map(|(_, last)| *last).collect();
    assert_eq!(last_sequences, [25, 1], "of the producers `clerk` and `teller`");
}

#[test]
fn a_crash_at_any_step_loses_nothing() {
    for at in operations_to_interrupt() {
        for (seed, crash) in [(0, Crash::Kill), (1, Crash::Power), (2, Crash::Power)] {
            let disk = disk_with(&OLD_LOG, 3 * at + seed);
            // The attempt that resumes crashes as well.
            for at in [at, at / 2] {
                disk.begin(Plan { crash: Some((at, crash)), ..Plan::default() });
                let _ = run(&disk);
                disk.apply_crash(crash);
            }
            assert_completes(&disk, &format!("{crash:?} at operation {at}, seed {seed}"));
        }
    }
}

#[test]
fn a_disk_error_at_any_step_loses_nothing() {
    for at in operations_to_interrupt() {
        let disk = disk_with(&OLD_LOG, at);
        let faults = [Fault::Write, Fault::Sync, Fault::SyncDir, Fault::Denied];
        disk.begin(Plan {
            faults: faults.map(|fault| (at..at + 1, fault)).into(),
            ..Plan::default()
        });
        let _ = run(&disk);
        disk.apply_crash(Crash::Power);
        assert_completes(&disk, &format!("an error at operation {at}"));
    }
}

#[test]
fn a_resumed_migration_keeps_the_files_that_it_has_verified() {
    let disk = disk_with(&OLD_LOG, 0);
    let mut reports = 0;
    let interrupted = migrate(&disk, Path::new(DIR), &mut |_| {
        reports += 1;
        // The second report follows the first compacted file.
        if reports == 2 {
            disk.end();
        }
    });
    assert!(interrupted.is_err());
    disk.apply_crash(Crash::Kill);
    disk.begin(Plan::default());
    // The segments are not read again, so the result is complete without them.
    for path in OLD_LOG.keys().filter(|path| has_extension(path, "seg")) {
        disk.remove(path).unwrap();
    }
    assert!(run(&disk).unwrap());
    assert!(contents(&disk) == *EXPECTED);
}

#[test]
fn a_full_disk_leaves_the_old_log_and_nothing_else() {
    let disk = disk_with(&OLD_LOG, 0);
    disk.begin(Plan { faults: vec![(0..u64::MAX, Fault::Full(200_000))], ..Plan::default() });
    let error = run(&disk).unwrap_err().to_string();
    assert!(error.contains("the disk is full") && error.contains("about 1 MiB"), "{error}");
    assert!(files_of(&disk) == *OLD_LOG);
}

#[test]
fn a_damaged_segment_is_refused_until_a_repair_keeps_what_is_readable() {
    for extension in ["seg", "frames"] {
        for is_missing in [false, true] {
            let mut files = OLD_LOG.clone();
            let has_messages = |path: &&PathBuf| {
                has_extension(path, extension) && (extension == "frames" || files[*path][12] == 1)
            };
            let path = files
                .keys()
                .filter(has_messages)
                .min_by_key(|path| !contains(&files[*path], b"entry 0"))
                .unwrap()
                .clone();
            if is_missing {
                files.remove(&path);
            } else {
                let needle: &[u8] = if extension == "seg" { b"entry 3" } else { b"large message" };
                let at = files[&path].windows(needle.len()).position(|bytes| bytes == needle);
                files.get_mut(&path).unwrap()[at.unwrap()] ^= 1;
            }
            let disk = disk_with(&files, 0);
            let error = run(&disk).unwrap_err().to_string();
            assert!(
                error.contains(path.to_str().unwrap()) && error.contains("--repair"),
                "{error}"
            );
            assert!(files_of(&disk) == files);

            let shared: Arc<dyn Disk> = Arc::new(disk.clone());
            let repaired = doctor::repair(&shared, Path::new(DIR)).unwrap();
            assert!(!repaired.before.is_healthy() && repaired.after.is_healthy(), "{repaired:?}");
            let lost: Vec<_> =
                repaired.before.problems.iter().flat_map(|problem| &problem.lost).collect();
            assert_eq!(lost.len(), 1, "{lost:?}");
            assert!(is_missing || lost[0].end == lost[0].first + 1, "{lost:?}");
            for (id, (found, expected)) in (0..).zip(contents(&disk).iter().zip(&*EXPECTED)) {
                let is_lost = |offset: &Offset| {
                    lost[0].topic == TopicId(id) && (lost[0].first..lost[0].end).contains(&offset.0)
                };
                let kept = expected.messages.iter().filter(|(offset, _)| !is_lost(offset));
                assert!(found.messages.iter().eq(kept), "topic {id}");
                assert_eq!(
                    (found.next, &found.subscriptions),
                    (expected.next, &expected.subscriptions)
                );
            }
            let quarantined = Path::new(DIR).join("quarantine").join(path.file_name().unwrap());
            assert_eq!(files_of(&disk).get(&quarantined), files.get(&path));
        }
    }
}

fn contains(bytes: &[u8], needle: &[u8]) -> bool {
    bytes.windows(needle.len()).any(|window| window == needle)
}

#[test]
fn one_checkpoint_copy_is_enough_and_none_is_refused() {
    let mut files = OLD_LOG.clone();
    files.get_mut(&Path::new(DIR).join("checkpoint.1")).unwrap()[100] ^= 1;
    let disk = disk_with(&files, 0);
    assert!(run(&disk).unwrap());
    assert!(contents(&disk) == *EXPECTED);

    files.remove(&Path::new(DIR).join("checkpoint.2"));
    let disk = disk_with(&files, 0);
    assert!(run(&disk).unwrap_err().to_string().contains("both copies of its checkpoint"));
    assert!(files_of(&disk) == files);
}

#[test]
fn a_journal_file_that_was_not_yet_moved_to_the_segments_is_found() {
    let mut files = OLD_LOG.clone();
    let frames = first_with("frames");
    let name = format!("journal-{}.log", frames.file_stem().unwrap().display());
    let bytes = files.remove(&frames).unwrap();
    files.insert(Path::new(DIR).join(name), bytes);
    let disk = disk_with(&files, 0);
    assert!(run(&disk).unwrap());
    assert!(contents(&disk) == *EXPECTED);
}

#[test]
fn a_backup_that_is_copied_over_a_migrated_log_is_refused() {
    let migrated = disk_with(&OLD_LOG, 0);
    run(&migrated).unwrap();
    let mut files = files_of(&migrated);
    let last_journal = OLD_LOG.keys().rfind(|path| has_extension(path, "log")).unwrap();
    files.extend(OLD_LOG.clone().into_iter().filter(|(path, _)| path != last_journal));
    let disk = disk_with(&files, 0);
    assert!(run(&disk).unwrap_err().to_string().contains("files of two logs are mixed"));
    assert!(files_of(&disk) == files);
}

#[test]
fn the_doctor_examines_a_healthy_old_log_and_leaves_it_unchanged() {
    let disk = disk_with(&OLD_LOG, 0);
    let shared: Arc<dyn Disk> = Arc::new(disk.clone());
    let report = doctor::repair(&shared, Path::new(DIR)).unwrap().after;
    assert!(report.is_healthy() && report.problems[0].what.contains("format 3"), "{report:?}");
    assert!(report.topics.iter().any(|topic| (topic.start, topic.next) == (0, 26)), "{report:?}");
    assert!(files_of(&disk) == *OLD_LOG);
}

#[test]
fn a_migrated_log_is_refused_with_an_empty_catalog() {
    let disk = disk_with(&OLD_LOG, 0);
    let dir = Path::new(DIR);
    run(&disk).unwrap();
    let found = StartMarker::read(&disk, dir).unwrap();
    assert!(started::check(dir, found, Incarnation(0), Incarnation(0)).is_err());
    assert_eq!(started::check(dir, found, Incarnation(2), Incarnation(0)), Ok(()));
}

#[test]
fn the_migrated_log_is_compacted_and_reopened_like_any_other() {
    let disk = disk_with(&OLD_LOG, 0);
    run(&disk).unwrap();
    open(&disk).unwrap().run_maintenance().unwrap();
    assert!(!run(&disk).unwrap());
    assert!(contents(&disk) == *EXPECTED);
    let shared: Arc<dyn Disk> = Arc::new(disk);
    assert_eq!(doctor::examine(&shared, Path::new(DIR)).unwrap().problems, []);
}
