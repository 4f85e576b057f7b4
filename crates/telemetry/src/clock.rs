//! The broker's monotonic clock and wall clock.

use danube_core::{Tick, WallMs};
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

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

    /// Returns the wall-clock time in milliseconds since the Unix epoch.
    pub fn wall() -> WallMs {
        let since_epoch = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
        WallMs(u64::try_from(since_epoch.as_millis()).unwrap_or(u64::MAX))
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

    fn tick(&self) -> Tick {
        self.now()
    }

    fn elapsed(&self) -> Duration {
        Clock::elapsed(self)
    }
}
