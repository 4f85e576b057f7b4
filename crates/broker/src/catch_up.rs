//! Compares a starting broker's disk with its log in remote storage, and replaces a disk that went
//! back in time with that log.
//!
//! If remote storage cannot be read now, the broker starts, and the uploader repeats the comparison
//! before any write that depends on remote storage is acknowledged.
//!
//! Invariant: the replaced files are kept, and an interrupted replacement is repeated at the next
//! start.

use crate::error::StartError;
use danube_broker_node::storage::{self, Destination, StorageRoot};
use danube_catalog::Catalog;
use danube_core::Incarnation;
use danube_meta::Meta;
use danube_protocol::startup::RemoteEnd;
use danube_replica::Replicas;
use danube_store::disk::OsDisk;
use danube_store::started::StartMarker;
use danube_tier::{LogOwner, RemoteLogEnd, RemoteStore, RestoreError, RestoreMode};
use std::path::Path;
use std::time::Duration;
use std::{fs, io};

/// How long a start waits for remote storage before it continues without the comparison.
const SURVEY_TIMEOUT: Duration = Duration::from_secs(10);
/// How long the comparison waits for the write buffer.
const BUFFER_TIMEOUT: Duration = Duration::from_secs(3);
/// The subdirectory of the log into which the remote log is restored.
const RESTORING_DIR: &str = "restoring";
/// The subdirectory of the log that receives the replaced files.
const OUTDATED_DIR: &str = "outdated";

type BoxError = Box<dyn std::error::Error + Send + Sync>;

/// A broker's own log in remote storage.
pub(crate) struct RemoteLog {
    store: RemoteStore,
    location: String,
    end: RemoteLogEnd,
    /// Whether a later start of this standalone broker wrote the log.
    pub(crate) is_of_later_start: bool,
}

impl RemoteLog {
    /// Finds this broker's log in remote storage. Returns `None` if there is none or it belongs to
    /// another broker or cluster, and the reason if it cannot be read now.
    pub(crate) async fn find(
        meta: &Meta,
        replicas: Option<&Replicas>,
        dir: &Path,
    ) -> Result<Option<RemoteLog>, String> {
        let found =
            tokio::time::timeout(SURVEY_TIMEOUT, RemoteLog::survey(meta, replicas, dir)).await;
        found.unwrap_or_else(|elapsed| Err(elapsed.into())).map_err(|error| {
            let why =
                Destination::of(&meta.view(), meta.node()).map(|at| at.redact(&error.to_string()));
            tracing::warn!(why, "cannot compare the local log with remote storage yet");
            why.unwrap_or_default()
        })
    }

    async fn survey(
        meta: &Meta,
        replicas: Option<&Replicas>,
        dir: &Path,
    ) -> Result<Option<RemoteLog>, BoxError> {
        let (view, cluster) = (meta.view(), meta.cluster_name());
        let has_started = view.log_opened_by(meta.node()).0 > 0;
        let Some(destination) = Destination::of(&view, meta.node()).filter(|_| has_started) else {
            return Ok(None);
        };
        if let Destination::Storage(storage) = &destination {
            StorageRoot::open(storage)?.admit(cluster.as_deref(), false, &view).await?;
        }
        let (store, location) =
            (destination.open(meta.node(), replicas)?, destination.url(meta.node())?);
        // In a cluster, only this broker writes below its prefix. A standalone broker's log may
        // have been restored on another machine.
        let owner = match cluster {
            Some(_) => LogOwner::ThisDisk,
            None => danube_tier::log_owner(&store, &location, dir).await?,
        };
        if owner == LogOwner::Other {
            return Ok(None);
        }
        let Some(mut end) = danube_tier::remote_log_end(&store).await? else { return Ok(None) };
        if danube_tier::is_given_up(&location, dir, end.last_start) {
            return Ok(None);
        }
        if let Some(buffer) = view.write_buffer().map(storage::buffer) {
            let buffered = buffer.buffered_end(&location, end.generation);
            match tokio::time::timeout(BUFFER_TIMEOUT, buffered).await {
                Ok(Ok(buffered)) => end.end = end.end.max(buffered.unwrap_or(0)),
                _ => tracing::warn!("cannot compare the local log with the write buffer"),
            }
        }
        Ok(Some(RemoteLog {
            store,
            location,
            end,
            is_of_later_start: owner == LogOwner::LaterStart,
        }))
    }

    /// Describes damage in the local log that this one can repair.
    pub(crate) async fn find_local_damage(
        &self,
        meta: &Meta,
        log: &danube_store::Store,
        dir: &Path,
    ) -> Option<String> {
        danube_tier::find_local_damage(
            log,
            dir,
            &self.store,
            storage::protected_topics(meta.clone()),
        )
        .await
    }

