//! A latency histogram of group commits. Recording a sample does not allocate.

use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

/// Upper bounds of the group commit latency buckets, in microseconds. One more bucket holds longer
/// times.
pub const FLUSH_BOUNDS_US: [u64; 12] =
    [50, 100, 250, 500, 1_000, 2_500, 5_000, 10_000, 25_000, 100_000, 500_000, 2_500_000];

/// Histogram of group commit latency since the log was opened.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct FlushTimes {
    /// Sample count per bucket of [`FLUSH_BOUNDS_US`], followed by the overflow bucket. Not
    /// cumulative.
    pub buckets: [u64; FLUSH_BOUNDS_US.len() + 1],
    /// Sum of all samples, in microseconds.
    pub sum_us: u64,
}

/// The counters behind [`FlushTimes`].
#[derive(Debug, Default)]
pub(crate) struct FlushCounters {
    buckets: [AtomicU64; FLUSH_BOUNDS_US.len() + 1],
    sum_us: AtomicU64,
}

impl FlushCounters {
    pub(crate) fn count(&self, took: Duration) {
        let us = u64::try_from(took.as_micros()).unwrap_or(u64::MAX);
        let bucket = FLUSH_BOUNDS_US.partition_point(|bound| *bound < us);
        self.buckets[bucket].fetch_add(1, Relaxed);
        self.sum_us.fetch_add(us, Relaxed);
    }

    pub(crate) fn load(&self) -> FlushTimes {
        FlushTimes {
            buckets: std::array::from_fn(|bucket| self.buckets[bucket].load(Relaxed)),
            sum_us: self.sum_us.load(Relaxed),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bucket_bounds_are_inclusive() {
        let counters = FlushCounters::default();
        for us in [0, 50, 51, 3_000_000] {
            counters.count(Duration::from_micros(us));
        }
        let times = counters.load();
        assert_eq!((times.buckets[0], times.buckets[1], times.buckets[12]), (2, 1, 1));
        assert_eq!(times.sum_us, 3_000_101);
    }
}
