//! Tracks where a restore would start to replay the uploaded journal, and limits how much it would
//! have to replay.

use super::chunk_queue::ChunkSpan;
use std::collections::VecDeque;

/// Bytes beyond one journal file that may follow the newest remote checkpoint before writers get
/// backpressure. This bounds failover time: a successor replays 100 MB in about 0.4 s.
const REPLAY_SLACK_BYTES: u64 = 32 << 20;

/// An uploaded WAL chunk from which a restore could start to replay the journal.
struct ChunkStart {
    /// The chunk's object number.
    number: u64,
    span: ChunkSpan,
}

/// The part of the uploaded journal that no checkpoint covers.
#[derive(Default)]
pub(super) struct ReplayWindow {
    /// The recent WAL chunks, oldest first.
    chunks: VecDeque<ChunkStart>,
    /// Total bytes journaled before the point where replay starts for the newest uploaded
    /// checkpoint.
    replay_from: u64,
    /// The value that `replay_from` takes when the checkpoint in progress is uploaded.
    pending_replay_from: u64,
    /// Number of the first uploaded object that may hold a newer catalog than the checkpoint in
    /// progress does.
    catalog_from: u64,
}

impl ReplayWindow {
    /// Records that a WAL chunk is being uploaded as object `number`.
    pub(super) fn add_chunk(&mut self, number: u64, span: ChunkSpan) {
        self.chunks.push_back(ChunkStart { number, span });
    }

    /// Records the number of the next object to upload. Call it before capturing a checkpoint and
    /// its catalog.
    pub(super) fn before_checkpoint(&mut self, next_number: u64) {
        self.catalog_from = next_number;
    }

    /// Keeps the next checkpoint from referring to a last WAL chunk whose frames are all below
    /// `lsn`, which would stay for as long as the log is idle. `stored` is the last committed
    /// object. Replay must not begin after the object that follows it, where a fence may be.
    pub(super) fn skip_sealed(&mut self, lsn: u64, stored: u64) {
        self.chunks.retain(|chunk| chunk.span.end > lsn || chunk.number > stored);
        self.catalog_from = self.catalog_from.min(stored + 1);
    }

    /// Returns the number of the first uploaded object that a restore must replay after a
    /// checkpoint at `lsn`. `bytes_chunked` is how much of the journal has been read for upload.
    pub(super) fn begin_checkpoint(&mut self, lsn: u64, bytes_chunked: u64) -> u64 {
        while self.chunks.get(1).is_some_and(|chunk| chunk.span.begin <= lsn) {
            self.chunks.pop_front();
        }
        let first = self.chunks.front();
        self.pending_replay_from = first.map_or(bytes_chunked, |chunk| chunk.span.bytes_before);
        first.map_or(self.catalog_from, |chunk| chunk.number.min(self.catalog_from))
    }

    /// Records that the checkpoint in progress is uploaded.
    pub(super) fn finish_checkpoint(&mut self) {
        self.replay_from = self.pending_replay_from;
    }

    /// Returns how far the journal may grow, in total bytes written, before a restore from the last
    /// uploaded checkpoint would take too long.
    pub(super) fn limit(&self, file_bytes_max: u64) -> u64 {
        self.replay_from.saturating_add(file_bytes_max.saturating_add(REPLAY_SLACK_BYTES))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_replay_skips_the_last_chunk_only_if_it_is_sealed_and_committed() {
        for (lsn, stored, from) in [(20, 5, 6), (20, 4, 5), (20, 3, 4), (19, 5, 4)] {
            let mut window = ReplayWindow::default();
            window.add_chunk(4, ChunkSpan { begin: 10, end: 20, bytes_before: 0 });
            window.before_checkpoint(6);
            window.skip_sealed(lsn, stored);
            assert_eq!(window.begin_checkpoint(lsn, 100), from, "{lsn}, {stored}");
        }
    }

    #[test]
    fn a_replay_includes_the_catalog_updates_that_follow_the_capture_of_a_checkpoint() {
        let mut window = ReplayWindow::default();
        window.add_chunk(4, ChunkSpan { begin: 10, end: 20, bytes_before: 0 });
        window.before_checkpoint(5);
        // Object 5 is the update on which this chunk depends.
        window.add_chunk(6, ChunkSpan { begin: 20, end: 30, bytes_before: 100 });
        assert_eq!(window.begin_checkpoint(20, 200), 5);
        window.before_checkpoint(7);
        assert_eq!(window.begin_checkpoint(25, 200), 6);
    }
}
