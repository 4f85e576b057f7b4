//! The clock that is injected into the log. Wall time is used for timestamps and retention, never
//! for ordering data on disk.

use danube_core::clock::Horizon;
use danube_core::{Tick, WallMs};
use std::fmt;
use std::time::Duration;

/// The log's source of time.
pub trait Clock: Send + Sync + 'static {
    /// Returns the wall-clock time, which may jump in either direction.
    fn wall(&self) -> WallMs;

    /// Returns what retention measures ages against. A clock that can jump must override this.
    fn horizon(&self) -> Horizon {
        Horizon::at(self.wall())
    }

    /// Returns the monotonic time in milliseconds.
    fn tick(&self) -> Tick;

    /// Returns the monotonic time at a resolution fine enough to measure one write.
    fn elapsed(&self) -> Duration {
        Duration::from_millis(self.tick().0)
    }
}

/// A clock that always reads 0, so that nothing expires.
#[derive(Debug, Clone, Copy, Default)]
pub struct NoClock;

impl Clock for NoClock {
    fn wall(&self) -> WallMs {
        WallMs(0)
    }

    fn tick(&self) -> Tick {
        Tick(0)
    }
}

impl fmt::Debug for dyn Clock {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Clock")
    }
}
