//! Throttles background copying so that it does not delay the journal's fsyncs.
//!
//! While clients write, compaction copies in small steps with sleeps between them, slightly faster
//! than data arrives. Delay also reduces the work, because more messages are acknowledged by then.
//! The sleeps shrink to zero as the backlog grows. There are none if the log is idle or closing,
//! the disk is full, or there is no maintenance thread.

use crate::error::{AppendError, MaintenanceError};
use crate::shared::journal_files::JournalBacklog;
use crate::shared::{SharedLog, WriterCommand};
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::mpsc;
use std::time::Duration;

/// Minimum bytes that compaction copies between two throttling sleeps.
const STEP_BYTES_MIN: u64 = 64 << 10;
/// Maximum bytes that compaction copies between two throttling sleeps. Limits how long a journal
/// fsync can be delayed by compaction I/O.
const STEP_BYTES_MAX: u64 = 128 << 10;
/// Shortest throttling sleep while the compaction backlog is small, in microseconds. Copying the
/// largest step takes about a tenth of this.
const SLEEP_US_MIN: u64 = 2_000;
/// Longest throttling sleep, in microseconds.
const SLEEP_US_MAX: u64 = 20_000;
/// Target ratio of the compaction rate to the client write rate.
const COPY_RATE_FACTOR: u64 = 2;
/// Number of frames in unsealed journal files at which compaction runs unthrottled. Bounds memory
/// use, because each such message frame has an index entry in memory.
const FRAMES_MAX: u64 = 1 << 20;

/// Rate limiter for background copying. Also triggers the periodic journal sync, which cannot wait
/// for a long compaction to end.
pub(super) struct CompactionThrottle {
    shared: Arc<SharedLog>,
    /// Time of the last periodic journal fsync, in monotonic milliseconds.
    synced_at: u64,
    step: ThrottleStep,
    /// Bytes that compaction has copied since its last throttling sleep.
    copied: u64,
    /// Total bytes written to the journal at the previous throttling step, from which the client
    /// write rate is measured.
    journal_bytes: u64,
}

impl CompactionThrottle {
    pub(super) fn new(shared: Arc<SharedLog>) -> CompactionThrottle {
        CompactionThrottle {
            shared,
            synced_at: 0,
            step: ThrottleStep::FASTEST,
            copied: 0,
            journal_bytes: 0,
        }
    }

    /// Returns the recommended maximum size of one background write, in bytes.
    pub(super) fn step_bytes(&self) -> u64 {
        self.step.unit
    }

    /// Records that compaction copied `bytes`. Once the current step's byte quota is used up,
    /// sleeps if clients are writing.
    pub(super) fn record_copied(&mut self, bytes: u64) {
        self.copied += bytes;
        if self.copied < self.step.unit {
            return;
        }
        self.copied = 0;
        if let Err(error) = self.sync_if_due() {
            // The next maintenance round hits the same error and reports it.
            tracing::debug!(%error, "periodic journal sync failed");
        }
        let SharedLog { options, counters, space, wake, .. } = &*self.shared;
        let written = counters.bytes.load(Relaxed);
        let client_bytes =
            written.saturating_sub(std::mem::replace(&mut self.journal_bytes, written));
        if options.background && client_bytes > 0 && !space.is_full() {
            self.step = self.step.next(client_bytes, self.sleep_us_max());
            wake.sleep(Duration::from_micros(self.step.sleep_us));
        } else {
            self.step = ThrottleStep::FASTEST;
        }
    }

    /// Syncs the journal if the sync interval has elapsed. This bounds how long acknowledged writes
    /// stay unsynced.
    pub(super) fn sync_if_due(&mut self) -> Result<(), MaintenanceError> {
        let options = &self.shared.options;
        let now = options.clock.tick().0;
        let interval_ms = self.shared.tuned.sync_interval_ms();
        if interval_ms > 0 && now >= self.synced_at.saturating_add(interval_ms) {
            self.synced_at = now;
            if self.shared.durability.has_unsynced() {
                if options.background {
                    // Sync in the background, so that no append blocks.
                    let _ = self.shared.commands.push_always(WriterCommand::SyncSoon);
                } else {
                    flush(&self.shared)?;
                }
            }
        }
        Ok(())
    }

