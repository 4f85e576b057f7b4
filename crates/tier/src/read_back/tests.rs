//! Corrupt segments, on the disk and in the object store, before another copy is deleted.

use super::SegmentVerifier;
use crate::objects::{log_object_path, segment_path};
use crate::remote_checkpoint::{
    CheckpointName, GcRules, SparedSegments, run_gc, upload_checkpoint,
};
use crate::remote_store::RemoteStore;
use crate::{ProtectedTopics, find_damage_in_log};
use danube_core::{Epoch, Incarnation, TopicId, WalSyncMode};
use danube_store::{LogSnapshotter, SnapshotSegment, Store, StoreOptions};
use object_store::ObjectStoreExt;
use object_store::memory::InMemory;
use object_store::path::Path;
use std::fs;
use std::sync::Arc;
use std::time::Duration;
use tempfile::TempDir;
use tokio::sync::{oneshot, watch};

const TOPIC: TopicId = TopicId(1);
/// A byte offset within the first message of a segment.
const IN_MESSAGE: usize = 5_000;

/// A log whose checkpoints are uploaded on request.
struct Log {
    local: Store,
    snapshotter: Arc<LogSnapshotter>,
    store: RemoteStore,
    checkpoints: u64,
    dir: TempDir,
}

fn flipped(bytes: &[u8], at: usize) -> Vec<u8> {
    let mut bytes = bytes.to_vec();
    bytes[at] ^= 1;
    bytes
}

fn corrupt_file(path: &std::path::Path) {
    fs::write(path, flipped(&fs::read(path).unwrap(), IN_MESSAGE)).unwrap();
}

impl Log {
    async fn new() -> Log {
        let dir = tempfile::tempdir().unwrap();
        let mut options = StoreOptions::new(dir.path(), Incarnation(1));
        options.file_bytes_max = 16 << 20;
        options.background = false;
        let local = Store::open(options, &mut |_| {}).unwrap();
        let snapshotter = Arc::new(local.snapshotter());
        let store = Arc::new(InMemory::new());
        let mut log = Log { local, snapshotter, store, checkpoints: 0, dir };
        log.upload().await;
        log
    }

    async fn publish(&self, count: usize) {
        for _ in 0..count {
            let (tx, rx) = oneshot::channel();
            let message = vec![vec![7; 100_000].into()];
            let done = |done| drop(tx.send(done));
            self.local.topic(TOPIC, Epoch(1)).append(message, WalSyncMode::OsCacheFlush, done);
            rx.await.unwrap().unwrap();
        }
    }

    /// Returns a new sealed segment with `count` messages.
    async fn seal(&self, count: usize) -> SnapshotSegment {
        self.publish(count).await;
        self.local.rotate_and_wait().unwrap();
        self.local.sync().unwrap();
        self.local.seal().unwrap();
        self.snapshotter.take().unwrap().files.last().unwrap().clone()
    }

    /// Uploads a checkpoint and the WAL chunk that follows it, which the next checkpoint replaces.
    async fn upload(&mut self) {
        self.checkpoints += 1;
        let next = self.checkpoints;
        let name = CheckpointName { generation: 1, next };
        let snapshot = self.snapshotter.take().unwrap();
        upload_checkpoint(&self.store, name, next, Vec::new(), snapshot, None, async { true })
            .await
            .unwrap();
        self.store.put(&log_object_path(1, next), vec![0; 200].into()).await.unwrap();
    }

    fn verifier(&self) -> SegmentVerifier {
        SegmentVerifier::new(self.store.clone(), Arc::downgrade(&self.snapshotter))
    }

    /// Collects garbage, and returns whether that has deleted the WAL chunk that the newest
    /// checkpoint replaces.
    async fn collect(&self, verifier: &SegmentVerifier) -> bool {
        let interrupt = watch::Sender::new(());
        let spared = SparedSegments::default();
        let rules = GcRules::with_grace(Duration::ZERO);
        assert!(
            run_gc(&self.store, rules, Some(verifier), &spared, interrupt.subscribe())
                .await
                .is_some()
        );
        self.store.head(&log_object_path(1, self.checkpoints - 1)).await.is_err()
    }

