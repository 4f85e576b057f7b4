//! The clock that is injected into the log. Wall time is used for timestamps and retention, never
//! for ordering data on disk.

use danube_core::{Tick, WallMs};
use std::fmt;
use std::time::Duration;

/// The log's source of time.
pub trait Clock: Send + Sync + 'static {
    /// Returns the wall-clock time, which may jump in either direction.
    fn wall(&self) -> WallMs;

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

/// Wall-clock time for retention, protected against forward jumps of the system clock.
///
/// It advances at the rate of monotonic time, plus some slack per reading. A clock jump in either
/// direction therefore keeps messages longer instead of expiring them early.
#[derive(Debug, Default)]
pub(crate) struct RetentionClock {
    last: Option<(WallMs, Tick)>,
}

impl RetentionClock {
    /// Maximum milliseconds by which the wall clock may gain on monotonic time between two
    /// readings. Retention ignores the rest of a forward jump.
    const SLACK_MS: u64 = 60_000;

    /// Returns the time against which retention measures message age.
    pub(crate) fn now(&mut self, wall: WallMs, tick: Tick) -> WallMs {
        let now = match self.last {
            Some((last, before)) => {
                let passed = tick.0.saturating_sub(before.0);
                wall.0.min(last.0.saturating_add(passed).saturating_add(Self::SLACK_MS))
            }
            None => wall.0,
        };
        self.last = Some((WallMs(now), tick));
        WallMs(now)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_forward_clock_jump_is_limited_to_the_slack() {
        let mut clock = RetentionClock::default();
        let mut now = |wall, tick| clock.now(WallMs(wall), Tick(tick)).0;
        assert_eq!(now(1_000_000, 50), 1_000_000, "the first reading is used as is");
        assert_eq!(now(1_010_000, 10_050), 1_010_000);
        assert_eq!(
            now(9_999_999_999, 20_050),
            1_080_000,
            "the jump is limited to 10 s plus the slack"
        );
        assert_eq!(now(1_030_000, 30_050), 1_030_000, "the corrected clock is used");
        assert_eq!(now(500, 40_050), 500, "a backward jump is not limited");
    }
}
