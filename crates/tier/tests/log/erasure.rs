//! What the log erases leaves its remote copy too.

use super::{TIMEOUT, dir, open, open_remote, publish, texts, wait_for_upload};
use danube_core::{Epoch, TopicId};
use danube_store::{Store, Tuning};
use danube_tier::{
    CatalogRequest, CatalogUpdate, LogUploader, RemoteStore, RestoreError, RestoreMode, UploadMode,
    UploadProgress, UploaderOptions, begin_generation, restore,
};
use parking_lot::Mutex;
use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use tempfile::TempDir;
use tokio::sync::{Notify, watch};
use tokio::task::block_in_place;
use tokio::time::{sleep, timeout};

/// The setting while a test writes. Frequent erasures would keep packs from filling.
const ERASE_AFTER_MS: Option<u64> = Some(3_600_000);
const SECRET: &str = "a text to erase";
const LIVE: &str = "a text to keep";

/// Returns the files below `dir` that contain `text`.
fn files_with(dir: &Path, text: &str) -> Vec<PathBuf> {
    let mut found = Vec::new();
    for path in fs::read_dir(dir).into_iter().flatten().flatten().map(|entry| entry.path()) {
        if path.is_dir() {
            found.extend(files_with(&path, text));
        } else if String::from_utf8_lossy(&fs::read(&path).unwrap_or_default()).contains(text) {
            found.push(path);
        }
    }
    found
}

/// A broker's log that erases, and is uploaded to a directory.
struct Owner {
    store: Store,
    shared: RemoteStore,
    catalog: Arc<Mutex<String>>,
    progress: watch::Receiver<UploadProgress>,
    flush: Arc<Notify>,
    remote: TempDir,
    _local: TempDir,
}

impl Owner {
    async fn start(mode: UploadMode, erase_after_ms: Option<u64>) -> Owner {
        let local = dir();
        let remote = dir();
        let (at, shared) = open_remote(remote.path());
        let store = open(local.path(), 1);
        store.tune(Tuning { erase_after_ms, ..Tuning::default() });
        let generation =
            begin_generation(&shared, &at, local.path(), 1).await.expect("the location is empty");
        let catalog: Arc<Mutex<String>> = Arc::default();
        let current = Arc::clone(&catalog);
        let sent = Mutex::new(String::new());
        let encode = move |request| {
            let current = current.lock().clone();
            let is_new = request != CatalogRequest::Snapshot
                && std::mem::replace(&mut *sent.lock(), current.clone()) != current;
            (is_new || request != CatalogRequest::UpdateIfNeeded)
                .then(|| CatalogUpdate::Snapshot(current.into_bytes()))
        };
        let (tx, progress) = watch::channel(UploadProgress::default());
        let options = UploaderOptions { mode, ..UploaderOptions::default() };
        let uploader = LogUploader::new(shared.clone(), generation, Arc::new(encode), tx, options);
        let flush = uploader.flush_notifier();
        tokio::spawn(uploader.run(store.wal_reader(), store.snapshotter()));
        Owner { store, shared, catalog, progress, flush, remote, _local: local }
    }

    /// Publishes `text` in a WAL chunk of its own.
    async fn upload(&mut self, topic: u32, text: &str) {
        publish(&self.store.topic(TopicId(topic), Epoch(1)), text.to_owned()).await;
        let end = block_in_place(|| self.store.sync()).expect("syncs");
        self.flush.notify_one();
        wait_for_upload(&mut self.progress, end).await;
    }

    async fn until_files_with(&self, text: &str, is_done: impl Fn(&[PathBuf]) -> bool) {
        let found = || files_with(self.remote.path(), text);
        let waited = timeout(TIMEOUT, async {
            while !is_done(&found()) {
                block_in_place(|| self.store.run_maintenance()).expect("runs maintenance");
                sleep(Duration::from_millis(200)).await;
            }
        });
        waited.await.unwrap_or_else(|_| panic!("`{text}` is in {:?}", found()));
    }

