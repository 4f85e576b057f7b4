//! Tests that expired messages cannot be read, whichever files hold them.

use super::branch::branch;
use super::copy::import_all;
use super::retention::{ManualClock, offset_at};
use super::*;
use danube_core::Retention;
use std::ops::Range;
use std::sync::Arc;

pub(super) const MINUTE: u64 = 60_000;
pub(super) const FOR_AN_HOUR: Retention =
    Retention { time_ms: Some(60 * MINUTE), ..Retention::FOREVER };

pub(super) fn start_clock() -> Arc<ManualClock> {
    let clock = Arc::new(ManualClock::default());
    clock.advance(1_800_000_000_000);
    clock
}

pub(super) fn options_at(dir: &Path, clock: &Arc<ManualClock>) -> StoreOptions {
    StoreOptions {
        file_bytes_max: 4 << 20,
        clock: Arc::<ManualClock>::clone(clock),
        ..options(dir)
    }
}

/// Returns a topic with `retention`, and with the subscriptions 1 to `subscriptions`.
pub(super) fn kept(store: &Store, id: u32, retention: Retention, subscriptions: u32) -> TopicLog {
    let log = topic(store, id);
    log.set_retention(retention);
    log.set_subscriptions((1..=subscriptions).map(|id| (SubscriptionId(id), Offset(0))));
    log
}

pub(super) fn finish(log: &TopicLog, subscription: u32, offsets: Range<u64>) {
    let step = ProgressStep::Finished { first: Offset(offsets.start), end: Offset(offsets.end) };
    record(log, subscription, step).expect("records");
}

/// Returns the offsets that can be read, after checking that reads of all sizes agree.
pub(super) fn readable(log: &TopicLog) -> Vec<u64> {
    let [one_by_one, at_once] = [1, usize::MAX].map(|records_max| {
        let mut offsets = Vec::new();
        let mut from = 0;
        loop {
            let batch = read(log, from, ReadLimit { records_max, ..ALL }).expect("reads");
            let Some((first, _)) = batch.records.first() else { return offsets };
            assert_eq!(batch.start, *first);
            offsets.extend(batch.records.iter().map(|(offset, _)| offset.0));
            from = batch.next.0;
        }
    });
    assert_eq!(one_by_one, at_once);
    at_once
}

#[derive(Debug, Clone, Copy, PartialEq)]
enum Place {
    Cache,
    Journal,
    Sealed,
    Compacted,
}

impl Place {
    const ALL: [Place; 4] = [Place::Cache, Place::Journal, Place::Sealed, Place::Compacted];

    fn open(self, dir: &Path, clock: &Arc<ManualClock>) -> Store {
        let options = StoreOptions {
            cache_bytes_max: if self == Place::Cache { 8 << 20 } else { 0 },
            journal_files_keep: if self == Place::Compacted { 0 } else { 2 },
            ..options_at(dir, clock)
        };
        Store::open(options, &mut |_| {}).expect("opens")
    }

    /// Moves all messages so far to this place.
    fn settle(self, store: &Store) {
        if matches!(self, Place::Sealed | Place::Compacted) {
            store.rotate();
            store.wait_idle();
            store.sync().expect("syncs");
            store.run_maintenance().expect("runs maintenance");
            assert_eq!(store.stats().files_sealed, 1);
            assert_eq!(store.stats().files_compacted, u64::from(self == Place::Compacted));
        }
    }
}

/// Publishes a message each minute, for 40 minutes.
fn fill(log: &TopicLog, clock: &ManualClock) {
    for _ in 0..40 {
        put(log, &"x".repeat(10_000));
        clock.advance(MINUTE);
    }
}

#[test]
fn each_message_expires_at_its_own_time() {
    for place in Place::ALL {
        let dir = tempfile::tempdir().expect("directory");
        let clock = start_clock();
        let store = place.open(dir.path(), &clock);
        let log = kept(&store, 1, FOR_AN_HOUR, 0);
        fill(&log, &clock);
        place.settle(&store);
        clock.advance(20 * MINUTE);
        for first in 0..=40 {
            store.hide_expired();
            assert_eq!(readable(&log), Vec::from_iter(first..40), "{place:?}");
            assert_eq!(log.bounds().start.0, first, "{place:?}");
            assert_eq!(offset_at(&log, 0), first, "{place:?}");
            clock.advance(MINUTE);
        }
    }
}

