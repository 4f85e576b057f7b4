//! A guarded clock whose system clock a test sets.

use danube_core::clock::{BrokerTime, GuardedClock, HOLD_MS, Horizon, Reading};
use danube_core::{Tick, WallMs};
use parking_lot::Mutex;
use std::cell::RefCell;
use std::sync::{Arc, Weak};

thread_local! {
    static INSTALLED: RefCell<Weak<TestClock>> = const { RefCell::new(Weak::new()) };
}

/// Returns the horizon of this thread's test clock, if it has one.
pub(super) fn horizon() -> Option<Horizon> {
    INSTALLED.with_borrow(Weak::upgrade).map(|clock| clock.0.lock().guard.horizon())
}

/// Returns the time of this thread's test clock, if it has one.
pub(super) fn time() -> Option<BrokerTime> {
    INSTALLED.with_borrow(Weak::upgrade).map(|clock| {
        let Machine { guard, .. } = &*clock.0.lock();
        BrokerTime { wall: guard.now(), jumps: guard.jumps(), slept_ms: 0 }
    })
}

pub(crate) struct TestClock(Mutex<Machine>);

struct Machine {
    guard: GuardedClock,
    reading: Reading,
}

impl TestClock {
    /// Returns a clock that shows `system`, and decides what has expired on this thread.
    pub(crate) fn install(system: WallMs) -> Arc<TestClock> {
        let reading = Reading { system, steady: Tick(0) };
        let machine = Machine { guard: GuardedClock::new(reading), reading };
        let clock = Arc::new(TestClock(Mutex::new(machine)));
        INSTALLED.set(Arc::downgrade(&clock));
        clock
    }

    fn change(&self, passed_ms: u64, jump_ms: i64) {
        let Machine { guard, reading } = &mut *self.0.lock();
        reading.steady = reading.steady.after_ms(passed_ms);
        reading.system = WallMs((reading.system.0 + passed_ms).saturating_add_signed(jump_ms));
        guard.update(*reading);
    }

    pub(crate) fn pass(&self, ms: u64) {
        self.change(ms, 0);
    }

    /// Shifts the system clock, and passes `HOLD_MS` so that the broker follows it.
    pub(crate) fn go_wrong(&self, jump_ms: i64) {
        self.change(0, jump_ms);
        self.pass(HOLD_MS);
    }

    /// Undoes [`go_wrong`](Self::go_wrong), which the broker follows at once.
    pub(crate) fn correct(&self, jump_ms: i64) {
        self.change(0, -jump_ms);
    }

    /// Forgets the jumps, as a broker does that starts after a downtime.
    pub(crate) fn restart(&self, downtime_ms: u64) {
        let previous = self.0.lock().guard.horizon().confirmed();
        self.pass(downtime_ms);
        let Machine { guard, reading } = &mut *self.0.lock();
        *guard = GuardedClock::new(*reading);
        guard.resume(previous);
    }
}

impl danube_store::Clock for TestClock {
    fn wall(&self) -> WallMs {
        self.0.lock().guard.now()
    }

    fn horizon(&self) -> Horizon {
        self.0.lock().guard.horizon()
    }

    fn tick(&self) -> Tick {
        self.0.lock().reading.steady
    }
}
