//! Remembers which dead letters may have been replayed, after `--again` has cleared that progress.
//!
//! A further copy of a workflow needs other new keys than the first. A later replay without
//! `--again` publishes it if that one was interrupted, limited or filtered.

use super::REPLAY;
use danube_core::Offset;
use danube_core::delivery::ProgressStep;
use danube_core::delivery::records::{DedupEntry, TaskStep};
use danube_core::task::KeyHash;
use danube_store::TopicLog;

/// The key of the entry that has the topic's end at the time when its progress was last cleared.
const CLEARED: KeyHash = KeyHash([0; 16]);

/// Returns the step that must follow the one that clears the progress below `end`.
pub(super) fn mark_cleared(end: Offset) -> ProgressStep {
    TaskStep::Dedup(CLEARED, Some(DedupEntry { offset: end, ..DedupEntry::default() })).into()
}

/// Returns whether the dead letter at `offset` may already have a retry.
pub(super) fn may_have_retry(log: &TopicLog, offset: Offset) -> bool {
    let cleared = log.read_entries(REPLAY, |entries| entries.get(&CLEARED).map(|mark| mark.offset));
    cleared.is_some_and(|end| offset < end)
        || log.read_subscription(REPLAY, Offset(0), |replayed| replayed.is_finished(offset))
}
