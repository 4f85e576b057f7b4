//! Reads and writes one object.

use crate::error::Error;
use async_trait::async_trait;
use bytes::Bytes;
use futures::stream::{FuturesUnordered, TryStreamExt};
use iceberg::Result;
use iceberg::io::{FileMetadata, FileRead, FileWrite};
use object_store::path::Path;
use object_store::{MultipartUpload, ObjectStore, ObjectStoreExt, PutPayload};
use std::ops::Range;
use std::sync::Arc;

/// Size, in bytes, of each part of a multipart upload. Some object stores require that all parts
/// but the last have the same size.
const PART_LEN: usize = 8 << 20;
const PARTS_IN_FLIGHT_MAX: usize = 4;

pub struct Object {
    pub store: Arc<dyn ObjectStore>,
    pub path: Path,
}

#[async_trait]
impl FileRead for Object {
    async fn read(&self, range: Range<u64>) -> Result<Bytes> {
        self.store.get_range(&self.path, range).await.map_err(failed)
    }
}

/// Keeps a file in memory until it is closed, so that an abandoned one leaves nothing in the store.
pub struct Upload {
    /// Returns the store client and path to upload to. It is called only on close, because
    /// credentials vended by the catalog can expire while the file is open.
    object: Box<dyn Fn() -> Result<Object> + Send>,
    parts: Vec<Vec<Bytes>>,
    len: usize,
}

impl Upload {
    pub fn new(object: impl Fn() -> Result<Object> + Send + 'static) -> Upload {
        Upload { object: Box::new(object), parts: Vec::new(), len: 0 }
    }
}

#[async_trait]
impl FileWrite for Upload {
    async fn write(&mut self, mut bytes: Bytes) -> Result<()> {
        while !bytes.is_empty() {
            let index = self.len / PART_LEN;
            let room = PART_LEN - self.len % PART_LEN;
            let chunk = bytes.split_to(room.min(bytes.len()));
            self.len += chunk.len();
            self.parts.resize(index + 1, Vec::new());
            self.parts[index].push(chunk);
        }
        Ok(())
    }

    async fn close(&mut self) -> Result<FileMetadata> {
        let Object { store, path } = &(self.object)()?;
        let parts = std::mem::take(&mut self.parts);
        if parts.len() <= 1 {
            store.put(path, PutPayload::from_iter(parts.concat())).await.map_err(failed)?;
        } else {
            let mut upload = store.put_multipart(path).await.map_err(failed)?;
            if let Err(error) = send(&mut *upload, parts).await {
                // If the abort fails too, the uploaded parts are left to the bucket's lifecycle
                // rule.
                let _ = upload.abort().await;
                return Err(failed(error));
            }
        }
        Ok(FileMetadata { size: self.len as u64 })
    }
}

async fn send(
    upload: &mut dyn MultipartUpload,
    parts: Vec<Vec<Bytes>>,
) -> object_store::Result<()> {
    let mut in_flight = FuturesUnordered::new();
    for part in parts {
        if in_flight.len() == PARTS_IN_FLIGHT_MAX {
            in_flight.try_next().await?;
        }
        in_flight.push(upload.put_part(PutPayload::from_iter(part)));
    }
    while in_flight.try_next().await?.is_some() {}
    upload.complete().await.map(drop)
}

pub fn failed(error: object_store::Error) -> iceberg::Error {
    use object_store::Error::{PermissionDenied, Unauthenticated};
    let mut why = format!("object store: {error}");
    // After its message, an S3 error can repeat the request with its session token.
    why.truncate(why.find("</Message>").unwrap_or(why.len()));
    match error {
        PermissionDenied { .. } | Unauthenticated { .. } => Error::Refused(why).into(),
        _ => Error::Unavailable(why).into(),
    }
}
