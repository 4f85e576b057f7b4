//! Uploads one sealed segment of the log, in parts.
//!
//! Invariant: a corrupt object is replaced only with a segment whose checksums were just verified.

use crate::objects::{AbortOnDrop, segment_path};
use crate::remote_store::RemoteStore;
use danube_store::{LogSnapshotter, SnapshotSegment};
use object_store::path::Path;
use object_store::{Error, MultipartUpload};
use std::io;
use std::sync::Weak;

/// The `store` of an [`Error::Generic`] that comes from reading a segment, not from uploading it.
pub(crate) const READ_ERROR: &str = "disk";
/// Part size of a multipart upload.
const PART_BYTES: usize = 8 << 20;

/// Uploads one segment. Idempotent, because the object name is derived from the file's number and
/// checksum.
pub(crate) async fn upload_segment(
    store: &RemoteStore,
    file: &SnapshotSegment,
) -> Result<(), Error> {
    let at = segment_path(file);
    let mut upload = AbortOnDrop::begin(store, &at).await?;
    let parts = upload.parts();
    let uploaded = async {
        for begin in (0..file.len).step_by(PART_BYTES) {
            let file = file.clone();
            let read = tokio::task::spawn_blocking(move || file.read(begin, PART_BYTES)).await;
            let read = read.map_err(io::Error::other).and_then(|read| read);
            let bytes =
                read.map_err(|error| Error::Generic { store: READ_ERROR, source: error.into() })?;
            parts.put_part(bytes.into()).await?;
        }
        parts.complete().await
    };
    let uploaded = uploaded.await;
    upload.end(uploaded.is_ok()).await;
    uploaded.map(drop)
}

/// Replaces a segment's `object`, unless the local file is damaged or gone. Returns whether it has.
pub(crate) async fn upload_if_intact(
    store: &RemoteStore,
    object: &Path,
    snapshotter: &Weak<LogSnapshotter>,
) -> io::Result<bool> {
    let Some(snapshotter) = snapshotter.upgrade() else { return Ok(false) };
    let at = object.clone();
    let examine = move || -> io::Result<_> {
        let snapshot = snapshotter.take().map_err(io::Error::other)?;
        let file = snapshot.files.iter().find(|file| segment_path(file) == at).cloned();
        let damage = snapshot.find_damage(file.iter(), |_| true)?;
        Ok((snapshot, file, damage))
    };
    // The snapshot keeps the file from being reused during the upload.
    let (_snapshot, file, damage) = tokio::task::spawn_blocking(examine).await??;
    let Some(file) = file else { return Ok(false) };
    if let Some(damage) = damage {
        tracing::error!(
            %object,
            damage,
            "a segment's object may be corrupt, and the local log is damaged; keeping both"
        );
        return Ok(false);
    }
    upload_segment(store, &file).await.map_err(io::Error::other)?;
    tracing::warn!(%object, "a segment was corrupt in remote storage, and was uploaded again");
    Ok(true)
}
