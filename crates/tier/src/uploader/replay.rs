//! Tracks where a restore would start to replay the log objects, and bounds how much follows.

use super::chunk_queue::ChunkSpan;
use std::collections::VecDeque;

/// Bytes beyond one journal file that may follow the newest remote checkpoint before writers get
/// backpressure. This bounds failover time: a successor replays 100 MB in about 0.4 s.
const REPLAY_SLACK_BYTES: u64 = 32 << 20;

/// A WAL chunk at which a replay could start.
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
}

impl ReplayWindow {
    /// Records that a WAL chunk is being uploaded as object `number`.
    pub(super) fn add_chunk(&mut self, number: u64, span: ChunkSpan) {
        self.chunks.push_back(ChunkStart { number, span });
    }

    /// Returns the number of the first object to replay after a checkpoint that covers the frames
    /// below `lsn`. Before the first chunk, that is `next_number`, which follows `bytes_chunked`
    /// bytes of the journal.
    pub(super) fn begin_checkpoint(
        &mut self,
        lsn: u64,
        next_number: u64,
        bytes_chunked: u64,
    ) -> u64 {
        while self.chunks.get(1).is_some_and(|chunk| chunk.span.begin <= lsn) {
            self.chunks.pop_front();
        }
        let first = self.chunks.front();
        self.pending_replay_from = first.map_or(bytes_chunked, |chunk| chunk.span.bytes_before);
        first.map_or(next_number, |chunk| chunk.number)
    }

    /// Records that the checkpoint in progress is uploaded.
    pub(super) fn finish_checkpoint(&mut self) {
        self.replay_from = self.pending_replay_from;
    }

    /// Returns the total bytes journaled beyond which a replay would take too long.
    pub(super) fn limit(&self, file_bytes_max: u64) -> u64 {
        self.replay_from.saturating_add(file_bytes_max.saturating_add(REPLAY_SLACK_BYTES))
    }
}
