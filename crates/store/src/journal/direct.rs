//! Writes large batches with direct I/O, bypassing the page cache.
//!
//! The page cache absorbs a burst faster than the disk. Under sustained load, or when an fsync
//! follows at once, it only adds a copy and writeback, which cost more than all other work on a
//! large batch. Small writes stay buffered: they are cheap and soon read again. Direct writes
//! produce the same bytes, apart from zero padding, and still need an fsync. On a slow disk they
//! are suspended, so that their extra latency is at most 5% of the time.

use super::active::{ActiveFile, END_MARKER};
use crate::disk::DIRECT_ALIGN;
use crate::disk::aligned::AlignedBuffer;
use crate::journal::group::FrameGroup;
use crate::options::StoreOptions;
use danube_core::Tick;
use std::io;
use std::time::Duration;

/// Minimum total size of a group commit for direct I/O, as a multiple of `direct_batch_bytes_min`.
const GROUP_BATCHES: u64 = 2;
/// Maximum size in bytes of a group commit that is written with direct I/O, which requires copying
/// it into an aligned buffer.
const GROUP_BYTES_MAX: u64 = 8 << 20;
/// Drain rate, in bytes per millisecond, of the leaky bucket that detects sustained write load.
/// Writes below this rate never fill the bucket.
const DRAIN_BYTES_PER_MS: u64 = 64 << 10;
/// Expected base latency of a direct write. The same amount is added for each MiB written.
const EXPECTED_LATENCY: Duration = Duration::from_millis(1);
/// Limit on the total time by which direct writes have exceeded their expected latency. When it is
/// reached, the journal temporarily uses buffered writes.
const EXCESS_LATENCY_MAX: Duration = Duration::from_millis(20);
/// When direct writes are slow, they are suspended for their accumulated excess latency multiplied
/// by this factor.
const SUSPEND_FACTOR: u64 = 20;

/// Distinguishes sustained write load from a short burst with a leaky bucket, and tracks whether
/// direct writes are slow.
#[derive(Debug, Default)]
struct BurstDetector {
    bytes: u64,
    last_write: Tick,
    /// Total time by which direct writes have exceeded their expected latency.
    excess_latency: Duration,
    /// Direct writes are suspended until this time.
    not_before: Tick,
}

impl BurstDetector {
    /// Adds a write of `bytes` to the leaky bucket. Returns whether the bucket has reached its
    /// capacity `bytes_max`, which means that the load is sustained rather than a burst.
    fn is_sustained(&mut self, bytes: u64, bytes_max: u64, now: Tick) -> bool {
        let idle_ms = now.0.saturating_sub(self.last_write.0);
        self.last_write = now;
        let left = self.bytes.saturating_sub(idle_ms.saturating_mul(DRAIN_BYTES_PER_MS));
        self.bytes = left.saturating_add(bytes).min(bytes_max);
        self.bytes >= bytes_max
    }

    /// Records the latency of a direct write of `bytes`, and suspends direct writes if the disk is
    /// slow.
    fn record_latency(&mut self, bytes: u64, took: Duration, now: Tick) {
        let expected =
            EXPECTED_LATENCY + EXPECTED_LATENCY * u32::try_from(bytes >> 20).unwrap_or(u32::MAX);
        self.excess_latency = (self.excess_latency + took).saturating_sub(expected);
        if self.excess_latency >= EXCESS_LATENCY_MAX {
            let excess = std::mem::take(&mut self.excess_latency);
            let excess_ms = u64::try_from(excess.as_millis()).unwrap_or(u64::MAX);
            self.not_before = now.after_ms(excess_ms.saturating_mul(SUSPEND_FACTOR));
        }
    }

    fn is_disk_fast(&self, now: Tick) -> bool {
        now >= self.not_before
    }
}

/// Decides which group commits to write with direct I/O, and writes them.
#[derive(Debug)]
pub(super) struct DirectWriter {
    burst: BurstDetector,
    /// The aligned write buffer. Between writes it holds the file's last partial block.
    buffer: AlignedBuffer,
    /// Length that the journal file had when its last partial block was saved in `buffer`; `None`
    /// if no block is saved.
    tail_block_end: Option<u64>,
}

impl DirectWriter {
    pub fn new() -> DirectWriter {
        DirectWriter {
            burst: BurstDetector::default(),
            buffer: AlignedBuffer::with_capacity(0),
            tail_block_end: None,
        }
    }

