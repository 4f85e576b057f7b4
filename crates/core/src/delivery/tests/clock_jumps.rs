//! Tests of deadlines, leases and deduplication while the broker's time is wrong, and afterwards.

use super::super::*;
use super::script::config;
use crate::clock::{BrokerTime, GuardedClock, HOLD_MS, Reading};
use crate::delivery::{ConsumerKind, Extension, RetryDelay, Settlement};
use crate::task::{KeyHash, TaskOptions};

const START: u64 = 1_800_000_000_000;
const SECOND: u64 = 1_000;
const MINUTE: u64 = 60 * SECOND;
const HOUR: u64 = 60 * MINUTE;
const DAY: i64 = 24 * 3_600_000;
const WORKER: ConsumerId = ConsumerId(1);

/// A queue on a broker whose time is off by `error_ms`.
struct Queue {
    engine: DeliveryEngine,
    log: Vec<TaskOptions>,
    now: Tick,
    error_ms: i64,
    /// The broker's clock, if it sees the jumps. Otherwise they happen as if at a restart.
    guard: Option<GuardedClock>,
}

impl Queue {
    fn new() -> Queue {
        let config = config("shared 5,30000,0,0,block");
        let engine = DeliveryEngine::new(config, Progress::default(), Offset(0));
        Queue { engine, log: Vec::new(), now: Tick(0), error_ms: 0, guard: None }
    }

    fn guarded() -> Queue {
        let mut queue = Queue::new();
        queue.guard = Some(GuardedClock::new(queue.reading()));
        queue
    }

    fn reading(&self) -> Reading {
        let system = WallMs(self.true_time().0.saturating_add_signed(self.error_ms));
        Reading { system, steady: self.now }
    }

    fn time(&mut self) -> BrokerTime {
        let reading = self.reading();
        let Some(guard) = &mut self.guard else {
            return BrokerTime { wall: reading.system, jumps: None, slept_ms: 0 };
        };
        guard.update(reading);
        BrokerTime { wall: guard.now(), jumps: guard.jumps(), slept_ms: 0 }
    }

    /// Shifts the system clock, and waits until the broker follows it.
    fn go_wrong(&mut self, error_ms: i64) {
        self.set_error(error_ms);
        self.pass(HOLD_MS);
        assert_eq!(self.time().wall, self.reading().system);
    }

    fn true_time(&self) -> WallMs {
        WallMs(START + self.now.0)
    }

    /// Handles events and the reads that they cause. Returns the delivered offsets.
    fn send(&mut self, events: impl IntoIterator<Item = EngineEvent>) -> Vec<u64> {
        let time = self.time();
        self.engine.set_time(self.now, &time);
        let mut effects = Vec::new();
        self.engine.step_all(self.now, events, drop, &mut effects);
        let mut delivered = Vec::new();
        for effect in effects {
            match effect {
                EngineEffect::Deliver { offset, .. } => delivered.push(offset.0),
                EngineEffect::Fetch { from, max } => {
                    let (items, next) = self.read(from, max);
                    delivered.extend(self.send([EngineEvent::Fetched { items, next }]));
                }
                EngineEffect::Refetch { from, max } => {
                    let (items, next) = self.read(from, max);
                    delivered.extend(self.send([EngineEvent::Refetched { from, items, next }]));
                }
                _ => {}
            }
        }
        delivered
    }

    fn read(&self, from: Offset, max: u32) -> (Vec<FetchedMessage>, Offset) {
        let next = from.plus(max.into()).min(self.tail());
        let item = |at: u64| FetchedMessage {
            offset: Offset(at),
            key: "k".into(),
            len: 100,
            task: Some(Box::new(self.log[at as usize].clone())),
        };
        ((from.0..next.0).map(item).collect(), next)
    }

    fn tail(&self) -> Offset {
        Offset(self.log.len() as u64)
    }

    fn publish(&mut self, task: TaskOptions) -> Vec<u64> {
        let stored = self.time().wall;
        self.log.push(TaskOptions { stored, ..task });
        self.send([EngineEvent::Tail { next: self.tail() }])
    }

    fn pass(&mut self, ms: u64) {
        self.now = self.now.after_ms(ms);
        self.send([EngineEvent::Deadline]);
    }

    fn set_error(&mut self, error_ms: i64) {
        self.error_ms = error_ms;
        self.pass(0);
    }

    fn restart(&mut self) {
        let config = self.engine.config().clone();
        self.engine = DeliveryEngine::new(config, self.engine.progress().clone(), self.tail());
        self.pass(0);
    }

