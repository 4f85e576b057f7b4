//! Iceberg's `Storage` on `object_store`, for S3 and local files.

mod object;
mod settings;
mod vended;

use crate::error::Error;
use async_trait::async_trait;
use bytes::Bytes;
use futures::stream::{BoxStream, StreamExt, TryStreamExt};
use iceberg::Result;
use iceberg::io::{
    FileMetadata, FileRead, FileWrite, InputFile, OutputFile, Storage, StorageConfig,
    StorageFactory,
};
use object::{Object, Upload, failed};
use object_store::aws::{AmazonS3Builder, AmazonS3ConfigKey as Key};
use object_store::local::LocalFileSystem;
use object_store::path::Path;
use object_store::{ObjectStore, ObjectStoreExt, RetryConfig};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use settings::Options;
pub use settings::{Identity, Settings};
use std::collections::VecDeque;
use std::fmt;
use std::sync::Arc;
use std::time::{Duration, SystemTime};
pub use vended::Vended;

/// Maximum number of S3 clients that a table keeps. Each path prefix for which the catalog issues
/// credentials can need its own.
const CLIENTS_MAX: usize = 8;

type Client = (Options, Arc<dyn ObjectStore>);

/// File storage for one Iceberg table, which also acts as its own `StorageFactory`. The `iceberg`
/// crate requires the serde traits but never uses them.
#[derive(Clone, Serialize, Deserialize)]
pub struct Store {
    #[serde(skip)]
    settings: Arc<Settings>,
    /// The storage properties, such as vended credentials, that the Iceberg catalog last sent with
    /// the table.
    #[serde(skip)]
    vended: Arc<Mutex<Vended>>,
    /// A cache of the latest S3 clients, so that their connections are reused after the table is
    /// reloaded.
    #[serde(skip)]
    clients: Arc<Mutex<VecDeque<Client>>>,
}

impl fmt::Debug for Store {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Store").finish_non_exhaustive()
    }
}

impl Store {
    pub fn new(settings: Settings) -> Store {
        Store { settings: Arc::new(settings), vended: Arc::default(), clients: Arc::default() }
    }

    /// Replaces the storage settings that the catalog has sent, also for the files that are already
    /// open.
    pub fn set_vended(&self, vended: Vended) {
        *self.vended.lock() = vended;
    }

    pub fn needs_new_keys(&self, now: SystemTime) -> bool {
        self.vended.lock().renew_at.is_some_and(|at| at <= now)
    }

    fn object(&self, location: &str) -> Result<Object> {
        let refused = |why: String| Error::Refused(format!("cannot use `{location}`: {why}"));
        let (store, path): (Arc<dyn ObjectStore>, _) = match location.split_once(':') {
            Some(("s3" | "s3a" | "s3n", rest)) => {
                let rest = rest.trim_start_matches('/');
                let (bucket, path) = rest.split_once('/').unwrap_or((rest, ""));
                (self.client(bucket, location).map_err(refused)?, path)
            }
            Some(("file", path)) => (Arc::new(LocalFileSystem::new().with_fsync(true)), path),
            _ => return Err(refused("only `s3://` and `file://` are supported".into()).into()),
        };
        let path = Path::parse(path.trim_start_matches('/'));
        Ok(Object { store, path: path.map_err(|error| refused(error.to_string()))? })
    }

    fn client(
        &self,
        bucket: &str,
        location: &str,
    ) -> std::result::Result<Arc<dyn ObjectStore>, String> {
        let vended = self.vended.lock().properties(location);
        let mut options = self.settings.resolve(&settings::environment(), &vended)?;
        options.insert(Key::Bucket, bucket.into());
        // Unlike Iceberg, the client expects the bucket in a virtual-hosted endpoint.
        let host = format!("://{bucket}.");
        if settings::is_true(options.get(&Key::VirtualHostedStyleRequest))
            && let Some(endpoint) = options.get_mut(&Key::Endpoint).filter(|of| !of.contains(&host))
        {
            *endpoint = endpoint.replacen("://", &host, 1);
            url::Url::parse(endpoint).map_err(|_| "set `s3.path-style-access: true`")?;
        }
        let mut clients = self.clients.lock();
        if let Some((_, client)) = clients.iter().find(|(known, _)| *known == options) {
            return Ok(Arc::clone(client));
        }
        // Longer outages are reported and retried by the export.
        let retry_timeout = Duration::from_secs(60);
        let retry = RetryConfig { max_retries: 4, retry_timeout, ..RetryConfig::default() };
        let builder = AmazonS3Builder::new().with_retry(retry);
        let builder = options.iter().fold(builder, |to, (key, value)| to.with_config(*key, value));
        let client: Arc<dyn ObjectStore> =
            Arc::new(builder.build().map_err(|error| error.to_string())?);
        clients.push_front((options, Arc::clone(&client)));
        clients.truncate(CLIENTS_MAX);
        Ok(client)
    }
}

