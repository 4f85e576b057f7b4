//! Tests of the guarded clock under jumps in both directions.

use super::*;
use proptest::prelude::*;

const START: u64 = 1_800_000_000_000;
const MINUTE: u64 = 60_000;
const HOUR: u64 = 60 * MINUTE;
const DAY: i64 = 24 * 3_600_000;

/// A machine whose system clock is off by `error_ms`.
struct Machine {
    clock: GuardedClock,
    passed_ms: u64,
    error_ms: i64,
}

impl Machine {
    fn start(error_ms: i64) -> Machine {
        let clock = GuardedClock::new(reading(0, error_ms));
        Machine { clock, passed_ms: 0, error_ms }
    }

    fn set_error(&mut self, error_ms: i64) -> Option<ClockEvent> {
        self.error_ms = error_ms;
        self.pass(0)
    }

    fn pass(&mut self, ms: u64) -> Option<ClockEvent> {
        self.passed_ms += ms;
        self.clock.update(reading(self.passed_ms, self.error_ms))
    }

    /// Returns how far the broker's time is ahead of the true time.
    fn broker_error_ms(&self) -> i64 {
        self.clock.now().0.cast_signed() - (START + self.passed_ms).cast_signed()
    }

    fn has_expired(&self, stamp: WallMs, age_ms: u64) -> bool {
        stamp < self.clock.horizon().expired_before(age_ms)
    }
}

fn reading(passed_ms: u64, error_ms: i64) -> Reading {
    let system = WallMs((START + passed_ms).saturating_add_signed(error_ms));
    Reading { system, steady: Tick(777 + passed_ms) }
}

#[test]
fn a_short_jump_changes_nothing_however_often_the_clock_is_read() {
    for by_ms in [DAY, -DAY] {
        let mut machine = Machine::start(0);
        assert_eq!(machine.set_error(by_ms), Some(ClockEvent::Ignored { by_ms }));
        for _ in 1..HOLD_MS / 50 {
            assert_eq!(machine.pass(50), None);
            assert_eq!(machine.broker_error_ms(), 0);
        }
        assert!(machine.clock.is_ignoring_jump());
        assert_eq!(machine.set_error(0), Some(ClockEvent::Returned));
        assert!(!machine.clock.is_ignoring_jump());
        assert_eq!(machine.clock.horizon().apparent_age_ms(HOUR), HOUR);
    }
}

#[test]
fn a_lasting_jump_is_followed_and_its_correction_at_once() {
    for by_ms in [DAY, -DAY] {
        let mut machine = Machine::start(0);
        machine.set_error(by_ms);
        assert_eq!(machine.pass(HOLD_MS), Some(ClockEvent::Followed { by_ms }));
        assert_eq!(machine.broker_error_ms(), by_ms);
        machine.pass(HOUR);
        assert_eq!(machine.set_error(0), Some(ClockEvent::Followed { by_ms: -by_ms }));
        assert_eq!(machine.broker_error_ms(), 0);
        assert_eq!(machine.set_error(by_ms), Some(ClockEvent::Ignored { by_ms }));
    }
}

#[test]
fn drift_is_followed_but_small_steps_do_not_add_up_to_a_jump() {
    for sign in [1, -1] {
        let mut machine = Machine::start(0);
        for minutes in 1..1_000 {
            machine.pass(MINUTE);
            assert_eq!(machine.set_error(sign * minutes * 500), None);
        }
        assert_eq!(machine.broker_error_ms(), machine.error_ms);

        let mut machine = Machine::start(0);
        for seconds in 1..500 {
            machine.pass(1_000);
            machine.set_error(sign * seconds * 4_000);
        }
        assert_eq!(machine.broker_error_ms(), sign * 4_000);
    }
}

#[test]
fn a_downtime_counts_after_an_hour_and_a_quick_restart_at_once() {
    let stamp = WallMs(START - 20 * HOUR);
    let mut machine = Machine::start(0);
    assert_eq!(machine.clock.resume(WallMs(START - MINUTE)), None);
    assert!(machine.has_expired(stamp, 10 * HOUR));

    assert_eq!(machine.clock.resume(stamp), Some(20 * 3_600_000));
    machine.pass(HOUR - 1);
    assert!(!machine.has_expired(stamp, 10 * HOUR));
    assert!(machine.has_expired(stamp, HOUR / 2), "the broker has run for longer than that");
    let confirmed = machine.clock.horizon().confirmed();
    assert_eq!(confirmed.0, stamp.0 + MINUTE + HOUR - 1, "a restart keeps the doubt");
    machine.pass(1);
    assert!(machine.has_expired(stamp, 10 * HOUR));
    assert_eq!(machine.clock.horizon().confirmed(), machine.clock.now());
}

#[test]
fn a_task_that_only_the_downtime_has_expired_is_discarded_when_the_doubt_ends() {
    let mut machine = Machine::start(DAY);
    machine.clock.resume(WallMs(START));
    let started = machine.clock.now().0;
    let jumps = machine.clock.jumps().expect("the downtime is in doubt");
    let discard_time = |published: u64, at: u64| {
        let deadline = Deadline { at: WallMs(at), published: WallMs(published), stored: WallMs(0) };
        jumps.discard_time(deadline).0
    };
    assert_eq!(discard_time(START, START + 3 * HOUR), started + HOUR);
    assert_eq!(discard_time(START, START + 11 * MINUTE), started + 10 * MINUTE);
    assert!(discard_time(START - HOUR, START) < started, "it expired before the downtime");
    assert_eq!(discard_time(START, started + 2 * HOUR), started + 2 * HOUR);
    assert_eq!(discard_time(started, started + 1), started + 1, "it is newer than the downtime");
    machine.pass(HOUR);
    assert_eq!(machine.clock.jumps(), None);
}

