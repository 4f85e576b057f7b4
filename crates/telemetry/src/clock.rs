//! The broker's monotonic clock and wall clock.

use crate::wall_clock;
use danube_core::clock::{BrokerTime, Horizon, TimeBase};
use danube_core::{Tick, WallMs};
use std::time::{Duration, Instant, SystemTime};

/// A monotonic clock for delays and latencies, measured from its creation.
#[derive(Debug, Clone, Copy)]
pub struct Clock {
    origin: Instant,
}

impl Clock {
    /// Creates a clock whose tick 0 is now.
    pub fn start() -> Clock {
        Clock { origin: Instant::now() }
    }

    /// Returns the current monotonic time.
    pub fn now(&self) -> Tick {
        Clock::tick(self.elapsed())
    }

    /// Converts a duration from [`elapsed`](Self::elapsed) to a tick, rounding down to
    /// milliseconds.
    pub fn tick(elapsed: Duration) -> Tick {
        Tick(u64::try_from(elapsed.as_millis()).unwrap_or(u64::MAX))
    }

    /// Returns the time since the clock started, at full resolution for measuring latencies.
    pub fn elapsed(&self) -> Duration {
        self.origin.elapsed()
    }

    /// Converts `tick` to an instant for tokio's timers.
    pub fn instant(&self, tick: Tick) -> tokio::time::Instant {
        (self.origin + Duration::from_millis(tick.0)).into()
    }

    /// Returns the broker's wall-clock time, which follows a jump of the system clock only once
    /// that has lasted. To decide what is old, use [`horizon`](Self::horizon) instead.
    pub fn wall() -> WallMs {
        wall_clock::now()
    }

    /// Returns [`wall`](Self::wall) with the jumps that it has followed, for the deadlines and
    /// deduplication windows of tasks.
    pub fn time() -> BrokerTime {
        wall_clock::time()
    }

    /// Returns what decides whether stored data has reached an age.
    pub fn horizon() -> Horizon {
        wall_clock::with_guard(|guard| guard.horizon())
    }

    /// Returns the time of the system clock, with all its jumps.
    pub fn unguarded_wall() -> WallMs {
        wall_clock::system()
    }

    /// Returns the time from which a new delay or lifetime of a message counts.
    pub fn time_base() -> TimeBase {
        TimeBase::new(Clock::wall(), Clock::unguarded_wall())
    }

    /// Returns the time at which credentials are issued, checked and revoked: the later of the
    /// broker's and the system clock's, so that ignoring a jump never lets an expired one pass.
    pub fn credential_time() -> WallMs {
        Clock::wall().max(Clock::unguarded_wall())
    }

    /// Returns whether the broker's time differs from that of the system clock.
    pub fn is_ignoring_jump() -> bool {
        wall_clock::with_guard(|guard| guard.is_ignoring_jump())
    }

    /// Returns the time that the broker's next start is to [resume](Clock::resume) from.
    pub fn time_to_record() -> WallMs {
        wall_clock::with_guard(|guard| guard.time_to_record())
    }

    /// Returns the earlier of the broker's time and the system clock's. They differ only while a
    /// jump is ignored.
    pub fn earliest() -> WallMs {
        Clock::wall().min(Clock::unguarded_wall())
    }

    /// Tells the clock the last confirmed time of the broker's previous run. Returns how many
    /// milliseconds it is ahead of that, unless the difference is small.
    pub fn resume(previous: WallMs) -> Option<i64> {
        wall_clock::with_guard(|guard| guard.resume(previous))
    }
}

impl Clock {
    /// Returns the wall-clock time at full resolution, for trace spans.
    pub(crate) fn system() -> SystemTime {
        SystemTime::now()
    }
}

impl danube_store::Clock for Clock {
    fn wall(&self) -> WallMs {
        Clock::wall()
    }

    fn horizon(&self) -> Horizon {
        Clock::horizon()
    }

    fn tick(&self) -> Tick {
        self.now()
    }

    fn elapsed(&self) -> Duration {
        Clock::elapsed(self)
    }
}
