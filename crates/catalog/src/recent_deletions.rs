//! Tracks recently deleted topics. A comparison of two catalogs cannot show a topic that was both
//! created and deleted between them, yet a broker may have loaded it. This is kept in memory only,
//! and is ignored when catalogs are compared for equality.

use danube_core::ids::TopicId;
use std::sync::Arc;

/// Number of deleted topic IDs in each of the two lists that are kept. A reader that has missed
/// more deletions checks every topic ID that was assigned meanwhile.
const LIST_LEN_MAX: usize = 1_024;

/// The IDs of recently deleted topics, newest first.
#[derive(Debug, Clone, Default)]
pub(super) struct RecentDeletions {
    /// A token shared by all catalogs that descend from the same initial value or decoded snapshot.
    origin: Arc<()>,
    /// Total number of deletions since the catalog was created or decoded.
    count: u64,
    newest: rpds::ListSync<TopicId>,
    /// The previous full list of deletions, which precede those in `newest`.
    older: rpds::ListSync<TopicId>,
}

impl RecentDeletions {
    pub(super) fn add(&mut self, id: TopicId) {
        if self.newest.len() == LIST_LEN_MAX {
            self.older = std::mem::take(&mut self.newest);
        }
        self.newest.push_front_mut(id);
        self.count += 1;
    }

    /// Returns the topics deleted since the earlier state `before`, or `None` if the retained
    /// history does not reach back to it.
    pub(super) fn since(&self, before: &RecentDeletions) -> Option<impl Iterator<Item = TopicId>> {
        let count = self.count.checked_sub(before.count)?;
        let count = usize::try_from(count).ok()?;
        let retained = self.newest.len() + self.older.len();
        (Arc::ptr_eq(&self.origin, &before.origin) && count <= retained)
            .then(|| self.newest.iter().chain(&self.older).take(count).copied())
    }
}

impl PartialEq for RecentDeletions {
    fn eq(&self, _: &RecentDeletions) -> bool {
        true
    }
}
