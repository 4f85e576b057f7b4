//! Decides whether a subscription still gets the copy of a replayed dead letter after a seek.
//!
//! A copy is no part of the topic's history, so a seek does not bring it back. A copy that is still
//! unfinished stays, unless the seek delivers its original again.

use crate::delivery::ProgressRecord;
use crate::delivery::records::{DedupEntry, TaskStep};
use crate::ids::{Offset, SubscriptionId};
use crate::receipts::StoredEntries;
use crate::task::KeyHash;

/// The upper halves of the keys of a rewind's two entries in [`SubscriptionId::SEEKS`].
const PASSED: u128 = 1 << 64;
const REPEATED: u128 = 2 << 64;

/// What the seeks of one subscription have made it read again.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Rewind {
    /// The highest cursor from which the subscription was moved.
    passed_end: Offset,
    /// The target of the last seek.
    first: Offset,
    /// The end of the log at the last seek.
    end: Offset,
}

impl Rewind {
    /// Notes a seek from `cursor` to `to`, in a log that ends at `end`.
    pub fn on_seek(&mut self, cursor: Offset, to: Offset, end: Offset) {
        *self = Rewind { passed_end: self.passed_end.max(cursor), first: to, end };
    }

    /// Returns whether the subscription skips the copy at the offset `copy`. `original` is the
    /// offset of the message that failed first, if it is in the same log.
    pub fn skips(&self, copy: Offset, original: Option<Offset>) -> bool {
        let is_repeated = original.is_some_and(|original| (self.first..copy).contains(&original));
        copy < self.passed_end || (copy < self.end && is_repeated)
    }

    /// Reads a subscription's rewind from the entries of [`SubscriptionId::SEEKS`].
    pub fn load(stored: &StoredEntries, subscription: SubscriptionId) -> Option<Rewind> {
        let passed = stored.get(&key(PASSED, subscription))?;
        let repeated = stored.get(&key(REPEATED, subscription))?;
        Some(Rewind { passed_end: passed.offset, first: repeated.offset, end: repeated.after? })
    }

    /// Returns the journal records that store the rewind. Write them after those of
    /// [`seek_records`](crate::receipts::seek_records), which remove all earlier entries.
    pub fn records(&self, subscription: SubscriptionId) -> [ProgressRecord; 2] {
        let record = |part, offset, after| {
            let entry = DedupEntry { offset, after, ..DedupEntry::default() };
            let step = TaskStep::Dedup(key(part, subscription), Some(entry)).into();
            ProgressRecord { subscription: SubscriptionId::SEEKS, step }
        };
        [record(PASSED, self.passed_end, None), record(REPEATED, self.first, Some(self.end))]
    }
}

fn key(part: u128, subscription: SubscriptionId) -> KeyHash {
    KeyHash((part | u128::from(subscription.0)).to_be_bytes())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::delivery::Progress;

    /// Returns the rewind after `seeks`, each from a cursor to a target, in a log that ends at 12.
    fn after(seeks: &[(u64, u64)]) -> Rewind {
        let mut rewind = Rewind::default();
        for (cursor, to) in seeks {
            rewind.on_seek(Offset(*cursor), Offset(*to), Offset(12));
        }
        rewind
    }

    #[test]
    fn a_copy_is_delivered_only_if_it_is_unfinished_and_its_original_is_not_repeated() {
        for (seeks, is_skipped) in [
            (&[][..], false),
            (&[(12, 0)], true),
            (&[(12, 7)], true),
            (&[(12, 0), (2, 7)], true),
            (&[(10, 5)], true),
            (&[(10, 6)], false),
            (&[(10, 0), (2, 7)], false),
        ] {
            assert_eq!(after(seeks).skips(Offset(10), Some(Offset(5))), is_skipped, "{seeks:?}");
        }
        assert!(!after(&[(10, 0)]).skips(Offset(10), None));
        assert!(!after(&[(12, 0)]).skips(Offset(12), Some(Offset(5))), "replayed after the seek");
    }

    #[test]
    fn a_rewind_is_stored_for_one_subscription() {
        let rewind = after(&[(10, 3)]);
        let mut stored = Progress::default();
        for record in rewind.records(SubscriptionId(7)) {
            stored.apply(&record.step);
        }
        assert_eq!(Rewind::load(&stored.tasks().keys, SubscriptionId(7)), Some(rewind));
        assert_eq!(Rewind::load(&stored.tasks().keys, SubscriptionId(8)), None);
    }
}
