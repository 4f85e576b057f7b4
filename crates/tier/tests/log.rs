//! End-to-end tests of uploading a log, losing its machine and restoring it on another.

#[path = "log/damage.rs"]
mod damage;
#[path = "log/erasure.rs"]
mod erasure;
#[path = "log/progress.rs"]
mod progress;

use async_trait::async_trait;
use bytes::Bytes;
use danube_core::intent::Persistence;
use danube_core::{Epoch, Incarnation, Offset, TopicId, WalSyncMode};
use danube_store::disk::OsDisk;
use danube_store::{AppendError, ReadLimit, Store, StoreOptions, TopicLog};
use danube_tier::{
    CatalogRequest, CatalogUpdate, LocalRetention, LogUploader, OffloadOptions, OwnershipError,
    RestoreError, RestoreMode, StorageLocation, TieredDisk, UploadError, UploadProgress,
    UploaderOptions, begin_generation, restore,
};
use futures::StreamExt;
use futures::stream::BoxStream;
use object_store::memory::InMemory;
use object_store::path::Path as ObjectPath;
use object_store::{
    CopyOptions, GetOptions, GetResult, ListResult, MultipartUpload, ObjectMeta, ObjectStore,
    PutMultipartOptions, PutOptions, PutPayload, PutResult, Result as StoreResult,
};
use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU32};
use std::time::Duration;
use tempfile::TempDir;
use test_limit as _;
use tokio::sync::{oneshot, watch};
use tokio::task::JoinHandle;

/// Generous timeout, so that the tests pass on slow machines.
const TIMEOUT: Duration = Duration::from_mins(1);
const ALL: ReadLimit = ReadLimit { records_max: usize::MAX, bytes_max: usize::MAX };

fn dir() -> TempDir {
    tempfile::tempdir().expect("a directory")
}

/// Opens `dir` as remote storage and returns its URL and client.
fn open_remote(dir: &Path) -> (String, danube_tier::RemoteStore) {
    let location = StorageLocation::parse(&format!("file://{}", dir.display()), BTreeMap::new());
    let location = location.expect("a valid storage URL");
    (location.to_string(), location.open().expect("the directory exists"))
}

/// Opens a local log with small journal files, so that compaction has work to do.
fn open(dir: &Path, start: u32) -> Store {
    open_holding(dir, start, usize::MAX)
}

/// Opens a local log that keeps at most `held` journal files waiting for upload.
fn open_holding(dir: &Path, start: u32, held: usize) -> Store {
    let mut options = StoreOptions::new(dir, Incarnation(start));
    options.file_bytes_max = 64 << 10;
    options.journal_files_held_max = held;
    Store::open(options, &mut |_| {}).expect("opens")
}

/// Opens a restored log whose older segments are still offloaded to `store`.
fn open_restored(dir: &Path, start: u32, store: &danube_tier::RemoteStore) -> Store {
    let disk = TieredDisk::new(Arc::new(OsDisk), tokio::runtime::Handle::current());
    disk.set_remote_store(Arc::clone(store));
    let mut options = StoreOptions::new(dir, Incarnation(start));
    options.file_bytes_max = 64 << 10;
    Store::open_on(Arc::new(disk), options, &mut |_| {}).expect("opens")
}

async fn publish(log: &TopicLog, text: String) {
    let (tx, rx) = oneshot::channel();
    log.append(vec![Bytes::from(text)], WalSyncMode::OsCacheFlush, |done| {
        tx.send(done).expect("the receiver is alive");
    });
    rx.await.expect("the callback runs").expect("the append succeeds");
}

async fn texts(log: &TopicLog) -> Vec<String> {
    let mut texts = Vec::new();
    let mut next = log.bounds().start;
    while next < log.bounds().next {
        let (tx, rx) = oneshot::channel();
        log.read(next, ALL, |read| assert!(tx.send(read).is_ok(), "the receiver is alive"));
        let read = rx.await.expect("the callback runs").expect("the read succeeds");
        let records = read.records.iter();
        texts.extend(records.map(|(_, text)| String::from_utf8_lossy(text).into_owned()));
        next = read.next;
    }
    texts
}

