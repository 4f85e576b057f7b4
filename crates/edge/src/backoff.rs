//! The delay between retries.

use std::time::Duration;

const PAUSE_MS_MIN: u64 = 200;
const PAUSE_MS_MAX: u64 = 5_000;

/// Exponential backoff with jitter.
#[derive(Debug, Default)]
pub(crate) struct Backoff {
    failures: u32,
}

impl Backoff {
    /// Counts a failure and returns the delay before the next attempt.
    pub(crate) fn pause(&mut self, random: u64) -> Duration {
        self.failures = (self.failures + 1).min(u32::BITS);
        let half = (PAUSE_MS_MIN << self.failures).min(PAUSE_MS_MAX) / 2;
        Duration::from_millis(half + random % (half + 1))
    }

    pub(crate) fn reset(&mut self) {
        self.failures = 0;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    proptest! {
        #[test]
        fn pauses_grow_within_their_bounds(randoms in prop::collection::vec(any::<u64>(), 100)) {
            let mut backoff = Backoff::default();
            for (failures, random) in randoms.iter().enumerate() {
                let least = if failures < 4 { 200 } else { 2_500 };
                prop_assert!((least..=5_000).contains(&backoff.pause(*random).as_millis()));
            }
            backoff.reset();
            prop_assert!(backoff.pause(randoms[0]).as_millis() <= 400);
        }
    }
}
