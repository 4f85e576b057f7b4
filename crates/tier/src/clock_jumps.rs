//! Tests of a remote log in a directory whose clock is wrong for a while.

use crate::StorageLocation;
use crate::objects::{
    DATA, ObjectKind, RemoteCheckpoint, checkpoint_path, encode_object, log_object_path,
    random_write_id,
};
use crate::remote_checkpoint::{GC_GRACE_PERIOD, GcRules, SparedSegments, run_gc};
use crate::remote_store::RemoteStore;
use crate::restore::{RestoreError, RestoreMode, check_owner_idle};
use object_store::path::Path;
use object_store::{ObjectStoreExt, PutPayload};
use std::fs::File;
use std::time::{Duration, SystemTime};
use tokio::sync::watch;

const HOUR: Duration = Duration::from_hours(1);
const DAY: Duration = Duration::from_hours(24);

struct RemoteLog {
    store: RemoteStore,
    /// The time that the store gives to new objects.
    time: SystemTime,
    checkpoints: u64,
    dir: tempfile::TempDir,
}

impl RemoteLog {
    fn new() -> RemoteLog {
        let dir = tempfile::tempdir().unwrap();
        let url = format!("file://{}", dir.path().display());
        let store = StorageLocation::parse(&url, [].into()).unwrap().open().unwrap();
        RemoteLog { store, time: SystemTime::now(), checkpoints: 0, dir }
    }

    /// Returns a log whose newest checkpoint references segment 2, and the one before it segment 1.
    async fn with_two_checkpoints() -> RemoteLog {
        let mut log = RemoteLog::new();
        for segment in [1, 2] {
            log.put_segment(segment).await;
            log.put_checkpoint(segment).await;
        }
        log
    }

    async fn put(&self, at: &Path, content: PutPayload) {
        self.store.put(at, content).await.unwrap();
        File::open(self.dir.path().join(at.as_ref())).unwrap().set_modified(self.time).unwrap();
    }

    async fn put_segment(&self, number: u64) {
        self.put(&Path::from(format!("{DATA}/{number}")), "segment".into()).await;
    }

    async fn put_checkpoint(&mut self, segment: u64) {
        let files = [(segment, format!("{DATA}/{segment}"))].into();
        let (checkpoint, catalog_snapshot) = Default::default();
        let body = RemoteCheckpoint { from: 1, files, checkpoint, catalog_snapshot }.encode();
        let object = encode_object(ObjectKind::Checkpoint, random_write_id(), &body);
        self.checkpoints += 1;
        self.put(&checkpoint_path(1, self.checkpoints), object.into()).await;
    }

    /// Writes a checkpoint that references segment 2, collects garbage, and returns the segments
    /// that are left.
    async fn collect(&mut self) -> Vec<u64> {
        self.put_checkpoint(2).await;
        let interrupt = watch::Sender::new(());
        let spared = SparedSegments::default();
        let rules = GcRules::with_grace(GC_GRACE_PERIOD);
        assert!(run_gc(&self.store, rules, None, &spared, interrupt.subscribe()).await.is_some());
        (1..=3).filter(|number| self.dir.path().join(format!("{DATA}/{number}")).exists()).collect()
    }
}

#[tokio::test]
async fn a_jump_ahead_ends_the_grace_period_and_what_it_stamps_stays_until_then() {
    let mut log = RemoteLog::with_two_checkpoints().await;
    assert_eq!(log.collect().await, [1, 2]);
    log.time += DAY;
    log.put_segment(3).await;
    assert_eq!(log.collect().await, [2, 3]);
    log.time = log.time - DAY + 2 * HOUR;
    assert_eq!(log.collect().await, [2, 3]);
    log.time += DAY;
    assert_eq!(log.collect().await, [2]);
}

#[tokio::test]
async fn a_jump_back_keeps_garbage_and_what_it_stamps_has_no_grace_period_afterwards() {
    let mut log = RemoteLog::with_two_checkpoints().await;
    log.time = log.time - DAY + 2 * HOUR;
    log.put_segment(3).await;
    assert_eq!(log.collect().await, [1, 2, 3]);
    log.time += DAY;
    assert_eq!(log.collect().await, [2]);
}

#[tokio::test]
async fn a_running_owner_looks_idle_to_a_clock_that_is_ahead_and_an_idle_one_alive_otherwise() {
    let mut log = RemoteLog::new();
    let now = log.time;
    for (uploaded_at, is_refused) in [(now - DAY, false), (now + DAY, true)] {
        log.time = uploaded_at;
        log.put(&log_object_path(1, 1), "frames".into()).await;
        let checked = check_owner_idle(&log.store, "here", RestoreMode::TakeOverIfIdle).await;
        assert_eq!(matches!(checked, Err(RestoreError::OwnerAlive { .. })), is_refused);
        assert_eq!(checked.is_ok(), !is_refused);
    }
}
