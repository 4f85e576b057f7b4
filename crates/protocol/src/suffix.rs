//! Decides what a former owner does with the messages that a failover has left on its disk.
//!
//! If every publish to a topic waited for its upload, the messages that only the former owner has
//! were normally never acknowledged. Their producers have sent them again, and republishing would
//! duplicate them. They may have been acknowledged only if the remote log went back in time. The
//! owner notices that by comparing the restored log with its own record of how far its uploads were
//! confirmed.
//!
//! Invariant: a topic's unreplicated messages (its suffix) are republished or saved to a file. The
//! owner's record of confirmed uploads can lag, so it never proves that a message was not
//! acknowledged.

use danube_catalog::{Catalog, UnreplicatedSuffix};
use danube_core::{NodeId, Offset};

/// What a former owner does with a topic's unreplicated messages, from an offset on.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Disposition {
    /// Republish the unreplicated messages: the topic acknowledges messages before their upload, or
    /// was moved by force.
    Republish(Offset),
    /// Republish the unreplicated messages, and report that the remote log had lost the frames from
    /// `log_end` on.
    RepublishLost { from: Offset, log_end: u64 },
    /// Save the unreplicated messages to a file, and report that file.
    SetAside(Offset),
    /// The failover was recorded below catalog format level 20, without the offset at which the
    /// unreplicated messages begin.
    Unknown,
}

/// Decides what to do with the unreplicated messages `suffix`. The former owner's uploads were
/// confirmed up to the log sequence number `confirmed_end`.
pub fn decide(suffix: UnreplicatedSuffix, confirmed_end: u64) -> Disposition {
    match (suffix.unshipped_from, suffix.restored) {
        (Some(from), _) => Disposition::Republish(from),
        (None, Some(restored)) if restored.log_end < confirmed_end => {
            Disposition::RepublishLost { from: restored.offset, log_end: restored.log_end }
        }
        (None, Some(restored)) => Disposition::SetAside(restored.offset),
        (None, None) => Disposition::Unknown,
    }
}

/// Returns whether `node` may advance its record of confirmed uploads. Read `view` after the upload
/// is confirmed. A broker that returns after a failover also uploads its unreplicated messages, and
/// recording that would make them count as acknowledged.
pub fn may_record_confirmed_end(view: &Catalog, node: NodeId) -> bool {
    let mut suffixes =
        view.broker(node).into_iter().flat_map(|me| me.unreplicated_suffixes.values());
    suffixes.all(|suffix| suffix.restored.is_none())
}

#[cfg(test)]
mod tests {
    use super::*;
    use danube_catalog::RestoredEnd;

    #[test]
    fn a_suffix_is_republished_only_if_it_may_have_been_acknowledged() {
        let from = Offset(5);
        let restored = Some(RestoredEnd { offset: from, log_end: 40 });
        let waited =
            UnreplicatedSuffix { unshipped_from: None, restored, lost: None, is_verified: false };
        assert_eq!(decide(waited, 0), Disposition::SetAside(from));
        assert_eq!(decide(waited, 40), Disposition::SetAside(from));
        assert_eq!(decide(waited, 41), Disposition::RepublishLost { from, log_end: 40 });
        let shipped = UnreplicatedSuffix { unshipped_from: Some(from), restored: None, ..waited };
        assert_eq!(decide(shipped, 0), Disposition::Republish(from));
    }
}
