//! Merges the logs of a running cluster into the log of one standalone broker.
//!
//! One log at a time is downloaded into a scratch directory, and its topics are imported as in a
//! move between brokers.
//!
//! Invariant: nothing is written to remote storage, and no broker or write buffer is contacted.

use super::copy_plan::{CopyPlan, CopyStep};
use super::{RestoreFailed, restore_failed, storage_at};
use crate::options::BrokerOptions;
use danube_broker_node::storage::log_location;
use danube_catalog::{Catalog, Topic};
use danube_core::{Incarnation, NodeId, TopicName, WalSyncMode};
use danube_store::{ExportedFrames, Store, StoreOptions, TopicLog};
use danube_tier::{RestoreError, RestoreMode, StorageLocation};
use futures::{StreamExt, TryStreamExt};
use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::sync::mpsc::sync_channel;

/// The broker start under which the merged log is written.
pub(super) const INCARNATION: Incarnation = Incarnation(1);
/// The subdirectory of the log that receives each download.
const SCRATCH_DIR: &str = "restoring";
/// Topics that are imported concurrently, so that they share fsyncs.
const CONCURRENT_IMPORTS: usize = 16;
/// Bytes that are read from one topic in a single step.
const PART_BYTES: usize = 4 << 20;

/// Copies the `logs` below `root` into the log directory of `options`. Returns the catalog of the
/// copy and the number of bytes downloaded.
pub(super) async fn copy(
    options: &BrokerOptions,
    root: &StorageLocation,
    logs: &[NodeId],
    mut progress: impl FnMut(u64),
) -> Result<(Catalog, u64), RestoreFailed> {
    let mut plan = CopyPlan::new(latest_catalog(root, logs).await?);
    let merged = MergedLog::create(options).await?;
    let mut bytes = 0;
    loop {
        let scratch = merged.empty_scratch_dir()?;
        let owner = match plan.next_step() {
            CopyStep::Download(owner) => owner,
            CopyStep::GiveUp => return Err(RestoreFailed::TopicsKeepMoving),
            CopyStep::Done => break,
        };
        let location = log_location(&storage_at(root), owner)?;
        let store = location.open_with_unlimited_retries()?;
        let location = location.to_string();
        let mode = RestoreMode::Copy;
        let report = |read| progress(bytes + read);
        let downloaded = if logs.contains(&owner) {
            danube_tier::restore(&store, &location, scratch, mode, |_| None, report).await
        } else {
            Err(RestoreError::NoLog(location.clone()))
        };
        let downloaded = match downloaded {
            Ok(downloaded) => downloaded,
            Err(RestoreError::NoLog(_)) => {
                if let Some(topic) = plan.on_absent(owner) {
                    let why = format!("there is no such log, and `{topic}` depends on it");
                    return Err(RestoreFailed::NotCopied { location, why });
                }
                tracing::warn!(
                    broker = %owner,
                    "a broker has uploaded no log; its topics are empty in the copy"
                );
                continue;
            }
            Err(error) => return Err(restore_failed(error, mode)),
        };
        bytes += downloaded.bytes;
        let topics = plan.on_downloaded(owner, Catalog::decode(&downloaded.catalog_snapshot)?);
        merged.import(downloaded.last_start, topics, &location).await?;
    }
    merged.close().await?;
    Ok((plan.into_catalog().into_standalone(), bytes))
}

/// The restored broker's new log, into which topics are imported from the downloaded logs.
pub(super) struct MergedLog {
    target: Store,
    scratch: PathBuf,
}

impl MergedLog {
    pub(super) async fn create(options: &BrokerOptions) -> Result<MergedLog, RestoreFailed> {
        let mut target = StoreOptions::new(options.log_dir(), INCARNATION);
        target.file_bytes_max = options.storage.journal_file_bytes;
        Ok(MergedLog { target: open(target).await?, scratch: options.log_dir().join(SCRATCH_DIR) })
    }

    /// Removes the previous download, and returns the directory for the next one.
    pub(super) fn empty_scratch_dir(&self) -> Result<&Path, RestoreFailed> {
        remove_dir(&self.scratch).map(|()| self.scratch.as_path())
    }