    /// Leases the due tasks for a minute. The first pulls may only make the engine read the log.
    fn pull(&mut self) -> Vec<u64> {
        let demand =
            PullDemand { messages: 9, bytes: u32::MAX, lease_ms: MINUTE, ..PullDemand::default() };
        (0..3).flat_map(|_| self.send([EngineEvent::Pulled(demand)])).collect()
    }

    /// Runs the due tasks, and returns their offsets.
    fn work(&mut self) -> Vec<u64> {
        let offsets = self.pull();
        for offset in offsets.iter().copied().map(Offset) {
            self.send([Settlement::ACK.event(offset, Some(self.attempt(offset)))]);
        }
        offsets
    }

    fn attempt(&self, offset: Offset) -> AttemptId {
        let lease = self.engine.lease(offset).expect("leased");
        AttemptId { number: lease.attempt, consumer: lease.consumer, epoch: lease.epoch }
    }

    /// Passes time until the first attempt of the first task ends, and returns how long that took.
    fn outlast_lease(&mut self) -> u64 {
        let begun = self.now;
        while self.engine.lease(Offset(0)).is_some_and(|lease| lease.attempt == 1) {
            assert!(self.now < begun.after_ms(HOUR), "the lease does not end");
            self.pass(SECOND);
        }
        self.now.0 - begun.0
    }

    fn connect_worker(&mut self) {
        self.send([EngineEvent::Opened {
            consumer: WORKER,
            capacity: 8,
            kind: ConsumerKind::Worker { concurrency: 1, isolates_suspects: false },
        }]);
    }

    /// Publishes a task with a deduplication key, and returns whether it runs.
    fn runs(&mut self, published: WallMs) -> bool {
        let dedup_key = Some(KeyHash::of("job"));
        self.publish(TaskOptions { published, dedup_key, ..TaskOptions::default() });
        !self.work().is_empty()
    }

    /// Like [`runs`](Self::runs), for a producer whose clock is right.
    fn runs_dated(&mut self) -> bool {
        self.runs(self.true_time())
    }

    fn runs_undated(&mut self) -> bool {
        self.runs(WallMs(0))
    }

    /// Publishes a task that expires an hour after `published`, and lets the engine read it.
    fn publish_expiring(&mut self, published: WallMs) {
        let expires_at = Some(WallMs(published.0 + HOUR));
        self.publish(TaskOptions { published, expires_at, ..TaskOptions::default() });
        self.read_all();
    }

    fn read_all(&mut self) {
        assert_eq!(self.send([EngineEvent::UsesExpiry]), [0; 0]);
    }

    /// Passes time until the first task is discarded, and returns how many minutes that took.
    fn minutes_until_discarded(&mut self) -> u64 {
        let begun = self.now;
        while !self.engine.progress().is_finished(Offset(0)) {
            assert!(self.now < begun.after_ms(48 * HOUR), "the task does not expire");
            self.pass(MINUTE);
        }
        (self.now.0 - begun.0) / MINUTE
    }
}

/// Returns a queue whose only task was leased for a minute, 20 s ago.
fn with_pulled_lease(error_ms: i64) -> Queue {
    let mut queue = Queue::new();
    queue.set_error(error_ms);
    queue.publish(TaskOptions::default());
    assert_eq!(queue.pull(), [0]);
    queue.pass(20 * SECOND);
    queue
}

#[test]
fn a_lease_is_monotonic_while_its_topic_is_loaded() {
    for (before, after) in [(0, DAY), (0, -DAY), (DAY, 0), (-DAY, 0)] {
        let mut queue = with_pulled_lease(before);
        queue.set_error(after);
        assert_eq!(queue.outlast_lease(), 40 * SECOND, "from {before} to {after}");
    }
}

#[test]
fn a_restored_pulled_lease_ends_early_or_lasts_for_its_full_duration() {
    for (before, after, left_ms) in
        [(0, 0, 40 * SECOND), (0, DAY, 0), (0, -DAY, MINUTE), (DAY, 0, MINUTE), (-DAY, 0, 0)]
    {
        let mut queue = with_pulled_lease(before);
        queue.set_error(after);
        queue.restart();
        assert_eq!(queue.outlast_lease(), left_ms, "from {before} to {after}");
    }
}

