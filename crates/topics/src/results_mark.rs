//! Records where a queue's history begins to have results, and an event for every worker's ack.
//!
//! Before the point that `ResultsMark` records, an ack without a result writes a history event only
//! if `keep_finished` is set, so that a queue that records only failures needs no write for each
//! success. After that point, a missing event may mean that a successful task's result has expired.
//!
//! Invariant: the mark is in the queue's log no later than the ack of its first result.

use danube_core::delivery::ProgressRecord;
use danube_core::delivery::records::{DedupEntry, TaskStep};
use danube_core::task::KeyHash;
use danube_core::{Offset, SubscriptionId, WallMs};
use danube_store::TopicLog;

/// A point in a queue's history. The default is its very beginning.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct ResultsMark {
    pub(crate) at: WallMs,
    /// The end of the history log at that time.
    pub(crate) record: Offset,
}

impl ResultsMark {
    /// Follows the keys of the feature marks.
    pub(crate) const KEY: KeyHash = KeyHash([3; 16]);

    pub(crate) fn read(queue: &TopicLog) -> Option<ResultsMark> {
        let entry =
            queue.read_entries(SubscriptionId::TASKS, |stored| stored.get(&Self::KEY).copied())?;
        Some(ResultsMark { at: entry.until, record: entry.offset })
    }

    pub(crate) fn to_progress(self) -> ProgressRecord {
        let entry = DedupEntry { offset: self.record, after: None, until: self.at };
        let step = TaskStep::Dedup(Self::KEY, Some(entry)).into();
        ProgressRecord { subscription: SubscriptionId::TASKS, step }
    }

    /// Returns whether retention may have deleted task results, given the time and the record
    /// offset from which the history is still kept.
    pub(crate) fn has_expired(self, kept_from: WallMs, first_record: Offset) -> bool {
        self.at < kept_from || self.record < first_record
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn results_expire_by_age_and_stay_deleted_if_the_retention_is_raised() {
        let mark = ResultsMark { at: WallMs(50), record: Offset(3) };
        let has_expired = |at, record| mark.has_expired(WallMs(at), Offset(record));
        assert_eq!(
            [has_expired(50, 3), has_expired(51, 0), has_expired(0, 4)],
            [false, true, true]
        );
    }
}
