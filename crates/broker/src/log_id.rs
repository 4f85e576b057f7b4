//! Ties the log of a standalone broker to its catalog with a random id that both record.
//!
//! All standalone brokers have the same broker id, and their counts of starts can be equal. Without
//! the log's id, a wrong `--wal-dir` would deliver and delete another broker's messages.
//!
//! Invariant: the catalog records an id only once the log has it.

use crate::error::StartError;
use danube_catalog::Catalog;
use danube_core::NodeId;
use danube_store::disk::{OsDisk, read_if_present};
use danube_store::started::{self, StartMarker};
use std::fs;
use std::hash::{BuildHasher, RandomState};
use std::io::{self, Write};
use std::path::Path;

const FILE: &str = "log-id";

/// What a log directory says about its id.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Found {
    Missing,
    Corrupt,
    Id(u64),
}

fn read(dir: &Path) -> io::Result<Found> {
    let Some(bytes) = read_if_present(&dir.join(FILE))? else { return Ok(Found::Missing) };
    Ok(decode(&bytes).map_or(Found::Corrupt, Found::Id))
}

fn decode(bytes: &[u8]) -> Option<u64> {
    let text = std::str::from_utf8(bytes).ok()?;
    let id = text.split(' ').next()?.parse().ok()?;
    (text == encode(id)).then_some(id)
}

/// Encodes the id twice, so that a corrupt file cannot name a different log.
fn encode(id: u64) -> String {
    format!("{id} {id}\n")
}

/// Gives the opened log in `dir` its id, and returns that for the catalog to record. Returns `None`
/// if the log needs none, or the write fails, such as on a full disk. The next start tries again.
pub(crate) fn record(dir: &Path, view: &Catalog, node: NodeId) -> Option<u64> {
    if !node.is_alone() || !view.has_safe_defaults() {
        return None;
    }
    // The keys of a `RandomState` come from the operating system. 53 bits fit any reader of JSON.
    let id = view.log_id().unwrap_or_else(|| RandomState::new().hash_one(dir) >> 11);
    if read(dir).is_ok_and(|found| found == Found::Id(id)) {
        return Some(id);
    }
    let written = fs::File::create(dir.join(FILE)).and_then(|mut file| {
        file.write_all(encode(id).as_bytes())?;
        file.sync_all()?;
        fs::File::open(dir)?.sync_all()
    });
    if let Err(error) = &written {
        tracing::warn!(%error, "cannot record the id of the log");
    }
    written.ok().map(|()| id)
}

/// Checks, before it is opened, that the log in `dir` is the one that the catalog records.
pub(crate) fn check(dir: &Path, view: &Catalog, node: NodeId) -> Result<(), StartError> {
    let marker = StartMarker::read(&OsDisk, dir).ok().flatten();
    if !node.is_alone() || marker.is_none_or(|marker| marker.accepted) {
        return Ok(());
    }
    let found = read(dir).map_err(|error| StartError::LogDir { path: dir.to_owned(), error })?;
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
    found: Found,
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
            (Found::Id(found), Some(recorded)) => {
                found != recorded && (self.starts_fit || self.has_remote_log)
            }
            (Found::Id(_), None) => self.starts_fit && !self.catalog_has_ids,
            // A log that was rebuilt from its remote copy gets its id only after it is opened.
            (Found::Missing, Some(_)) => self.starts_fit && !self.has_remote_log,
            (Found::Missing, None) | (Found::Corrupt, _) => false,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_log_that_cannot_be_this_brokers_is_foreign() {
        let own = Evidence {
            found: Found::Id(7),
            recorded: Some(7),
            catalog_has_ids: true,
            has_remote_log: false,
            starts_fit: true,
        };
        let other = Evidence { found: Found::Id(8), ..own };
        let without_id = Evidence { found: Found::Missing, ..own };
        for (evidence, is_foreign) in [
            (own, false),
            (other, true),
            (Evidence { starts_fit: false, has_remote_log: true, ..other }, true),
            (without_id, true),
            (Evidence { has_remote_log: true, ..without_id }, false),
            (Evidence { recorded: None, ..without_id }, false),
            (Evidence { found: Found::Corrupt, ..own }, false),
            // A start has crashed before the catalog recorded the id.
            (Evidence { recorded: None, ..own }, false),
            (Evidence { recorded: None, catalog_has_ids: false, ..own }, true),
        ] {
            assert_eq!(evidence.is_foreign(), is_foreign, "{evidence:?}");
        }
    }

    #[test]
    fn the_file_has_the_documented_bytes_and_a_corrupt_one_names_no_log() {
        assert_eq!(encode(42), "42 42\n");
        assert_eq!(decode(b"42 42\n"), Some(42));
        for damaged in ["43 42\n", "42 4", "4", ""] {
            assert_eq!(decode(damaged.as_bytes()), None, "{damaged:?}");
        }
    }
}