#[test]
fn the_lease_of_a_worker_that_reconnects_ends_early_or_is_capped() {
    let longest_ms = QueuePolicy::default().lease_ms_max;
    for restarts in [false, true] {
        for (before, after, left_ms) in [
            (0, 0, MINUTE),
            (0, DAY, RECONNECT_GRACE_MS_MAX),
            (0, -DAY, longest_ms),
            (DAY, 0, longest_ms),
            (-DAY, 0, RECONNECT_GRACE_MS_MAX),
        ] {
            let mut queue = Queue::new();
            queue.set_error(before);
            queue.connect_worker();
            assert_eq!(queue.publish(TaskOptions::default()), [0]);
            let attempt = Some(queue.attempt(Offset(0)));
            queue.send([EngineEvent::Drained { consumer: WORKER, count: 1 }]);
            queue.send([Settlement::Extend(Extension::By(MINUTE)).event(Offset(0), attempt)]);
            queue.send([EngineEvent::Closed { consumer: WORKER, clean: false }]);
            queue.set_error(after);
            if restarts {
                queue.restart();
            }
            queue.connect_worker();
            assert_eq!(queue.outlast_lease(), left_ms, "from {before} to {after}, {restarts}");
        }
    }
}

#[test]
fn a_lease_from_before_a_restart_differs_from_one_after_it() {
    for error_ms in [DAY, -DAY] {
        let epochs = [0, error_ms].map(|error| with_pulled_lease(error).attempt(Offset(0)).epoch);
        assert_ne!(epochs[0], epochs[1]);
    }
}

#[derive(Debug, Clone, Copy)]
enum Wait {
    Delay,
    Park,
    ExactRetry,
}

impl Wait {
    const ALL: [Wait; 3] = [Wait::Delay, Wait::Park, Wait::ExactRetry];

    /// Returns a queue whose only task waits for an hour, by a time that is off by `error_ms`.
    fn begin(self, error_ms: i64) -> Queue {
        let mut queue = Queue::new();
        queue.set_error(error_ms);
        let offset = Offset(0);
        if let Wait::Delay = self {
            let deliver_at = Some(WallMs((START + HOUR).saturating_add_signed(error_ms)));
            queue.publish(TaskOptions { deliver_at, ..TaskOptions::default() });
        } else {
            queue.publish(TaskOptions::default());
            assert_eq!(queue.pull(), [0]);
            let attempt = queue.attempt(offset);
            let park = Box::new(ParkOptions { timeout_ms: Some(HOUR), ..ParkOptions::default() });
            queue.send([if let Wait::Park = self {
                Settlement::Park(park).event(offset, Some(attempt))
            } else {
                Settlement::Nack {
                    delay: RetryDelay::Exactly(HOUR),
                    reason: None,
                    is_permanent: false,
                }
                .event(offset, Some(attempt))
            }]);
        }
        assert_eq!(queue.pull(), [0; 0]);
        queue
    }

    /// Changes the error of the broker's time. An exact retry delay notices that only at a restart.
    fn set_error(self, queue: &mut Queue, error_ms: i64) {
        queue.set_error(error_ms);
        if let Wait::ExactRetry = self {
            queue.restart();
        }
    }
}

/// Asserts that the first task is delivered after exactly `ms`.
#[track_caller]
fn assert_due_in(queue: &mut Queue, ms: u64, wait: Wait) {
    assert_eq!(queue.work(), [0; 0], "{wait:?}");
    queue.pass(ms - 1);
    assert_eq!(queue.work(), [0; 0], "{wait:?}");
    queue.pass(1);
    assert_eq!(queue.work(), [0], "{wait:?}");
}

#[test]
fn a_deadline_fires_while_the_time_is_ahead_and_waits_while_it_is_behind() {
    for wait in Wait::ALL {
        let mut queue = wait.begin(0);
        wait.set_error(&mut queue, DAY);
        assert_eq!(queue.work(), [0], "{wait:?}");

        let mut queue = wait.begin(0);
        wait.set_error(&mut queue, -DAY);
        queue.pass(HOUR - MINUTE);
        assert_eq!(queue.work(), [0; 0], "{wait:?}");
        wait.set_error(&mut queue, 0);
        assert_due_in(&mut queue, MINUTE, wait);

        let mut queue = wait.begin(0);
        wait.set_error(&mut queue, -DAY);
        assert_due_in(&mut queue, 25 * HOUR, wait);
    }
}

#[test]
fn a_deadline_from_a_wrong_time_is_off_by_the_jump_after_the_correction() {
    for wait in Wait::ALL {
        let mut queue = wait.begin(-DAY);
        wait.set_error(&mut queue, 0);
        assert_eq!(queue.work(), [0], "{wait:?}");

        let mut queue = wait.begin(DAY);
        wait.set_error(&mut queue, 0);
        assert_due_in(&mut queue, 25 * HOUR, wait);
    }
}

