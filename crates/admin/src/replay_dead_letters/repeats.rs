//! Remembers which dead letters may already have been replayed, even after the `--again` flag has
//! reset the replay's progress.
//!
//! A second retry of a workflow needs new idempotency keys that differ from those of its first
//! retry. Even a replay without `--again` can publish a second retry, if an earlier one with
//! `--again` was interrupted, limited or filtered.

use super::REPLAY;
use danube_core::Offset;
use danube_core::delivery::ProgressStep;
use danube_core::delivery::records::{DedupEntry, TaskStep};
use danube_core::task::KeyHash;
use danube_store::TopicLog;

/// The key of the entry that stores the dead-letter topic's end offset at the time when the replay
/// progress was last cleared.
const CLEARED: KeyHash = KeyHash([0; 16]);

/// Returns a journal entry which records that the replay progress below offset `end` was cleared.
/// Write it after the entry that clears the progress.
pub(super) fn mark_cleared(end: Offset) -> ProgressStep {
    TaskStep::Dedup(CLEARED, Some(DedupEntry { offset: end, ..DedupEntry::default() })).into()
}

/// Returns whether the dead letter at `offset` may already have a retry.
pub(super) fn may_have_retry(log: &TopicLog, offset: Offset) -> bool {
    let cleared = log.read_entries(REPLAY, |entries| entries.get(&CLEARED).map(|mark| mark.offset));
    cleared.is_some_and(|end| offset < end)
        || log.read_subscription(REPLAY, Offset(0), |replayed| replayed.is_finished(offset))
}
