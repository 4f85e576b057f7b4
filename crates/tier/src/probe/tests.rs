//! Tests of the probe against correct and faulty object stores.

use super::*;
use async_trait::async_trait;
use futures::StreamExt;
use futures::stream::BoxStream;
use object_store::memory::InMemory;
use object_store::{
    CopyOptions, GetOptions, GetResult, ListResult, MultipartUpload, ObjectMeta, ObjectStore,
    PutMultipartOptions, PutOptions, PutPayload, PutResult, Result as Answer,
};
use std::sync::Arc;

/// A defect that the faulty test object store simulates.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Lie {
    /// Ignores the condition of a create-if-absent.
    Overwrites,
    /// Checks for existence and then writes, not atomically.
    LooksFirst,
    /// Omits an object from listings.
    ListsLate,
    /// Fails every write with a connection error.
    IsAway,
}

#[derive(Debug)]
struct Liar(InMemory, Lie);

impl std::fmt::Display for Liar {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{:?}", self.1)
    }
}

#[async_trait]
impl ObjectStore for Liar {
    async fn put_opts(&self, at: &Path, content: PutPayload, how: PutOptions) -> Answer<PutResult> {
        match self.1 {
            Lie::IsAway => {
                return Err(Error::Generic { store: "liar", source: "connection refused".into() });
            }
            Lie::LooksFirst if self.0.head(at).await.is_err() => tokio::task::yield_now().await,
            Lie::Overwrites => {}
            _ => return self.0.put_opts(at, content, how).await,
        }
        self.0.put_opts(at, content, PutMode::Overwrite.into()).await
    }

    async fn put_multipart_opts(
        &self,
        at: &Path,
        how: PutMultipartOptions,
    ) -> Answer<Box<dyn MultipartUpload>> {
        self.0.put_multipart_opts(at, how).await
    }

    async fn get_opts(&self, at: &Path, how: GetOptions) -> Answer<GetResult> {
        self.0.get_opts(at, how).await
    }

    fn delete_stream(
        &self,
        objects: BoxStream<'static, Answer<Path>>,
    ) -> BoxStream<'static, Answer<Path>> {
        self.0.delete_stream(objects)
    }

    fn list(&self, prefix: Option<&Path>) -> BoxStream<'static, Answer<ObjectMeta>> {
        match self.1 {
            Lie::ListsLate => self.0.list(prefix).skip(1).boxed(),
            _ => self.0.list(prefix),
        }
    }

    async fn list_with_delimiter(&self, prefix: Option<&Path>) -> Answer<ListResult> {
        self.0.list_with_delimiter(prefix).await
    }

    async fn copy_opts(&self, from: &Path, to: &Path, how: CopyOptions) -> Answer<()> {
        self.0.copy_opts(from, to, how).await
    }
}

async fn faults(store: &Store) -> Vec<&'static str> {
    let Report(findings) = probe(store).await;
    let wrong = findings.into_iter().filter(|finding| finding.fault.is_some());
    wrong.map(|finding| finding.check.as_str()).collect()
}

#[tokio::test]
async fn a_store_that_keeps_its_word_is_trusted_and_left_as_it_was() {
    let home = tempfile::tempdir().expect("a temporary directory can be made");
    let place = format!("file://{}", home.path().display());
    let place = crate::Place::parse(&place, std::collections::BTreeMap::new()).expect("a place");
    for store in [Arc::new(InMemory::new()) as Store, place.open().expect("it is there")] {
        let report = probe(&store).await;
        assert_eq!((report.0.len(), report.fault()), (CHECKS.len(), None));
        assert_eq!(store.list(None).count().await, 0, "{store}");
    }
}

#[tokio::test]
async fn a_store_that_lies_is_found_out() {
    for (lie, found) in [
        (Lie::Overwrites, &["create", "race", "read", "range"][..]),
        (Lie::LooksFirst, &["race"]),
        (Lie::ListsLate, &["list"]),
        (Lie::IsAway, &["create"]),
    ] {
        let store = Arc::new(Liar(InMemory::new(), lie)) as Store;
        assert_eq!(faults(&store).await, found, "{lie:?}");
    }
}
