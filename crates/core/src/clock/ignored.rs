//! Turns durations into times, also while the broker ignores a jump of the system clock.
//!
//! A virtual machine that resumes looks like a clock that is set a day ahead by mistake. A delay
//! that begins before the broker knows which it was must last as long as was asked in both cases.

use super::STEP_MS_MAX;
use crate::ids::WallMs;
use std::fmt;

/// The time from which a new delay or lifetime counts.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct TimeBase {
    /// The later of the broker's time and the system clock's, so that nothing ends early.
    pub now: WallMs,
    /// The jump that `now` includes and the broker's time does not.
    pub jump: Option<IgnoredJump>,
}

impl TimeBase {
    pub fn new(broker: WallMs, system: WallMs) -> TimeBase {
        let by_ms = system.0.saturating_sub(broker.0);
        if by_ms <= STEP_MS_MAX {
            return TimeBase { now: broker, jump: None };
        }
        TimeBase { now: system, jump: Some(IgnoredJump { system, by_ms }) }
    }
}

/// A jump ahead that the broker was ignoring when it computed a message's delivery time. The
/// message carries it, so that a restart or another owner gets the same result.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct IgnoredJump {
    /// The time of the system clock at that moment.
    system: WallMs,
    by_ms: u64,
}

impl IgnoredJump {
    /// Parses the text that `Display` writes.
    pub fn parse(text: &str) -> Option<IgnoredJump> {
        let (system, by_ms) = text.split_once(',')?;
        Some(IgnoredJump { system: WallMs(system.parse().ok()?), by_ms: by_ms.parse().ok()? })
    }

    /// Converts `at`, which counts from the system clock, to the time of a broker that shows `now`.
    /// A broker that has not reached the system clock's time has not followed the jump.
    pub fn convert(self, at: WallMs, now: WallMs) -> WallMs {
        if now < self.system { WallMs(at.0.saturating_sub(self.by_ms)) } else { at }
    }
}

impl fmt::Display for IgnoredJump {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{},{}", self.system.0, self.by_ms)
    }
}