    /// Imports `topics` from the log in the scratch directory, which came from `location`.
    pub(super) async fn import(
        &self,
        last_start: Incarnation,
        topics: Vec<(TopicName, Topic)>,
        location: &str,
    ) -> Result<(), RestoreFailed> {
        let start = Incarnation(last_start.0.saturating_add(1));
        let source =
            open(StoreOptions { background: false, ..StoreOptions::new(&self.scratch, start) })
                .await?;
        import_all(&source, &self.target, topics, location).await?;
        blocking(move || drop(source)).await
    }

    pub(super) async fn close(self) -> Result<(), RestoreFailed> {
        remove_dir(&self.scratch)?;
        blocking(move || self.target.close()).await?.map_err(not_written)
    }
}

async fn latest_catalog(root: &StorageLocation, logs: &[NodeId]) -> Result<Catalog, RestoreFailed> {
    let mut stored = Vec::new();
    for node in logs {
        let location = log_location(&storage_at(root), *node)?;
        let store = location.open_with_unlimited_retries()?;
        let catalog = danube_tier::newest_catalog_snapshot(&store).await;
        stored.push((location.to_string(), catalog.map_err(RestoreError::from)?));
    }
    let (latest, damage) = danube_broker_node::storage::latest_catalog(stored)?;
    if let Some((location, why)) = damage {
        return Err(RestoreFailed::NotCopied { location, why });
    }
    Ok(latest.ok_or_else(|| RestoreError::NoLog(root.to_string()))?)
}

async fn import_all(
    source: &Store,
    target: &Store,
    topics: Vec<(TopicName, Topic)>,
    location: &str,
) -> Result<(), RestoreFailed> {
    source.register_topics(topics.iter().map(|(_, topic)| topic.id));
    let mut imports = Vec::new();
    for (name, topic) in topics {
        let sync = topic.wal_sync_mode();
        let Topic { id, epoch, branch_of, .. } = topic;
        // Skip a branched topic that is not in the downloaded log yet. It gets its source topic's
        // messages when it is first loaded.
        if branch_of.is_some() && !source.has_topic(id) {
            continue;
        }
        let from = source.topic(id, epoch);
        let to = target.topic(id, epoch);
        let location = location.to_owned();
        imports.push(
            async move { blocking(move || import(&name, &from, &to, sync, &location)).await? },
        );
    }
    futures::stream::iter(imports).buffer_unordered(CONCURRENT_IMPORTS).try_collect().await
}

/// Copies a topic's messages and subscription state. Blocks on disk I/O.
fn import(
    name: &TopicName,
    from: &TopicLog,
    to: &TopicLog,
    sync: WalSyncMode,
    location: &str,
) -> Result<(), RestoreFailed> {
    let unreadable = |cause: String| RestoreFailed::NotCopied {
        location: location.to_owned(),
        why: format!("topic `{name}` cannot be read ({cause})"),
    };
    if let Some(damage) = from.damage() {
        return Err(unreadable(damage.to_string()));
    }
    let mut at = from.bounds().start;
    let end = from.bounds().next;
    while at < end {
        let (tx, rx) = sync_channel(1);
        from.export_messages(at, PART_BYTES, move |exported| drop(tx.send(exported)));
        let exported = rx.recv().map_err(|error| unreadable(error.to_string()))?;
        let ExportedFrames { frames, next } =
            exported.map_err(|error| unreadable(error.to_string()))?;
        if !frames.is_empty() {
            to.import_frames(&frames.into()).map_err(not_written)?;
        }
        at = next;
    }
    to.import_frames(&from.export_state(sync).into()).map_err(not_written)
}

async fn open(options: StoreOptions) -> Result<Store, RestoreFailed> {
    Ok(blocking(move || Store::open(options, &mut |_| {})).await??)
}

pub(super) async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> T + Send + 'static,
) -> Result<T, RestoreFailed> {
    tokio::task::spawn_blocking(work).await.map_err(not_written)
}

fn not_written(error: impl std::fmt::Display) -> RestoreFailed {
    RestoreFailed::CopyNotWritten(error.to_string())
}

fn remove_dir(dir: &Path) -> Result<(), RestoreFailed> {
    match std::fs::remove_dir_all(dir) {
        Err(error) if error.kind() != ErrorKind::NotFound => {
            Err(RestoreFailed::Disk { path: dir.to_owned(), error })
        }
        _ => Ok(()),
    }
}
