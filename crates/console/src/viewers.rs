//! The limit on pages that update live, which the broker divides among its users.

use std::fmt::Debug;

/// Decides whether one more page may update live.
pub trait ViewerLimit: Debug + Send + Sync {
    /// Returns a guard that counts a live page against the viewer limit until it is dropped.
    /// `principal` is `None` for a user who may manage the cluster.
    ///
    /// # Errors
    /// The reason for a refusal.
    fn admit(&self, principal: Option<&str>) -> Result<Box<dyn Send + Sync>, String>;
}