#[typetag::serde]
impl StorageFactory for Store {
    fn build(&self, _: &StorageConfig) -> Result<Arc<dyn Storage>> {
        Ok(Arc::new(self.clone()))
    }
}

#[async_trait]
#[typetag::serde]
impl Storage for Store {
    async fn exists(&self, path: &str) -> Result<bool> {
        let Object { store, path } = self.object(path)?;
        match store.head(&path).await {
            Err(object_store::Error::NotFound { .. }) => Ok(false),
            found => found.map(|_| true).map_err(failed),
        }
    }

    async fn metadata(&self, path: &str) -> Result<FileMetadata> {
        let Object { store, path } = self.object(path)?;
        Ok(FileMetadata { size: store.head(&path).await.map_err(failed)?.size })
    }

    async fn read(&self, path: &str) -> Result<Bytes> {
        let Object { store, path } = self.object(path)?;
        store.get(&path).await.map_err(failed)?.bytes().await.map_err(failed)
    }

    async fn reader(&self, path: &str) -> Result<Box<dyn FileRead>> {
        Ok(Box::new(self.object(path)?))
    }

    async fn write(&self, path: &str, bytes: Bytes) -> Result<()> {
        let mut upload = self.writer(path).await?;
        upload.write(bytes).await?;
        upload.close().await.map(drop)
    }

    async fn writer(&self, path: &str) -> Result<Box<dyn FileWrite>> {
        // Report bad settings now, and not only at the commit.
        self.object(path)?;
        let store = self.clone();
        let path = path.to_owned();
        Ok(Box::new(Upload::new(move || store.object(&path))))
    }

    async fn delete(&self, path: &str) -> Result<()> {
        let Object { store, path } = self.object(path)?;
        match store.delete(&path).await {
            Err(object_store::Error::NotFound { .. }) => Ok(()),
            deleted => deleted.map_err(failed),
        }
    }

    async fn delete_prefix(&self, path: &str) -> Result<()> {
        let Object { store, path } = self.object(path)?;
        let paths = store.list(Some(&path)).map_ok(|object| object.location).boxed();
        store.delete_stream(paths).map_ok(drop).try_collect().await.map_err(failed)
    }

    async fn delete_stream(&self, paths: BoxStream<'static, String>) -> Result<()> {
        let delete = |path: String| async move { self.delete(&path).await };
        paths.map(Ok).try_for_each_concurrent(8, delete).await
    }

    fn new_input(&self, path: &str) -> Result<InputFile> {
        Ok(InputFile::new(Arc::new(self.clone()), path.into()))
    }

    fn new_output(&self, path: &str) -> Result<OutputFile> {
        Ok(OutputFile::new(Arc::new(self.clone()), path.into()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn files_of_one_part_and_of_several_appear_when_closed() {
        let dir = tempfile::tempdir().unwrap();
        let store = Store::new(Settings::default());
        let folder = format!("file://{}/day=1", dir.path().display());
        for len in [5, 9 << 20] {
            let path = format!("{folder}/{len}");
            let chunks = [vec![1; len], vec![2; len]];
            let mut writer = store.writer(&path).await.unwrap();
            for chunk in chunks.clone() {
                writer.write(chunk.into()).await.unwrap();
            }
            assert!(!store.exists(&path).await.unwrap());
            assert_eq!(writer.close().await.unwrap().size, 2 * len as u64);
            assert!(store.read(&path).await.unwrap() == chunks.concat());
            store.delete_prefix(&folder).await.unwrap();
            assert!(!store.exists(&path).await.unwrap());
        }
    }
}
