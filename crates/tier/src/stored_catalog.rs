//! Reads the last catalog snapshot of a remote log, and records which cluster's snapshots these
//! are.

use crate::committed;
use crate::objects::{LogObject, decode_log_object, generation_prefix, log_object_path};
use crate::pack;
use crate::remote_checkpoint::newest_checkpoint;
use crate::remote_store::RemoteStore;
use crate::retire::is_retired;
use bytes::Bytes;
use futures::StreamExt;
use object_store::path::Path;
use object_store::{Error, ObjectStoreExt};
use std::time::SystemTime;

/// The last catalog snapshot that a log still has.
#[derive(Debug, Clone, Default)]
pub struct StoredCatalog {
    /// The time of its upload, and the snapshot.
    pub snapshot: Option<(SystemTime, Bytes)>,
    /// Names a lost object that may have held a later snapshot.
    pub damage: Option<String>,
    /// What [`record_recoveries`] recorded for the snapshot's generation, or 0.
    /// `None` if the log never had a snapshot.
    pub recoveries: Option<usize>,
}

/// Records how many restores and forced recoveries have led to the cluster that writes
/// `generation`.
///
/// # Errors
/// Returns the object store's error, which is `NotFound` if `store` lacks that generation.
pub async fn record_recoveries(
    store: &RemoteStore,
    generation: u64,
    count: usize,
) -> Result<(), Error> {
    // Check that the log generation exists, so that the recovery count is not written to an empty
    // mount point and lost. A restore would then take this log's catalog for an earlier cluster's,
    // and ignore it.
    store.head(&log_object_path(generation, 0)).await?;
    store.put(&recoveries_path(generation), count.to_string().into()).await.map(drop)
}

fn recoveries_path(generation: u64) -> Path {
    generation_prefix(generation).join("recoveries")
}

async fn read_recoveries(store: &RemoteStore, generation: u64) -> Result<usize, Error> {
    match store.get(&recoveries_path(generation)).await {
        Ok(object) => Ok(serde_json::from_slice(&object.bytes().await?).unwrap_or(0)),
        Err(Error::NotFound { .. }) => Ok(0),
        Err(error) => Err(error),
    }
}

/// Returns the last catalog snapshot of the log in `store`. The log of a removed broker never
/// counts as damaged, because its objects are deleted on purpose.
///
/// # Errors
/// Returns the first object store error.
pub async fn newest_catalog_snapshot(store: &RemoteStore) -> Result<StoredCatalog, Error> {
    let mut stored = read_newest(store).await?;
    if stored.damage.is_some() && is_retired(store).await {
        stored.damage = None;
    }
    Ok(stored)
}

async fn read_newest(store: &RemoteStore) -> Result<StoredCatalog, Error> {
    let marked = committed::read_marker(store).await?.map(|marker| marker.generation);
    let newest = newest_checkpoint(store).await?;
    let recoveries = match marked.max(newest.as_ref().map(|(generation, ..)| *generation)) {
        Some(generation) => Some(read_recoveries(store, generation).await?),
        None => None,
    };
    let lost_checkpoint = marked
        .filter(|marked| newest.as_ref().is_none_or(|(found, ..)| found < marked))
        .map(|marked| format!("the checkpoint `state/{marked:010}-*` is missing or corrupt"));
    let Some((generation, mut stored, checkpoint)) = newest else {
        return Ok(StoredCatalog { snapshot: None, damage: lost_checkpoint, recoveries });
    };
    let end = committed::find_end(store, generation, checkpoint.from).await?;
    let mut snapshot = Vec::from(checkpoint.catalog_snapshot);
    let mut last = None;
    let mut lost = None;
    let mut entries = pack::objects(store, generation, checkpoint.from).await?;
    for number in checkpoint.from..end.next {
        let object = match entries.next().await {
            None | Some(Err(Error::NotFound { .. })) => None,
            Some(Err(error)) => return Err(error),
            Some(Ok((_, object))) => Some(decode_log_object(object)),
        };
        match object {
            Some(LogObject::Fence) if number > end.committed => break,
            None | Some(LogObject::Fence) => lost = Some(number),
            Some(LogObject::CatalogSnapshot(newer)) => {
                (snapshot, last, lost) = (newer.into(), Some(number), None)
            }
            // Each catalog delta also repeats the most recent earlier changes, so it may cover a
            // missing object. Any remaining gap is detected when the deltas are applied.
            Some(LogObject::CatalogDelta(delta)) => {
                snapshot.extend_from_slice(&delta);
                (last, lost) = (Some(number), None);
            }
            Some(LogObject::WalChunk(_)) => {}
        }
    }
    if let Some(number) = last
        && let Ok(object) = store.head(&log_object_path(generation, number)).await
    {
        stored = object.last_modified.into();
    }
    let lost =
        lost.map(|number| format!("object `{}` is missing", log_object_path(generation, number)));
    Ok(StoredCatalog {
        snapshot: Some((stored, snapshot.into())),
        damage: lost_checkpoint.or(lost),
        recoveries,
    })
}