#[test]
fn an_exact_retry_delay_is_monotonic_while_its_topic_is_loaded() {
    let wait = Wait::ExactRetry;
    for (before, after) in [(0, DAY), (0, -DAY), (DAY, 0), (-DAY, 0)] {
        let mut queue = wait.begin(before);
        queue.set_error(after);
        assert_due_in(&mut queue, HOUR, wait);
    }
}

/// Returns a queue whose only task expires in an hour, and has been read but not started.
fn with_expiring_task() -> Queue {
    let mut queue = Queue::new();
    queue.publish(TaskOptions { expires_at: Some(WallMs(START + HOUR)), ..TaskOptions::default() });
    assert_eq!(queue.send([EngineEvent::Pulled(PullDemand::default())]), [0; 0]);
    queue
}

#[test]
fn a_task_expires_early_by_a_jump_that_the_broker_has_not_seen() {
    let mut queue = with_expiring_task();
    queue.set_error(DAY);
    queue.set_error(0);
    assert_eq!(queue.work(), [0; 0]);
    queue.restart();
    assert_eq!(queue.work(), [0; 0]);
    assert_eq!(queue.engine.progress().cursor(), Offset(1));
}

#[test]
fn an_expired_task_can_start_only_while_the_time_is_behind() {
    for (error_ms, expected) in [(-DAY, &[0][..]), (0, &[])] {
        let mut queue = with_expiring_task();
        queue.set_error(-DAY);
        queue.pass(2 * HOUR);
        queue.set_error(error_ms);
        assert_eq!(queue.work(), expected);
    }
}

#[test]
fn a_dedup_window_is_exact_while_the_time_is_ahead_if_the_producer_gives_its_own() {
    let window_ms = QueuePolicy::default().dedup_window_ms;
    let mut queue = Queue::new();
    assert!(queue.runs_dated());
    for error_ms in [DAY, 0] {
        queue.set_error(error_ms);
        queue.pass(window_ms - 1);
        assert!(!queue.runs_dated(), "{error_ms}");
        queue.pass(1);
        assert!(queue.runs_dated(), "{error_ms}");
    }
}

#[test]
fn a_dedup_window_that_begins_while_the_time_is_behind_ends_at_the_correction() {
    let mut queue = Queue::guarded();
    queue.go_wrong(-DAY);
    assert!(queue.runs_dated());
    assert!(!queue.runs_dated());
    queue.set_error(0);
    assert!(queue.runs_dated());
}

#[test]
fn a_dedup_window_keeps_its_length_across_a_jump_back() {
    // The smaller jumps make the broker's time pass through the window again.
    for jump_ms in [-DAY, -DAY / 24, -DAY / 96] {
        for runs in [Queue::runs_dated, Queue::runs_undated] {
            for is_reloaded in [false, true] {
                let mut queue = Queue::guarded();
                let mut config = queue.engine.config().clone();
                config.queue = QueuePolicy { dedup_window_ms: HOUR, ..Default::default() }.into();
                queue.engine = DeliveryEngine::new(config, Progress::default(), Offset(0));
                assert!(runs(&mut queue));
                queue.go_wrong(jump_ms);
                if is_reloaded {
                    queue.restart();
                }
                for left_ms in [HOUR - HOLD_MS, HOUR] {
                    queue.pass(left_ms - 1);
                    assert!(!runs(&mut queue), "{jump_ms}, {is_reloaded}");
                    queue.pass(1);
                    assert!(runs(&mut queue), "{jump_ms}, {is_reloaded}");
                }
            }
        }
    }
}

#[test]
fn a_dedup_window_that_begins_while_the_time_is_ahead_keeps_its_length() {
    let window_ms = QueuePolicy::default().dedup_window_ms;
    for runs in [Queue::runs_dated, Queue::runs_undated] {
        let mut queue = Queue::guarded();
        queue.go_wrong(DAY);
        assert!(runs(&mut queue));
        queue.set_error(0);
        for _ in 0..2 {
            queue.restart();
            queue.pass(window_ms - 1);
            assert!(!runs(&mut queue));
            queue.pass(1);
            assert!(runs(&mut queue));
        }
    }
}

