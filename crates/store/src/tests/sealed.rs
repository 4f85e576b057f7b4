//! Tests sealed journal files: sealing in place, sharing between topics, compaction and concurrent
//! reads.

use super::failing_disk::FailingDisk;
use super::history::copy_dir;
use super::*;
use danube_core::Retention;
use std::sync::Arc;

/// Size of one message. Each message is appended as its own batch.
const LARGE: usize = 100_000;

/// Returns options with journal files that hold ten large messages and are sealed once full.
fn large(dir: &Path) -> StoreOptions {
    StoreOptions {
        file_bytes_max: 1 << 20,
        journal_files_keep: 0,
        cache_bytes_max: 0,
        ..options(dir)
    }
}

fn open_large(dir: &Path) -> Store {
    Store::open(large(dir), &mut |_| {}).expect("opens")
}

fn text(id: u32, at: u64) -> String {
    format!("{id}: {at}: {}", "x".repeat(LARGE))
}

fn fill(log: &TopicLog, range: std::ops::Range<u64>) {
    for at in range {
        assert_eq!(put(log, &text(log.id().0, at)), Offset(at));
    }
}

fn expected(id: u32, range: std::ops::Range<u64>) -> Vec<String> {
    range.map(|at| text(id, at)).collect()
}

/// Runs maintenance twice: the first pass syncs the newest full file, and the second can seal it.
fn maintain(store: &Store) {
    store.run_maintenance().expect("runs maintenance");
    store.run_maintenance().expect("runs maintenance");
}

#[test]
fn large_batches_are_sealed_in_place_and_readable_before_and_after_a_restart() {
    for spare_files_max in [0, 2] {
        let dir = tempfile::tempdir().expect("directory");
        let options = || StoreOptions { spare_files_max, ..large(dir.path()) };
        let store = Store::open(options(), &mut |_| {}).expect("opens");
        let log = topic(&store, 1);
        fill(&log, 0..45);
        maintain(&store);
        let stats = store.stats();
        assert_eq!((stats.files_sealed, stats.files_compacted), (4, 0), "{stats:?}");
        assert_eq!((stats.segments, stats.files), (4, 1), "{stats:?}");
        let bytes = 40 * LARGE as u64;
        assert!((bytes..bytes + 10_000).contains(&stats.segment_bytes), "as retention counts it");
        let check = |store: &Store| {
            let log = topic(store, 1);
            assert_eq!(texts(&log), expected(1, 0..45));
            for from in [0, 9, 10, 11, 39, 40, 44] {
                let one = read(&log, from, ReadLimit { records_max: 1, bytes_max: 1 });
                let one = one.expect("reads");
                assert_eq!((one.start, one.next), (Offset(from), Offset(from + 1)));
                assert_eq!(one.records[0].1, text(1, from));
            }
        };
        check(&store);
        drop(store);
        let store = Store::open(options(), &mut |_| {}).expect("opens");
        check(&store);
        // New messages follow the sealed ones.
        fill(&topic(&store, 1), 45..60);
        maintain(&store);
        assert_eq!(texts(&topic(&store, 1)), expected(1, 0..60));
        assert_eq!((store.stats().files_compacted, store.stats().topics_damaged), (0, 0));
    }
}

#[test]
fn a_segment_is_deleted_with_the_last_topic_that_needs_it() {
    let dir = tempfile::tempdir().expect("directory");
    let store = open_large(dir.path());
    for at in 0..15 {
        fill(&topic(&store, 1), at..at + 1);
        fill(&topic(&store, 2), at..at + 1);
    }
    maintain(&store);
    assert_eq!((store.stats().segments, files(dir.path(), "compacted-").len()), (2, 0));
    store.delete_topic(TopicId(1));
    store.run_maintenance().expect("runs maintenance");
    assert_eq!(texts(&topic(&store, 2)), expected(2, 0..15));
    drop(store);
    let store = open_large(dir.path());
    store.retain(&|id| id != TopicId(1));
    assert_eq!(texts(&topic(&store, 2)), expected(2, 0..15));
    store.delete_topic(TopicId(2));
    maintain(&store);
    assert_eq!((store.stats().segments, files(dir.path(), "compacted-").len()), (0, 0));
    assert_eq!(journal_files(dir.path()).len(), 1, "only the file that records the deletion");
}

