//! Tracks recently changed topics, so that a broker that follows the catalog need not compare all
//! topics after each command. This is kept in memory only, and is ignored when catalogs are
//! compared for equality.
//!
//! Invariant: a topic that is not listed as changed between two catalogs is identical in both.

use danube_core::ids::TopicId;
use std::sync::Arc;

/// Number of topic changes per list; two lists are kept. A reader that is further behind compares
/// all topics instead, a cost that this many changes amortize.
const LIST_LEN_MAX: usize = 1_024;

/// The IDs of recently created, changed or deleted topics, newest first.
#[derive(Debug, Clone, Default)]
pub(super) struct RecentTopicChanges {
    /// A token shared by all catalogs that descend from the same initial value or decoded snapshot.
    origin: Arc<()>,
    /// Total number of topic changes since the catalog was created or decoded.
    count: u64,
    newest: rpds::ListSync<TopicId>,
    /// The previous full list of changes, which precede those in `newest`.
    older: rpds::ListSync<TopicId>,
}

impl RecentTopicChanges {
    pub(super) fn add(&mut self, id: TopicId) {
        if self.newest.len() == LIST_LEN_MAX {
            self.older = std::mem::take(&mut self.newest);
        }
        self.newest.push_front_mut(id);
        self.count += 1;
    }

    /// Returns the topics changed since the earlier state `before`, or `None` if the retained
    /// history does not reach back to it.
    pub(super) fn since(
        &self,
        before: &RecentTopicChanges,
    ) -> Option<impl Iterator<Item = TopicId>> {
        let count = self.count.checked_sub(before.count)?;
        let count = usize::try_from(count).ok()?;
        let retained = self.newest.len() + self.older.len();
        (Arc::ptr_eq(&self.origin, &before.origin) && count <= retained)
            .then(|| self.newest.iter().chain(&self.older).take(count).copied())
    }
}

impl PartialEq for RecentTopicChanges {
    fn eq(&self, _: &RecentTopicChanges) -> bool {
        true
    }
}