#[test]
fn a_task_keeps_its_lifetime_across_a_jump_ahead_and_its_correction() {
    for is_corrected in [false, true] {
        for is_reloaded in [false, true] {
            let mut queue = Queue::guarded();
            queue.publish_expiring(queue.true_time());
            queue.go_wrong(DAY);
            if is_reloaded {
                queue.restart();
                queue.read_all();
            }
            if is_corrected {
                queue.set_error(0);
            }
            assert_eq!(queue.minutes_until_discarded(), 50, "{is_corrected}, {is_reloaded}");
        }
    }
}

#[test]
fn a_task_that_is_published_after_a_jump_ahead_expires_on_time_by_either_clock() {
    for producer_error_ms in [0, DAY] {
        let mut queue = Queue::guarded();
        queue.go_wrong(DAY);
        queue.pass(48 * HOUR);
        let published = queue.true_time().0.saturating_add_signed(producer_error_ms);
        queue.publish_expiring(WallMs(published));
        assert_eq!(queue.minutes_until_discarded(), 60, "{producer_error_ms}");
    }
}

#[test]
fn the_correction_of_a_jump_back_discards_no_task_by_either_clock() {
    for producer_error_ms in [0, -DAY] {
        let mut queue = Queue::guarded();
        queue.go_wrong(-DAY);
        let published = queue.true_time().0.saturating_add_signed(producer_error_ms);
        queue.publish_expiring(WallMs(published));
        queue.pass(20 * MINUTE);
        queue.set_error(0);
        let expected = if producer_error_ms == 0 { 60 } else { 40 };
        assert_eq!(queue.minutes_until_discarded(), expected);
    }
}

#[test]
fn a_park_that_begins_during_an_ignored_jump_keeps_its_length() {
    for is_corrected in [false, true] {
        let mut queue = Queue::guarded();
        queue.publish(TaskOptions::default());
        queue.set_error(DAY);
        assert_eq!(queue.pull(), [0]);
        let park = Box::new(ParkOptions { timeout_ms: Some(HOUR), ..ParkOptions::default() });
        queue.send([Settlement::Park(park).event(Offset(0), Some(queue.attempt(Offset(0))))]);
        if is_corrected {
            queue.set_error(0);
        }
        queue.pass(HOLD_MS);
        assert_due_in(&mut queue, HOUR - HOLD_MS, Wait::Park);
    }
}

#[test]
fn a_sleep_of_the_machine_counts_towards_a_retry_delay() {
    let mut queue = Wait::ExactRetry.begin(0);
    assert_eq!(queue.engine.next_clock_check(), Some(Tick(10 * SECOND)));
    queue.send([EngineEvent::Slept { ms: 45 * MINUTE }]);
    assert_due_in(&mut queue, 15 * MINUTE, Wait::ExactRetry);
    assert_eq!(queue.engine.next_clock_check(), None);
}

/// Returns a queue whose broker has just started with a clock that is a day ahead, and holds a task
/// that expires two hours after the start by the true time.
fn started_ahead() -> Queue {
    let mut queue = Queue::new();
    let expires_at = Some(WallMs(START + 2 * HOUR));
    queue.log.push(TaskOptions { published: WallMs(START), expires_at, ..TaskOptions::default() });
    queue.error_ms = DAY;
    let mut guard = GuardedClock::new(queue.reading());
    guard.resume(WallMs(START));
    queue.guard = Some(guard);
    queue.restart();
    assert_eq!(queue.work(), [0; 0]);
    queue
}

#[test]
fn a_task_that_only_a_downtime_has_expired_is_held_until_the_doubt_ends() {
    let mut queue = started_ahead();
    queue.pass(HOUR - 1);
    assert_eq!(queue.work(), [0; 0]);
    assert!(!queue.engine.progress().is_finished(Offset(0)));
    queue.pass(1);
    assert_eq!(queue.work(), [0; 0]);
    assert!(queue.engine.progress().is_finished(Offset(0)));
}

#[test]
fn a_held_task_runs_once_the_clock_is_corrected() {
    let mut queue = started_ahead();
    queue.set_error(0);
    assert_eq!(queue.work(), [0]);
}

#[test]
fn messages_that_may_have_outlived_their_age_are_held_and_let_later_ones_pass() {
    let mut queue = Queue::new();
    queue.send([EngineEvent::OutlivedInDoubt { to: Offset(2) }]);
    for _ in 0..3 {
        queue.publish(TaskOptions::default());
    }
    assert_eq!(queue.work(), [2]);
    queue.send([EngineEvent::Outlived { to: Offset(1) }]);
    assert_eq!(queue.work(), [0; 0]);
    queue.send([EngineEvent::OutlivedInDoubt { to: Offset(0) }]);
    assert_eq!(queue.work(), [1]);
}