    /// Invalidates the buffered partial block after the journal has switched files.
    pub fn reset(&mut self) {
        self.tail_block_end = None;
    }

    /// Returns whether `group` should be written with direct I/O. `synced` says whether an fsync
    /// will follow.
    pub fn should_use(&mut self, group: &FrameGroup, synced: bool, options: &StoreOptions) -> bool {
        let bytes = group.len();
        let batch_bytes_min = options.direct_batch_bytes_min;
        let now = options.clock.tick();
        let is_sustained = self.burst.is_sustained(bytes, options.burst_bytes_max, now);
        let groups = batch_bytes_min.saturating_mul(GROUP_BATCHES)..=GROUP_BYTES_MAX;
        let large =
            groups.contains(&bytes) && bytes >= batch_bytes_min.saturating_mul(group.frames());
        large && (synced || is_sustained) && self.burst.is_disk_fast(now)
    }

    /// Writes `group` to `active` with direct I/O. Returns `None` without writing if the caller
    /// must use a buffered write. On an error, any part of the group may be in the file.
    pub fn write(
        &mut self,
        active: &mut ActiveFile,
        group: &FrameGroup,
        options: &StoreOptions,
    ) -> Option<io::Result<()>> {
        let unit = DIRECT_ALIGN as u64;
        let begin = active.len - active.len % unit;
        let end = active.len + group.len();
        if !active.is_preallocated_to(active.end_of(group.len()).next_multiple_of(unit)) {
            return None;
        }
        if self.tail_block_end.take() != Some(active.len) {
            let mut bytes = [0; DIRECT_ALIGN];
            let head = &mut bytes[..(active.len - begin) as usize];
            let filled = active.file.read_at(begin, head);
            filled.ok().filter(|filled| *filled == head.len())?;
            self.buffer.clear();
            self.buffer.push(head);
        }
        for slice in group.slices() {
            self.buffer.push(&slice);
        }
        let used = self.buffer.len();
        if active.reused {
            self.buffer.push(&END_MARKER);
        }
        self.buffer.pad();
        let started = options.clock.elapsed();
        let written = active.file.write_direct_at(begin, self.buffer.all());
        let took = options.clock.elapsed().saturating_sub(started);
        self.burst.record_latency(group.len(), took, options.clock.tick());
        self.buffer.truncate(used);
        self.buffer.clear_full_blocks();
        if written.is_ok() {
            active.advance_to(end);
            self.tail_block_end = Some(end);
        }
        Some(written)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: u64 = 1 << 20;

    #[test]
    fn sustained_load_is_distinguished_from_a_burst() {
        let mut burst = BurstDetector::default();
        let at = Tick(1_000);
        assert!(!burst.is_sustained(200 * MIB, 256 * MIB, at));
        assert!(burst.is_sustained(56 * MIB, 256 * MIB, at));
        assert!(
            burst.is_sustained(MIB, 256 * MIB, at.after_ms(1)),
            "1 MiB per ms keeps the bucket full"
        );
        assert!(
            !burst.is_sustained(MIB, 256 * MIB, at.after_ms(100)),
            "the pause drains about 6 MiB"
        );
        assert!(burst.is_sustained(6 * MIB, 256 * MIB, at.after_ms(101)));
    }

    #[test]
    fn a_low_write_rate_never_counts_as_sustained() {
        let mut burst = BurstDetector::default();
        for ms in 0..10_000 {
            assert!(!burst.is_sustained(DRAIN_BYTES_PER_MS, MIB, Tick(ms)), "after {ms} ms");
        }
    }

    #[test]
    fn a_slow_disk_suspends_direct_writes() {
        let at = Tick(1_000);
        let mut quick = BurstDetector::default();
        for _ in 0..100 {
            quick.record_latency(MIB, Duration::from_millis(10), at);
            (0..10).for_each(|_| quick.record_latency(MIB, Duration::from_millis(1), at));
            assert!(quick.is_disk_fast(at), "an occasional slow write is tolerated");
        }
        let mut slow = BurstDetector::default();
        (0..10).for_each(|_| slow.record_latency(MIB, Duration::from_millis(4), at));
        assert!(!slow.is_disk_fast(at.after_ms(399)));
        assert!(slow.is_disk_fast(at.after_ms(400)));
        let mut stalls = BurstDetector::default();
        stalls.record_latency(MIB, Duration::from_millis(52), at);
        assert!(!stalls.is_disk_fast(at.after_ms(999)));
        assert!(stalls.is_disk_fast(at.after_ms(1_000)));
    }
}
