//! Tests of inspection and repair on real files: torn writes, corruption and lost checkpoints.

use super::*;
use crate::disk::OsDisk;
use crate::{Store, StoreOptions, TopicLog};
use bytes::Bytes;
use danube_core::Incarnation;
use danube_core::{Epoch, Offset, WalSyncMode};
use std::fs;
use std::sync::mpsc;

mod sealed;

const RECORDS: u64 = 10;

fn disk() -> Arc<dyn Disk> {
    Arc::new(OsDisk)
}

fn open(dir: &Path, start: u32) -> Store {
    let options = StoreOptions { background: false, ..StoreOptions::new(dir, Incarnation(start)) };
    Store::open(options, &mut |_| {}).expect("opens")
}

fn put(log: &TopicLog, text: &str) -> Result<u64, String> {
    let (tx, rx) = mpsc::sync_channel(1);
    log.append(
        vec![Bytes::copy_from_slice(text.as_bytes())],
        WalSyncMode::FsyncBatch,
        move |result| {
            tx.send(result).expect("the receiver is alive");
        },
    );
    rx.recv()
        .expect("the append completes")
        .map(|result| result.first.0)
        .map_err(|error| error.to_string())
}

fn texts(log: &TopicLog) -> Result<Vec<(u64, String)>, String> {
    let mut from = Offset(0);
    let mut all = Vec::new();
    loop {
        let (tx, rx) = mpsc::sync_channel(1);
        let limit = crate::ReadLimit { records_max: 100, bytes_max: 1 << 20 };
        log.read(from, limit, move |result| tx.send(result).expect("the receiver is alive"));
        let batch = rx.recv().expect("the read completes").map_err(|error| error.to_string())?;
        if batch.records.is_empty() {
            return Ok(all);
        }
        from = batch.next;
        let text = |bytes: &Bytes| String::from_utf8_lossy(bytes).into_owned();
        all.extend(batch.records.iter().map(|(offset, bytes)| (offset.0, text(bytes))));
    }
}

/// A test log directory as a crash leaves it: topic 1 has records 0 to 9, and topic 2 has one
/// record. `begins` holds the byte offset of each frame of topic 1.
struct CrashedLog {
    dir: tempfile::TempDir,
    begins: Vec<usize>,
}

/// The kind of file that holds the messages of a [`CrashedLog`].
#[derive(Debug, Clone, Copy, PartialEq)]
enum StoredIn {
    Journal,
    /// A compacted file.
    Compacted,
    /// Sealed journal files that are not compacted.
    Sealed,
}

impl CrashedLog {
    fn new() -> CrashedLog {
        CrashedLog::with(StoredIn::Journal)
    }

    fn with(stored_in: StoredIn) -> CrashedLog {
        let dir = tempfile::tempdir().expect("directory");
        let options = StoreOptions {
            background: false,
            journal_files_keep: 0,
            spare_files_max: 0,
            file_bytes_max: match stored_in {
                StoredIn::Journal => 1 << 20,
                StoredIn::Compacted => 300,
                StoredIn::Sealed => 1400,
            },
            large_frame_bytes_min: if stored_in == StoredIn::Sealed { 0 } else { 32 << 10 },
            ..StoreOptions::new(dir.path(), Incarnation(1))
        };
        let store = Store::open(options, &mut |_| {}).expect("opens");
        let one = store.topic(TopicId(1), Epoch(1));
        let two = store.topic(TopicId(2), Epoch(1));
        let mut begins = Vec::new();
        for at in 0..RECORDS {
            begins.push(64 + store.stats().bytes as usize);
            let rest = if stored_in == StoredIn::Sealed { 200 } else { 0 };
            put(&one, &format!("record {at}{}", "x".repeat(rest))).expect("appends");
            if at == 5 {
                put(&two, "another topic").expect("appends");
            }
        }
        if stored_in != StoredIn::Journal {
            store.run_maintenance().expect("maintenance succeeds");
        }
        assert_eq!(store.stats().files_compacted > 0, stored_in == StoredIn::Compacted);
        assert_eq!(store.stats().files_sealed > 0, stored_in != StoredIn::Journal);
        // Copy the open log to simulate a kill: no close marker, no truncation.
        let copy = tempfile::tempdir().expect("directory");
        copy_dir(dir.path(), copy.path());
        drop(store);
        CrashedLog { dir: copy, begins }
    }

    fn path(&self) -> &Path {
        self.dir.path()
    }

    fn journal(&self) -> PathBuf {
        crate::format::header::file_path(self.path(), 0)
    }

