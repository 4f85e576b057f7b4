//! The broker of a history, and the uploader that the test plays for it.

use super::super::FaultyDisk;
use super::claims::{LogEnds, Promise, QueueIds};
use crate::options::BrokerOptions;
use crate::parts::Parts;
use danube_broker_node::storage::UploadSupervisor;
use danube_broker_topics::IfMissing;
use danube_catalog::change::{ConfigureStorage, ConfigureTopic, ConfigureWriteBuffer};
use danube_catalog::{Storage, StorageMode, TopicOverrides, WriteBuffer};
use danube_core::{Delivery, Incarnation, Intent, SubscriptionName, TopicName};
use danube_meta::{Meta, MetaOptions};
use danube_store::disk::ScratchDisk;
use danube_store::{LogRebuilder, Store, StoreOptions, WalChunk, WalReader};
use std::path::Path;
use std::sync::Arc;
use tempfile::TempDir;
use tokio::sync::watch;

pub(super) const SUBSCRIPTION: &str = "workers";

pub(super) struct SimulatedBroker {
    pub(super) disk: FaultyDisk,
    process: Process,
    /// The checkpoint of the empty log.
    checkpoint: Vec<u8>,
    /// Everything that was written to the journal. A chunk ends wherever a log end was observed.
    chunks: Vec<WalChunk>,
    uploaded_end: u64,
    buffered_end: u64,
    dir: TempDir,
}

/// One run of the broker.
struct Process {
    parts: Arc<Parts>,
    object_store: WalReader,
    write_buffer: WalReader,
}

fn store_options(dir: &Path, incarnation: Incarnation) -> StoreOptions {
    // Without maintenance, nothing is synced or sealed unasked.
    StoreOptions {
        background: false,
        file_bytes_max: 4 << 20,
        ..StoreOptions::new(dir, incarnation)
    }
}

impl Process {
    async fn start(dir: &Path, disk: &FaultyDisk, meta: Meta, incarnation: Incarnation) -> Process {
        let options = store_options(&dir.join("wal"), incarnation);
        let store = Store::open_on(Arc::new(disk.clone()), options, &mut |_| {}).expect("opens");
        let parts = crate::tests::start_parts(&BrokerOptions::default(), meta, store, incarnation);
        // This ends the broker's own uploader before it has run.
        parts.storage.finish(0).await;
        let object_store = parts.store.wal_reader();
        let write_buffer = parts.store.buffer_wal_reader(parts.store.end_at_open());
        Process { parts, object_store, write_buffer }
    }

    /// Puts the upload into its first phase, in which publishes of every level are admitted.
    async fn begin_upload(&self, dir: &Path) {
        let supervisor = UploadSupervisor {
            shared: Arc::clone(&self.parts.storage),
            meta: self.parts.catalog.meta().clone(),
            dir: dir.join("wal"),
            retention: watch::channel(Default::default()).1,
            has_successors: false,
            accepts_loss: false,
            open_buffer_reader: Box::new(|_| None),
            is_claimed_for_peers: Box::new(|| Box::pin(async { false })),
            fence: Box::new(|| {}),
            verdict: self.parts.availability.watch_verdict(),
        };
        // Without readers of the log, it returns before it opens remote storage.
        supervisor.run(|| None).await;
    }
}

impl SimulatedBroker {
    pub(super) async fn start() -> SimulatedBroker {
        let dir = tempfile::tempdir().expect("a directory");
        let meta = Meta::open(MetaOptions::new(dir.path().join("raft"))).await.expect("opens");
        meta.raise_to_min_level(danube_broker_telemetry::Clock::wall, drop).await.expect("raised");
        let disk = FaultyDisk::default();
        let process = Process::start(dir.path(), &disk, meta, Incarnation(1)).await;
        let checkpoint =
            process.parts.store.snapshotter().take().expect("taken").checkpoint.clone();
        let storage = Storage {
            mode: StorageMode::SharedFs,
            backend: "filesystem".into(),
            root: dir.path().join("unused").display().to_string(),
            options: Default::default(),
        };
        let buffer = WriteBuffer::of_profile(vec!["redis://127.0.0.1:1".into()], Some("dev"));
        let buffer = Some(buffer.expect("well formed"));
        let catalog = &process.parts.catalog;
        catalog.commit(ConfigureStorage { storage: Some(storage), force: false }).await.unwrap();
        catalog.commit(ConfigureWriteBuffer { buffer }).await.unwrap();
        process.begin_upload(dir.path()).await;
        let chunks = Vec::new();
        SimulatedBroker { disk, process, checkpoint, chunks, uploaded_end: 0, buffered_end: 0, dir }
    }

