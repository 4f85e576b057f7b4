//! Persistent flags that record which task features a topic has used, so that other topics do not
//! pay for those features.
//!
//! Marks are stored as keys of the broker's internal subscription in the topic's log, so they move
//! with the log.
//!
//! Invariant: a mark is never cleared.

use danube_core::delivery::ProgressRecord;
use danube_core::delivery::records::{DedupEntry, TaskStep};
use danube_core::receipts::StoredEntries;
use danube_core::task::KeyHash;
use danube_core::{Offset, SubscriptionId};
use danube_store::TopicLog;

/// A flag recording that a topic has used a task feature.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum FeatureMark {
    /// The topic has received a message with task queue attributes, which can change the delivery
    /// order.
    Reorders = 0,
    /// The topic has received a task that belongs to a task tree.
    Trees = 1,
    /// A client of the compatible API has requested a lease extension.
    Leases = 2,
    /// The topic has received a task with an expiry time.
    Expiry = 3,
    /// The topic has received a task with a deduplication key.
    Dedup = 4,
}

impl FeatureMark {
    pub const ALL: [FeatureMark; 5] = [
        FeatureMark::Reorders,
        FeatureMark::Trees,
        FeatureMark::Leases,
        FeatureMark::Expiry,
        FeatureMark::Dedup,
    ];

    /// Returns the key under which this mark is stored in [`task_keys`].
    pub(crate) fn key(self) -> KeyHash {
        match self {
            // `Expiry` cannot use its discriminant as its storage key, because `ResultsMark` is
            // stored under `[3; 16]`.
            FeatureMark::Expiry => KeyHash([8; 16]),
            _ => KeyHash([self as u8; 16]),
        }
    }

    /// Returns whether this flag is set in the topic's log.
    pub fn is_in(self, log: &TopicLog) -> bool {
        log.read_entries(SubscriptionId::TASKS, |keys| keys.contains_key(&self.key()))
    }

    pub(super) fn record(self) -> ProgressRecord {
        let step = TaskStep::Dedup(self.key(), Some(DedupEntry::default())).into();
        ProgressRecord { subscription: SubscriptionId::TASKS, step }
    }
}

/// Returns the broker's internal entries in a topic's log: feature marks, and how far each schedule
/// has fired.
pub fn task_keys(log: &TopicLog) -> StoredEntries {
    log.subscription(SubscriptionId::TASKS, Offset(0)).tasks().keys.clone()
}
