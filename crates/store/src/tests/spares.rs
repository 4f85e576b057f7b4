//! Tests spare journal files, which are filled with zeros before they are needed.

use super::history::copy_dir;
use super::*;
use crate::format::header::spare_path;

/// Lists the spare files in `dir`.
fn spares(dir: &Path) -> Vec<PathBuf> {
    let all = fs::read_dir(dir).expect("lists").map(|entry| entry.expect("entry").path());
    all.filter(|path| path.extension().is_some_and(|end| end == "spare")).collect()
}

fn open_with_spares(dir: &Path) -> Store {
    Store::open(StoreOptions { spare_files_max: 2, ..options(dir) }, &mut |_| {}).expect("opens")
}

fn expected(numbers: std::ops::Range<usize>) -> Vec<String> {
    numbers.map(|number| format!("number {number}")).collect()
}

/// Appends the messages one at a time, waiting for the writer to become idle after each.
fn put_each(log: &TopicLog, numbers: std::ops::Range<usize>, sync: WalSyncMode) {
    for text in expected(numbers) {
        append(log, &text, sync).expect("appends");
        log.shared.commands.wait_idle();
    }
}

#[test]
fn spares_are_created_after_the_first_synced_append() {
    let dir = tempfile::tempdir().expect("directory");
    let store = open_with_spares(dir.path());
    let log = topic(&store, 1);
    put_each(&log, 0..59, WalSyncMode::OsCacheFlush);
    store.run_maintenance().expect("runs maintenance");
    assert_eq!(spares(dir.path()).len(), 0, "no append has needed a sync");
    put_each(&log, 59..60, WalSyncMode::FsyncBatch);
    store.run_maintenance().expect("runs maintenance");
    let ready = spares(dir.path());
    assert_eq!(ready.len(), 2);
    for path in ready {
        let bytes = fs::read(path).expect("is read");
        assert!(bytes.len() == 64 << 10 && bytes.iter().all(|byte| *byte == 0));
    }
    store.run_maintenance().expect("runs maintenance");
    assert_eq!(spares(dir.path()).len(), 2, "no further spares are created");
    // Use up both spares, and check after each append that a kill would lose nothing.
    let large = Bytes::from(vec![b'l'; 20 << 10]);
    for at in 60..70 {
        put_each(&log, at..at + 1, WalSyncMode::FsyncBatch);
        let other = start_append(&topic(&store, 2), vec![large.clone()], WalSyncMode::FsyncBatch);
        wait(&other).expect("appends");
        let copy = tempfile::tempdir().expect("directory");
        copy_dir(dir.path(), copy.path());
        let after = open_with_spares(copy.path());
        assert_eq!(texts(&topic(&after, 1)), expected(0..at + 1), "killed after {at}");
    }
    assert_eq!(spares(dir.path()).len(), 0);
    store.close().expect("closes");
    let store = open_with_spares(dir.path());
    assert_eq!(texts(&topic(&store, 1)), expected(0..70));
}

#[test]
fn an_incomplete_spare_is_not_used() {
    let dir = tempfile::tempdir().expect("directory");
    let half = spare_path(dir.path(), u64::MAX);
    fs::write(&half, vec![0; 10_000]).expect("is written");
    let store = open_with_spares(dir.path());
    let log = topic(&store, 1);
    put_each(&log, 0..30, WalSyncMode::FsyncBatch);
    assert!(!half.exists(), "the incomplete spare is removed");
    store.run_maintenance().expect("runs maintenance");
    let ready = spares(dir.path());
    assert_eq!(ready.len(), 2, "{ready:?}");
    assert_eq!(texts(&log), expected(0..30));
}

#[test]
fn a_spare_is_not_overwritten_while_it_has_another_hard_link() {
    let dir = tempfile::tempdir().expect("directory");
    let spare = spare_path(dir.path(), 7);
    let link = dir.path().join("link");
    let content = vec![b's'; 64 << 10];
    fs::write(&spare, &content).expect("is written");
    fs::hard_link(&spare, &link).expect("links");
    let store = open_with_spares(dir.path());
    let log = topic(&store, 1);
    put_each(&log, 0..1, WalSyncMode::OsCacheFlush);
    assert!(fs::read(&link).expect("is read") == content);

    fs::remove_file(&link).expect("is removed");
    store.rotate();
    store.wait_idle();
    put_each(&log, 1..2, WalSyncMode::OsCacheFlush);
    assert!(!spare.exists(), "the spare is used");
    assert_eq!(texts(&log), expected(0..2));
}

#[test]
fn files_are_recycled_after_the_file_size_changes() {
    let dir = tempfile::tempdir().expect("directory");
    let store = open_with_spares(dir.path());
    let log = topic(&store, 1);
    let filler = topic(&store, 2);
    let large = Bytes::from(vec![b'l'; 8 << 10]);
    let mut at = 0;
    // Each case is a file size in KiB and the expected number of rotations for 64 messages.
    for (kib, files) in [(64, 8..=10), (256, 1..=3), (96, 5..=7), (256, 1..=3), (64, 8..=10)] {
        store.tune(crate::Tuning { file_bytes_max: Some(kib << 10), ..crate::Tuning::default() });
        let before = store.stats().rotations;
        for _ in 0..64 {
            put_each(&log, at..at + 1, WalSyncMode::FsyncBatch);
            wait(&start_append(&filler, vec![large.clone()], WalSyncMode::FsyncBatch))
                .expect("appends");
            at += 1;
            if at % 16 == 0 {
                store.run_maintenance().expect("runs maintenance");
            }
        }
        let rotations = store.stats().rotations - before;
        assert!(files.contains(&rotations), "{rotations} files of {kib} KiB");
        let copy = tempfile::tempdir().expect("directory");
        copy_dir(dir.path(), copy.path());
        assert_eq!(
            texts(&topic(&open_with_spares(copy.path()), 1)),
            expected(0..at),
            "killed at {kib} KiB"
        );
    }
}

#[test]
fn a_file_is_rotated_on_request_unless_it_is_empty() {
    let dir = tempfile::tempdir().expect("directory");
    let store = open_with_spares(dir.path());
    put_each(&topic(&store, 1), 0..1, WalSyncMode::FsyncBatch);
    for _ in 0..2 {
        store.rotate();
        store.wait_idle();
        assert_eq!(store.stats().rotations, 1);
    }
}