    fn change(&self, change: impl FnOnce(&mut Vec<u8>)) {
        let mut bytes = fs::read(self.journal()).expect("reads");
        change(&mut bytes);
        fs::write(self.journal(), bytes).expect("writes");
    }

    fn examine(&self) -> DoctorReport {
        examine(&disk(), self.path()).expect("the log can be inspected")
    }
}

fn copy_dir(from: &Path, to: &Path) {
    for entry in fs::read_dir(from).expect("lists") {
        let path = entry.expect("entry").path();
        let target = to.join(path.file_name().expect("name"));
        if path.is_dir() {
            fs::create_dir(&target).expect("creates the directory");
            copy_dir(&path, &target);
        } else {
            fs::copy(&path, &target).expect("copies");
        }
    }
}

fn read_all_files(dir: &Path) -> Vec<(PathBuf, Vec<u8>)> {
    let mut all = Vec::new();
    for entry in fs::read_dir(dir).expect("lists") {
        let path = entry.expect("entry").path();
        if path.is_dir() {
            all.extend(read_all_files(&path));
        } else {
            all.push((path.clone(), fs::read(path).expect("reads")));
        }
    }
    all.sort();
    all
}

#[test]
fn an_intact_log_is_healthy_and_every_file_is_described() {
    for stored_in in [StoredIn::Journal, StoredIn::Compacted, StoredIn::Sealed] {
        let case = CrashedLog::with(stored_in);
        let before = read_all_files(case.path());
        let report = case.examine();
        assert!(report.problems.is_empty() && report.is_healthy(), "{:?}", report.problems);
        assert!(report.files.iter().all(|file| file.what != "not a file of the log"), "{report:?}");
        let one = &report.topics[0];
        let two = &report.topics[1];
        assert_eq!((one.id, one.start, one.next), (TopicId(1), 0, RECORDS));
        assert_eq!((two.id, two.start, two.next), (TopicId(2), 0, 1));
        assert_eq!(one.segments > 0, stored_in != StoredIn::Journal);
        let after = read_all_files(case.path());
        let lock = |(path, _): &&(PathBuf, Vec<u8>)| !path.ends_with("LOCK");
        assert!(
            before.iter().filter(lock).eq(after.iter().filter(lock)),
            "inspection must not modify any file"
        );
    }
}

/// A test mutation that corrupts the bytes of a journal file, given the byte offset of its last
/// frame.
type Change = fn(&mut Vec<u8>, usize);

#[test]
fn a_torn_write_is_not_damage_and_is_truncated() {
    let last = |case: &CrashedLog| case.begins[9];
    let table: [(&str, Change, u64); 5] = [
        ("truncated in the length field", |bytes, last| bytes.truncate(last + 13), 9),
        ("truncated in the header", |bytes, last| bytes.truncate(last + 30), 9),
        ("truncated in the payload", |bytes, last| bytes.truncate(last + 70), 9),
        ("complete with a bad checksum", |bytes, last| bytes[last + 70] ^= 1, 9),
        ("trailing zeros", |bytes, _| bytes.extend([0; 4096]), 10),
    ];
    for (what, change, left) in table {
        let case = CrashedLog::new();
        let at = last(&case);
        case.change(|bytes| change(bytes, at));
        let report = case.examine();
        assert!(report.is_healthy(), "{what}: {:?}", report.problems);
        assert_eq!(report.topics[0].next, left, "{what}");
        assert_eq!(report.problems.len(), usize::from(left < RECORDS), "{what}");
        let repaired = repair(&disk(), case.path()).expect("repairs");
        assert!(repaired.after.problems.is_empty(), "{what}: {:?}", repaired.after.problems);
        let store = open(case.path(), 2);
        let log = store.topic(TopicId(1), Epoch(1));
        assert_eq!(texts(&log).expect("reads").len() as u64, left, "{what}");
        assert_eq!(put(&log, "goes on"), Ok(left), "{what}");
    }
}

