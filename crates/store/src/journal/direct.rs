//! Writes large batches with direct I/O, bypassing the page cache.
//!
//! The page cache absorbs a burst faster than the disk. Under sustained load, or when an fsync
//! follows at once, it only adds a copy and writeback, which cost more than all other work on a
//! large batch. Small writes stay buffered: they are cheap and soon read again. Direct writes
//! produce the same bytes, apart from zero padding, and still need an fsync. On a slow disk they
//! are suspended, so that their extra latency is at most 5% of the time.

use super::active::{Active, END};
use crate::disk::DIRECT_ALIGN;
use crate::disk::aligned::AlignedBuffer;
use crate::journal::group::Group;
use crate::options::StoreOptions;
use danube_core::Tick;
use std::io;
use std::time::Duration;

/// A group is written directly only if it has at least this many times `direct_batch_bytes_min`.
const GROUP_BATCHES: u64 = 2;
/// Maximum group size in bytes for a direct write, which copies the group into an aligned buffer.
const GROUP_BYTES_MAX: u64 = 8 << 20;
/// Write rate in bytes per millisecond below which the load does not count as a burst.
const CALM_BYTES_PER_MS: u64 = 64 << 10;
/// Expected latency of a direct write, and the additional latency expected per MiB.
const USUAL: Duration = Duration::from_millis(1);
/// Accumulated latency above the expected value at which direct writes are suspended.
const LATE_MAX: Duration = Duration::from_millis(20);
/// Direct writes are suspended for this many times the accumulated excess latency.
const LATE_SHARE: u64 = 20;

/// Tells sustained load from a burst with a leaky bucket, and tracks whether direct writes are
/// slow.
#[derive(Debug, Default)]
struct Burst {
    bytes: u64,
    seen: Tick,
    /// Accumulated latency of direct writes above the expected value.
    late: Duration,
    /// Direct writes are suspended until this time.
    not_before: Tick,
}

impl Burst {
    /// Records a write of `bytes`. Returns whether the load is sustained, that is, has exceeded a
    /// burst of `bytes_max`.
    fn lasts(&mut self, bytes: u64, bytes_max: u64, now: Tick) -> bool {
        let calm_ms = now.0.saturating_sub(self.seen.0);
        self.seen = now;
        let left = self.bytes.saturating_sub(calm_ms.saturating_mul(CALM_BYTES_PER_MS));
        self.bytes = left.saturating_add(bytes).min(bytes_max);
        self.bytes >= bytes_max
    }

    /// Records the latency of a direct write of `bytes`, and suspends direct writes if the disk is
    /// slow.
    fn took(&mut self, bytes: u64, took: Duration, now: Tick) {
        let usual = USUAL + USUAL * u32::try_from(bytes >> 20).unwrap_or(u32::MAX);
        self.late = (self.late + took).saturating_sub(usual);
        if self.late >= LATE_MAX {
            let late = std::mem::take(&mut self.late);
            let late_ms = u64::try_from(late.as_millis()).unwrap_or(u64::MAX);
            self.not_before = now.after_ms(late_ms.saturating_mul(LATE_SHARE));
        }
    }

    fn is_quick(&self, now: Tick) -> bool {
        now >= self.not_before
    }
}

/// Decides which groups to write with direct I/O, and writes them.
#[derive(Debug)]
pub(super) struct Direct {
    burst: Burst,
    /// The aligned write buffer. Between writes it holds the file's last partial block.
    buffer: AlignedBuffer,
    /// The file length for which `buffer` holds the last partial block, if any.
    end_at: Option<u64>,
}

impl Direct {
    pub fn new() -> Direct {
        Direct { burst: Burst::default(), buffer: AlignedBuffer::with_capacity(0), end_at: None }
    }

    /// Invalidates the buffered partial block after the journal has switched files.
    pub fn another_file(&mut self) {
        self.end_at = None;
    }

    /// Returns whether `group` should be written with direct I/O. `synced` says whether an fsync
    /// will follow.
    pub fn suits(&mut self, group: &Group, synced: bool, options: &StoreOptions) -> bool {
        let (bytes, least, now) =
            (group.len(), options.direct_batch_bytes_min, options.clock.tick());
        let lasts = self.burst.lasts(bytes, options.burst_bytes_max, now);
        let groups = least.saturating_mul(GROUP_BATCHES)..=GROUP_BYTES_MAX;
        let large = groups.contains(&bytes) && bytes >= least.saturating_mul(group.frames());
        large && (synced || lasts) && self.burst.is_quick(now)
    }

    /// Writes `group` to `active` with direct I/O. Returns `None` without writing if the caller
    /// must use a buffered write. On an error, any part of the group may be in the file.
    pub fn write(
        &mut self,
        active: &mut Active,
        group: &Group,
        options: &StoreOptions,
    ) -> Option<io::Result<()>> {
        let unit = DIRECT_ALIGN as u64;
        let (begin, end) = (active.len - active.len % unit, active.len + group.len());
        if !active.has_room_to(active.end_of(group.len()).next_multiple_of(unit)) {
            return None;
        }
        if self.end_at.take() != Some(active.len) {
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
            self.buffer.push(&END);
        }
        self.buffer.pad();
        let started = options.clock.elapsed();
        let written = active.file.write_direct_at(begin, self.buffer.all());
        let took = options.clock.elapsed().saturating_sub(started);
        self.burst.took(group.len(), took, options.clock.tick());
        self.buffer.truncate(used);
        self.buffer.clear_whole();
        if written.is_ok() {
            active.has_now(end);
            self.end_at = Some(end);
        }
        Some(written)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: u64 = 1 << 20;

    #[test]
    fn a_burst_goes_to_the_cache_and_what_lasts_longer_does_not() {
        let mut burst = Burst::default();
        let at = Tick(1_000);
        assert!(!burst.lasts(200 * MIB, 256 * MIB, at));
        assert!(burst.lasts(56 * MIB, 256 * MIB, at));
        assert!(burst.lasts(MIB, 256 * MIB, at.after_ms(1)), "a thousand MiB in a second");
        assert!(!burst.lasts(MIB, 256 * MIB, at.after_ms(100)), "a pause of 6 MiB");
        assert!(burst.lasts(6 * MIB, 256 * MIB, at.after_ms(101)));
    }

    #[test]
    fn what_comes_calmly_never_fills_it() {
        let mut burst = Burst::default();
        for ms in 0..10_000 {
            assert!(!burst.lasts(CALM_BYTES_PER_MS, MIB, Tick(ms)), "after {ms} ms");
        }
    }

    #[test]
    fn a_slow_disk_is_late_a_twentieth_of_the_time() {
        let at = Tick(1_000);
        let mut quick = Burst::default();
        for _ in 0..100 {
            quick.took(MIB, Duration::from_millis(10), at);
            (0..10).for_each(|_| quick.took(MIB, Duration::from_millis(1), at));
            assert!(quick.is_quick(at), "one is late now and then");
        }
        let mut slow = Burst::default();
        (0..10).for_each(|_| slow.took(MIB, Duration::from_millis(4), at));
        assert!(!slow.is_quick(at.after_ms(399)));
        assert!(slow.is_quick(at.after_ms(400)));
        let mut stalls = Burst::default();
        stalls.took(MIB, Duration::from_millis(52), at);
        assert!(!stalls.is_quick(at.after_ms(999)));
        assert!(stalls.is_quick(at.after_ms(1_000)));
    }
}
