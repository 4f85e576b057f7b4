//! Objects that are lost under a running uploader, or before a restore.

use super::*;
use danube_tier::{RemoteBackend, RemoteStore, RemoteStoreHealth, ScrubOptions};
use futures::TryStreamExt;
use object_store::ObjectStoreExt;

/// A log that is uploaded to an in-memory bucket and scrubbed continuously.
struct Owner {
    dir: TempDir,
    disk: Arc<TieredDisk>,
    log: Store,
    store: RemoteStore,
    health: Arc<RemoteStoreHealth>,
    retention: watch::Sender<LocalRetention>,
    running: Option<Running>,
    published: Vec<String>,
}

struct Running {
    task: JoinHandle<Result<(), UploadError>>,
    progress: watch::Receiver<UploadProgress>,
    checkpoints: danube_tier::RemoteCheckpoints,
}

async fn until(mut condition: impl AsyncFnMut() -> bool) {
    let reached = async {
        while !condition().await {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    };
    tokio::time::timeout(TIMEOUT, reached).await.expect("in time");
}

impl Owner {
    /// Starts a log with several sealed segments, and 20 log objects that a restore replays.
    async fn start() -> Owner {
        Owner::start_on(Arc::new(InMemory::new())).await
    }

    async fn start_on(store: RemoteStore) -> Owner {
        let dir = dir();
        let disk = Arc::new(TieredDisk::new(Arc::new(OsDisk), tokio::runtime::Handle::current()));
        let mut options = StoreOptions::new(dir.path(), Incarnation(1));
        options.file_bytes_max = 64 << 10;
        options.background = false;
        let log = Store::open_on(Arc::clone(&disk) as _, options, &mut |_| {}).expect("opens");
        let (health, retention) = Default::default();
        let mut owner =
            Owner { dir, disk, log, store, health, retention, running: None, published: vec![] };
        owner.publish(200, 900).await;
        owner.log.rotate();
        owner.log.wait_idle();
        owner.log.sync().expect("synced");
        owner.log.seal().expect("sealed");
        // The checkpoint takes the sealed files out of the journal, so no chunk has their frames.
        let snapshot = owner.log.snapshotter().take().expect("taken");
        assert!(snapshot.files.len() >= 3 && snapshot.lsn == 200, "{snapshot:?}");
        drop(snapshot);
        owner.begin().await;
        owner.topic().set_persistence(Persistence::Tier);
        owner.publish(20, 10).await;
        owner
    }

    fn topic(&self) -> TopicLog {
        self.log.topic(TopicId(1), Epoch(1))
    }

    async fn publish(&mut self, count: usize, len: usize) {
        for _ in 0..count {
            let text = format!("{} {}", self.published.len(), "x".repeat(len));
            publish(&self.topic(), text.clone()).await;
            self.published.push(text);
        }
    }

    /// Begins a generation and waits until it is restorable.
    async fn begin(&mut self) {
        let generation = begin_generation(&self.store, "memory", self.dir.path(), 1).await;
        let (tx, mut progress) = watch::channel(UploadProgress::default());
        let snapshot = Arc::new(|request| {
            (request != CatalogRequest::UpdateIfNeeded).then(|| CatalogUpdate::Snapshot(Vec::new()))
        });
        let options = UploaderOptions {
            scrub: Some(ScrubOptions {
                backend: RemoteBackend::S3,
                health: Arc::clone(&self.health),
                interval: Some(Duration::from_millis(500)),
            }),
            offload: Some(OffloadOptions {
                disk: Arc::clone(&self.disk),
                retention: self.retention.subscribe(),
                linker: None,
            }),
            ..UploaderOptions::default()
        };
        let uploader =
            LogUploader::new(self.store.clone(), generation.expect("begun"), snapshot, tx, options);
        let checkpoints = uploader.checkpoints();
        let task = tokio::spawn(uploader.run(self.log.wal_reader(), self.log.snapshotter()));
        let restorable = progress.wait_for(|progress| progress.safe_at.is_some());
        tokio::time::timeout(TIMEOUT, restorable).await.expect("in time").expect("running");
        self.running = Some(Running { task, progress, checkpoints });
    }

    async fn ended(&mut self) -> UploadError {
        let task = self.running.take().expect("running").task;
        let ended = tokio::time::timeout(TIMEOUT, task).await.expect("in time");
        ended.expect("no panic").expect_err("an uploader ends only with an error")
    }

    async fn stop(&mut self) {
        let task = self.running.take().expect("running").task;
        task.abort();
        let _ = task.await;
    }

    async fn objects(&self, prefix: &str) -> Vec<ObjectPath> {
        let listed = self.store.list(Some(&prefix.into())).map_ok(|object| object.location);
        listed.try_collect().await.expect("listed")
    }

    /// Deletes an object, or cuts off its second half.
    async fn damage(&self, at: &ObjectPath, truncates: bool) {
        let bytes = self.store.get(at).await.expect("found").bytes().await.expect("read");
        if truncates {
            drop(self.store.put(at, bytes.slice(..bytes.len() / 2).into()).await)
        } else {
            self.store.delete(at).await.expect("deleted")
        }
    }

    async fn restore(&self, mode: RestoreMode) -> Result<(Vec<String>, String), RestoreError> {
        let to = dir();
        let restored = restore(&self.store, "memory", to.path(), mode, |_| None, |_| {}).await?;
        let log = open_restored(to.path(), 9, &self.store);
        Ok((texts(&log.topic(TopicId(1), Epoch(2))).await, restored.damage.unwrap_or_default()))
    }

    async fn until_repaired(&self) {
        until(async || self.health.damage().is_none()).await;
        let (restored, _) = self.restore(RestoreMode::Copy).await.expect("the log is complete");
        assert!(restored == self.published);
    }

    async fn until_reported(&self, text: &str) {
        until(async || self.health.damage().is_some_and(|damage| damage.contains(text))).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_lost_checkpoint_or_segment_is_uploaded_again_in_the_same_generation() {
    let mut owner = Owner::start().await;
    for (prefix, truncates) in [("state", false), ("state", true), ("data", false), ("data", true)]
    {
        let at = owner.objects(prefix).await.pop().unwrap();
        let checkpoints = owner.objects("state").await;
        owner.damage(&at, truncates).await;
        until(async || owner.objects("state").await.last() > checkpoints.last()).await;
        owner.publish(1, 10).await;
        owner.until_repaired().await;
    }
    assert!(!owner.running.unwrap().task.is_finished());
}

#[tokio::test(flavor = "multi_thread")]
async fn lost_log_objects_are_reported_until_a_new_generation_has_replaced_them() {
    let mut owner = Owner::start().await;
    for case in ["missing", "truncated", "claim", "everything"] {
        let mut objects = owner.objects("log").await;
        let lost = match case {
            "claim" => {
                objects.into_iter().rfind(|at| at.as_ref().ends_with("00000")).into_iter().collect()
            }
            "everything" => owner.objects("").await,
            _ => objects.split_off(objects.len() - 1),
        };
        for at in &lost {
            owner.damage(at, case == "truncated").await;
        }
        assert!(matches!(owner.ended().await, UploadError::Lost(_)), "{case}");
        let damage = owner.health.damage().unwrap();
        assert!(lost.iter().any(|at| damage.contains(at.as_ref())), "{damage}");
        owner.begin().await;
        owner.publish(1, 10).await;
        owner.until_repaired().await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn an_object_needs_no_repair_while_its_pack_is_stored() {
    let mut owner = Owner::start().await;
    owner.publish(70, 10).await;
    until(async || !owner.objects("pack").await.is_empty()).await;
    let packed = owner.objects("log").await.swap_remove(10);
    owner.damage(&packed, false).await;
    // The pass that finds the lost checkpoint has also checked the log objects.
    owner.damage(&owner.objects("state").await[0], false).await;
    until(async || !owner.objects("state").await.is_empty()).await;
    owner.until_repaired().await;

    owner.damage(&owner.objects("pack").await[0], false).await;
    assert!(owner.ended().await.to_string().contains(packed.as_ref()));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_lost_offloaded_segment_stays_reported_and_does_not_stop_uploads() {
    let mut owner = Owner::start().await;
    let segments = owner.objects("data").await;
    owner.retention.send_replace(LocalRetention { bytes_max: Some(0), since: None });
    until(async || owner.disk.count_offloaded(owner.dir.path()).unwrap() == segments.len()).await;
    let bytes = owner.store.get(&segments[0]).await.unwrap().bytes().await.unwrap();
    owner.damage(&segments[0], false).await;
    owner.until_reported("no other copy").await;

    owner.stop().await;
    owner.health = Arc::default();
    owner.begin().await;
    owner.publish(1, 10).await;
    owner.until_reported(segments[0].as_ref()).await;
    owner.store.put(&segments[0], bytes.into()).await.unwrap();
    owner.until_repaired().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_segment_is_not_offloaded_while_its_object_is_lost() {
    let owner = Owner::start().await;
    let segments = owner.objects("data").await;
    owner.damage(&segments[0], false).await;
    owner.retention.send_replace(LocalRetention { bytes_max: Some(0), since: None });
    until(async || owner.disk.count_offloaded(owner.dir.path()).unwrap() == segments.len()).await;
    owner.until_repaired().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_offload_replaces_a_corrupt_object_but_never_an_intact_one() {
    let owner = Owner::start().await;
    let segments = owner.objects("data").await;
    let read = async |at| owner.store.get(at).await.unwrap().bytes().await.unwrap();
    let intact = [read(&segments[0]).await, read(&segments[1]).await];
    let corrupt = |bytes: &[u8]| {
        let mut bytes = bytes.to_vec();
        bytes[30_000] ^= 1;
        bytes
    };
    let files = std::fs::read_dir(owner.dir.path()).unwrap().map(|entry| entry.unwrap().path());
    let mut copies = files.filter(|path| std::fs::read(path).is_ok_and(|bytes| bytes == intact[0]));
    let local = copies.next().unwrap();
    std::fs::write(&local, corrupt(&intact[0])).unwrap();
    owner.store.put(&segments[1], corrupt(&intact[1]).into()).await.unwrap();

    owner.retention.send_replace(LocalRetention { bytes_max: Some(0), since: None });
    let offloaded = || owner.disk.count_offloaded(owner.dir.path()).unwrap();
    until(async || offloaded() >= segments.len() - 1).await;
    assert!(local.exists());
    assert!([read(&segments[0]).await, read(&segments[1]).await] == intact);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_fenced_owner_neither_uploads_nor_repairs_after_its_fence_is_deleted() {
    for publishes in [true, false] {
        let mut owner = Owner::start().await;
        let mut progress = owner.running.as_ref().unwrap().progress.clone();
        owner.restore(RestoreMode::Failover).await.unwrap();
        let objects = owner.objects("log").await;
        let [.., last, fence, _record] = &objects[..] else { panic!("{objects:?}") };
        owner.damage(fence, false).await;
        let (tx, mut acknowledged) = oneshot::channel();
        if publishes {
            // The owner trusts its last check for a few seconds, which a failover outlasts.
            let idle_until = tokio::time::Instant::now() + Duration::from_secs(2);
            progress.wait_for(|progress| progress.safe_at > Some(idle_until)).await.unwrap();
            let done = |done| drop(tx.send(done));
            owner.topic().append(vec!["late".into()], WalSyncMode::FsyncBatch, done);
        } else {
            owner.damage(last, false).await;
        }
        assert!(matches!(owner.ended().await, UploadError::Fenced(_)));
        assert!(acknowledged.try_recv().is_err());
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_restore_names_a_damaged_segment_and_can_go_on_with_the_other_messages() {
    for (index, truncates, mode) in [
        (0, false, RestoreMode::TakeOverDamaged),
        (1, false, RestoreMode::Failover),
        (1, true, RestoreMode::TakeOverDamaged),
    ] {
        let mut owner = Owner::start().await;
        owner.stop().await;
        let at = owner.objects("data").await.swap_remove(index);
        owner.damage(&at, truncates).await;
        for strict in [RestoreMode::Copy, RestoreMode::ForceTakeOver] {
            let refused = owner.restore(strict).await.unwrap_err();
            assert!(matches!(refused, RestoreError::Damaged { .. }), "{refused}");
            assert!(refused.to_string().contains(at.as_ref()), "{refused}");
        }
        let mut stored = Vec::new();
        for object in owner.objects("").await {
            stored.extend(owner.store.get(&object).await.unwrap().bytes().await.unwrap());
        }
        let stored = String::from_utf8_lossy(&stored);
        let is_stored = |text: &&String| {
            let mut found = stored.match_indices(text.as_str());
            found.any(|(at, _)| !stored[..at].ends_with(|c: char| c.is_ascii_digit()))
        };
        let left: Vec<&String> = owner.published.iter().filter(is_stored).collect();
        let (restored, damage) = owner.restore(mode).await.unwrap();
        assert!(damage.contains(at.as_ref()), "{damage}");
        assert!(left.len() < owner.published.len());
        assert_eq!(restored.len(), left.len());
        assert!(restored.iter().eq(left));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_restore_goes_on_after_a_lost_catalog_snapshot_and_stops_at_an_empty_chunk() {
    let mut owner = Owner::start().await;
    owner.stop().await;
    let objects = owner.objects("log").await;
    owner.damage(&objects[1], false).await;
    let (restored, damage) = owner.restore(RestoreMode::TakeOverDamaged).await.unwrap();
    assert!(restored == owner.published && damage.contains(objects[1].as_ref()), "{damage}");

    owner.store.put(objects.last().unwrap(), PutPayload::new()).await.unwrap();
    assert_eq!(danube_tier::remote_log_end(&owner.store).await.unwrap().unwrap().end, 219);
    let (restored, _) = owner.restore(RestoreMode::TakeOverDamaged).await.unwrap();
    assert!(restored == owner.published[..owner.published.len() - 1]);
}

#[tokio::test(flavor = "multi_thread")]
async fn objects_that_a_listing_does_not_show_yet_are_not_lost() {
    let store = BlockingStore::open("log/");
    store.listings_lag.store(true, Relaxed);
    let owner = Owner::start_on(store).await;
    // The pass that finds the lost checkpoint has also checked the log objects.
    owner.damage(&owner.objects("state").await[0], false).await;
    until(async || !owner.objects("state").await.is_empty()).await;
    owner.until_repaired().await;
    assert!(!owner.running.unwrap().task.is_finished());
}

#[tokio::test(flavor = "multi_thread")]
async fn copies_of_adopted_segments_are_counted() {
    let owner = Owner::start().await;
    let stubs = dir();
    let mut segment = owner.log.snapshotter().take().unwrap().files[0].clone();
    segment.path = stubs.path().join("offloaded");
    let adoption = owner.running.unwrap().checkpoints.begin_adoption().await;
    let copier = danube_tier::copier_within(owner.store.clone(), String::new(), "own".into());
    adoption.copy_segments(&copier, &[(segment.clone(), segment)]).await.unwrap();
    assert_eq!(owner.health.requests().writes, 1);
}
