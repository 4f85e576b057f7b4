//! Tests retention by age and size, purging, and offset lookup by time.

use super::copy::import_all;
use super::*;
use crate::Clock;
use danube_core::{Retention, Tick, WallMs};
use std::sync::Arc;
use std::sync::atomic::AtomicU64;

/// A clock that only advances when the test tells it to.
#[derive(Default)]
pub(super) struct ManualClock {
    wall: AtomicU64,
    tick: AtomicU64,
}

impl ManualClock {
    pub(super) fn advance(&self, ms: u64) {
        self.wall.fetch_add(ms, Ordering::Relaxed);
        self.tick.fetch_add(ms, Ordering::Relaxed);
    }
}

impl Clock for ManualClock {
    fn wall(&self) -> WallMs {
        WallMs(self.wall.load(Ordering::Relaxed))
    }

    fn tick(&self) -> Tick {
        Tick(self.tick.load(Ordering::Relaxed))
    }
}

fn open_at(dir: &Path, clock: &Arc<ManualClock>) -> Store {
    let options = StoreOptions {
        journal_files_keep: 0,
        cache_bytes_max: 0,
        file_bytes_max: 32 << 10,
        large_frame_bytes_min: 1_000,
        clock: Arc::<ManualClock>::clone(clock),
        ..options(dir)
    };
    Store::open(options, &mut |_| {}).expect("opens")
}

pub(super) fn offset_at(log: &TopicLog, time: u64) -> u64 {
    let (tx, rx) = mpsc::sync_channel(1);
    log.offset_at(WallMs(time), move |outcome| tx.send(outcome).expect("the receiver is alive"));
    wait(&rx).expect("finds an offset").0
}

/// Creates a topic with 60 messages, one per second from time 1,000,000 ms. The newest are still
/// in the journal.
fn filled(dir: &Path) -> (Arc<ManualClock>, Store, TopicLog) {
    let clock = Arc::new(ManualClock::default());
    clock.advance(1_000_000);
    let store = open_at(dir, &clock);
    let log = topic(&store, 1);
    for at in 0..60 {
        put(&log, &format!("{at} {}", "x".repeat(5_000)));
        clock.advance(1_000);
    }
    store.run_maintenance().expect("runs maintenance");
    assert!(store.stats().segments > 5);
    (clock, store, log)
}

#[test]
fn offsets_are_found_by_time_in_sealed_files_and_journal_and_after_a_restart() {
    let dir = tempfile::tempdir().expect("directory");
    let (clock, store, log) = filled(dir.path());
    let check = |log: &TopicLog| {
        assert_eq!(offset_at(log, 0), 0);
        for at in 0..60 {
            assert_eq!(offset_at(log, 1_000_000 + at * 1_000), at);
            assert_eq!(offset_at(log, 1_000_001 + at * 1_000), at + 1);
        }
    };
    check(&log);
    drop(store);
    let store = open_at(dir.path(), &clock);
    check(&topic(&store, 1));
    // A clock that is behind hides no earlier message.
    clock.wall.store(5, Ordering::Relaxed);
    put(&topic(&store, 1), "late");
    assert_eq!(offset_at(&topic(&store, 1), 1_059_000), 59);
    assert_eq!(offset_at(&topic(&store, 1), 1_059_001), 61);
}

#[test]
fn timestamps_are_preserved_by_an_import() {
    let dirs = [(); 2].map(|()| tempfile::tempdir().expect("directory"));
    let (clock, _store, log) = filled(dirs[0].path());
    let target = open_at(dirs[1].path(), &clock);
    import_all(&log, &topic(&target, 1), 20_000);
    for at in 0..60 {
        assert_eq!(offset_at(&topic(&target, 1), 1_000_000 + at * 1_000), at);
    }
}

#[test]
fn retention_by_age_drops_only_acknowledged_messages_and_reads_report_the_gap() {
    let dir = tempfile::tempdir().expect("directory");
    let (clock, store, log) = filled(dir.path());
    log.set_retention(Retention { time_ms: Some(100_000), ..Retention::FOREVER });
    let start_after_maintenance = |store: &Store, log: &TopicLog| {
        store.run_maintenance().expect("runs maintenance");
        log.bounds().start.0
    };
    clock.advance(70_000);
    assert_eq!(start_after_maintenance(&store, &log), 0, "the subscriptions are not set yet");
    log.set_subscriptions([(SubscriptionId(1), Offset(12))]);
    let start = start_after_maintenance(&store, &log);
    assert!((5..=12).contains(&start), "{start}");
    log.set_subscriptions([]);
    let start = start_after_maintenance(&store, &log);
    assert!((20..=30).contains(&start), "{start}");
    let batch = read(&log, 3, ReadLimit { records_max: 1, bytes_max: 1 }).expect("reads");
    assert_eq!((batch.start.0, batch.records[0].0.0), (start, start));
    drop(store);
    let store = open_at(dir.path(), &clock);
    assert_eq!(topic(&store, 1).bounds().start.0, start);
    assert_eq!(texts(&topic(&store, 1)).len() as u64, 60 - start);
}