/// Starts uploading the journal of `from` to `generation`, with a remote checkpoint each `every`
/// bytes.
fn start_uploader(
    from: &Store,
    to: &danube_tier::RemoteStore,
    generation: u64,
    every: u64,
) -> (JoinHandle<Result<(), UploadError>>, watch::Receiver<UploadProgress>) {
    let (tx, progress) = watch::channel(UploadProgress::default());
    let calls = Arc::new(AtomicU32::new(0));
    let catalog_snapshot = move |request| {
        let count = calls.fetch_add(1, Relaxed);
        (request != CatalogRequest::UpdateIfNeeded || count == 0)
            .then(|| CatalogUpdate::Snapshot(format!("log {generation}, {count}").into_bytes()))
    };
    let options =
        UploaderOptions { checkpoint_interval_bytes: every, ..UploaderOptions::default() };
    let uploader =
        LogUploader::new(Arc::clone(to), generation, Arc::new(catalog_snapshot), tx, options);
    (tokio::spawn(uploader.run(from.wal_reader(), from.snapshotter())), progress)
}

async fn wait_for_upload(progress: &mut watch::Receiver<UploadProgress>, end: u64) {
    let stored = progress.wait_for(|uploaded| uploaded.end >= end);
    tokio::time::timeout(TIMEOUT, stored).await.expect("in time").expect("the uploader is running");
}

