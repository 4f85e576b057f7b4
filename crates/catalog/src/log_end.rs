//! The positions up to which each broker's log is fsynced and uploaded. Under load they change
//! every few seconds, so code that copies the catalog can check here whether anything else has
//! changed.

use crate::Catalog;
use danube_core::ids::NodeId;
use std::sync::Arc;

/// Shared by catalogs between which only log ends were recorded. It is kept in memory only, and is
/// ignored when catalogs are compared for equality.
#[derive(Debug, Clone, Default)]
pub(crate) struct ContentToken(Arc<()>);

impl PartialEq for ContentToken {
    fn eq(&self, _: &ContentToken) -> bool {
        true
    }
}

impl Catalog {
    /// Returns a log sequence number that the log of `node` has fsynced since it was last opened,
    /// or 0 if none is recorded.
    pub fn log_end_of(&self, node: NodeId) -> u64 {
        self.brokers.get(&node).map_or(0, |broker| broker.log_end)
    }

    /// Returns a log sequence number that the remote log of `node` has reached, or 0 if none is
    /// recorded. A remote log that ends earlier has gone back in time.
    pub fn uploaded_end_of(&self, node: NodeId) -> u64 {
        self.brokers.get(&node).map_or(0, |broker| broker.uploaded_end)
    }

    /// Returns a log sequence number that the log of `node` is known to have reached. A copy of its
    /// disk that ends earlier is outdated.
    pub fn known_end_of(&self, node: NodeId) -> u64 {
        self.log_end_of(node).max(self.uploaded_end_of(node))
    }

    /// Returns whether at most log ends were recorded since the earlier state `before`. Takes
    /// constant time, and returns false if a snapshot was installed in between.
    pub fn is_unchanged_since(&self, before: &Catalog) -> bool {
        Arc::ptr_eq(&self.content.0, &before.content.0)
    }

    pub(crate) fn clear_log_end(&mut self, node: NodeId) {
        if let Some(broker) = self.brokers.get_mut(&node) {
            broker.log_end = 0;
        }
    }

    pub(crate) fn clear_uploaded_end(&mut self, node: NodeId) {
        if let Some(broker) = self.brokers.get_mut(&node) {
            broker.uploaded_end = 0;
        }
    }
}