    pub(crate) fn end(&self) -> RemoteEnd {
        RemoteEnd { end: self.end.end, last_start: self.end.last_start }
    }

    /// Returns the error for a standalone broker's disk from before the start that wrote this log.
    pub(crate) fn superseded(&self, dir: &Path) -> StartError {
        StartError::Options(format!(
            "the log in {dir} is an older copy: a later start of this broker has continued the log \
             at {at}. Start the broker on its newer disk, or restore into an empty data directory \
             with --restore-from {at}. To start this copy without the newer messages and without \
             uploads, run `danube doctor --accept-lost-log {dir}`",
            at = self.location,
            dir = dir.display()
        ))
    }

    /// Returns the error for a local log that was written to while it was behind this one.
    pub(crate) fn diverged(&self, dir: &Path) -> StartError {
        StartError::Options(format!(
            "the log in {dir} went back in time and was then written to, so it and the log at {} \
             each have messages that the other lacks. To keep the latter, start with an empty data \
             directory: a cluster fails this broker's topics over, and a standalone broker needs \
             --restore-from. To keep the former, run `danube doctor --accept-lost-log {dir}`",
            self.location,
            dir = dir.display()
        ))
    }

    /// Replaces the closed log in `dir` with this one, and returns the last start that it
    /// stands for. Unless the operator `accepts_loss`, the log looks outdated until the start is
    /// complete, so that a crash cannot pass for that consent.
    pub(crate) async fn replace_local(
        &self,
        meta: &Meta,
        dir: &Path,
        min_end: u64,
        accepts_loss: bool,
    ) -> Result<Incarnation, StartError> {
        let (view, location) = (meta.view(), &self.location);
        let refused = |why: String| {
            StartError::Options(format!(
                "the log in {dir} is damaged or older than the one at {location} and cannot be \
                 brought up to date: {why}. To continue without the newer messages, run `danube doctor \
                 --accept-lost-log {dir}`",
                dir = dir.display()
            ))
        };
        let restoring = dir.join(RESTORING_DIR);
        remove_dir(&restoring).map_err(|error| refused(error.to_string()))?;
        let buffer = |_: &[u8]| view.write_buffer().map(storage::buffer);
        let mode = RestoreMode::ForceTakeOver;
        let restored =
            danube_tier::restore(&self.store, location, &restoring, mode, buffer, |_| {});
        let restored = restored.await.map_err(|error| match error {
            // Their own texts advise flags of `--restore-from`.
            RestoreError::Damaged { damage, .. } => refused(damage),
            RestoreError::Buffer(error) => refused(error.to_string()),
            error => refused(error.to_string()),
        })?;
        if restored.end < min_end {
            let _ = remove_dir(&restoring);
            return Err(refused("that one lacks acknowledged messages too".to_owned()));
        }
        if Catalog::decode(&restored.catalog_snapshot)?.is_ahead_of(&view) {
            let _ = remove_dir(&restoring);
            return Err(refused(
                "the catalog went back in time too, and lacks topics or subscriptions that the \
                 stored log has; restore into an empty data directory with --restore-from"
                    .to_owned(),
            ));
        }
        StartMarker { incarnation: Incarnation(0), accepted: false }.write(&OsDisk, dir)?;
        swap_files(dir, &restoring).map_err(|error| refused(error.to_string()))?;
        let incarnation = restored.last_start.max(view.log_opened_by(meta.node()));
        if accepts_loss {
            StartMarker { incarnation, accepted: true }.write(&OsDisk, dir)?;
        }
        tracing::warn!(
            %location,
            replaced = %dir.join(OUTDATED_DIR).display(),
            "the local log was damaged or older than its remote copy and has been replaced by it; \
             messages that were never uploaded are lost, and the replaced files can be deleted"
        );
        Ok(incarnation)
    }
}

/// Moves the log files in `dir` to a subdirectory, and those in `restored` into their place.
fn swap_files(dir: &Path, restored: &Path) -> io::Result<()> {
    let outdated = dir.join(OUTDATED_DIR);
    remove_dir(&outdated)?;
    fs::create_dir(&outdated)?;
    for (from, to) in [(dir, &*outdated), (restored, dir)] {
        for entry in fs::read_dir(from)?.collect::<io::Result<Vec<_>>>()? {
            if entry.file_type()?.is_file() && entry.file_name() != "started" {
                fs::rename(entry.path(), to.join(entry.file_name()))?;
            }
        }
        fs::File::open(to)?.sync_all()?;
    }
    remove_dir(restored)
}

fn remove_dir(dir: &Path) -> io::Result<()> {
    match fs::remove_dir_all(dir) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        result => result,
    }
}
