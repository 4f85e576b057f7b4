//! Tests retention and the search by time while the system clock is wrong, and afterwards.

use super::copy::import_all;
use super::retention::offset_at;
use super::*;
use crate::Clock;
use danube_core::clock::{GuardedClock, HOLD_MS, Horizon, Reading};
use danube_core::{Retention, Tick, WallMs};
use std::sync::Arc;

const START: u64 = 1_800_000_000_000;
const HOUR: u64 = 3_600_000;
const DAY: i64 = 24 * 3_600_000;

/// The guarded clock of a machine whose system clock the test sets.
struct TestClock(parking_lot::Mutex<(GuardedClock, Reading)>);

impl TestClock {
    fn start() -> Arc<TestClock> {
        let reading = Reading { system: WallMs(START), steady: Tick(0) };
        Arc::new(TestClock(parking_lot::Mutex::new((GuardedClock::new(reading), reading))))
    }

    fn change(&self, passed_ms: u64, jump_ms: i64) {
        let (guard, reading) = &mut *self.0.lock();
        reading.steady = reading.steady.after_ms(passed_ms);
        reading.system = WallMs((reading.system.0 + passed_ms).saturating_add_signed(jump_ms));
        guard.update(*reading);
    }

    fn pass(&self, ms: u64) {
        self.change(ms, 0);
    }

    fn jump(&self, ms: i64) {
        self.change(0, ms);
    }
}

impl Clock for TestClock {
    fn wall(&self) -> WallMs {
        self.0.lock().0.now()
    }

    fn horizon(&self) -> Horizon {
        self.0.lock().0.horizon()
    }

    fn tick(&self) -> Tick {
        self.0.lock().1.steady
    }
}

fn open_with(dir: &Path, clock: &Arc<TestClock>) -> (Store, TopicLog) {
    let options = StoreOptions {
        journal_files_keep: 0,
        file_bytes_max: 32 << 10,
        clock: Arc::<TestClock>::clone(clock),
        ..options(dir)
    };
    let store = Store::open(options, &mut |_| {}).expect("opens");
    let log = topic(&store, 1);
    log.set_retention(Retention { time_ms: Some(HOUR), ..Retention::FOREVER });
    log.set_subscriptions([]);
    (store, log)
}

/// Closes the journal file by writing to another topic, and returns the messages that `log` keeps.
fn kept(store: &Store, log: &TopicLog) -> Vec<String> {
    for _ in 0..4 {
        put(&topic(store, 2), &"x".repeat(20_000));
    }
    // The second pass sees the segments that the first has sealed.
    for _ in 0..2 {
        store.hide_expired();
        store.run_maintenance().expect("runs maintenance");
    }
    texts(log)
}

#[test]
fn a_jump_deletes_nothing_early_however_often_retention_is_checked() {
    for jump_ms in [DAY, -DAY] {
        let dir = tempfile::tempdir().expect("directory");
        let clock = TestClock::start();
        let (store, log) = open_with(dir.path(), &clock);
        put(&log, "before");
        assert_eq!(kept(&store, &log), ["before"]);
        clock.jump(jump_ms);
        // The broker follows the jump halfway through.
        for _ in 0..200 {
            clock.pass(HOLD_MS / 100);
            store.run_maintenance().expect("runs maintenance");
        }
        put(&log, "during");
        assert_eq!(kept(&store, &log), ["before", "during"], "{jump_ms}");
        clock.jump(-jump_ms);
        put(&log, "after");
        assert_eq!(kept(&store, &log), ["before", "during", "after"], "{jump_ms}");
        clock.pass(HOUR - 2 * HOLD_MS);
        assert_eq!(kept(&store, &log), ["before", "during", "after"], "{jump_ms}");
        clock.pass(2 * HOLD_MS + 1);
        assert_eq!(kept(&store, &log), [""; 0], "{jump_ms}");
    }
}

/// Stores one message at `START`, one while the broker's time is off by `jump_ms`, and five more a
/// second apart. Returns the time of the first of those five.
fn publish_around_jump(log: &TopicLog, clock: &TestClock, jump_ms: i64) -> u64 {
    put(log, "before");
    clock.jump(jump_ms);
    clock.pass(HOLD_MS);
    put(log, "during");
    clock.jump(-jump_ms);
    for _ in 0..5 {
        clock.pass(1_000);
        put(log, "after");
    }
    START + HOLD_MS + 1_000
}

#[test]
fn messages_after_a_correction_are_found_by_their_true_time() {
    for jump_ms in [DAY, -DAY] {
        let dirs = [(); 2].map(|()| tempfile::tempdir().expect("directory"));
        let clock = TestClock::start();
        let (store, log) = open_with(dirs[0].path(), &clock);
        let after = publish_around_jump(&log, &clock, jump_ms);
        let check = |log: &TopicLog, place: &str| {
            assert_eq!(offset_at(log, START), 0, "{jump_ms}, {place}");
            for at in 1..=5 {
                assert_eq!(offset_at(log, after + at * 1_000), 2 + at, "{jump_ms}, {place}");
            }
        };
        check(&log, "in the journal");
        drop((store, log));
        let (store, log) = open_with(dirs[0].path(), &clock);
        check(&log, "after a restart");
        assert_eq!(kept(&store, &log).len(), 7);
        check(&log, "in a segment");
        let (_target, copy) = open_with(dirs[1].path(), &clock);
        import_all(&log, &copy, 20_000);
        check(&copy, "on another broker");
    }
}

#[test]
fn a_timestamp_in_the_future_does_not_keep_its_file_after_a_restart() {
    let dir = tempfile::tempdir().expect("directory");
    let clock = TestClock::start();
    let (store, log) = open_with(dir.path(), &clock);
    publish_around_jump(&log, &clock, DAY);
    drop((store, log));
    let (store, log) = open_with(dir.path(), &clock);
    assert_eq!(kept(&store, &log).len(), 7);
    clock.pass(HOUR + 1);
    assert_eq!(kept(&store, &log), [""; 0]);
}

#[test]
fn a_timestamp_in_the_past_does_not_expire_earlier_messages_after_a_restart() {
    let dir = tempfile::tempdir().expect("directory");
    let clock = TestClock::start();
    let (store, log) = open_with(dir.path(), &clock);
    put(&log, "before");
    clock.jump(-DAY);
    clock.pass(HOLD_MS);
    put(&log, "during");
    drop((store, log));
    // The new process knows nothing of the jump.
    let clock = TestClock::start();
    clock.pass(HOLD_MS);
    let (store, log) = open_with(dir.path(), &clock);
    assert_eq!(offset_at(&log, START), 0);
    assert_eq!(kept(&store, &log), ["before", "during"]);
    assert_eq!(offset_at(&log, START), 0);
}
