//! Measures how far the upload is behind the journal, and decides how far writers may run ahead.
//!
//! The journal is uploaded in order, so a write that waits for its upload also waits for everything
//! before it. The backlog is therefore kept to what the upload carries in about a second.

use std::collections::VecDeque;
use std::time::Duration;
use tokio::time::Instant;

/// The upload backlog that is always allowed, so that the rate of an upload can be measured after
/// an idle period.
const BACKLOG_BYTES_MIN: u64 = 4 << 20;
/// The backlog that is always allowed for an upload to replicas. Their round trips are short, so
/// the allowed backlog grows quickly, and a link of 1 Mbit/s carries this much in a second.
const REPLICA_BACKLOG_BYTES_MIN: u64 = 128 << 10;
/// The time over which the upload's rate is averaged, and for which the backlog may last.
const BACKLOG_TIME: Duration = Duration::from_secs(1);
/// Writers can get further ahead of the upload than pacing allows, as during an outage. Their later
/// writes are slowed to make up for at most this many excess bytes.
const EXCESS_BYTES_CHARGED: u64 = 8 << 20;
/// Maximum number of samples of the journal's end that are kept. Further ones are dropped, which
/// overestimates the upload's lag.
const MARKS_KEPT: usize = 1_024;

/// A *mark*: a sample of where the journal ended at one moment.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct JournalMark {
    pub(crate) at: Instant,
    /// The log sequence number after the last frame.
    pub(crate) end: u64,
    /// The bytes written since the log was opened.
    pub(crate) bytes: u64,
}

/// The samples of the journal's end that no WAL chunk has reached yet, oldest first.
#[derive(Default)]
pub(crate) struct UnreadMarks(VecDeque<JournalMark>);

impl UnreadMarks {
    /// Records `mark`, a sample of the journal's end, and that the journal was then read for upload
    /// up to frame `chunk_end`. Returns the latest sample at or before `chunk_end`.
    pub(crate) fn on_chunk(&mut self, mark: JournalMark, chunk_end: u64) -> Option<JournalMark> {
        if mark.end <= chunk_end {
            self.0.clear();
            return Some(mark);
        }
        self.0.pop_back_if(|last| last.end == mark.end);
        if self.0.len() < MARKS_KEPT {
            self.0.push_back(mark);
        }
        std::iter::from_fn(|| self.0.pop_front_if(|first| first.end <= chunk_end)).last()
    }
}

/// The upload of one object.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Transfer {
    pub(crate) bytes: u64,
    pub(crate) duration: Duration,
}

/// Computes the limit, in bytes journaled, from which writers must wait.
#[derive(Default)]
pub(crate) struct Pacer {
    is_for_replicas: bool,
    /// The bytes uploaded in about the last [`BACKLOG_TIME`], as a decaying sum.
    recent_bytes: f64,
    updated_at: Option<Instant>,
    /// How many bytes of the journal are uploaded, rounded down to a sampled journal position.
    uploaded_bytes: u64,
    limit: u64,
}

impl Pacer {
    pub(crate) fn for_replicas() -> Pacer {
        Pacer { is_for_replicas: true, ..Pacer::default() }
    }

    /// Returns the backlog, in bytes, that writers may currently build up.
    pub(crate) fn allowance(&self) -> u64 {
        let floor =
            if self.is_for_replicas { REPLICA_BACKLOG_BYTES_MIN } else { BACKLOG_BYTES_MIN };
        floor.max(self.recent_bytes as u64)
    }