#[test]
fn an_unfinished_message_keeps_only_itself_beyond_the_limits() {
    let by_age = Retention { time_ms: Some(20_000), ..Retention::FOREVER };
    let by_size = Retention { bytes: Some(100_000), ..Retention::FOREVER };
    for retention in [by_age, by_size] {
        let dir = tempfile::tempdir().expect("directory");
        let (clock, store, log) = filled(dir.path());
        log.set_subscriptions([(SubscriptionId(1), Offset(1))]);
        let later = ProgressStep::Finished { first: Offset(2), end: Offset(60) };
        record(&log, 1, later).expect("recorded");
        log.set_retention(retention);
        store.run_maintenance().expect("runs maintenance");
        drop((store, log));
        let store = open_at(dir.path(), &clock);
        let all = ReadLimit { records_max: 100, bytes_max: 1 << 20 };
        let log = topic(&store, 1);
        let mut kept = Vec::new();
        let mut next = 0;
        while next < 60 {
            let batch = read(&log, next, all).expect("reads");
            kept.extend(batch.records.iter().map(|(offset, _)| offset.0));
            next = batch.next.0;
        }
        assert_eq!(kept[0], 1, "{retention:?}");
        assert!((30..=40).contains(&kept[1]), "{retention:?}: {kept:?}");
        assert_eq!(kept[1..], Vec::from_iter(kept[1]..60), "the limits keep the newest");
    }
}

#[test]
fn a_topic_that_begins_at_a_later_offset_recovers_without_damage() {
    let dir = tempfile::tempdir().expect("directory");
    let clock = Arc::new(ManualClock::default());
    let store = open_at(dir.path(), &clock);
    let log = topic(&store, 1);
    log.begin_at(Offset(7));
    assert_eq!((log.bounds().start, log.end()), (Offset(7), Offset(7)));
    assert_eq!([put(&log, "a"), put(&log, "b")], [Offset(7), Offset(8)]);
    drop((store, log));
    let store = open_at(dir.path(), &clock);
    let log = topic(&store, 1);
    log.begin_at(Offset(7));
    assert_eq!(texts(&log), ["a", "b"]);
    store.delete_topic(log.id());
    assert_eq!(log.next_offset(), Offset(9));
}

#[test]
fn retention_by_size_drops_the_oldest_extents() {
    let dir = tempfile::tempdir().expect("directory");
    let (_hand, store, log) = filled(dir.path());
    log.set_subscriptions([]);
    log.set_retention(Retention { bytes: Some(100_000), ..Retention::FOREVER });
    store.run_maintenance().expect("runs maintenance");
    let stats = store.stats();
    let start = log.bounds().start.0;
    assert!((30..=45).contains(&start), "{start} {stats:?}");
    log.set_subscriptions([(SubscriptionId(1), Offset(50))]);
    log.set_retention(Retention { bytes: Some(0), past_unfinished: true, ..Retention::FOREVER });
    store.run_maintenance().expect("runs maintenance");
    assert_eq!(store.stats().segments, 0, "the policy drops unacknowledged messages");
    assert_eq!(texts(&log).len() as u64, 60 - log.bounds().start.0);
}

/// Purged messages become unreadable at once, stay so after a restart, and are deleted from disk
/// regardless of the retention policy.
#[test]
fn a_purge_is_immediate_and_permanent() {
    let dir = tempfile::tempdir().expect("directory");
    let (clock, store, log) = filled(dir.path());
    log.set_retention(Retention::FOREVER);
    log.set_subscriptions([(SubscriptionId(1), Offset(0))]);
    let files = store.stats().segments;
    let purge =
        |to| record(&log, SubscriptionId::PURGED.0, ProgressStep::Moved { cursor: Offset(to) });
    purge(42).expect("recorded");
    let check = |log: &TopicLog| {
        assert_eq!(log.bounds().start, Offset(42));
        assert_eq!(texts(log).len(), 18);
        let first = read(log, 0, ReadLimit { records_max: 1, bytes_max: 1 }).expect("reads");
        assert_eq!(first.records[0].0, Offset(42));
        assert_eq!((offset_at(log, 0), offset_at(log, 1_050_000)), (42, 50));
    };
    check(&log);
    store.run_maintenance().expect("runs maintenance");
    assert!(store.stats().segments < files, "purged segments are deleted");
    check(&log);
    drop((store, log));
    let store = open_at(dir.path(), &clock);
    let log = topic(&store, 1);
    check(&log);
    record(&log, SubscriptionId::PURGED.0, ProgressStep::Moved { cursor: Offset(60) })
        .expect("recorded");
    assert_eq!((log.bounds().start, texts(&log).len()), (Offset(60), 0));
    assert_eq!(put(&log, "next"), Offset(60), "offsets do not restart");
    assert_eq!(texts(&log), ["next"]);
}

#[cfg(target_os = "linux")]
#[test]
fn a_deleted_file_does_not_stay_open_for_readers() {
    let dir = tempfile::tempdir().expect("a directory");
    let clock = Arc::new(ManualClock::default());
    let options = StoreOptions {
        background: true,
        sync_interval_ms: 10,
        journal_files_keep: 0,
        cache_bytes_max: 0,
        clock: Arc::<ManualClock>::clone(&clock),
        ..options(dir.path())
    };
    let store = Store::open(options, &mut |_| {}).expect("opens");
    let open_and_deleted = || {
        let descriptors = fs::read_dir("/proc/self/fd").expect("Linux lists them").flatten();
        let paths = descriptors.filter_map(|descriptor| fs::read_link(descriptor.path()).ok());
        paths.filter(|path| path.starts_with(dir.path()) && !path.exists()).count()
    };
    let log = topic(&store, 1);
    for _ in 0..100 {
        put(&log, &"x".repeat(10_000));
    }
    store.run_maintenance().expect("seals");
    assert_eq!(texts(&log).len(), 100);
    store.delete_topic(log.id());
    store.run_maintenance().expect("deletes");
    assert!(open_and_deleted() > 0, "the readers have cached no file");

    clock.advance(2_000);
    let begun = std::time::Instant::now();
    while open_and_deleted() > 0 {
        assert!(begun.elapsed() < TIMEOUT, "the deleted files stay open");
        std::thread::yield_now();
    }
}
