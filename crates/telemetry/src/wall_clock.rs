//! The process's one [`GuardedClock`]: feeds it the machine's clocks, and logs their jumps.

use danube_core::clock::{BrokerTime, ClockEvent, GuardedClock, HOLD_MS, Reading};
use danube_core::{Tick, WallMs};
use parking_lot::Mutex;
use rustix::time::{ClockId, clock_gettime};
use std::sync::LazyLock;
use std::sync::atomic::Ordering::{Acquire, Relaxed, Release};
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::time::{SystemTime, UNIX_EPOCH};

/// How far the system clock may advance before the guard checks it again. A jump is much larger.
const CHECK_INTERVAL_MS: u64 = 100;
/// The shortest sleep of the machine that is noticed. It is far above the error of a reading.
const SLEEP_MS_MIN: u64 = 1_000;
/// The value of `AGREED_AT` that matches no time.
const NEVER: u64 = u64::MAX / 2;
/// A clock that runs while the machine sleeps, which that of `Instant` does not.
#[cfg(target_os = "linux")]
const STEADY_CLOCK: ClockId = ClockId::Boottime;
#[cfg(not(target_os = "linux"))]
const STEADY_CLOCK: ClockId = ClockId::Monotonic;

static GUARD: LazyLock<Mutex<GuardedClock>> =
    LazyLock::new(|| Mutex::new(GuardedClock::new(read_clocks())));
/// The time of the guard's last check, if it agreed with the system clock.
static AGREED_AT: AtomicU64 = AtomicU64::new(NEVER);
/// Whether the guard has followed a jump or doubts a downtime. It is set before `AGREED_AT`
/// shows the new time.
static HAS_JUMPED: AtomicBool = AtomicBool::new(false);
/// By how much the steady clock is ahead of the monotonic one, in steps of `SLEEP_MS_MIN` or more.
static SLEPT_MS: AtomicU64 = AtomicU64::new(0);

pub(crate) fn system() -> WallMs {
    let since_epoch = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    WallMs(u64::try_from(since_epoch.as_millis()).unwrap_or(u64::MAX))
}

fn steady() -> Tick {
    read(STEADY_CLOCK)
}

fn read(clock: ClockId) -> Tick {
    let time = clock_gettime(clock);
    Tick((time.tv_sec * 1_000 + time.tv_nsec / 1_000_000).unsigned_abs())
}

/// Reads both clocks, and again if the thread was paused in between, which would look like a jump.
fn read_clocks() -> Reading {
    loop {
        let reading = Reading { steady: steady(), system: system() };
        if steady() < reading.steady.after_ms(CHECK_INTERVAL_MS) {
            return reading;
        }
    }
}

/// Returns the broker's time. Most calls read only the system clock, and take no lock.
pub(crate) fn now() -> WallMs {
    let system = system();
    if system.0.wrapping_sub(AGREED_AT.load(Acquire)) < CHECK_INTERVAL_MS {
        return system;
    }
    with_guard(|guard| guard.now())
}

/// Returns the broker's time and its jumps. Until the first jump, it costs no more than [`now`].
pub(crate) fn time() -> BrokerTime {
    let wall = now();
    let slept_ms = SLEPT_MS.load(Relaxed);
    if HAS_JUMPED.load(Relaxed) {
        return with_guard(|guard| BrokerTime {
            wall: guard.now(),
            jumps: guard.jumps(),
            slept_ms,
        });
    }
    BrokerTime { wall, jumps: None, slept_ms }
}

/// Brings the guard up to date, and calls `action` with it.
pub(crate) fn with_guard<T>(action: impl FnOnce(&mut GuardedClock) -> T) -> T {
    let mut guard = GUARD.lock();
    let reading = read_clocks();
    // The monotonic clock is read last, so a pause of this thread cannot look like a sleep.
    let slept_ms = reading.steady.0.saturating_sub(read(ClockId::Monotonic).0);
    if slept_ms >= SLEPT_MS.load(Relaxed) + SLEEP_MS_MIN {
        SLEPT_MS.store(slept_ms, Relaxed);
    }
    let event = guard.update(reading);
    let result = action(&mut guard);
    HAS_JUMPED.store(guard.jumps().is_some(), Relaxed);
    AGREED_AT.store(if guard.is_ignoring_jump() { NEVER } else { guard.now().0 }, Release);
    drop(guard);
    if let Some(event) = event {
        log(event);
    }
    result
}

fn log(event: ClockEvent) {
    match event {
        ClockEvent::Ignored { by_ms } => tracing::warn!(
            "the system clock jumped {}; this broker keeps its own time, and follows the jump if \
             it lasts for {} minutes; correct the clock{}",
            describe(by_ms),
            HOLD_MS / 60_000,
            if by_ms > 0 { ", or restart the broker if the clock is right" } else { "" }
        ),
        ClockEvent::Returned => tracing::info!("the system clock agrees with this broker again"),
        ClockEvent::Followed { by_ms } => tracing::warn!(
            "this broker has followed the system clock, which jumped {}; the jump does not count \
             towards the age of stored data",
            describe(by_ms)
        ),
    }
}

fn describe(jump_ms: i64) -> String {
    let direction = if jump_ms > 0 { "ahead" } else { "back" };
    format!("{direction} by {} s", (jump_ms.unsigned_abs() + 500) / 1_000)
}
