//! Ties the log of a standalone broker to its catalog with a random id that both record.
//!
//! All standalone brokers have the same broker id, and their counts of starts can be equal. Without
//! the log's id, a wrong `--wal-dir` would deliver and delete another broker's messages.
//!
//! Invariant: the catalog records an id only once the log has it.

use crate::error::StartError;
use danube_catalog::Catalog;
use danube_core::NodeId;
use danube_store::disk::OsDisk;
use danube_store::started::{self, LogId, StartMarker};
use std::hash::{BuildHasher, RandomState};
use std::path::Path;

/// Returns the id that the opened log in `dir` is to have, or `None` if it needs none.
pub(crate) fn choose(dir: &Path, view: &Catalog, node: NodeId) -> Option<u64> {
    if !node.is_alone() || !view.has_safe_defaults() {
        return None;
    }
    // The keys of a `RandomState` come from the operating system. 53 bits fit any reader of JSON.
    Some(view.log_id().unwrap_or_else(|| RandomState::new().hash_one(dir) >> 11))
}

/// Checks, before it is opened, that the log in `dir` is the one that the catalog records.
pub(crate) fn check(dir: &Path, view: &Catalog, node: NodeId) -> Result<(), StartError> {
    let marker = StartMarker::read(&OsDisk, dir).ok().flatten();
    if !node.is_alone() || marker.is_none_or(|marker| marker.accepted) {
        return Ok(());
    }
    let found = LogId::read(&OsDisk, dir)?;
    let starts_fit =
        started::check(dir, marker, view.incarnation(), view.log_opened_by(node)).is_ok();
    let evidence = Evidence {
        found,
        recorded: view.log_id(),
        catalog_has_ids: view.has_safe_defaults(),
        has_remote_log: view.has_remote_logs(),
        starts_fit,
    };
    if !evidence.is_foreign() {
        return Ok(());
    }
    Err(StartError::Options(format!(
        "the log in {0} belongs to another broker: it does not have the id that this broker's \
         catalog records. Check --wal-dir and the mounted volumes. Only if this broker has written \
         that log, run `danube doctor --accept-lost-log {0}`",
        dir.display()
    )))
}

#[derive(Debug, Clone, Copy)]
struct Evidence {
    found: LogId,
    recorded: Option<u64>,
    /// Whether the catalog's format level has ids, so that its own log may have one.
    catalog_has_ids: bool,
    has_remote_log: bool,
    /// Whether the log's last start is consistent with the catalog.
    starts_fit: bool,
}

impl Evidence {
    /// Returns whether the id is the reason to refuse the log. If the starts do not fit, that is
    /// reported instead, unless the remote log could then replace another broker's.
    fn is_foreign(self) -> bool {
        match (self.found, self.recorded) {
            (LogId::Valid(found), Some(recorded)) => {
                found != recorded && (self.starts_fit || self.has_remote_log)
            }
            (LogId::Valid(_), None) => self.starts_fit && !self.catalog_has_ids,
            // A log that was rebuilt from its remote copy gets its id only after it is opened.
            (LogId::Missing, Some(_)) => self.starts_fit && !self.has_remote_log,
            (LogId::Missing, None) | (LogId::Corrupt, _) => false,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_log_that_cannot_be_this_brokers_is_foreign() {
        let own = Evidence {
            found: LogId::Valid(7),
            recorded: Some(7),
            catalog_has_ids: true,
            has_remote_log: false,
            starts_fit: true,
        };
        let other = Evidence { found: LogId::Valid(8), ..own };
        let without_id = Evidence { found: LogId::Missing, ..own };
        for (evidence, is_foreign) in [
            (own, false),
            (other, true),
            (Evidence { starts_fit: false, has_remote_log: true, ..other }, true),
            (without_id, true),
            (Evidence { has_remote_log: true, ..without_id }, false),
            (Evidence { recorded: None, ..without_id }, false),
            (Evidence { found: LogId::Corrupt, ..own }, false),
            // A start has crashed before the catalog recorded the id.
            (Evidence { recorded: None, ..own }, false),
            (Evidence { recorded: None, catalog_has_ids: false, ..own }, true),
        ] {
            assert_eq!(evidence.is_foreign(), is_foreign, "{evidence:?}");
        }
    }
}