    /// Records an object's upload, after which the journal is uploaded up to `reached`. Returns the
    /// new pacing limit, given that `journaled` bytes have been written.
    pub(crate) fn on_progress(
        &mut self,
        now: Instant,
        Transfer { bytes, duration }: Transfer,
        reached: Option<JournalMark>,
        journaled: u64,
    ) -> u64 {
        let elapsed = self.updated_at.replace(now).map_or(Duration::ZERO, |before| now - before);
        let decay = (-elapsed.div_duration_f64(BACKLOG_TIME)).exp();
        // Count only the recent part of a long transfer. Counting all of it would allow a larger
        // backlog, which would make the next transfer longer still.
        let recent_share = BACKLOG_TIME.div_duration_f64(duration.max(BACKLOG_TIME));
        self.recent_bytes = self.recent_bytes * decay + bytes as f64 * recent_share;
        self.uploaded_bytes = reached.map_or(self.uploaded_bytes, |mark| mark.bytes);
        let allowed = self.uploaded_bytes + self.allowance();
        // While a backlog above the allowed size drains, writers get half of the upload's rate.
        let used = self.limit.clamp(journaled.saturating_sub(EXCESS_BYTES_CHARGED), journaled);
        self.limit = allowed.max(used + bytes / 2);
        self.limit
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MB: u64 = 1_000_000;

    /// A writer that always writes up to its limit, and an upload with one frame per byte.
    struct Link {
        pacer: Pacer,
        marks: UnreadMarks,
        now: Instant,
        journaled: u64,
        uploaded: u64,
    }

    impl Link {
        fn with_backlog(journaled: u64) -> Link {
            let pacer = Pacer::default();
            Link {
                pacer,
                marks: UnreadMarks::default(),
                now: Instant::now(),
                journaled,
                uploaded: 0,
            }
        }

        /// Runs for `seconds` at `rate` bytes per second, and returns the backlog.
        fn run(&mut self, seconds: u64, rate: u64) -> u64 {
            for _ in 0..10 * seconds {
                let mark = JournalMark { at: self.now, end: self.journaled, bytes: self.journaled };
                let bytes = (rate / 10).min(self.journaled - self.uploaded);
                self.uploaded += bytes;
                self.now += Duration::from_millis(100);
                let reached = self.marks.on_chunk(mark, self.uploaded);
                let transfer = Transfer { bytes, duration: Duration::from_millis(100) };
                let limit = self.pacer.on_progress(self.now, transfer, reached, self.journaled);
                self.journaled = self.journaled.max(limit);
            }
            self.journaled - self.uploaded
        }
    }

    #[test]
    fn the_backlog_follows_the_rate_and_keeps_the_upload_busy() {
        for rate in [MB, 5 * MB, 500 * MB] {
            let mut link = Link::with_backlog(0);
            let backlog = link.run(20, rate);
            assert!(backlog <= BACKLOG_BYTES_MIN.max(rate * 11 / 10), "{backlog} at {rate}");
            assert!(link.uploaded >= 19 * rate, "{} at {rate}", link.uploaded);
        }
    }

    #[test]
    fn the_backlog_of_replicas_lasts_about_a_second_on_slow_and_on_fast_links() {
        for rate in [125_000, MB, 500 * MB] {
            let mut link = Link { pacer: Pacer::for_replicas(), ..Link::with_backlog(0) };
            let backlog = link.run(20, rate);
            assert!(backlog <= rate * 11 / 10, "{backlog} at {rate}");
            assert!(link.uploaded >= 18 * rate, "{} at {rate}", link.uploaded);
        }
    }

    #[test]
    fn a_large_object_that_took_long_does_not_raise_the_allowance() {
        let mut pacer = Pacer::for_replicas();
        let transfer = Transfer { bytes: 750_000, duration: Duration::from_secs(6) };
        pacer.on_progress(Instant::now(), transfer, None, 750_000);
        assert_eq!(pacer.allowance(), REPLICA_BACKLOG_BYTES_MIN);
    }

    #[test]
    fn writers_go_on_while_the_backlog_of_an_outage_drains() {
        let mut link = Link::with_backlog(100 * MB);
        assert_eq!(link.run(10, 10 * MB), 50 * MB - EXCESS_BYTES_CHARGED);
        assert!(link.run(15, 10 * MB) <= 11 * MB);
    }

    #[test]
    fn a_full_chunk_covers_the_moment_at_which_its_last_frame_was_the_end() {
        let now = Instant::now();
        let mark = |end| JournalMark { at: now + Duration::from_secs(end), end, bytes: end };
        let mut marks = UnreadMarks::default();
        assert_eq!(marks.on_chunk(mark(10), 4), None);
        assert_eq!(marks.on_chunk(mark(12), 8), None);
        assert_eq!(marks.on_chunk(mark(20), 13), Some(mark(12)));
        assert_eq!(marks.on_chunk(mark(21), 21), Some(mark(21)));
    }
}