#[test]
fn a_flipped_byte_is_reported_and_repair_restarts_its_topic() {
    // In the payload, and in the header.
    for within in [70, 20] {
        let case = CrashedLog::new();
        let at = case.begins[4];
        case.change(|bytes| bytes[at + within] ^= 0x40);
        let report = case.examine();
        assert!(!report.is_healthy());
        let problem = &report.problems[0];
        assert_eq!(
            (problem.position, &problem.path),
            (Some(at as u64), &case.journal()),
            "{report:?}"
        );
        assert_eq!(problem.lost, [LostRange { topic: TopicId(1), first: 4, end: 5 }], "{report:?}");
        assert!(report.topics[0].stopped.is_some() && report.topics[1].stopped.is_none());

        let original = fs::read(case.journal()).expect("reads");
        let repaired = repair(&disk(), case.path()).expect("repairs");
        assert!(repaired.after.problems.is_empty(), "{:?}", repaired.after.problems);
        assert!(repaired.unrepaired.is_empty(), "{:?}", repaired.unrepaired);
        let kept = case.path().join("quarantine").join(case.journal().file_name().expect("name"));
        assert_eq!(fs::read(kept).expect("kept"), original);
        let store = open(case.path(), 2);
        let log = store.topic(TopicId(1), Epoch(1));
        let offsets: Vec<u64> = texts(&log).expect("reads").iter().map(|(at, _)| *at).collect();
        assert_eq!(offsets, [0, 1, 2, 3, 5, 6, 7, 8, 9], "only the corrupt record is missing");
        assert_eq!(put(&log, "goes on"), Ok(RECORDS));
        assert_eq!(texts(&store.topic(TopicId(2), Epoch(1))).expect("reads").len(), 1);
    }
}

#[test]
fn a_lost_checkpoint_is_written_again_or_rebuilt() {
    for (copies, stored_in) in [
        (1, StoredIn::Compacted),
        (2, StoredIn::Compacted),
        (1, StoredIn::Sealed),
        (2, StoredIn::Sealed),
    ] {
        for how in ["removed", "zeros", "flipped"] {
            let case = CrashedLog::with(stored_in);
            for copy in 0..copies {
                let path = crate::compact::checkpoint::path(case.path(), copy);
                let mut bytes = fs::read(&path).expect("reads");
                match how {
                    "removed" => fs::remove_file(&path).expect("removes"),
                    "zeros" => fs::write(&path, vec![0; bytes.len()]).expect("writes"),
                    _ => {
                        bytes[40] ^= 1;
                        fs::write(&path, bytes).expect("writes");
                    }
                }
            }
            let report = case.examine();
            // If nothing was compacted, the journal is complete without a checkpoint.
            let noticed = how != "removed" || (copies == 2 && stored_in == StoredIn::Compacted);
            assert_eq!(report.is_healthy(), !noticed, "{copies} {how}: {:?}", report.problems);
            let repaired = repair(&disk(), case.path()).expect("repairs");
            assert!(repaired.after.problems.is_empty(), "{how}: {:?}", repaired.after.problems);
            let store = open(case.path(), 2);
            let log = store.topic(TopicId(1), Epoch(1));
            assert_eq!(texts(&log).expect("reads").len() as u64, RECORDS, "{copies} {how}");
            assert_eq!(texts(&store.topic(TopicId(2), Epoch(1))).expect("reads").len(), 1);
            assert_eq!(put(&log, "goes on"), Ok(RECORDS));
        }
    }
}

#[test]
fn inspection_rejects_a_locked_directory_and_does_not_create_a_missing_one() {
    let case = CrashedLog::new();
    let store = open(case.path(), 2);
    let error = examine(&disk(), case.path()).map(|_| ()).expect_err("is locked");
    assert!(matches!(error, OpenError::Locked { .. }), "{error}");
    drop(store);
    let missing = case.path().join("missing");
    examine(&disk(), &missing).map(|_| ()).expect_err("the directory does not exist");
    assert!(!missing.exists());
}

#[test]
fn corrupt_files_never_cause_a_panic() {
    for stored_in in [StoredIn::Journal, StoredIn::Compacted, StoredIn::Sealed] {
        let case = CrashedLog::with(stored_in);
        let files = read_all_files(case.path());
        for (number, (path, bytes)) in files.iter().enumerate() {
            for round in 0..16_usize {
                let mut corrupted = bytes.clone();
                let at = (round * 7919 + number * 31) % corrupted.len().max(1);
                match (round % 4, corrupted.len()) {
                    (_, 0) => corrupted = vec![round as u8; round],
                    (0, _) => corrupted.truncate(at),
                    (1, _) => corrupted[at] ^= 1 << (round % 8),
                    (2, len) => corrupted[at..len.min(at + 90)].fill(round as u8),
                    _ => corrupted.extend(bytes.iter().take(200)),
                }
                let copy = tempfile::tempdir().expect("directory");
                copy_dir(case.path(), copy.path());
                let target = copy.path().join(
                    path.strip_prefix(case.path()).expect("the path is inside the log directory"),
                );
                fs::write(target, corrupted).expect("writes");
                let Ok(before) = examine(&disk(), copy.path()) else { continue };
                if let Ok(repaired) = repair(&disk(), copy.path()) {
                    let worse = repaired.after.problems.len() > before.problems.len();
                    assert!(!worse, "{path:?}, {round}: {before:?}\n{repaired:?}");
                }
            }
        }
    }
}
