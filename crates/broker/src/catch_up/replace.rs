//! Replaces a broker's log with its remote copy, followed by the local frames that were never
//! uploaded.
//!
//! Invariant: the replaced files are kept. They are set aside and reported unless the new log is
//! known to have all their frames intact. An interrupted replacement is repeated at the next start.

use super::RemoteLog;
use super::swap::{self, RESTORING_DIR, remove_dir};
use crate::error::StartError;
use crate::start_commit::commit;
use danube_broker_node::storage;
use danube_catalog::change::RecordLostOffsets;
use danube_catalog::{Catalog, LostOffsets};
use danube_core::{Incarnation, Offset};
use danube_meta::Meta;
use danube_protocol::startup::holds_messages;
use danube_store::disk::OsDisk;
use danube_store::doctor::LostRange;
use danube_store::started::StartMarker;
use danube_store::{JournalSuffix, RebuildError};
use danube_tier::{RestoreError, RestoreMode, RestoredLog};
use std::fs;
use std::path::Path;

/// The subdirectory that receives the old files of a replaced log if they are safe to delete.
pub(super) const OUTDATED_DIR: &str = "outdated";

/// The options for replacing the local log with the remote one.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Replacement {
    pub(crate) min_end: u64,
    pub(crate) min_last_start: Incarnation,
    pub(crate) accepts_loss: bool,
    /// Whether the local log was repaired. The remote log may then have the same damage.
    pub(crate) is_repaired: bool,
    /// Whether to fail unless the new log has every local frame.
    pub(crate) must_keep_all: bool,
}

/// Why a log was not replaced.
#[derive(Debug)]
pub(crate) enum ReplaceError {
    /// The remote log cannot take the local one's place.
    Unusable(String),
    /// A request or a write failed, so another attempt may succeed.
    Interrupted(String),
}

impl From<RestoreError> for ReplaceError {
    fn from(error: RestoreError) -> ReplaceError {
        match error {
            // Their own texts advise flags of `--restore-from`.
            RestoreError::Damaged { damage, .. } => ReplaceError::Unusable(damage),
            RestoreError::Buffer(error) => ReplaceError::Unusable(error.to_string()),
            RestoreError::Store(_)
            | RestoreError::Disk { .. }
            | RestoreError::Owner(_)
            | RestoreError::Object { error: RebuildError::Disk(_), .. } => interrupted(error),
            error => ReplaceError::Unusable(error.to_string()),
        }
    }
}

fn interrupted(error: impl std::fmt::Display) -> ReplaceError {
    ReplaceError::Interrupted(error.to_string())
}

/// The new log in [`RESTORING_DIR`].
struct Rebuilt {
    end: u64,
    last_start: Incarnation,
    /// Whether the rebuilt log has everything that can be read from the local log.
    is_complete: bool,
    /// The messages that the local log and the remote log have both lost.
    lost: Vec<LostRange>,
}

/// Tells the former owners of topics, which may still have the `lost` messages, to republish them.
async fn record_lost(meta: &Meta, lost: &[LostRange]) -> Result<(), ReplaceError> {
    let view = meta.view();
    for range in lost.iter().filter(|range| view.former_owners(range.topic).next().is_some()) {
        let lost = LostOffsets { first: Offset(range.first), end: Offset(range.end) };
        commit(meta, RecordLostOffsets { topic: range.topic, lost }).await.map_err(interrupted)?;
    }
    Ok(())
}

impl RemoteLog {
    /// Replaces the closed log in `dir` with this remote log, and returns the last broker start
    /// that the new log covers. Unless the operator has accepted data loss, the log stays marked as
    /// outdated until startup is complete, so that a crash cannot bypass the need for that consent.
    pub(crate) async fn replace_local(
        &self,
        meta: &Meta,
        dir: &Path,
        replacement: Replacement,
    ) -> Result<Incarnation, ReplaceError> {
        let view = meta.view();
        let restoring = dir.join(RESTORING_DIR);
        remove_dir(&restoring).map_err(interrupted)?;
        // If the local log was once allowed to override the remote one, the two can hold different
        // data at the same log sequence numbers.
        let may_differ = danube_tier::is_given_up(&self.location, dir, self.end.last_start)
            .await
            .map_err(interrupted)?;
        let rebuilt = self.rebuild(&view, dir, replacement).await;
        let rebuilt = rebuilt.inspect_err(|_| drop(remove_dir(&restoring)))?;
        record_lost(meta, &rebuilt.lost).await?;
        // Carry over the record of how far uploads were confirmed. Without it, writes that a later
        // failover loses would not be recognised as acknowledged.
        let confirmed_end =
            danube_tier::read_confirmed_end(dir).map_err(interrupted)?.min(rebuilt.end);
        danube_tier::write_confirmed_end(&restoring, confirmed_end).map_err(interrupted)?;
        let mut replaced = swap::run(dir).map_err(interrupted)?;
        let incarnation = rebuilt.last_start.max(view.log_opened_by(meta.node()));
        if replacement.accepts_loss {
            StartMarker { incarnation, accepted: true }.write(&OsDisk, dir).map_err(interrupted)?;
        }
        // If an operator has accepted data loss, the old local files may still be needed. They have
        // the only copy of a topic that moved back to this broker after the remote log ends.
        let is_complete = rebuilt.is_complete && !may_differ && !replacement.accepts_loss;
        let outcome = if is_complete || !holds_messages(&view, meta.node()) {
            let outdated = dir.join(OUTDATED_DIR);
            remove_dir(&outdated)
                .and_then(|()| fs::rename(&replaced, &outdated))
                .map_err(interrupted)?;
            replaced = outdated;
            "the replaced files can be deleted"
        } else {
            "the replaced files may have messages that it lacks, and were set aside"
        };
        tracing::warn!(
            location = %self.location,
            replaced = %replaced.display(),
            "the local log was damaged or older than its remote copy and has been replaced by it; \
             {outcome}"
        );
        Ok(incarnation)
    }

