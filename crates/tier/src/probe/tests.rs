//! Tests of the probe against correct and faulty object stores.

use super::*;
use async_trait::async_trait;
use futures::StreamExt;
use futures::stream::BoxStream;
use object_store::memory::InMemory;
use object_store::{
    CopyOptions, GetOptions, GetResult, ListResult, MultipartUpload, ObjectMeta, ObjectStore,
    PutMultipartOptions, PutOptions, PutPayload, PutResult, Result as StoreResult,
};
use std::sync::Arc;
use std::time::SystemTime;

/// A defect that the faulty test object store simulates.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum StoreDefect {
    /// Ignores the condition of a create-if-absent.
    Overwrites,
    /// Checks for existence and then writes, not atomically.
    ChecksThenWrites,
    /// Omits an object from listings.
    ListsLate,
    /// Fails every write with a connection error.
    Unreachable,
    /// Refuses a write to an object that was written within the last second.
    Throttles,
    /// Both throttles and ignores the condition.
    ThrottlesAndOverwrites,
    /// Reports an error after each successful create.
    LosesResponses,
    /// Reports "already exists" after each successful create, as after the client's own retry.
    RetriesCreates,
}

#[derive(Debug)]
struct FaultyStore(InMemory, StoreDefect);

impl std::fmt::Display for FaultyStore {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{:?}", self.1)
    }
}

#[async_trait]
impl ObjectStore for FaultyStore {
    async fn put_opts(
        &self,
        at: &Path,
        content: PutPayload,
        options: PutOptions,
    ) -> StoreResult<PutResult> {
        match self.1 {
            StoreDefect::Unreachable => {
                return Err(Error::Generic { store: "liar", source: "connection refused".into() });
            }
            StoreDefect::ChecksThenWrites if self.0.head(at).await.is_err() => {
                tokio::task::yield_now().await
            }
            StoreDefect::Throttles | StoreDefect::ThrottlesAndOverwrites
                if self.0.head(at).await.is_ok_and(|object| {
                    SystemTime::from(object.last_modified) + Duration::from_secs(1)
                        > SystemTime::now()
                }) =>
            {
                return Err(Error::Generic { store: "s", source: "429 Too Many Requests".into() });
            }
            StoreDefect::LosesResponses => {
                self.0.put_opts(at, content, options).await?;
                return Err(Error::Generic { store: "s", source: "500 Internal Error".into() });
            }
            StoreDefect::RetriesCreates => {
                self.0.put_opts(at, content.clone(), options.clone()).await?;
                return self.0.put_opts(at, content, options).await;
            }
            StoreDefect::Overwrites | StoreDefect::ThrottlesAndOverwrites => {}
            _ => return self.0.put_opts(at, content, options).await,
        }
        self.0.put_opts(at, content, PutMode::Overwrite.into()).await
    }

    async fn put_multipart_opts(
        &self,
        at: &Path,
        options: PutMultipartOptions,
    ) -> StoreResult<Box<dyn MultipartUpload>> {
        self.0.put_multipart_opts(at, options).await
    }

    async fn get_opts(&self, at: &Path, options: GetOptions) -> StoreResult<GetResult> {
        self.0.get_opts(at, options).await
    }

    fn delete_stream(
        &self,
        objects: BoxStream<'static, StoreResult<Path>>,
    ) -> BoxStream<'static, StoreResult<Path>> {
        self.0.delete_stream(objects)
    }

    fn list(&self, prefix: Option<&Path>) -> BoxStream<'static, StoreResult<ObjectMeta>> {
        match self.1 {
            StoreDefect::ListsLate => self.0.list(prefix).skip(1).boxed(),
            _ => self.0.list(prefix),
        }
    }

    async fn list_with_delimiter(&self, prefix: Option<&Path>) -> StoreResult<ListResult> {
        self.0.list_with_delimiter(prefix).await
    }

    async fn copy_opts(&self, from: &Path, to: &Path, options: CopyOptions) -> StoreResult<()> {
        self.0.copy_opts(from, to, options).await
    }
}

async fn faults(store: &RemoteStore) -> Vec<&'static str> {
    let ProbeReport(findings) = probe(store).await;
    let wrong = findings.into_iter().filter(|finding| finding.fault.is_some());
    wrong.map(|finding| finding.check.as_str()).collect()
}

#[tokio::test]
async fn correct_store_passes_and_is_left_empty() {
    let dir = tempfile::tempdir().expect("a temporary directory can be made");
    let url = format!("file://{}", dir.path().display());
    let location = crate::StorageLocation::parse(&url, std::collections::BTreeMap::new())
        .expect("a valid URL");
    for store in
        [Arc::new(InMemory::new()) as RemoteStore, location.open().expect("the directory exists")]
    {
        let report = probe(&store).await;
        assert_eq!((report.0.len(), report.fault()), (CHECKS.len(), None));
        assert_eq!(store.list(None).count().await, 0, "{store}");
    }
}

#[tokio::test]
async fn faulty_store_fails_the_matching_checks() {
    for (defect, found) in [
        (StoreDefect::Overwrites, &["create", "race", "read", "range"][..]),
        (StoreDefect::ChecksThenWrites, &["race"]),
        (StoreDefect::ListsLate, &["list"]),
        (StoreDefect::Unreachable, &["create"]),
    ] {
        let store = Arc::new(FaultyStore(InMemory::new(), defect)) as RemoteStore;
        assert_eq!(faults(&store).await, found, "{defect:?}");
    }
}

#[tokio::test]
async fn unclear_responses_do_not_fail_a_correct_store_or_hide_a_faulty_one() {
    let store = |defect| Arc::new(FaultyStore(InMemory::new(), defect)) as RemoteStore;
    for defect in [StoreDefect::Throttles, StoreDefect::LosesResponses, StoreDefect::RetriesCreates]
    {
        assert_eq!(probe(&store(defect)).await.fault(), None, "{defect:?}");
    }
    let fault = probe(&store(StoreDefect::ThrottlesAndOverwrites)).await.fault().unwrap();
    assert!(fault.starts_with("create: the object store overwrote"), "{fault}");
}

#[tokio::test(start_paused = true)]
async fn a_check_that_times_out_among_retries_reports_the_last_error() {
    let store: RemoteStore = Arc::new(FaultyStore(InMemory::new(), StoreDefect::Unreachable));
    let fault = run_checks(&store, false, RETRY_DELAY / 2).await.fault().unwrap();
    assert!(fault.starts_with("create: timed out") && fault.contains("refused"), "{fault}");
}