#[test]
fn a_pending_dead_letter_expires_only_after_its_replay() {
    for place in Place::ALL {
        let dir = tempfile::tempdir().expect("directory");
        let clock = start_clock();
        let store = place.open(dir.path(), &clock);
        let log = kept(&store, 1, Retention { keeps_pending: true, ..FOR_AN_HOUR }, 0);
        fill(&log, &clock);
        place.settle(&store);
        let readable_later = || {
            clock.advance(120 * MINUTE);
            store.hide_expired();
            store.run_maintenance().expect("runs maintenance");
            readable(&log)
        };
        assert_eq!(readable_later(), Vec::from_iter(0..40), "{place:?}");
        finish(&log, SubscriptionId::REPLAY.0, 1..39);
        assert_eq!(readable_later(), [0, 39], "{place:?}");
    }
}

#[test]
fn an_exact_check_hides_what_has_only_just_expired() {
    for place in Place::ALL {
        let dir = tempfile::tempdir().expect("directory");
        let clock = start_clock();
        let store = place.open(dir.path(), &clock);
        let log = kept(&store, 1, FOR_AN_HOUR, 0);
        for _ in 0..40 {
            put(&log, &"x".repeat(10_000));
            clock.advance(200);
        }
        place.settle(&store);
        clock.advance(60 * MINUTE - 40 * 200);
        for first in 0..=40 {
            store.hide_expired_exactly();
            assert_eq!(readable(&log), Vec::from_iter(first..40), "{place:?}");
            clock.advance(200);
        }
    }
}

#[test]
fn a_dense_segment_expires_by_its_index_and_never_early() {
    let dir = tempfile::tempdir().expect("directory");
    let clock = start_clock();
    let store = Place::Sealed.open(dir.path(), &clock);
    let log = kept(&store, 1, FOR_AN_HOUR, 0);
    for _ in 0..100 {
        put(&log, &"x".repeat(30_000));
        clock.advance(1_000);
    }
    Place::Sealed.settle(&store);
    clock.advance(60 * MINUTE - 100_000);
    for expired in 0..110_u64 {
        store.hide_expired();
        let allowed = expired.saturating_sub(10)..=expired;
        assert!(allowed.contains(&log.bounds().start.0), "{:?} at {expired}", log.bounds());
        clock.advance(1_000);
    }
}

#[test]
fn unfinished_messages_stay_and_keep_no_others_readable() {
    for place in Place::ALL {
        let dir = tempfile::tempdir().expect("directory");
        let clock = start_clock();
        let store = place.open(dir.path(), &clock);
        let log = kept(&store, 1, FOR_AN_HOUR, 2);
        fill(&log, &clock);
        place.settle(&store);
        finish(&log, 1, 1..30);
        finish(&log, 1, 31..40);
        finish(&log, 2, 0..20);
        finish(&log, 2, 21..40);
        clock.advance(58 * MINUTE);
        store.hide_expired();
        assert_eq!(readable(&log), [0, 20, 30, 38, 39], "{place:?}");
        finish(&log, 1, 0..1);
        store.hide_expired();
        assert_eq!(readable(&log), [20, 30, 38, 39], "{place:?}");
        assert_eq!(log.bounds().start, Offset(20));
    }
}

#[test]
fn nothing_brings_an_expired_message_back() {
    let dir = tempfile::tempdir().expect("directory");
    let clock = start_clock();
    let store = Place::Journal.open(dir.path(), &clock);
    let log = kept(&store, 1, FOR_AN_HOUR, 1);
    fill(&log, &clock);
    finish(&log, 1, 0..5);
    finish(&log, 1, 6..40);
    clock.advance(58 * MINUTE);
    store.hide_expired();

    record(&log, 1, ProgressStep::Moved { cursor: Offset(0) }).expect("seeks");
    let log = kept(&store, 1, Retention::FOREVER, 2);
    assert_eq!(readable(&log), [5, 38, 39]);

    let branch = branch(&store, 1, 2, 39);
    assert_eq!(put(&branch, "own"), Offset(39));
    assert_eq!(readable(&branch), [5, 38, 39]);

    let other_dir = tempfile::tempdir().expect("directory");
    let other = Place::Journal.open(other_dir.path(), &clock);
    import_all(&log, &topic(&other, 1), usize::MAX);
    assert_eq!(readable(&topic(&other, 1)), [5, 38, 39]);

    drop(store);
    let store = Place::Journal.open(dir.path(), &clock);
    for id in [1, 2] {
        assert_eq!(readable(&topic(&store, id)), [5, 38, 39]);
    }
}