    /// Builds the startup error for a failure to replace the local log in `dir` with the remote
    /// one.
    pub(crate) fn not_replaced(&self, dir: &Path, error: &ReplaceError) -> StartError {
        let (why, remedy) = match error {
            ReplaceError::Unusable(why) => (
                why,
                format!(
                    "To continue with the local log, and without what only the other one has, run \
                     `danube doctor --accept-lost-log {}`",
                    dir.display()
                ),
            ),
            ReplaceError::Interrupted(why) => (why, "Fix that, and start again".to_owned()),
        };
        StartError::Options(format!(
            "the log in {} is damaged or older than the one at {} and cannot be brought up to \
             date: {why}. {remedy}",
            dir.display(),
            self.location
        ))
    }

    async fn rebuild(
        &self,
        view: &Catalog,
        dir: &Path,
        replacement: Replacement,
    ) -> Result<Rebuilt, ReplaceError> {
        let unusable = |why: &str| Err(ReplaceError::Unusable(why.to_owned()));
        let restoring = dir.join(RESTORING_DIR);
        let buffer = |_: &[u8]| view.write_buffer().map(storage::buffer);
        let mode = RestoreMode::ForceTakeOver;
        let restored =
            danube_tier::restore(&self.store, &self.location, &restoring, mode, buffer, |_| {})
                .await?;
        let mut rebuilt = self.append_local_suffix(dir, &restored).await?;
        if rebuilt.end < replacement.min_end || rebuilt.last_start < replacement.min_last_start {
            return unusable("that one lacks acknowledged messages too");
        }
        if replacement.must_keep_all && !rebuilt.is_complete {
            return unusable("that one lacks the newest messages");
        }
        let stored = Catalog::decode_outline(&restored.catalog_snapshot);
        if stored.map_err(|fault| ReplaceError::Unusable(fault.message))?.is_ahead_of(view) {
            return unusable(
                "the catalog went back in time too, and lacks topics or subscriptions that the \
                 stored log has; restore into an empty data directory with --restore-from",
            );
        }
        if replacement.is_repaired {
            rebuilt.lost = danube_tier::salvage(&self.store, &restoring, mode).await?;
            rebuilt.is_complete &= rebuilt.lost.is_empty();
        } else if view.storage().is_some() {
            // The restore has not read these segments, and only replicas verify their own.
            rebuilt.is_complete &= restored.segments.is_empty();
        }
        Ok(rebuilt)
    }

    /// Extends the log restored from remote storage with the newer frames of the local journal.
    async fn append_local_suffix(
        &self,
        dir: &Path,
        restored: &RestoredLog,
    ) -> Result<Rebuilt, ReplaceError> {
        let mut rebuilt = Rebuilt {
            end: restored.end,
            last_start: restored.last_start,
            is_complete: false,
            lost: Vec::new(),
        };
        let suffix = match JournalSuffix::find(dir, restored.end) {
            Ok(suffix) => suffix,
            Err(error) => {
                tracing::warn!(%error, "cannot read the end of the local journal");
                return Ok(rebuilt);
            }
        };
        // If the local disk was rolled back and then written to, its frames differ from the remote
        // log's frames with the same sequence numbers.
        let diverged_at =
            danube_tier::uncompared_end(&self.location, dir).await.map_err(interrupted)?;
        let diverged_at = diverged_at.filter(|end| *end < restored.end);
        if diverged_at.is_none()
            && suffix.last_start >= restored.last_start
            && suffix.end > restored.end
        {
            rebuilt.end = suffix.append_to(&dir.join(RESTORING_DIR)).map_err(interrupted)?;
            rebuilt.last_start = suffix.last_start;
        }
        rebuilt.is_complete = suffix.end <= diverged_at.unwrap_or(rebuilt.end);
        Ok(rebuilt)
    }
}
