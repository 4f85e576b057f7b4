//! Journal files of zeros that are ready before they are needed.

use super::history::copy_dir;
use super::*;
use crate::format::header::spare_path;

/// Spares in `dir`.
fn spares(dir: &Path) -> Vec<PathBuf> {
    let all = fs::read_dir(dir).expect("lists").map(|entry| entry.expect("entry").path());
    all.filter(|path| path.extension().is_some_and(|end| end == "spare")).collect()
}

fn open_sparing(dir: &Path) -> Store {
    Store::open(StoreOptions { spare_files_max: 2, ..options(dir) }, &mut |_| {}).expect("opens")
}

fn expected(numbers: std::ops::Range<usize>) -> Vec<String> {
    numbers.map(|number| format!("number {number}")).collect()
}

/// One at a time.
fn put_each(log: &TopicLog, numbers: std::ops::Range<usize>, sync: WalSyncMode) {
    for text in expected(numbers) {
        append(log, &text, sync).expect("appends");
        log.shared.commands.wait_idle();
    }
}

#[test]
fn they_are_made_once_when_somebody_has_waited_for_a_sync() {
    let dir = tempfile::tempdir().expect("directory");
    let store = open_sparing(dir.path());
    let log = topic(&store, 1);
    put_each(&log, 0..59, WalSyncMode::OsCacheFlush);
    store.run_maintenance().expect("tends");
    assert_eq!(spares(dir.path()).len(), 0, "nobody waits for syncs");
    put_each(&log, 59..60, WalSyncMode::FsyncBatch);
    store.run_maintenance().expect("tends");
    let ready = spares(dir.path());
    assert_eq!(ready.len(), 2);
    for path in ready {
        let bytes = fs::read(path).expect("is read");
        assert!(bytes.len() == 64 << 10 && bytes.iter().all(|byte| *byte == 0));
    }
    store.run_maintenance().expect("tends");
    assert_eq!(spares(dir.path()).len(), 2, "no more of them");
    // Each of them is used, and what was killed meanwhile is whole.
    let large = Bytes::from(vec![b'l'; 20 << 10]);
    for at in 60..70 {
        put_each(&log, at..at + 1, WalSyncMode::FsyncBatch);
        let other = start_append(&topic(&store, 2), vec![large.clone()], WalSyncMode::FsyncBatch);
        wait(&other).expect("appends");
        let copy = tempfile::tempdir().expect("directory");
        copy_dir(dir.path(), copy.path());
        let after = open_sparing(copy.path());
        assert_eq!(texts(&topic(&after, 1)), expected(0..at + 1), "killed after {at}");
    }
    assert_eq!(spares(dir.path()).len(), 0);
    store.close().expect("closes");
    let store = open_sparing(dir.path());
    assert_eq!(texts(&topic(&store, 1)), expected(0..70));
}

#[test]
fn one_that_is_not_whole_is_not_used() {
    let dir = tempfile::tempdir().expect("directory");
    let half = spare_path(dir.path(), u64::MAX);
    fs::write(&half, vec![0; 10_000]).expect("is written");
    let store = open_sparing(dir.path());
    let log = topic(&store, 1);
    put_each(&log, 0..30, WalSyncMode::FsyncBatch);
    assert!(!half.exists(), "it was to be the first, and is removed");
    store.run_maintenance().expect("tends");
    let ready = spares(dir.path());
    assert_eq!(ready.len(), 2, "{ready:?}");
    assert_eq!(texts(&log), expected(0..30));
}

#[test]
fn files_of_one_length_are_used_again_when_another_holds() {
    let dir = tempfile::tempdir().expect("directory");
    let store = open_sparing(dir.path());
    let (log, filler) = (topic(&store, 1), topic(&store, 2));
    let large = Bytes::from(vec![b'l'; 8 << 10]);
    let mut at = 0;
    // KiB of a file, and how many files 64 such messages begin.
    for (kib, files) in [(64, 8..=10), (256, 1..=3), (96, 5..=7), (256, 1..=3), (64, 8..=10)] {
        store.tune(crate::Tuning { file_bytes_max: Some(kib << 10), ..crate::Tuning::default() });
        let before = store.stats().rotations;
        for _ in 0..64 {
            put_each(&log, at..at + 1, WalSyncMode::FsyncBatch);
            wait(&start_append(&filler, vec![large.clone()], WalSyncMode::FsyncBatch))
                .expect("appends");
            at += 1;
            if at % 16 == 0 {
                store.run_maintenance().expect("tends");
            }
        }
        let begun = store.stats().rotations - before;
        assert!(files.contains(&begun), "{begun} files of {kib} KiB");
        let copy = tempfile::tempdir().expect("directory");
        copy_dir(dir.path(), copy.path());
        assert_eq!(
            texts(&topic(&open_sparing(copy.path()), 1)),
            expected(0..at),
            "killed at {kib} KiB"
        );
    }
}

#[test]
fn a_file_is_closed_on_request_unless_it_is_empty() {
    let dir = tempfile::tempdir().expect("directory");
    let store = open_sparing(dir.path());
    put_each(&topic(&store, 1), 0..1, WalSyncMode::FsyncBatch);
    for _ in 0..2 {
        store.rotate();
        store.wait_idle();
        assert_eq!(store.stats().rotations, 1);
    }
}
