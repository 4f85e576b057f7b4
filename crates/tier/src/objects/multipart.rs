//! A multipart upload that is aborted if its caller is cancelled. A bucket keeps and bills the
//! parts of an open upload, and no listing shows them.

use crate::remote_store::RemoteStore;
use object_store::path::Path;
use object_store::{Error, MultipartUpload, ObjectStoreExt};
use tokio::runtime::Handle;

/// Owns a multipart upload, and aborts it if dropped before the upload has ended.
pub(crate) struct AbortOnDrop(Option<Box<dyn MultipartUpload>>);

impl AbortOnDrop {
    pub(crate) async fn begin(store: &RemoteStore, at: &Path) -> Result<AbortOnDrop, Error> {
        let store = store.clone();
        let at = at.clone();
        // Start the upload in a task that outlives a cancelled caller: an abort needs the upload
        // id, which only the response has.
        tokio::spawn(async move { Ok(AbortOnDrop(Some(store.put_multipart(&at).await?))) }).await?
    }

    pub(crate) fn parts(&mut self) -> &mut Box<dyn MultipartUpload> {
        self.0.as_mut().expect("only `end` and `drop` take the upload")
    }

    /// Aborts the upload unless it is complete.
    pub(crate) async fn end(mut self, is_complete: bool) {
        if !is_complete {
            let _ = self.parts().abort().await;
        }
        self.0 = None;
    }
}

impl Drop for AbortOnDrop {
    fn drop(&mut self) {
        let Some(mut parts) = self.0.take() else { return };
        let Ok(runtime) = Handle::try_current() else { return };
        runtime.spawn(async move { parts.abort().await });
    }
}