#[test]
fn a_replayed_branch_inherits_expired_offsets_from_a_progress_file() {
    let dir = tempfile::tempdir().expect("directory");
    let clock = start_clock();
    let open = |dir: &Path| {
        let options = StoreOptions { progress_inline_bytes_max: 0, ..options_at(dir, &clock) };
        let store = Store::open(options, &mut |_| {}).expect("opens");
        store.allow_progress_files();
        store
    };
    let store = open(dir.path());
    let log = kept(&store, 1, FOR_AN_HOUR, 1);
    fill(&log, &clock);
    finish(&log, 1, 0..5);
    finish(&log, 1, 6..40);
    clock.advance(58 * MINUTE);
    store.hide_expired();
    Place::Sealed.settle(&store);
    assert_eq!(readable(&branch(&store, 1, 2, 39)), [5, 38]);

    store.wait_idle();
    let crashed = tempfile::tempdir().expect("directory");
    let mut has_progress_file = false;
    for entry in std::fs::read_dir(dir.path()).expect("lists") {
        let entry = entry.expect("entry");
        let number = crate::file_number(&entry.path());
        has_progress_file |= number.is_some_and(crate::is_progress_file);
        std::fs::copy(entry.path(), crashed.path().join(entry.file_name())).expect("copies");
    }
    assert!(has_progress_file);
    let store = open(crashed.path());
    assert_eq!(readable(&topic(&store, 1)), [5, 38, 39]);
    assert_eq!(readable(&topic(&store, 2)), [5, 38]);
}

#[test]
fn only_what_a_limit_lets_retention_delete_is_hidden() {
    let dir = tempfile::tempdir().expect("directory");
    let clock = start_clock();
    let store = Place::Cache.open(dir.path(), &clock);
    let tasks = Retention { drop_finished: true, ..Retention::FOREVER };
    let without_limit = kept(&store, 1, tasks, 1);
    let with_trees = kept(&store, 2, tasks.with_trees(true), 1);
    let contiguous = kept(&store, 3, Retention { is_contiguous: true, ..FOR_AN_HOUR }, 1);
    let held = kept(&store, 4, FOR_AN_HOUR, 1);
    held.hold();
    let unknown = topic(&store, 5);
    unknown.set_retention(FOR_AN_HOUR);
    let logs = [&without_limit, &with_trees, &contiguous, &held, &unknown];
    for log in logs {
        for text in ["a", "b", "c"] {
            put(log, text);
        }
        finish(log, 1, 0..1);
        finish(log, 1, 2..3);
    }
    clock.advance(600 * MINUTE);
    store.hide_expired();
    let all = vec![0, 1, 2];
    assert_eq!(logs.map(readable), [&all[..], &all, &[1, 2], &all, &all]);
    held.release_below(Offset(2));
    store.hide_expired();
    assert_eq!(readable(&held), [1, 2]);
}

#[test]
fn the_size_limit_hides_the_oldest_messages() {
    for place in Place::ALL {
        let dir = tempfile::tempdir().expect("directory");
        let clock = start_clock();
        let store = place.open(dir.path(), &clock);
        let log = kept(&store, 1, Retention { bytes: Some(100_000), ..Retention::FOREVER }, 0);
        fill(&log, &clock);
        place.settle(&store);
        store.hide_expired();
        // A segment is cut between its index entries, which have up to six of these messages.
        let is_sealed = matches!(place, Place::Sealed | Place::Compacted);
        let allowed = if is_sealed { 10..=16 } else { 10..=10 };
        assert!(allowed.contains(&readable(&log).len()), "{place:?}: {:?}", log.bounds());
    }
}

#[test]
fn a_log_in_which_nothing_expires_writes_nothing() {
    let dir = tempfile::tempdir().expect("directory");
    let clock = start_clock();
    let store = Place::Journal.open(dir.path(), &clock);
    let log = kept(&store, 1, FOR_AN_HOUR, 1);
    fill(&log, &clock);
    finish(&log, 1, 1..10);
    clock.advance(600 * MINUTE);
    store.hide_expired();
    let frames = store.stats().frames;
    for _ in 0..3 {
        clock.advance(MINUTE);
        store.hide_expired();
    }
    assert_eq!(store.stats().frames, frames);
}

#[test]
fn a_read_does_not_scan_a_long_run_of_expired_messages() {
    for place in Place::ALL {
        let dir = tempfile::tempdir().expect("directory");
        let clock = start_clock();
        let store = place.open(dir.path(), &clock);
        let log = kept(&store, 1, FOR_AN_HOUR, 1);
        let records = vec![Bytes::from_static(b"task"); 1_000];
        wait(&start_append(&log, records, WalSyncMode::OsCacheFlush)).expect("appends");
        place.settle(&store);
        finish(&log, 1, 1..999);
        clock.advance(61 * MINUTE);
        store.hide_expired();
        let next =
            |records_max| read(&log, 0, ReadLimit { records_max, ..ALL }).expect("reads").next;
        assert_eq!([next(1), next(5)], [Offset(1), Offset(999)], "{place:?}");
        assert_eq!(readable(&log), [0, 999], "{place:?}");
    }
}
