//! Throttles background copying so that it does not delay the journal's fsyncs.
//!
//! While clients write, compaction copies in small steps with sleeps between them, slightly faster
//! than data arrives. Delay also reduces the work, because more messages are acknowledged by then.
//! The sleeps shrink to zero as the backlog grows. There are none if the log is idle or closing,
//! the disk is full, or there is no maintenance thread.

use crate::error::{AppendError, TendError};
use crate::shared::{Command, Shared};
use std::sync::Arc;
use std::sync::atomic::Ordering::{Acquire, Relaxed};
use std::sync::mpsc;
use std::time::Duration;

/// Minimum bytes copied between two throttling sleeps.
const UNIT_MIN: u64 = 64 << 10;
/// Maximum bytes copied between two throttling sleeps. Bounds what a journal fsync may queue
/// behind.
const UNIT_MAX: u64 = 128 << 10;
/// Shortest throttling sleep while the compaction backlog is small, in microseconds. Copying the
/// largest step takes about a tenth of this.
const REST_US_MIN: u64 = 2_000;
/// Longest throttling sleep, in microseconds.
const REST_US_MAX: u64 = 20_000;
/// Target ratio of the compaction rate to the client write rate.
const LEAD: u64 = 2;
/// Number of unsealed journal frames at which throttling stops, because each message frame has an
/// index entry in memory.
const FRAMES_MAX: u64 = 1 << 20;

/// Rate limiter for background copying. Also triggers the periodic journal sync, which cannot wait
/// for a long compaction to end.
pub(super) struct Pace {
    shared: Arc<Shared>,
    /// Time of the last periodic sync, in monotonic milliseconds.
    synced_at: u64,
    beat: Beat,
    /// Bytes copied since the last sleep.
    copied: u64,
    /// The journal's byte count when it was last sampled.
    seen: u64,
}

impl Pace {
    pub(super) fn new(shared: Arc<Shared>) -> Pace {
        Pace { shared, synced_at: 0, beat: Beat::FASTEST, copied: 0, seen: 0 }
    }

    /// Returns the recommended maximum size of one background write, in bytes.
    pub(super) fn unit(&self) -> u64 {
        self.beat.unit
    }

    /// Records that `bytes` were copied, and sleeps if a full step has been copied.
    pub(super) fn copied(&mut self, bytes: u64) {
        self.copied += bytes;
        if self.copied < self.beat.unit {
            return;
        }
        self.copied = 0;
        if let Err(error) = self.sync_if_due() {
            // The next maintenance round hits the same error and reports it.
            tracing::debug!(%error, "periodic journal sync failed");
        }
        let Shared { options, counters, disk_full, wake, .. } = &*self.shared;
        let written = counters.bytes.load(Relaxed);
        let came = written.saturating_sub(std::mem::replace(&mut self.seen, written));
        if options.background && came > 0 && !disk_full.load(Relaxed) {
            self.beat = self.beat.next(came, self.rest_us_max());
            wake.rest(Duration::from_micros(self.beat.rest_us));
        } else {
            self.beat = Beat::FASTEST;
        }
    }

    /// Syncs the journal if the sync interval has elapsed. This bounds how long acknowledged writes
    /// stay unsynced.
    pub(super) fn sync_if_due(&mut self) -> Result<(), TendError> {
        let options = &self.shared.options;
        let now = options.clock.tick().0;
        let interval_ms = self.shared.tuned.sync_interval_ms();
        if interval_ms > 0 && now >= self.synced_at.saturating_add(interval_ms) {
            self.synced_at = now;
            if self.shared.unsynced.load(Acquire) {
                match options.background {
                    // Sync in the background, so that no append blocks.
                    true => drop(self.shared.commands.push_always(Command::SyncSoon)),
                    false => drop(flush(&self.shared)?),
                }
            }
        }
        Ok(())
    }

    fn rest_us_max(&self) -> u64 {
        let Shared { files, counters, options, .. } = &*self.shared;
        let files = files.lock();
        let frames = match (files.first_key_value(), files.last_key_value()) {
            (Some((_, first)), Some((_, last))) => last.saturating_sub(*first),
            _ => 0,
        };
        let there = files.len() as u64 + counters.waiting.load(Relaxed);
        rest_us_max(there, frames, options.journal_files_max as u64)
    }
}

