//! Finds out how far a remote log reaches, without changing it or reading all of it.

use crate::committed::{find_end, read_marker};
use crate::objects::{HEADER_BYTES, is_empty, log_object_path};
use crate::remote_checkpoint::newest_checkpoint;
use crate::remote_store::RemoteStore;
use bytes::Bytes;
use danube_core::Incarnation;
use danube_store::{UploadedTip, WalChunk};
use futures::StreamExt;
use object_store::{Error, ObjectStoreExt};

/// Concurrent requests while searching for the last WAL chunk.
const CONCURRENT_READS: usize = 16;

/// The end of a remote log. A restore reaches it unless objects are lost.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RemoteLogEnd {
    /// The generation that a restore would read.
    pub generation: u64,
    /// The log sequence number after the last frame.
    pub end: u64,
    /// The last broker start that wrote to the log.
    pub last_start: Incarnation,
}

/// Returns the end of the log in `store`, or `None` if it never had a checkpoint.
///
/// # Errors
/// Returns the first object store error.
pub async fn remote_log_end(store: &RemoteStore) -> Result<Option<RemoteLogEnd>, Error> {
    let marker = read_marker(store).await?;
    let newest = newest_checkpoint(store).await?;
    let mut tips = Vec::new();
    let mut generation = newest.as_ref().map(|(generation, ..)| *generation);
    if let Some((generation, _, checkpoint)) = &newest {
        tips.extend(UploadedTip::of_checkpoint(&checkpoint.checkpoint));
        tips.extend(last_tip(store, *generation, checkpoint.from).await?);
    }
    // The `committed` marker object shows how far the log reached even if its last objects are
    // lost, and reveals a generation whose checkpoint is lost.
    if let Some(marker) = marker.filter(|marker| Some(marker.generation) >= generation) {
        tips.push(UploadedTip { end: marker.end, last_start: Incarnation(0) });
        if Some(marker.generation) > generation {
            tips.extend(last_tip(store, marker.generation, marker.objects.max(1)).await?);
            generation.get_or_insert(marker.generation);
        }
    }
    let tip = tips.into_iter().reduce(|a, b| UploadedTip {
        end: a.end.max(b.end),
        last_start: a.last_start.max(b.last_start),
    });
    Ok(generation.zip(tip).map(|(generation, UploadedTip { end, last_start })| RemoteLogEnd {
        generation,
        end,
        last_start,
    }))
}

/// Returns the last WAL chunk of the fenced remote log in `store`, which its broker may have
/// uploaded but not fsynced. Returns `None` if the broker is known to have fsynced beyond
/// `local_end`.
pub(crate) async fn unsynced_chunk(
    store: &RemoteStore,
    local_end: u64,
) -> Result<Option<Bytes>, Error> {
    let Some((generation, _, checkpoint)) = newest_checkpoint(store).await? else {
        return Ok(None);
    };
    let marked_end = read_marker(store).await?.map(|marker| marker.end);
    let sealed_end = UploadedTip::of_checkpoint(&checkpoint.checkpoint).map(|tip| tip.end);
    if marked_end.max(sealed_end) > Some(local_end) {
        return Ok(None);
    }
    last_chunk(store, generation, checkpoint.from).await
}

async fn last_tip(
    store: &RemoteStore,
    generation: u64,
    from: u64,
) -> Result<Option<UploadedTip>, Error> {
    Ok(last_chunk(store, generation, from).await?.and_then(|chunk| UploadedTip::of_chunk(&chunk)))
}

async fn last_chunk(
    store: &RemoteStore,
    generation: u64,
    from: u64,
) -> Result<Option<Bytes>, Error> {
    let numbers = from..find_end(store, generation, from).await?.next;
    let chunks = futures::stream::iter(numbers.rev()).map(|number| async move {
        let at = log_object_path(generation, number);
        match store.get_range(&at, 0..HEADER_BYTES as u64).await {
            Ok(head) => Ok(WalChunk::id(&head).map(|_| at)),
            Err(Error::NotFound { .. }) => Ok(None),
            Err(_) if is_empty(store, &at).await => Ok(None),
            Err(error) => Err(error),
        }
    });
    let mut chunks = chunks.buffered(CONCURRENT_READS);
    while let Some(found) = chunks.next().await {
        if let Some(at) = found? {
            return Ok(Some(store.get(&at).await?.bytes().await?));
        }
    }
    Ok(None)
}