    async fn until_erased(&self) {
        self.erase_until(<[PathBuf]>::is_empty).await;
    }

    async fn erase_until(&self, is_done: impl Fn(&[PathBuf]) -> bool) {
        self.store.tune(Tuning { erase_after_ms: Some(10_000), ..Tuning::default() });
        block_in_place(|| self.store.erase_soon());
        self.until_files_with(SECRET, is_done).await;
        self.store.tune(Tuning { erase_after_ms: ERASE_AFTER_MS, ..Tuning::default() });
    }

    async fn copy(&self, mode: RestoreMode) -> Result<Vec<String>, RestoreError> {
        let to = dir();
        restore(&self.shared, "shared", to.path(), mode, |_| None, |_| {}).await?;
        let copy = block_in_place(|| super::open_restored(to.path(), 2, &self.shared));
        Ok(texts(&copy.topic(TopicId(1), Epoch(2))).await)
    }
}

async fn erase_a_deleted_topic(mode: UploadMode) {
    let mut owner = Owner::start(mode, ERASE_AFTER_MS).await;
    owner.upload(1, LIVE).await;
    // One pack is stored, and further objects wait for the next one.
    for _ in 0..70 {
        owner.upload(2, SECRET).await;
    }
    let is_pack = |path: &PathBuf| path.to_string_lossy().contains("/pack/");
    owner.until_files_with(SECRET, |files| files.iter().any(is_pack)).await;
    owner.store.delete_topic(TopicId(2));
    owner.until_erased().await;
    let alive = owner.copy(RestoreMode::TakeOverIfIdle).await;
    assert!(matches!(alive, Err(RestoreError::OwnerAlive { .. })), "{alive:?}");

    for _ in 0..70 {
        owner.upload(1, LIVE).await;
    }
    owner.until_files_with(LIVE, |files| files.iter().any(is_pack)).await;
    assert_eq!(files_with(owner.remote.path(), SECRET), Vec::<PathBuf>::new());
    assert_eq!(owner.copy(RestoreMode::ForceTakeOver).await.expect("restores"), [LIVE; 71]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_deleted_topic_leaves_shared_storage() {
    erase_a_deleted_topic(UploadMode::ObjectStore).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_deleted_topic_leaves_the_objects_of_replicas() {
    erase_a_deleted_topic(UploadMode::Replicas { protected: Arc::new(|_| true) }).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_earlier_catalog_leaves_an_idle_log_that_can_still_be_taken_over() {
    let mut owner = Owner::start(UploadMode::ObjectStore, ERASE_AFTER_MS).await;
    *owner.catalog.lock() = SECRET.to_owned();
    owner.upload(1, LIVE).await;
    let is_only_in_checkpoints = |files: &[PathBuf]| {
        !files.is_empty() && files.iter().all(|path| path.to_string_lossy().contains("/state/"))
    };
    owner.erase_until(is_only_in_checkpoints).await;
    *owner.catalog.lock() = "a later catalog".to_owned();
    owner.until_erased().await;
    assert_eq!(owner.copy(RestoreMode::ForceTakeOver).await.unwrap(), [LIVE]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_copy_fails_if_its_objects_are_deleted_while_it_reads() {
    let mut owner = Owner::start(UploadMode::ObjectStore, None).await;
    // More objects than a restore reads ahead lie before the deleted one.
    for _ in 0..40 {
        owner.upload(1, LIVE).await;
    }
    owner.upload(1, "the last message").await;
    let mut collected = files_with(owner.remote.path(), "the last message");
    let checkpoints = fs::read_dir(owner.remote.path().join("state")).unwrap();
    collected.extend(checkpoints.map(|entry| entry.unwrap().path()));
    let collect = |_| collected.drain(..).for_each(|path| fs::remove_file(path).unwrap());
    let to = dir();
    let copied = restore(&owner.shared, "shared", to.path(), RestoreMode::Copy, |_| None, collect);
    let error = copied.await.unwrap_err().to_string();
    assert!(error.contains("has deleted the checkpoint"), "{error}");
}