/// Syncs the journal, blocking until it is durable. Returns the next log sequence number.
pub(crate) fn flush(shared: &Shared) -> Result<u64, TendError> {
    let (tell, answer) = mpsc::sync_channel(1);
    let done = Box::new(move |outcome| {
        let _ = tell.send(outcome);
    });
    // If the writer has exited, the command is dropped and `recv` fails.
    drop(shared.commands.push_always(Command::Sync(done)));
    let outcome = answer.recv().unwrap_or(Err(AppendError::Closed));
    outcome.map_err(TendError::Journal)
}

/// One throttling step: how much to copy and how long to sleep afterwards.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Beat {
    /// Bytes to copy.
    unit: u64,
    rest_us: u64,
}

impl Beat {
    /// The fastest rate that is used while the backlog is small.
    const FASTEST: Beat = Beat { unit: UNIT_MAX, rest_us: REST_US_MIN };

    /// Computes the next step from the bytes that clients wrote during this one. The sleep does not
    /// exceed `sleep_us_max`.
    fn next(self, came: u64, rest_us_max: u64) -> Beat {
        if rest_us_max < REST_US_MIN {
            return Beat { unit: UNIT_MAX, rest_us: rest_us_max };
        }
        // Bytes to copy per shortest sleep. The time that copying takes is negligible.
        let due = came.saturating_mul(LEAD * REST_US_MIN) / self.rest_us.max(1);
        let unit = due.clamp(UNIT_MIN, UNIT_MAX);
        let rest_us = (REST_US_MIN * unit / due.max(1)).clamp(REST_US_MIN, rest_us_max);
        Beat { unit, rest_us }
    }
}

/// Returns the longest throttling sleep for a backlog of `files` journal files and `frames` frames.
/// It stays at the maximum up to half of either limit and then falls to zero, so that cleaning up
/// after one burst disturbs the next as little as possible.
fn rest_us_max(files: u64, frames: u64, files_max: u64) -> u64 {
    let left = |there: u64, most: u64| {
        let (left, most) = (most.saturating_sub(there), most.max(1));
        if 4 * left >= most {
            (REST_US_MAX * (4 * left - most) / most).clamp(REST_US_MIN, REST_US_MAX)
        } else {
            REST_US_MIN * 4 * left / most
        }
    };
    left(files, files_max).min(left(frames, FRAMES_MAX))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rests_get_shorter_the_more_there_is_to_copy_and_end() {
        let many = FRAMES_MAX - FRAMES_MAX / 8;
        let table = [
            (0, 0, 20_000),
            (8, 0, 20_000),
            (10, 0, 10_000),
            (12, 0, 2000),
            (14, 0, 1000),
            (15, 0, 500),
            (16, 0, 0),
            (99, 0, 0),
            (4, many, 1000),
        ];
        for (files, frames, us) in table {
            assert_eq!(rest_us_max(files, frames, 16), us, "{files} files, {frames} frames");
        }
        assert_eq!((rest_us_max(3, FRAMES_MAX, 16), rest_us_max(0, 0, 0)), (0, 0));
    }

    #[test]
    fn it_gets_on_faster_than_others_write_and_disturbs_them_no_more_than_that_takes() {
        // Columns: client write rate in KiB/ms, expected step in KiB, expected sleep in
        // microseconds.
        let table = [
            (0, 64, 20_000),
            (2, 64, 16_000),
            (8, 64, 4_000),
            (16, 64, 2_000),
            (24, 96, 2_000),
            (32, 128, 2_000),
            (9_999, 128, 2_000),
        ];
        for (rate, unit, rest_us) in table {
            let mut beat = Beat::FASTEST;
            for _ in 0..4 {
                beat = beat.next((rate << 10) * beat.rest_us / 1000, REST_US_MAX);
            }
            assert_eq!(beat, Beat { unit: unit << 10, rest_us }, "{rate} KiB/ms");
        }
        let hurry = Beat::FASTEST.next(1, 700);
        assert_eq!(hurry, Beat { unit: UNIT_MAX, rest_us: 700 });
        assert_eq!(Beat { unit: 1, rest_us: 0 }.next(u64::MAX, REST_US_MAX), Beat::FASTEST);
    }
}