#[tokio::test(flavor = "multi_thread")]
async fn log_is_restored_elsewhere_and_its_old_owner_is_fenced() {
    let local_dir = dir();
    let restore_dir = dir();
    let shared = dir();
    let (at, shared) = open_remote(shared.path());
    let old = open(local_dir.path(), 1);
    let log = old.topic(TopicId(1), Epoch(1));
    let mut all: Vec<String> = (0..50).map(|number| number.to_string()).collect();
    for text in &all {
        publish(&log, text.clone()).await;
    }
    let generation =
        begin_generation(&shared, &at, local_dir.path(), 1).await.expect("the location is empty");
    let (uploader, mut progress) = start_uploader(&old, &shared, generation, u64::MAX);
    all.push("after the first state".to_owned());
    publish(&log, all[50].clone()).await;
    wait_for_upload(&mut progress, 51).await;

    let alive =
        restore(&shared, &at, restore_dir.path(), RestoreMode::TakeOverIfIdle, |_| None, |_| {})
            .await;
    assert!(
        matches!(alive, Err(RestoreError::OwnerAlive { .. })),
        "the owner uploaded within the last minute"
    );
    let copy = dir();
    restore(&shared, &at, copy.path(), RestoreMode::Copy, |_| None, |_| {})
        .await
        .expect("the log was uploaded");
    assert_eq!(texts(&open(copy.path(), 2).topic(TopicId(1), Epoch(2))).await, all);
    publish(&log, "after the copy".to_owned()).await;
    all.push("after the copy".to_owned());
    wait_for_upload(&mut progress, 52).await;

    let found =
        restore(&shared, &at, restore_dir.path(), RestoreMode::ForceTakeOver, |_| None, |_| {})
            .await;
    let found = found.expect("the log was uploaded");
    assert_eq!(found.last_start, Incarnation(1));
    assert!(found.catalog_snapshot.starts_with(b"log 1, "), "{:?}", found.catalog_snapshot);
    let new = open_restored(restore_dir.path(), 2, &shared);
    assert_eq!(texts(&new.topic(TopicId(1), Epoch(2))).await, all);
    // The old owner is still running and finds that it is fenced.
    publish(&log, "late".to_owned()).await;
    let ended = tokio::time::timeout(TIMEOUT, uploader).await.expect("in time").expect("no panic");
    assert!(matches!(ended, Err(UploadError::Fenced(_))), "{ended:?}");
    // Only the new owner can begin a generation: neither the restarted old owner nor an unrelated
    // broker can.
    assert_eq!(
        begin_generation(&shared, &at, restore_dir.path(), 2)
            .await
            .expect("the new owner may continue"),
        generation + 1
    );
    for other in [local_dir.path(), dir().path()] {
        let refused = begin_generation(&shared, &at, other, 3)
            .await
            .expect_err("another broker owns the log");
        assert!(matches!(refused, OwnershipError::Taken { .. }), "{refused}");
    }
    assert_eq!(
        begin_generation(&shared, &at, restore_dir.path(), 4)
            .await
            .expect("the new owner may continue"),
        generation + 2
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn the_end_of_a_log_is_known_after_the_loss_of_its_checkpoint_and_its_chunks() {
    let local = dir();
    let remote = dir();
    let (at, shared) = open_remote(remote.path());
    let store = open(local.path(), 1);
    let generation = begin_generation(&shared, &at, local.path(), 1).await.unwrap();
    let (uploader, mut progress) = start_uploader(&store, &shared, generation, u64::MAX);
    publish(&store.topic(TopicId(1), Epoch(1)), "lost".to_owned()).await;
    let end = store.sync().unwrap();
    wait_for_upload(&mut progress, end).await;
    let is_marked = || {
        let marker = std::fs::read_to_string(remote.path().join("committed"));
        marker.is_ok_and(|marker| marker.contains(&format!("\"end\":{end}")))
    };
    let marked = async {
        while !is_marked() {
            tokio::time::sleep(std::time::Duration::from_millis(50)).await;
        }
    };
    tokio::time::timeout(std::time::Duration::from_secs(60), marked).await.unwrap();
    uploader.abort();
    for lost in ["state", "log"] {
        std::fs::remove_dir_all(remote.path().join(lost)).unwrap();
        assert_eq!(danube_tier::remote_log_end(&shared).await.unwrap().unwrap().end, end, "{lost}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_sole_writer_continues_a_generation_that_its_disk_does_not_remember() {
    let first = dir();
    let copy = dir();
    let remote = dir();
    let (at, shared) = open_remote(remote.path());
    let generation = begin_generation(&shared, &at, first.path(), 1).await.unwrap();
    assert!(begin_generation(&shared, &at, copy.path(), 2).await.is_err());
    danube_tier::record_local_end(&at, copy.path(), 0, true).unwrap();
    assert_eq!(begin_generation(&shared, &at, copy.path(), 2).await.unwrap(), generation + 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_disk_that_went_back_in_time_cannot_begin_a_generation_until_it_is_accepted() {
    let local_dir = dir();
    let shared = dir();
    let (at, shared) = open_remote(shared.path());
    let local = local_dir.path();
    let store = open(local, 1);
    let generation = begin_generation(&shared, &at, local, 1).await.unwrap();
    let (uploader, mut progress) = start_uploader(&store, &shared, generation, u64::MAX);
    publish(&store.topic(TopicId(1), Epoch(1)), "kept".to_owned()).await;
    let end = store.sync().unwrap();
    wait_for_upload(&mut progress, end).await;
    uploader.abort();
    assert_eq!(danube_tier::remote_log_end(&shared).await.unwrap().unwrap().end, end);

    // The second start has written enough to reach the remote end, but the first one counts.
    for local_end in [end - 1, end + 5] {
        assert_eq!(danube_tier::record_local_end(&at, local, local_end, false).unwrap(), end - 1);
        let refused = begin_generation(&shared, &at, local, 2).await.unwrap_err();
        assert!(matches!(refused, OwnershipError::Outdated { .. }), "{refused}");
    }
    // An acceptance that came back with a snapshot does not cover what its own start uploaded.
    let last_start = danube_tier::remote_log_end(&shared).await.unwrap().unwrap().last_start;
    danube_tier::accept_local_log(&at, local, end - 1, last_start, false).unwrap();
    assert!(begin_generation(&shared, &at, local, 2).await.is_err());
    let next_start = danube_core::Incarnation(last_start.0 + 1);
    danube_tier::accept_local_log(&at, local, end - 1, next_start, false).unwrap();
    assert_eq!(begin_generation(&shared, &at, local, 2).await.unwrap(), generation + 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn restore_is_complete_after_sealing_and_compaction() {
    let local_dir = dir();
    let restore_dir = dir();
    let shared = dir();
    let (at, shared) = open_remote(shared.path());
    let store = open(local_dir.path(), 1);
    let mut all: BTreeMap<u32, Vec<String>> = BTreeMap::new();
    // Two generations, as after a broker restart.
    for start in 1..=2 {
        let generation = begin_generation(&shared, &at, local_dir.path(), 1)
            .await
            .expect("this broker owns the log");
        let (uploader, mut progress) = start_uploader(&store, &shared, generation, 200_000);
        for number in 0..900 {
            let topic = 1 + number % 7;
            let text = format!("{start} {number} {}", "x".repeat(900));
            publish(&store.topic(TopicId(topic), Epoch(1)), text.clone()).await;
            all.entry(topic).or_default().push(text);
            if number % 300 == 299 {
                store.run_maintenance().expect("maintenance succeeds");
                wait_for_upload(&mut progress, store.stats().frames).await;
            }
        }
        uploader.abort();
        let _ = uploader.await;
    }
    assert!(store.stats().files_sealed > 5);
    // A restarted broker does not upload existing segments again.
    let mut bytes = u64::MAX;
    for _ in 3..=4 {
        store.run_maintenance().expect("maintenance succeeds");
        let generation = begin_generation(&shared, &at, local_dir.path(), 1)
            .await
            .expect("this broker owns the log");
        let (uploader, mut progress) = start_uploader(&store, &shared, generation, u64::MAX);
        progress
            .wait_for(|uploaded| uploaded.safe_at.is_some())
            .await
            .expect("the uploader is running");
        bytes = progress.borrow().bytes;
        uploader.abort();
        let _ = uploader.await;
    }
    let kept = store.stats().segment_bytes;
    assert!(kept > 500_000 && bytes < kept / 2, "{bytes} of {kept}");
    let found =
        restore(&shared, &at, restore_dir.path(), RestoreMode::ForceTakeOver, |_| None, |_| {})
            .await
            .expect("restores");
    assert!(found.catalog_snapshot.starts_with(b"log 4, "), "{:?}", found.catalog_snapshot);
    let new = open_restored(restore_dir.path(), 2, &shared);
    for (topic, written) in all {
        let log = new.topic(TopicId(topic), Epoch(2));
        assert_eq!(log.bounds().start, Offset(0));
        assert!(texts(&log).await == written, "topic {topic}");
    }
}

#[tokio::test]
async fn restore_from_an_empty_location_fails() {
    let restore_dir = dir();
    let shared = dir();
    let (at, shared) = open_remote(shared.path());
    let none =
        restore(&shared, &at, restore_dir.path(), RestoreMode::TakeOverIfIdle, |_| None, |_| {})
            .await;
    assert!(matches!(none, Err(RestoreError::NoLog(location)) if location == at));
}

/// An object store that blocks writes below a prefix while it is closed, and counts the blocked
/// requests. Listings below the prefix are empty while `listings_lag` is set.
#[derive(Debug)]
struct BlockingStore {
    store: InMemory,
    prefix: &'static str,
    is_open: watch::Sender<bool>,
    waiting: watch::Sender<usize>,
    listings_lag: AtomicBool,
}

impl BlockingStore {
    fn open(prefix: &'static str) -> Arc<BlockingStore> {
        let is_open = watch::Sender::new(true);
        let waiting = watch::Sender::new(0);
        let (store, listings_lag) = Default::default();
        Arc::new(BlockingStore { store, prefix, is_open, waiting, listings_lag })
    }
}

impl std::fmt::Display for BlockingStore {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("gated")
    }
}

#[async_trait]
impl ObjectStore for BlockingStore {
    async fn put_opts(
        &self,
        at: &ObjectPath,
        bytes: PutPayload,
        opts: PutOptions,
    ) -> StoreResult<PutResult> {
        if !*self.is_open.borrow() && at.as_ref().starts_with(self.prefix) {
            self.waiting.send_modify(|waiting| *waiting += 1);
            self.is_open.subscribe().wait_for(|open| *open).await.expect("the sender is alive");
        }
        self.store.put_opts(at, bytes, opts).await
    }

    async fn put_multipart_opts(
        &self,
        at: &ObjectPath,
        opts: PutMultipartOptions,
    ) -> StoreResult<Box<dyn MultipartUpload>> {
        self.store.put_multipart_opts(at, opts).await
    }

    async fn get_opts(&self, at: &ObjectPath, opts: GetOptions) -> StoreResult<GetResult> {
        self.store.get_opts(at, opts).await
    }

    fn delete_stream(
        &self,
        objects: BoxStream<'static, StoreResult<ObjectPath>>,
    ) -> BoxStream<'static, StoreResult<ObjectPath>> {
        self.store.delete_stream(objects)
    }

    fn list(&self, prefix: Option<&ObjectPath>) -> BoxStream<'static, StoreResult<ObjectMeta>> {
        let is_below = prefix.is_some_and(|prefix| prefix.as_ref().starts_with(self.prefix));
        if is_below && self.listings_lag.load(Relaxed) {
            return futures::stream::empty().boxed();
        }
        self.store.list(prefix)
    }

    async fn list_with_delimiter(&self, prefix: Option<&ObjectPath>) -> StoreResult<ListResult> {
        self.store.list_with_delimiter(prefix).await
    }

    async fn copy_opts(
        &self,
        from: &ObjectPath,
        to: &ObjectPath,
        opts: CopyOptions,
    ) -> StoreResult<()> {
        self.store.copy_opts(from, to, opts).await
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn log_is_restored_after_the_journal_overran_a_stalled_upload() {
    let local_dir = dir();
    let restore_dir = dir();
    let blocking_store = BlockingStore::open("log/");
    let store: danube_tier::RemoteStore = Arc::clone(&blocking_store) as _;
    let log = open_holding(local_dir.path(), 1, 2);
    let topic = log.topic(TopicId(1), Epoch(1));
    let generation = begin_generation(&store, "gated", local_dir.path(), 1)
        .await
        .expect("the location is empty");
    let (_uploader, mut progress) = start_uploader(&log, &store, generation, u64::MAX);
    let mut all = Vec::new();
    let mut write = async |count: usize| {
        for _ in 0..count {
            let text = format!("{} {}", all.len(), "x".repeat(900));
            publish(&topic, text.clone()).await;
            all.push(text);
        }
    };
    write(300).await;
    wait_for_upload(&mut progress, 300).await;
    blocking_store.is_open.send_replace(false);
    // Reach the limit of uploads in flight, with one more chunk queued.
    for waiting in 1..=4 {
        write(1).await;
        let blocked = blocking_store
            .waiting
            .subscribe()
            .wait_for(|now| *now >= waiting)
            .await
            .map(|now| *now);
        blocked.expect("the sender is alive");
    }
    // Write more than the journal retains for the uploader.
    write(900).await;
    log.run_maintenance().expect("maintenance succeeds");
    assert!(log.stats().files_sealed > 6);
    blocking_store.is_open.send_replace(true);
    write(100).await;
    wait_for_upload(&mut progress, 1304).await;
    restore(&store, "gated", restore_dir.path(), RestoreMode::ForceTakeOver, |_| None, |_| {})
        .await
        .expect("restores");
    let new = open_restored(restore_dir.path(), 2, &store);
    assert!(texts(&new.topic(TopicId(1), Epoch(2))).await == all);
    let checkpoints = store.list(Some(&ObjectPath::from("state"))).count().await;
    assert!(
        checkpoints > 1,
        "a new checkpoint covers the frames that were never uploaded as chunks"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn backpressure_applies_while_checkpoints_lag_behind_chunks() {
    let local_dir = dir();
    let blocking_store = BlockingStore::open("state/");
    let store: danube_tier::RemoteStore = Arc::clone(&blocking_store) as _;
    let log = open(local_dir.path(), 1);
    let topic = log.topic(TopicId(1), Epoch(1));
    let generation = begin_generation(&store, "gated", local_dir.path(), 1)
        .await
        .expect("the location is empty");
    let (tx, mut progress) = watch::channel(UploadProgress::default());
    let options = UploaderOptions { checkpoint_per_file: true, ..UploaderOptions::default() };
    let uploader = LogUploader::new(
        store,
        generation,
        Arc::new(|_| Some(CatalogUpdate::Snapshot(Vec::new()))),
        tx,
        options,
    );
    tokio::spawn(uploader.run(log.wal_reader(), log.snapshotter()));
    publish(&topic, "first".to_owned()).await;
    wait_for_upload(&mut progress, 1).await;
    blocking_store.is_open.send_replace(false);
    let is_backed_up = |progress: &UploadProgress| {
        progress.backpressure_at.is_some_and(|at| log.bytes_journaled() >= at)
    };
    for (mebibytes, end, expected) in [(30, 31, false), (4, 35, true)] {
        for _ in 0..mebibytes {
            publish(&topic, "x".repeat(1 << 20)).await;
        }
        wait_for_upload(&mut progress, end).await;
        assert_eq!(is_backed_up(&progress.borrow()), expected, "with {end} messages");
    }
    blocking_store.is_open.send_replace(true);
    let relieved =
        tokio::time::timeout(TIMEOUT, progress.wait_for(|current| !is_backed_up(current))).await;
    assert!(matches!(relieved, Ok(Ok(_))), "the checkpoints catch up");
}

#[tokio::test(flavor = "multi_thread")]
async fn offloaded_segments_are_read_compacted_and_restored() {
    let local_dir = dir();
    let restore_dir = dir();
    let shared = dir();
    let (at, shared) = open_remote(shared.path());
    let disk = Arc::new(TieredDisk::new(Arc::new(OsDisk), tokio::runtime::Handle::current()));
    let open_here = |start| {
        let mut options = StoreOptions::new(local_dir.path(), Incarnation(start));
        options.file_bytes_max = 64 << 10;
        Store::open_on(Arc::clone(&disk) as _, options, &mut |_| {}).expect("opens")
    };
    let mut all: BTreeMap<u32, Vec<String>> = BTreeMap::new();
    for start in 1..=3 {
        let store = open_here(start);
        let generation = begin_generation(&shared, &at, local_dir.path(), 1)
            .await
            .expect("this broker owns the log");
        let (tx, mut progress) = watch::channel(UploadProgress::default());
        let (_retention_tx, retention) =
            watch::channel(LocalRetention { bytes_max: Some(100_000), since: None });
        let uploader_options = UploaderOptions {
            checkpoint_interval_bytes: 200_000,
            offload: Some(OffloadOptions { disk: Arc::clone(&disk), retention, linker: None }),
            ..UploaderOptions::default()
        };
        let uploader = LogUploader::new(
            Arc::clone(&shared),
            generation,
            Arc::new(|_| Some(CatalogUpdate::Snapshot(Vec::new()))),
            tx,
            uploader_options,
        );
        let uploader = tokio::spawn(uploader.run(store.wal_reader(), store.snapshotter()));
        for number in 0..900 {
            let topic = 1 + number % 7;
            let text = format!("{start} {number} {}", "x".repeat(900));
            publish(&store.topic(TopicId(topic), Epoch(1)), text.clone()).await;
            all.entry(topic).or_default().push(text);
            if number % 300 == 299 {
                store.run_maintenance().expect("maintenance succeeds");
                wait_for_upload(&mut progress, store.sync().expect("the sync succeeds")).await;
            }
        }
        for (topic, written) in &all {
            let log = store.topic(TopicId(*topic), Epoch(1));
            assert!(texts(&log).await == *written, "start {start}, topic {topic}");
        }
        uploader.abort();
        let _ = uploader.await;
        store.close().expect("closes");
    }
    let names =
        std::fs::read_dir(local_dir.path()).expect("lists").flatten().map(|entry| entry.path());
    let offloaded = names.filter(|path| path.extension().is_some_and(|end| end == "away")).count();
    assert!(offloaded > 0);
    restore(&shared, &at, restore_dir.path(), RestoreMode::ForceTakeOver, |_| None, |_| {})
        .await
        .expect("restores");
    let without_store: Arc<dyn danube_store::disk::Disk> =
        Arc::new(TieredDisk::new(Arc::new(OsDisk), tokio::runtime::Handle::current()));
    let report = danube_store::doctor::examine(&without_store, restore_dir.path()).expect("read");
    assert!(report.is_healthy(), "{:?}", report.problems);
    assert!(report.problems.iter().any(|note| note.impact == "its messages were not checked"));
    let new = open_restored(restore_dir.path(), 9, &shared);
    for (topic, written) in all {
        assert!(texts(&new.topic(TopicId(topic), Epoch(2))).await == written, "topic {topic}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn last_file_of_an_idle_log_is_offloaded_once_sealed_and_old() {
    /// A fixed clock, so that all messages have the same timestamp.
    #[derive(Debug)]
    struct FixedClock;
    impl danube_store::Clock for FixedClock {
        fn wall(&self) -> danube_core::WallMs {
            danube_core::WallMs(12)
        }
        fn tick(&self) -> danube_core::Tick {
            danube_core::Tick(0)
        }
    }
    let local_dir = dir();
    let shared = dir();
    let (at, shared) = open_remote(shared.path());
    let disk = Arc::new(TieredDisk::new(Arc::new(OsDisk), tokio::runtime::Handle::current()));
    let options = StoreOptions {
        clock: Arc::new(FixedClock),
        ..StoreOptions::new(local_dir.path(), Incarnation(1))
    };
    let store = Store::open_on(Arc::clone(&disk) as _, options, &mut |_| {}).expect("opens");
    let generation = begin_generation(&shared, &at, local_dir.path(), 1)
        .await
        .expect("this broker owns the log");
    let (tx, mut progress) = watch::channel(UploadProgress::default());
    let (retention_tx, retention) = watch::channel(LocalRetention::default());
    let offload = Some(OffloadOptions { disk: Arc::clone(&disk), retention, linker: None });
    let uploader_options = UploaderOptions { offload, ..UploaderOptions::default() };
    let uploader = LogUploader::new(
        shared,
        generation,
        Arc::new(|_| Some(CatalogUpdate::Snapshot(Vec::new()))),
        tx,
        uploader_options,
    );
    let checkpoints = uploader.checkpoints();
    let _uploader = tokio::spawn(uploader.run(store.wal_reader(), store.snapshotter()));
    let log = store.topic(TopicId(1), Epoch(1));
    publish(&log, "only".into()).await;
    wait_for_upload(&mut progress, 1).await;
    store.rotate();
    store.wait_idle();
    let started = std::time::Instant::now();
    let check_deadline = || assert!(started.elapsed().as_secs() < 60, "timed out");
    while store.stats().files_sealed == 0 {
        store.run_maintenance().expect("maintenance succeeds");
        check_deadline();
    }
    let newest: Vec<_> =
        store.snapshotter().take().expect("taken").newest.values().map(|time| time.0).collect();
    assert_eq!(newest, [12]);
    checkpoints.refresh();
    for (since, offloaded) in [(Some(13), 1), (None, 0)] {
        retention_tx.send_replace(LocalRetention {
            bytes_max: None,
            since: since.map(danube_core::WallMs),
        });
        while disk.count_offloaded(local_dir.path()).expect("lists") != offloaded {
            tokio::task::yield_now().await;
            check_deadline();
        }
        assert_eq!(texts(&log).await, ["only"]);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn crash_during_a_new_generations_first_upload_loses_no_acknowledged_write() {
    let local_dir = dir();
    let restore_dir = dir();
    let blocking_store = BlockingStore::open("log/");
    let store: danube_tier::RemoteStore = Arc::clone(&blocking_store) as _;
    let log = open(local_dir.path(), 1);
    let topic = log.topic(TopicId(1), Epoch(1));
    let generation = begin_generation(&store, "gated", local_dir.path(), 1)
        .await
        .expect("the location is empty");
    let (uploader, mut progress) = start_uploader(&log, &store, generation, u64::MAX);
    publish(&topic, "safe".into()).await;
    wait_for_upload(&mut progress, 1).await;
    uploader.abort();
    let _ = uploader.await;
    // Block the new generation's WAL chunks; its first checkpoint must not be uploaded ahead of
    // them.
    let generation = begin_generation(&store, "gated", local_dir.path(), 1)
        .await
        .expect("this broker owns the log");
    blocking_store.is_open.send_replace(false);
    let (uploader, _progress) = start_uploader(&log, &store, generation, u64::MAX);
    for waiting in 2..=4 {
        blocking_store
            .waiting
            .subscribe()
            .wait_for(|now| *now >= waiting)
            .await
            .expect("the sender is alive");
        publish(&topic, "never shipped".into()).await;
    }
    uploader.abort();
    let _ = uploader.await;
    blocking_store.is_open.send_replace(true);
    restore(&store, "gated", restore_dir.path(), RestoreMode::ForceTakeOver, |_| None, |_| {})
        .await
        .expect("restores");
    let new = open_restored(restore_dir.path(), 2, &store);
    assert_eq!(texts(&new.topic(TopicId(1), Epoch(2))).await, ["safe"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn next_generation_acknowledges_pending_writes_except_for_failed_over_topics() {
    let local_dir = dir();
    let restore_dir = dir();
    let shared = dir();
    let (at, shared) = open_remote(shared.path());
    let log = open(local_dir.path(), 1);
    let generation =
        begin_generation(&shared, &at, local_dir.path(), 1).await.expect("the location is empty");
    let (uploader, mut progress) = start_uploader(&log, &shared, generation, u64::MAX);
    progress
        .wait_for(|uploaded| uploaded.safe_at.is_some())
        .await
        .expect("the uploader is running");
    restore(&shared, &at, restore_dir.path(), RestoreMode::ForceTakeOver, |_| None, |_| {})
        .await
        .expect("restores");
    let [still_owned, failed_over] = [1, 2].map(|id| {
        let topic = log.topic(TopicId(id), Epoch(1));
        let (tx, rx) = oneshot::channel();
        topic.set_persistence(Persistence::Tier);
        topic.append(vec!["late".into()], WalSyncMode::FsyncBatch, |done| drop(tx.send(done)));
        rx
    });
    assert!(matches!(uploader.await, Ok(Err(UploadError::Fenced(_)))));
    log.wait_idle();
    log.topic(TopicId(2), Epoch(2));
    let generation = begin_generation(&shared, &at, local_dir.path(), 1)
        .await
        .expect("this broker owns the log");
    let _uploader = start_uploader(&log, &shared, generation, u64::MAX);
    assert!(matches!(still_owned.await, Ok(Ok(_))));
    assert!(matches!(failed_over.await, Ok(Err(AppendError::Fenced { .. }))));
}

#[tokio::test]
async fn generation_begins_after_a_crash_between_its_directory_and_its_claim() {
    let shared = dir();
    let local_dir = dir();
    let (name, store) = open_remote(shared.path());
    for generation in 1..=2 {
        std::fs::create_dir_all(shared.path().join(format!("log/{generation:010}")))
            .expect("created");
        assert_eq!(
            begin_generation(&store, &name, local_dir.path(), 0)
                .await
                .expect("this broker owns the log"),
            generation
        );
    }
}
