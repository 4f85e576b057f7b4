//! Uploads one sealed segment of the log, in parts.

use crate::objects::{AbortOnDrop, segment_path};
use crate::remote_store::RemoteStore;
use danube_store::SnapshotSegment;
use object_store::{Error, MultipartUpload};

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
            let read = read.map_err(std::io::Error::other).and_then(|read| read);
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
