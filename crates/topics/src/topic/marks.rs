//! What a topic has learned of how it is used, so that only those pay for a feature of tasks that use it.
//!
//! Marks are keys of the broker's own subscription in the topic's log, and go wherever that goes.
//!
//! Law: a mark is never taken back.

use danube_catalog::settings::TopicSettings;
use danube_core::delivery::ProgressRecord;
use danube_core::delivery::records::{Keyed, TaskStep};
use danube_core::task::KeyHash;
use danube_core::{Offset, Retention, SubscriptionId};
use danube_store::TopicLog;
use std::collections::BTreeMap;

/// The numbers are persisted.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Mark {
    /// It has had a message with queue attributes.
    Reorders = 0,
    /// It has had a task of a tree.
    Trees = 1,
    /// An official client has asked for more time.
    Leases = 2,
}

impl Mark {
    pub const ALL: [Mark; 3] = [Mark::Reorders, Mark::Trees, Mark::Leases];

    /// Among [`task_keys`].
    pub(crate) fn key(self) -> KeyHash {
        KeyHash([self as u8; 16])
    }

    pub fn is_in(self, log: &TopicLog) -> bool {
        task_keys(log).contains_key(&self.key())
    }

    pub(super) fn record(self) -> ProgressRecord {
        let step = TaskStep::Keyed(self.key(), Some(Keyed::default())).into();
        ProgressRecord { subscription: SubscriptionId::TASKS, step }
    }
}

/// What the broker has noted in a topic's log: marks, and how far each schedule has fired.
pub fn task_keys(log: &TopicLog) -> BTreeMap<KeyHash, Keyed> {
    log.subscription(SubscriptionId::TASKS, Offset(0)).tasks().keys.clone()
}

/// What a log keeps, by its topic's settings and by its marks.
pub fn retention(settings: &TopicSettings, log: &TopicLog, is_subscribed: bool) -> Retention {
    settings.retention(is_subscribed).with_trees(is_subscribed && Mark::Trees.is_in(log))
}