    pub(super) fn parts(&self) -> Arc<Parts> {
        Arc::clone(&self.process.parts)
    }

    pub(super) async fn create_queue(&self, name: &TopicName, promise: Promise) {
        let topics = &self.process.parts.topics;
        topics.create(name, Delivery::Reliable, Some(Intent::TaskQueue)).await.expect("created");
        let subscription = SubscriptionName::parse(SUBSCRIPTION).expect("well formed");
        topics.prepare_pull(name, &subscription, IfMissing::CreateAtEarliest).await.unwrap();
        self.configure(name, promise).await;
    }

    pub(super) async fn configure(&self, name: &TopicName, promise: Promise) {
        let set = TopicOverrides {
            persistence: Some(promise.level),
            wal_sync_mode: Some(promise.mode),
            ..TopicOverrides::default()
        };
        let change = ConfigureTopic { topic: name.clone(), set, clear: Vec::new() };
        self.process.parts.catalog.commit_and_wait(change).await.expect("configured");
    }

    pub(super) fn queue(&self, name: &TopicName) -> QueueIds {
        let view = self.process.parts.catalog.view();
        let topic = view.topic(name).expect("it was created");
        let subscription = topic.subscriptions.values().next().expect("it was created");
        QueueIds { topic: topic.id, subscription: subscription.id }
    }

    /// Closes the log under the running topics, and starts again on the same disk.
    pub(super) async fn restart(&mut self) {
        let meta = self.process.parts.catalog.meta().clone();
        let incarnation = Incarnation(self.process.parts.incarnation.0 + 1);
        self.stop_process().await;
        self.process = Process::start(self.dir.path(), &self.disk, meta, incarnation).await;
        self.process.begin_upload(self.dir.path()).await;
    }

    pub(super) async fn stop(&mut self) {
        self.stop_process().await;
        self.process.parts.catalog.meta().close().await;
    }

    async fn stop_process(&mut self) {
        self.process.parts.store.close().expect("closes");
        self.log_ends();
        self.process.parts.stopping.cancel();
        self.process.parts.topics.stop_all().await;
    }

    /// Returns how much of the log would survive each kind of failure now.
    pub(super) fn log_ends(&mut self) -> LogEnds {
        let synced = self.process.parts.store.durable_end();
        let reader = &mut self.process.write_buffer;
        while let Some(chunk) = reader.next_chunk(0, 1, usize::MAX).expect("the journal is read") {
            self.chunks.push(chunk);
        }
        LogEnds {
            written: self.chunks.last().map_or(0, |chunk| chunk.end),
            synced,
            buffered: self.buffered_end.max(self.uploaded_end),
            uploaded: self.uploaded_end,
        }
    }

    pub(super) fn upload(&mut self) {
        self.uploaded_end = self.log_ends().written;
        self.process.parts.store.sync().expect("synced");
        self.process.object_store.mark_restorable(self.uploaded_end);
    }

    pub(super) fn fill_write_buffer(&mut self) {
        self.buffered_end = self.log_ends().written;
        self.process.write_buffer.mark_restorable(self.buffered_end);
    }

    /// Opens a log in `dir` that has the frames below `end`, and the rest of their last chunk.
    pub(super) fn restore(&self, dir: &Path, end: u64) -> Store {
        let mut rebuilder = LogRebuilder::begin(dir, &self.checkpoint).unwrap().as_scratch();
        for chunk in self.chunks.iter().take_while(|chunk| chunk.begin < end) {
            rebuilder.append_chunk(&chunk.bytes).expect("the chunks are consecutive");
        }
        rebuilder.finish().expect("rebuilt");
        let options = store_options(dir, Incarnation(1_000));
        Store::open_on(Arc::new(ScratchDisk), options, &mut |_| {}).expect("opens")
    }
}