    fn sleep_us_max(&self) -> u64 {
        let SharedLog { files, counters, options, .. } = &*self.shared;
        let JournalBacklog { files, frames } = files.backlog();
        let backlog = files + counters.pending_compaction.load(Relaxed);
        sleep_us_max(backlog, frames, options.journal_files_max as u64)
    }
}

/// Syncs the journal, blocking until it is durable. Returns the next log sequence number.
pub(crate) fn flush(shared: &SharedLog) -> Result<u64, MaintenanceError> {
    let (tx, rx) = mpsc::sync_channel(1);
    let done = Box::new(move |outcome| {
        let _ = tx.send(outcome);
    });
    // If the writer has exited, the command is dropped and `recv` fails.
    drop(shared.commands.push_always(WriterCommand::Sync(done)));
    let outcome = rx.recv().unwrap_or(Err(AppendError::Closed));
    outcome.map_err(MaintenanceError::Journal)
}

/// One throttling step: how much to copy and how long to sleep afterwards.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct ThrottleStep {
    /// Bytes that compaction may copy before it sleeps.
    unit: u64,
    sleep_us: u64,
}

impl ThrottleStep {
    /// The fastest throttled copy rate: the most bytes per step and the shortest regular sleep.
    const FASTEST: ThrottleStep = ThrottleStep { unit: STEP_BYTES_MAX, sleep_us: SLEEP_US_MIN };

    /// Computes how much compaction copies and how long it sleeps next, from the bytes that clients
    /// wrote during the current step. The sleep does not exceed `sleep_us_max`.
    fn next(self, client_bytes: u64, sleep_us_max: u64) -> ThrottleStep {
        if sleep_us_max < SLEEP_US_MIN {
            return ThrottleStep { unit: STEP_BYTES_MAX, sleep_us: sleep_us_max };
        }
        // Bytes to copy per shortest sleep. The time that copying takes is negligible.
        let due =
            client_bytes.saturating_mul(COPY_RATE_FACTOR * SLEEP_US_MIN) / self.sleep_us.max(1);
        let unit = due.clamp(STEP_BYTES_MIN, STEP_BYTES_MAX);
        let sleep_us = (SLEEP_US_MIN * unit / due.max(1)).clamp(SLEEP_US_MIN, sleep_us_max);
        ThrottleStep { unit, sleep_us }
    }
}

/// Returns the upper limit of compaction's throttling sleep, in microseconds, for a backlog of
/// `files` journal files and `frames` frames. The limit is at its maximum until either backlog is
/// half full and then falls to zero, so compaction speeds up only when it falls behind.
fn sleep_us_max(files: u64, frames: u64, files_max: u64) -> u64 {
    let left = |backlog: u64, limit: u64| {
        let left = limit.saturating_sub(backlog);
        let limit = limit.max(1);
        if 4 * left >= limit {
            (SLEEP_US_MAX * (4 * left - limit) / limit).clamp(SLEEP_US_MIN, SLEEP_US_MAX)
        } else {
            SLEEP_US_MIN * 4 * left / limit
        }
    };
    left(files, files_max).min(left(frames, FRAMES_MAX))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sleeps_shrink_to_zero_as_the_backlog_grows() {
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
            assert_eq!(sleep_us_max(files, frames, 16), us, "{files} files, {frames} frames");
        }
        assert_eq!((sleep_us_max(3, FRAMES_MAX, 16), sleep_us_max(0, 0, 0)), (0, 0));
    }

    #[test]
    fn copy_rate_follows_the_client_write_rate() {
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
        for (rate, unit, sleep_us) in table {
            let mut step = ThrottleStep::FASTEST;
            for _ in 0..4 {
                step = step.next((rate << 10) * step.sleep_us / 1000, SLEEP_US_MAX);
            }
            assert_eq!(step, ThrottleStep { unit: unit << 10, sleep_us }, "{rate} KiB/ms");
        }
        let urgent = ThrottleStep::FASTEST.next(1, 700);
        assert_eq!(urgent, ThrottleStep { unit: STEP_BYTES_MAX, sleep_us: 700 });
        assert_eq!(
            ThrottleStep { unit: 1, sleep_us: 0 }.next(u64::MAX, SLEEP_US_MAX),
            ThrottleStep::FASTEST
        );
    }
}
