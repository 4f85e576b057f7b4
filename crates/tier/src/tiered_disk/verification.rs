//! Compares a segment with its object before it is offloaded, and uploads it again if they differ.

use super::TieredDisk;
use super::retention::UploadedSegment;
use crate::remote_store::RemoteStore;
use crate::segment_upload::upload_if_intact;
use danube_store::LogSnapshotter;
use futures::{StreamExt, TryStreamExt};
use object_store::ObjectStoreExt;
use object_store::path::Path;
use std::io::{self, ErrorKind};
use std::sync::{Arc, Weak};
use tokio::task::spawn_blocking;

/// Size of one ranged read of the comparison.
const PART_BYTES: usize = 4 << 20;
const CONCURRENT_READS: usize = 4;

impl TieredDisk {
    /// Returns whether `store` has the same bytes as the local segment, if necessary after another
    /// upload.
    pub(super) async fn verify_object(
        &self,
        store: &RemoteStore,
        segment: &UploadedSegment,
        snapshotter: &Weak<LogSnapshotter>,
    ) -> io::Result<bool> {
        match self.matches_object(store, segment).await {
            Ok(false) => {}
            // Compaction has deleted the segment.
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(false),
            outcome => return outcome,
        }
        Ok(upload_if_intact(store, &Path::from(&*segment.object), snapshotter).await?
            && self.matches_object(store, segment).await?)
    }

    async fn matches_object(
        &self,
        store: &RemoteStore,
        segment: &UploadedSegment,
    ) -> io::Result<bool> {
        let disk = Arc::clone(&self.disk);
        let path = segment.path.clone();
        let file = spawn_blocking(move || disk.open(&path)).await??;
        let len = segment.len;
        let parts = futures::stream::iter((0..len).step_by(PART_BYTES)).map(|begin| {
            let file = Arc::clone(&file);
            let store = Arc::clone(store);
            let object = Path::from(&*segment.object);
            async move {
                let end = len.min(begin + PART_BYTES as u64);
                let stored =
                    store.get_range(&object, begin..end).await.map_err(io::Error::other)?;
                let compare = move || -> io::Result<bool> {
                    Ok(file.read_new(begin, (end - begin) as usize)? == stored)
                };
                spawn_blocking(compare).await?
            }
        });
        parts.buffer_unordered(CONCURRENT_READS).try_all(std::future::ready).await
    }
}
