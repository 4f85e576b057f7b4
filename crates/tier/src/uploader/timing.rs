//! Decides when the next WAL chunk is read. The caller passes the time in.

use super::options::UploadMode;
use std::time::Duration;
use tokio::time::Instant;

/// How often new journal data is uploaded when no producer waits for it.
const UPLOAD_INTERVAL: Duration = Duration::from_secs(1);
/// Shorter upload interval, used under heavy load and when a producer waits while other uploads are
/// in flight.
const URGENT_UPLOAD_INTERVAL: Duration = Duration::from_millis(100);

/// Returns how often new journal data is uploaded when no producer waits for it.
pub(super) fn upload_interval(mode: &UploadMode) -> Duration {
    match mode {
        UploadMode::ObjectStore => UPLOAD_INTERVAL,
        UploadMode::Replicas { .. } => URGENT_UPLOAD_INTERVAL,
    }
}

/// The reasons to read a WAL chunk, and the time of the last read.
pub(super) struct UploadTiming {
    /// Size limit of one WAL chunk.
    chunk_bytes: usize,
    /// Whether a chunk is to be read as soon as there is capacity for it.
    is_due: bool,
    /// Whether a producer waits for a write that has not been read yet.
    is_flush_requested: bool,
    /// When the last read began.
    read_at: Instant,
    /// Whether the last read began shortly after the one before it.
    follows_recent_read: bool,
    /// The time until which the uploader assumes a heavy write load, and uses its short interval.
    busy_until: Instant,
}

impl UploadTiming {
    /// Creates the timing of an upload that starts at `now`. The first read is due at once.
    pub(super) fn new(now: Instant, chunk_bytes: usize) -> UploadTiming {
        UploadTiming {
            chunk_bytes,
            is_due: true,
            is_flush_requested: false,
            read_at: now,
            follows_recent_read: false,
            busy_until: now,
        }
    }

    pub(super) fn is_due(&self) -> bool {
        self.is_due
    }

    pub(super) fn set_due(&mut self) {
        self.is_due = true;
    }

    pub(super) fn request_flush(&mut self) {
        self.is_flush_requested = true;
    }

    /// Returns whether a WAL chunk should be read now. If a producer waits, a chunk is read at once
    /// when no upload is in flight; otherwise writes are batched for `URGENT_UPLOAD_INTERVAL`.
    pub(super) fn should_read(&self, now: Instant, has_in_flight: bool) -> bool {
        let is_urgent =
            self.is_flush_requested && (!has_in_flight || now >= self.short_interval_end());
        self.is_due || is_urgent
    }

    pub(super) fn begin_read(&mut self, now: Instant) {
        self.follows_recent_read = now.duration_since(self.read_at) < 2 * URGENT_UPLOAD_INTERVAL;
        self.is_flush_requested = false;
        self.read_at = now;
    }

    /// Records that the read has returned a chunk of `len` bytes.
    pub(super) fn finish_read(&mut self, now: Instant, len: usize) {
        self.is_due = len >= self.chunk_bytes;
        // Under heavy load keep the short interval: uploading once a second would cause bursts, and
        // their transfer time adds to the lag.
        if self.follows_recent_read && len >= self.chunk_bytes / 2 {
            self.busy_until = now + UPLOAD_INTERVAL;
        }
    }

    /// Returns when the batching interval, `URGENT_UPLOAD_INTERVAL`, ends after the last read.
    pub(super) fn short_interval_end(&self) -> Instant {
        self.read_at + URGENT_UPLOAD_INTERVAL
    }

    /// Returns whether a requested flush waits for the end of the batching interval.
    pub(super) fn is_flush_delayed(&self, now: Instant) -> bool {
        self.is_flush_requested && now < self.short_interval_end()
    }

    /// Returns whether the write load is so heavy that the next WAL chunk should be read as soon as
    /// the batching interval ends.
    pub(super) fn is_busy(&self) -> bool {
        self.read_at < self.busy_until && !self.is_due
    }
}
