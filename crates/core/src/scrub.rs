//! Decides when a scrub reads stored data again.
//!
//! Data is verified once after a start, and then daily. A small amount that is still changing is
//! verified sooner, because that costs little.

use std::time::Duration;

/// The shortest interval between two passes, and how often to ask whether one is due.
pub const CHECK_INTERVAL: Duration = Duration::from_secs(10);
const DAY: Duration = Duration::from_hours(24);
/// Up to this size, changing data is verified at the shortest interval. Above it, the interval
/// grows with the cube of the size, and reaches a day at 168 MiB.
const SMALL_BYTES: u64 = 8 << 20;

/// The data that a scrub covers.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ScrubbedData {
    pub bytes: u64,
    /// A number that changes with the data.
    pub version: u64,
}

/// The history of one scrub's passes.
#[derive(Debug, Default)]
pub struct ScrubSchedule {
    last: Option<ScrubbedData>,
    /// The number of consecutive scrub passes that found the data unchanged. Each doubles the
    /// interval between passes.
    repeats: u32,
}

impl ScrubSchedule {
    /// Returns whether a pass over `data` is due, `elapsed` after the end of the last one.
    pub fn is_due(&self, data: ScrubbedData, elapsed: Duration) -> bool {
        let Some(last) = self.last else { return true };
        let size = u32::try_from(data.bytes / SMALL_BYTES).unwrap_or(u32::MAX).max(1);
        let backoff = if data == last { 2_u32.saturating_pow(self.repeats) } else { 1 };
        let factor = size.saturating_pow(3).saturating_mul(backoff);
        elapsed >= CHECK_INTERVAL.saturating_mul(factor).min(DAY)
    }

    pub fn on_pass(&mut self, data: ScrubbedData) {
        let is_repeat = self.last.replace(data) == Some(data);
        self.repeats = if is_repeat { self.repeats.saturating_add(1) } else { 0 };
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Counts the passes on each of three days.
    fn passes(bytes: u64, changes: bool) -> [u32; 3] {
        let mut schedule = ScrubSchedule::default();
        let mut data = ScrubbedData { bytes, version: 0 };
        let mut elapsed = Duration::ZERO;
        [(); 3].map(|()| {
            let mut passes = 0;
            for _ in 0..DAY.as_secs() / CHECK_INTERVAL.as_secs() {
                data.version += u64::from(changes);
                if schedule.is_due(data, elapsed) {
                    schedule.on_pass(data);
                    elapsed = Duration::ZERO;
                    passes += 1;
                }
                elapsed += CHECK_INTERVAL;
            }
            passes
        })
    }

    #[test]
    fn only_small_changing_data_is_read_more_than_daily() {
        assert_eq!(passes(300 << 20, false), [1, 1, 1]);
        assert_eq!(passes(u64::MAX, true), [1, 1, 1]);
        assert_eq!(passes(1 << 20, false), [14, 1, 1]);
        assert_eq!(passes(1 << 20, true), [8_640; 3]);
    }
}
