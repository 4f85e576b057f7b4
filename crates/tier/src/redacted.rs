//! An object store wrapper that removes credentials from errors. S3, for example, echoes a session
//! token that it rejects.

use crate::causes::with_causes;
use crate::remote_store::RemoteStore;
use async_trait::async_trait;
use futures::stream::BoxStream;
use futures::{StreamExt, TryFutureExt, TryStreamExt};
use object_store::path::Path;
use object_store::{
    CopyOptions, Error, GetOptions, GetResult, ListResult, MultipartUpload, ObjectMeta,
    ObjectStore, PutMultipartOptions, PutOptions, PutPayload, PutResult, Result, UploadPart,
};
use std::fmt;
use std::sync::Arc;

type Redact = Arc<dyn Fn(&str) -> String + Send + Sync>;

#[derive(Clone)]
pub(crate) struct RedactingStore {
    store: RemoteStore,
    redact: Redact,
}

impl RedactingStore {
    pub(crate) fn new(
        store: RemoteStore,
        redact: impl Fn(&str) -> String + Send + Sync + 'static,
    ) -> RedactingStore {
        RedactingStore { store, redact: Arc::new(redact) }
    }

    /// Returns the function that redacts an error and keeps its kind.
    fn cleaner(&self) -> impl Fn(Error) -> Error + Send + use<> {
        let redact = Arc::clone(&self.redact);
        move |mut error| {
            if let Error::Generic { source, .. }
            | Error::PermissionDenied { source, .. }
            | Error::Unauthenticated { source, .. } = &mut error
            {
                let text = with_causes(&**source);
                let redacted = redact(&text);
                if redacted != text {
                    *source = redacted.into();
                }
            }
            error
        }
    }
}

impl fmt::Debug for RedactingStore {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(&self.store, f)
    }
}

impl fmt::Display for RedactingStore {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(&self.store, f)
    }
}

#[async_trait]
impl ObjectStore for RedactingStore {
    async fn put_opts(
        &self,
        at: &Path,
        bytes: PutPayload,
        options: PutOptions,
    ) -> Result<PutResult> {
        self.store.put_opts(at, bytes, options).await.map_err(self.cleaner())
    }

    async fn put_multipart_opts(
        &self,
        at: &Path,
        options: PutMultipartOptions,
    ) -> Result<Box<dyn MultipartUpload>> {
        let upload = self.store.put_multipart_opts(at, options).await.map_err(self.cleaner())?;
        Ok(Box::new(RedactingUpload { upload, store: self.clone() }))
    }

    async fn get_opts(&self, at: &Path, options: GetOptions) -> Result<GetResult> {
        self.store.get_opts(at, options).await.map_err(self.cleaner())
    }

    fn delete_stream(
        &self,
        objects: BoxStream<'static, Result<Path>>,
    ) -> BoxStream<'static, Result<Path>> {
        self.store.delete_stream(objects).map_err(self.cleaner()).boxed()
    }

    fn list(&self, prefix: Option<&Path>) -> BoxStream<'static, Result<ObjectMeta>> {
        self.store.list(prefix).map_err(self.cleaner()).boxed()
    }

    fn list_with_offset(
        &self,
        prefix: Option<&Path>,
        offset: &Path,
    ) -> BoxStream<'static, Result<ObjectMeta>> {
        self.store.list_with_offset(prefix, offset).map_err(self.cleaner()).boxed()
    }

    async fn list_with_delimiter(&self, prefix: Option<&Path>) -> Result<ListResult> {
        self.store.list_with_delimiter(prefix).await.map_err(self.cleaner())
    }

    async fn copy_opts(&self, from: &Path, to: &Path, options: CopyOptions) -> Result<()> {
        self.store.copy_opts(from, to, options).await.map_err(self.cleaner())
    }
}

#[derive(Debug)]
struct RedactingUpload {
    upload: Box<dyn MultipartUpload>,
    store: RedactingStore,
}

#[async_trait]
impl MultipartUpload for RedactingUpload {
    fn put_part(&mut self, part: PutPayload) -> UploadPart {
        Box::pin(self.upload.put_part(part).map_err(self.store.cleaner()))
    }

    async fn complete(&mut self) -> Result<PutResult> {
        self.upload.complete().await.map_err(self.store.cleaner())
    }

    async fn abort(&mut self) -> Result<()> {
        self.upload.abort().await.map_err(self.store.cleaner())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use object_store::memory::InMemory;

    #[test]
    fn redaction_removes_the_secret_and_keeps_the_error_kind() {
        let store =
            RedactingStore::new(Arc::new(InMemory::new()), |text| text.replace("t0ken", "***"));
        let source = "<Token-0>t0ken</Token-0>".into();
        let error = store.cleaner()(Error::PermissionDenied { path: "log/1".into(), source });
        assert!(matches!(error, Error::PermissionDenied { .. }));
        assert!(with_causes(&error).ends_with("<Token-0>***</Token-0>"), "{error}");
        assert!(!format!("{error:?}").contains("t0ken"));
    }
}
