//! Types shared by the uploader and the write buffer.

use std::time::Duration;
use tokio::time::Instant;

/// Time without a committed object after which an upload counts as stalled.
const STALLED_AFTER: Duration = Duration::from_secs(5);
/// Time without a committed object after which an upload to replicas counts as stalled. One Raft
/// entry can take this long on a slow link, and polling detects a lost majority much sooner.
const REPLICAS_STALLED_AFTER: Duration = Duration::from_secs(15);
/// The largest lag behind the journal, measured at the last uploaded object, at which the uploader
/// counts as keeping up.
const PROMPT_LAG: Duration = Duration::from_secs(1);

/// How much of the journal has been uploaded to the object store.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct UploadProgress {
    /// Log sequence number of the first frame that cannot yet be restored from the object store.
    pub end: u64,
    /// Number of log objects uploaded.
    pub objects: u64,
    /// Total bytes uploaded, including packs, segments and checkpoints.
    pub bytes: u64,
    /// Everything written before this instant can be restored from the object store. `None` until
    /// the log is restorable.
    pub safe_at: Option<Instant>,
    /// Backpressure threshold, in total bytes journaled. Beyond it, so much data follows the newest
    /// remote checkpoint that a failover would be slow, and writers must wait for uploads. `None`
    /// for a log that does not fail over.
    pub backpressure_at: Option<u64>,
    /// When a log object was last committed, or nothing was left to upload.
    pub advanced_at: Option<Instant>,
    /// The total of journaled bytes at which writes are slowed down. Beyond it, the upload backlog
    /// exceeds about a second, and more writes would delay those that wait for their upload.
    pub pace_at: Option<u64>,
    /// How many bytes may wait for upload before writes are slowed down. A single write should be
    /// no larger.
    pub backlog_allowance: u64,
    /// Whether the upload goes to replicas on other brokers.
    pub is_replicated: bool,
}

impl UploadProgress {
    /// Returns whether the upload is at worst slow, and not stalled. `failing_for` is how long its
    /// writes have been failing, if they are.
    pub fn is_advancing(&self, failing_for: Option<Duration>) -> bool {
        let Some(since_commit) = self.advanced_at.map(|at| at.elapsed()) else { return false };
        // If the uploader was keeping up before it stopped, measure the stall by its lag behind the
        // journal. The time since its last commit is slightly shorter, and would detect the stall
        // late.
        let lag = self.safe_at.map(|at| at.elapsed());
        let idle = lag.filter(|lag| *lag <= since_commit + PROMPT_LAG).unwrap_or(since_commit);
        let has_only_failed = failing_for.is_some_and(|failing| failing > PROMPT_LAG);
        let limit = if self.is_replicated { REPLICAS_STALLED_AFTER } else { STALLED_AFTER };
        idle <= limit && !(has_only_failed && since_commit > PROMPT_LAG)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn an_upload_that_has_stopped_does_not_pass_for_a_slow_one() {
        tokio::time::advance(Duration::from_secs(60)).await;
        let ago = |ms| Instant::now().checked_sub(Duration::from_millis(ms));
        for (lag_ms, since_commit_ms, failing_ms, expected) in [
            (4_900, 4_600, None, true),
            (5_100, 4_800, None, false),
            (9_000, 4_800, None, true),
            (9_000, 5_100, None, false),
            (9_000, 4_800, Some(4_000), false),
            (9_000, 500, Some(4_000), true),
            (9_000, 4_800, Some(500), true),
        ] {
            let progress = UploadProgress {
                safe_at: ago(lag_ms),
                advanced_at: ago(since_commit_ms),
                ..UploadProgress::default()
            };
            let is_advancing = progress.is_advancing(failing_ms.map(Duration::from_millis));
            assert_eq!(is_advancing, expected, "{lag_ms} {since_commit_ms} {failing_ms:?}");
        }
    }
}