    async fn object(&self, at: &Path) -> Vec<u8> {
        self.store.get(at).await.unwrap().bytes().await.unwrap().to_vec()
    }

    async fn corrupt_object(&self, at: &Path, position: usize) {
        self.store.put(at, flipped(&self.object(at).await, position).into()).await.unwrap();
    }
}

#[tokio::test]
async fn gc_keeps_the_wal_chunks_of_a_segment_that_the_disk_corrupted_before_its_upload() {
    let mut log = Log::new().await;
    let segment = log.seal(2).await;
    corrupt_file(&segment.path);
    log.upload().await;
    let verifier = log.verifier();
    assert!(!log.collect(&verifier).await);
    log.upload().await;
    assert!(!log.collect(&log.verifier()).await, "a restart does not make it trusted");
    assert!(log.store.head(&log_object_path(1, 1)).await.is_ok());

    log.local.delete_topic(TOPIC);
    log.local.wait_idle();
    log.upload().await;
    assert!(log.collect(&verifier).await);
}

#[tokio::test]
async fn gc_replaces_a_segment_that_the_upload_corrupted_before_it_deletes_its_wal_chunks() {
    let mut log = Log::new().await;
    let verifier = log.verifier();
    // The last case takes several reads. Byte 8 is in the header's checksum.
    for (messages, position) in [(1, IN_MESSAGE), (1, 8), (90, 8_950_000)] {
        let segment = log.seal(messages).await;
        log.upload().await;
        log.corrupt_object(&segment_path(&segment), position).await;
        assert!(log.collect(&verifier).await);
        assert!(log.object(&segment_path(&segment)).await == fs::read(&segment.path).unwrap());
    }
}

#[tokio::test]
async fn gc_deletes_nothing_while_a_new_segment_cannot_be_read() {
    let mut log = Log::new().await;
    let segment = log.seal(1).await;
    log.upload().await;
    log.store.delete(&segment_path(&segment)).await.unwrap();
    assert!(!log.collect(&log.verifier()).await);
}

#[tokio::test]
async fn a_verified_segment_is_not_read_again_even_after_a_restart() {
    let mut log = Log::new().await;
    let at = segment_path(&log.seal(1).await);
    log.upload().await;
    let verifier = log.verifier();
    verifier.verify_newest().await.unwrap();
    // A read would find this and upload the segment again.
    log.corrupt_object(&at, IN_MESSAGE).await;
    let corrupt = log.object(&at).await;
    assert!(log.collect(&verifier).await);
    log.upload().await;
    assert!(log.collect(&log.verifier()).await);
    assert!(log.object(&at).await == corrupt);
}

#[tokio::test]
async fn the_check_of_a_running_log_covers_its_segments_and_its_journal() {
    let log = Log::new().await;
    let segment = log.seal(1).await;
    log.publish(1).await;
    let check = |is_protected: bool| {
        let protected: ProtectedTopics = Arc::new(move |_| is_protected);
        find_damage_in_log(&log.snapshotter, &protected, || false).unwrap()
    };
    assert_eq!(check(true), None);
    let protected: ProtectedTopics = Arc::new(|_| true);
    assert!(find_damage_in_log(&log.snapshotter, &protected, || true).is_err());

    corrupt_file(&segment.path);
    assert!(check(true).unwrap().contains(segment.path.to_str().unwrap()));
    assert_eq!(check(false), None);

    let files = fs::read_dir(log.dir.path()).unwrap().map(|entry| entry.unwrap().path());
    let mut journal =
        files.filter(|path| danube_store::file_number(path) == Some(segment.number + 1));
    corrupt_file(&journal.next().unwrap());
    assert!(check(false).unwrap().contains("journal"));
}