#[test]
fn a_delay_that_begins_during_an_ignored_jump_keeps_its_length_whatever_becomes_of_the_jump() {
    for (delay_ms, is_corrected) in [(2_000, false), (HOUR, false), (2_000, true), (HOUR, true)] {
        let mut machine = Machine::start(0);
        machine.set_error(DAY);
        let base = TimeBase::new(machine.clock.now(), WallMs(START + 24 * HOUR));
        let jump = base.jump.and_then(|jump| IgnoredJump::parse(&jump.to_string()));
        let is_due = |machine: &Machine| {
            let now = machine.clock.now();
            jump.expect("a jump").convert(WallMs(base.now.0 + delay_ms), now) <= now
        };
        if is_corrected {
            machine.set_error(0);
        }
        machine.pass(delay_ms - 1);
        assert!(!is_due(&machine));
        machine.pass(1);
        assert!(is_due(&machine));
    }
}

#[test]
fn a_downtime_is_in_doubt_for_an_hour_or_until_the_correction() {
    for is_corrected in [false, true] {
        let mut machine = Machine::start(DAY);
        machine.clock.resume(WallMs(START));
        let horizon = machine.clock.horizon();
        assert_eq!(horizon.doubted_downtime_ms(), 24 * HOUR - MINUTE);
        assert_eq!(horizon.trusting_downtime().apparent_age_ms(HOUR), HOUR);
        if is_corrected {
            machine.set_error(0);
        } else {
            machine.pass(HOUR);
        }
        assert_eq!(machine.clock.horizon().doubted_downtime_ms(), 0);
    }
}

#[test]
fn a_start_with_a_wrong_clock_expires_nothing_and_is_corrected_at_once() {
    for (error_ms, by_ms) in [(DAY, -DAY), (-DAY, 1_000)] {
        let before = WallMs(START - 1_000);
        let mut machine = Machine::start(error_ms);
        assert_eq!(machine.clock.resume(before), Some(error_ms + 1_000));
        let during = machine.clock.now();
        machine.pass(MINUTE);
        assert!(!machine.has_expired(before, 10 * MINUTE));
        assert_eq!(machine.set_error(0), Some(ClockEvent::Followed { by_ms }));
        assert!(!machine.has_expired(before, 10 * MINUTE));
        assert!(!machine.has_expired(during, 10 * MINUTE));
        machine.pass(10 * MINUTE + 1);
        assert!(machine.has_expired(before, 10 * MINUTE));
    }
}

#[test]
fn a_start_with_a_clock_that_is_behind_continues_from_the_previous_run_for_the_hold() {
    let mut machine = Machine::start(-DAY);
    machine.clock.resume(WallMs(START - HOUR));
    assert_eq!(machine.pass(HOLD_MS - 1), None);
    assert_eq!(machine.broker_error_ms(), -HOUR.cast_signed());
    assert_eq!(machine.clock.time_to_record(), reading(HOLD_MS - 1, -DAY).system);
    let mut corrected = Machine { clock: machine.clock.clone(), ..machine };
    assert_eq!(corrected.set_error(0), Some(ClockEvent::Followed { by_ms: HOUR.cast_signed() }));
    assert_eq!(corrected.set_error(DAY), Some(ClockEvent::Ignored { by_ms: DAY }));

    machine.pass(1);
    assert_eq!(machine.broker_error_ms(), -DAY);
    machine.set_error(0);
    assert_eq!(machine.broker_error_ms(), 0);
}

#[test]
fn the_correction_of_a_first_start_that_was_ahead_stops_early_expiry_at_once() {
    let stamp = WallMs(START - MINUTE);
    let mut machine = Machine::start(DAY);
    assert_eq!(machine.set_error(0), Some(ClockEvent::Ignored { by_ms: -DAY }));
    assert!(!machine.has_expired(stamp, HOUR));
    assert!(machine.has_expired(WallMs(START - 2 * HOUR), HOUR));
    assert_eq!(machine.clock.horizon().confirmed(), machine.clock.now());
}

#[test]
fn a_followed_jump_delays_expiry_by_at_most_its_size_or_the_age() {
    for (age_ms, delay_ms) in [(HOUR, HOUR), (100 * HOUR, DAY.unsigned_abs())] {
        // The clock is a day behind, and is then set right.
        let mut machine = Machine::start(-DAY);
        machine.set_error(0);
        machine.pass(HOLD_MS);
        let due_now = WallMs(machine.clock.now().0 - age_ms);
        assert!(!machine.has_expired(due_now, age_ms));
        machine.pass(delay_ms + 1);
        assert!(machine.has_expired(due_now, age_ms));
    }
}

proptest! {
    #[test]
    fn no_history_of_jumps_expires_a_timestamp_early(
        history in prop::collection::vec((-3..=3_i64, 0..3 * HOLD_MS), 1..60),
        age_ms in 0..30 * HOLD_MS,
    ) {
        let mut machine = Machine::start(0);
        let mut stamps = Vec::new();
        for (days, ms) in history {
            machine.set_error(days * DAY);
            stamps.push((machine.passed_ms, machine.clock.now()));
            machine.pass(ms);
            for (made_at, stamp) in &stamps {
                let is_young = machine.passed_ms - made_at <= age_ms;
                prop_assert!(!(is_young && machine.has_expired(*stamp, age_ms)));
            }
        }
        // Once the clock is right, the delay ends within the hold and one period.
        machine.set_error(0);
        machine.pass(HOLD_MS);
        machine.pass(age_ms + 1);
        prop_assert_eq!(machine.broker_error_ms(), 0);
        prop_assert_eq!(machine.clock.horizon().apparent_age_ms(age_ms), age_ms);
    }
}
