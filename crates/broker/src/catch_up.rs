//! Compares a starting broker's disk with its log in remote storage, and replaces a disk that went
//! back in time, or is damaged, with that log.
//!
//! If remote storage cannot be read now, the broker starts, and the uploader repeats the comparison
//! before any write that depends on remote storage is acknowledged. After a power loss, a broker
//! with replicas waits for them instead.

mod leftovers;
mod replace;
mod swap;
mod tail;

pub(crate) use leftovers::erase_leftovers;
pub(crate) use replace::{ReplaceError, Replacement};
pub(crate) use swap::finish_interrupted_swap;
pub(crate) use tail::wait_for_replicas;

use crate::error::StartError;
use danube_broker_node::storage::{self, Destination, StorageRoot};
use danube_meta::Meta;
use danube_protocol::startup::RemoteEnd;
use danube_replica::Replicas;
use danube_tier::{LogOwner, RemoteLogEnd, RemoteStore};
use std::path::Path;
use std::time::Duration;

/// How long a start waits for remote storage before it continues without the comparison.
const SURVEY_TIMEOUT: Duration = Duration::from_secs(10);
/// How long the comparison waits for the write buffer.
const BUFFER_TIMEOUT: Duration = Duration::from_secs(3);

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
        let view = meta.view();
        let cluster = meta.cluster_name();
        let has_started = view.log_opened_by(meta.node()).0 > 0;
        let Some(destination) = Destination::of(&view, meta.node()).filter(|_| has_started) else {
            return Ok(None);
        };
        if let Destination::Storage(storage) = &destination {
            StorageRoot::open(storage)?.admit(cluster.as_deref(), false, &view).await?;
        }
        let store = destination.open(meta.node(), replicas)?;
        let location = destination.url(meta.node())?;
        // Empty remote storage may be an unmounted volume, so fail if this broker has uploaded a
        // log there before.
        if matches!(destination, Destination::Storage(_))
            && danube_tier::prefixes(&store).await?.is_empty()
        {
            danube_tier::check_never_begun(&location, dir)?;
        }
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
        // Ignore the remote log if the local log has been accepted as its replacement, except after
        // a repair of the local log. Until the next upload, the remote log may have the only copy
        // of what the repair removed.
        if danube_tier::is_given_up(&location, dir, end.last_start).await?
            && !danube_tier::is_marked_repaired(dir)?
        {
            return Ok(None);
        }
        if let Some(buffer) = view.write_buffer().map(storage::buffer) {
            let buffered = buffer.buffered_end(&location, end.generation);
            match tokio::time::timeout(BUFFER_TIMEOUT, buffered).await {
                Ok(Ok(buffered)) => end.end = end.end.max(buffered.unwrap_or(0)),
                Ok(Err(error)) => {
                    tracing::warn!(%error, "cannot compare the local log with the write buffer");
                }
                Err(_) => {
                    tracing::warn!(
                        error = "the write buffer did not respond in time",
                        timeout = ?BUFFER_TIMEOUT,
                        "cannot compare the local log with the write buffer"
                    );
                }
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
             each have messages that the other lacks. To keep the latter, move the data directory \
             aside and start with an empty one: a cluster fails this broker's topics over, and a \
             standalone broker needs --restore-from. To keep the former and give up the latter, \
             run `danube doctor --accept-lost-log {dir}`",
            self.location,
            dir = dir.display()
        ))
    }
}