#[test]
fn a_mostly_dead_segment_is_compacted() {
    let dir = tempfile::tempdir().expect("directory");
    let store = open_large(dir.path());
    for at in 0..24 {
        let (id, own) = if at % 4 == 0 { (1, at / 4) } else { (2, at - at / 4 - 1) };
        fill(&topic(&store, id), own..own + 1);
    }
    maintain(&store);
    assert_eq!(store.stats().files_compacted, 0);
    for id in [1, 2] {
        topic(&store, id).set_retention(Retention { drop_finished: id == 2, ..Retention::FOREVER });
        topic(&store, id).set_subscriptions([(SubscriptionId(1), Offset(0))]);
    }
    record(&topic(&store, 2), 1, ProgressStep::Finished { first: Offset(0), end: Offset(18) })
        .expect("records");
    maintain(&store);
    assert_eq!(store.stats().files_compacted, 1, "both segments were merged into one");
    assert_eq!(journal_files(dir.path()).len(), 1, "the original segments are deleted");
    assert_eq!(texts(&topic(&store, 1)), expected(1, 0..6));
    drop(store);
    assert_eq!(texts(&topic(&open_large(dir.path()), 1)), expected(1, 0..6));
}

#[test]
fn a_reader_sees_no_gap_while_a_file_is_compacted() {
    let dir = tempfile::tempdir().expect("directory");
    let disk = FailingDisk::default();
    let options = StoreOptions { large_frame_bytes_min: 1 << 20, ..large(dir.path()) };
    let opened = Store::open_on(Arc::new(disk.clone()), options, &mut |_| {});
    let store = Arc::new(opened.expect("opens"));
    let log = topic(&store, 1);
    fill(&log, 0..25);
    let first = crate::format::header::file_path(dir.path(), 0);
    let background = Arc::clone(&store);
    // Compact the file after the reader has located the message but before it opens the file.
    disk.set(|condition| {
        condition.before_open = Some((first.clone(), Box::new(move || maintain(&background))))
    });
    assert_eq!(texts(&log), expected(1, 0..25));
    assert!(!disk.is_hook_pending() && !first.exists() && store.stats().files_compacted > 0);
}

#[test]
fn a_crash_between_sealing_and_the_checkpoint_changes_nothing() {
    let dir = tempfile::tempdir().expect("directory");
    let store = open_large(dir.path());
    let log = topic(&store, 1);
    log.set_retention(Retention::FOREVER);
    fill(&log, 0..25);
    record(&log, 1, ProgressStep::Finished { first: Offset(0), end: Offset(7) }).expect("records");
    // A directory in place of the temporary file makes every checkpoint fail.
    let blocker = dir.path().join("checkpoint.1.new");
    fs::create_dir(&blocker).expect("creates");
    for _ in 0..2 {
        store.run_maintenance().expect_err("no checkpoint");
    }
    assert_eq!((store.stats().files_sealed, store.stats().checkpoint), (2, 0));
    assert_eq!(texts(&log), expected(1, 0..25));
    let copy = tempfile::tempdir().expect("directory");
    copy_dir(dir.path(), copy.path());
    fs::remove_dir(copy.path().join("checkpoint.1.new")).expect("removes");
    for _ in 0..2 {
        let killed = open_large(copy.path());
        let log = topic(&killed, 1);
        assert_eq!(texts(&log), expected(1, 0..25));
        assert_eq!(log.subscription(SubscriptionId(1), Offset(0)).cursor(), Offset(7));
        maintain(&killed);
        assert_eq!(texts(&log), expected(1, 0..25));
    }
    fs::remove_dir(blocker).expect("removes");
    maintain(&store);
    assert!(store.stats().checkpoint > 0);
}

#[test]
fn twenty_thousand_topics_with_one_message_each_leave_no_file_per_topic() {
    const TOPICS: u32 = 20_000;
    let dir = tempfile::tempdir().expect("directory");
    let options = || StoreOptions { file_bytes_max: 1 << 20, ..options(dir.path()) };
    let store = Store::open(options(), &mut |_| {}).expect("opens");
    let text = |id: u32| format!("the only message of {id}");
    let receivers: Vec<_> = (0..TOPICS)
        .map(|id| {
            let message = vec![Bytes::from(text(id))];
            start_append(&topic(&store, id), message, WalSyncMode::OsCacheFlush)
        })
        .collect();
    for rx in &receivers {
        wait(rx).expect("appends");
    }
    let check = |store: &Store| {
        for id in (0..TOPICS).step_by(997) {
            assert_eq!(texts(&topic(store, id)), [text(id)]);
        }
    };
    maintain(&store);
    check(&store);
    store.close().expect("closes");
    let store = Store::open(options(), &mut |_| {}).expect("opens");
    maintain(&store);
    check(&store);
    let file_count = fs::read_dir(dir.path()).expect("lists").count();
    assert!(file_count < 16, "{file_count} files");
    assert_eq!(store.stats().topics, u64::from(TOPICS));
}
