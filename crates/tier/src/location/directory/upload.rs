//! A multipart upload to a shared directory.

use super::threads::{inline, spawn};
use super::{Root, directory_error};
use async_trait::async_trait;
use object_store::path::Path;
use object_store::{MultipartUpload, PutPayload, PutResult, Result, UploadPart};
use std::fmt;
use std::sync::Arc;

pub(super) struct DirectoryUpload {
    root: Arc<Root>,
    at: Path,
    file: StagedFile,
    /// Bytes that completing the upload has to sync.
    len: u64,
}

/// The temporary file of an upload, or `None` once the upload has ended.
#[derive(Default)]
struct StagedFile(Option<Box<dyn MultipartUpload>>);

impl StagedFile {
    fn open(&mut self) -> Result<&mut Box<dyn MultipartUpload>> {
        self.0.as_mut().ok_or_else(|| directory_error("the upload has already ended".to_owned()))
    }
}

/// Closes and removes the file outside the runtime, because both can block.
impl Drop for StagedFile {
    fn drop(&mut self) {
        if let Some(file) = self.0.take().filter(|_| tokio::runtime::Handle::try_current().is_ok())
        {
            let _ = spawn(move || drop(file));
        }
    }
}

impl DirectoryUpload {
    pub(super) fn new(root: Arc<Root>, at: Path, file: Box<dyn MultipartUpload>) -> Self {
        DirectoryUpload { root, at, file: StagedFile(Some(file)), len: 0 }
    }
}

#[async_trait]
impl MultipartUpload for DirectoryUpload {
    fn put_part(&mut self, part: PutPayload) -> UploadPart {
        let root = Arc::clone(&self.root);
        let len = part.content_length() as u64;
        self.len += len;
        // This only assigns the part's offset. The write happens when the future is polled.
        let write = self.file.open().map(|file| file.put_part(part));
        Box::pin(async move { root.run(len, move |_, _| inline(write?)).await })
    }

    async fn complete(&mut self) -> Result<PutResult> {
        let mut file = std::mem::take(&mut self.file);
        let at = self.at.clone();
        let complete = move || inline(file.open()?.complete());
        self.root.run(self.len, move |root, _| root.write(&at, complete)).await
    }

    async fn abort(&mut self) -> Result<()> {
        let mut file = std::mem::take(&mut self.file);
        file.open()?;
        self.root.run(0, move |_, _| inline(file.open()?.abort())).await
    }
}

impl fmt::Debug for DirectoryUpload {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("DirectoryUpload").field(&self.at).finish()
    }
}
