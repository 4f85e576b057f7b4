//! The task that uploads this broker's log to the remote storage that the catalog names, and
//! restarts the upload after a failure, a fence or a change of configuration.

use super::location::{buffer, log_location};
use super::ownership::{ClaimError, StorageRoot};
use super::status::{ActiveUpload, Displacement, FENCED_AND_ISOLATED, RemoteStorage, UploadState};
use crate::rejoin::mark_alive;
use danube_broker_telemetry::Clock;
use danube_catalog::{Catalog, OnWaitTimeout, Storage};
use danube_core::NodeId;
use danube_meta::Meta;
use danube_store::{LogSnapshotter, WalReader};
use danube_tier::{
    CatalogSnapshotFn, LocalRetention, LogUploader, OwnershipError, RemoteStore,
    StorageLocationError, UploadError, UploadProgress, ValkeyWriter, WriteBufferError,
    begin_generation, open_monitored,
};
use parking_lot::Mutex;
use std::convert::Infallible;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::sync::watch;

/// Delay before a failed upload is restarted.
const UPLOAD_RETRY_DELAY: Duration = Duration::from_secs(5);
/// How long to wait for the catalog leader after a fence before this broker considers itself
/// isolated.
const LEADER_TIMEOUT: Duration = Duration::from_secs(2);
/// Delay between attempts to reach the catalog leader.
const REJOIN_RETRY_DELAY: Duration = Duration::from_millis(250);
/// Minimum interval between uploaded catalog snapshots in a cluster, for changes that do not
/// affect this broker's topics.
const CLUSTER_SNAPSHOT_INTERVAL: Duration = Duration::from_secs(10);

/// An error that stopped the upload of the log.
#[derive(Debug, thiserror::Error)]
enum UploaderError {
    #[error(transparent)]
    Location(#[from] StorageLocationError),
    #[error(transparent)]
    Owner(#[from] OwnershipError),
    #[error(transparent)]
    Claim(#[from] ClaimError),
    #[error(transparent)]
    Upload(#[from] UploadError),
}

impl UploaderError {
    /// Returns whether the error is permanent, so that retrying cannot help.
    fn is_permanent(&self) -> bool {
        matches!(
            self,
            UploaderError::Owner(OwnershipError::Taken { .. } | OwnershipError::Outdated { .. })
                | UploaderError::Claim(ClaimError::Foreign(_) | ClaimError::CatalogBehind(_))
                | UploaderError::Upload(UploadError::Fenced(_) | UploadError::Foreign(_))
        )
    }

    /// Returns why a cluster member that gets this error no longer has the current copy of its
    /// topics.
    fn displacement(&self) -> Option<Displacement> {
        match self {
            UploaderError::Owner(
                OwnershipError::Taken { .. } | OwnershipError::Outdated { .. },
            ) => Some(Displacement::OutdatedDisk),
            UploaderError::Claim(ClaimError::Foreign(_)) => Some(Displacement::OtherCluster),
            _ => None,
        }
    }
}

/// The task that uploads a broker's log to remote storage.
pub struct UploadSupervisor {
    pub shared: Arc<RemoteStorage>,
    pub meta: Meta,
    /// The journal's directory.
    pub dir: PathBuf,
    /// Limits on the uploaded segments that are kept on the local disk.
    pub retention: watch::Receiver<LocalRetention>,
    /// Whether another broker may take over this broker's topics in a failover.
    pub has_successors: bool,
    /// Whether an operator has accepted, for this start, the loss of data that this broker lacks.
    pub accepts_loss: bool,
    /// Opens a journal reader for the write buffer, starting at the given frame.
    pub open_buffer_reader: Box<dyn Fn(u64) -> Option<WalReader> + Send + Sync>,
    /// Stops the topics that have failed over, or may have.
    pub fence: Box<dyn Fn() + Send + Sync>,
}

impl UploadSupervisor {
    /// Uploads the log to the storage that the catalog names, restarting when that setting changes.
    /// Returns when `store` returns `None` because the log is closed.
    pub async fn run(self, store: impl Fn() -> Option<(WalReader, LogSnapshotter)>) {
        loop {
            let configured = self.meta.view().storage().cloned();
            let changed = self.wait_for_change(&configured, Catalog::storage);
            let Some(storage) = configured.clone() else {
                self.shared.set(UploadState::Local);
                changed.await;
                continue;
            };
            self.shared.set(UploadState::Opening(None));
            tokio::select! {
                () = changed => {}
                () = self.upload_with_retries(&storage, &store) => return,
            }
        }
    }

    /// Uploads to `storage`, retrying after transient failures. Returns only when the local log is
    /// closed.
    async fn upload_with_retries(
        &self,
        storage: &Storage,
        store: &impl Fn() -> Option<(WalReader, LogSnapshotter)>,
    ) {
        while let Some((wal_reader, snapshotter)) = store() {
            let Err(error) = self.upload(storage, wal_reader, snapshotter).await else { return };
            let why = storage.redact(&error.to_string());
            let is_in_cluster = self.meta.view().broker(self.meta.node()).is_some();
            if is_in_cluster && matches!(error, UploaderError::Upload(UploadError::Fenced(_))) {
                tracing::warn!(
                    "this broker was declared dead and its log was fenced; starting a new log"
                );
                self.wait_for_catalog(store).await;
                continue;
            }
            if error.is_permanent() {
                tracing::error!(why, "log uploads have stopped");
                let has_peers = self.meta.view().brokers().nth(1).is_some();
                self.shared.set(match error.displacement().filter(|_| has_peers) {
                    Some(displacement) => UploadState::Displaced(displacement, why),
                    None => UploadState::Ended(why),
                });
                (self.fence)();
                self.fail_pending_writes(store);
                return std::future::pending().await;
            }
            tracing::warn!(why, "cannot upload the log; retrying");
            self.shared.set(UploadState::Opening(Some(why)));
            tokio::time::sleep(UPLOAD_RETRY_DELAY).await;
        }
    }

    async fn upload(
        &self,
        storage: &Storage,
        wal_reader: WalReader,
        snapshotter: LogSnapshotter,
    ) -> Result<(), UploaderError> {
        let location = log_location(storage, self.meta.node())?;
        let secrets = storage.clone();
        let (store, health) = open_monitored(&location, move |text| secrets.redact(text))?;
        self.shared.set(UploadState::Beginning(Arc::clone(&health)));
        let (root, cluster) = (StorageRoot::open(storage)?, self.meta.cluster_name());
        let admission = root.admit(cluster.as_deref(), &self.meta.view()).await?;
        location.create_directory().await?;
        let run =
            begin_generation(&store, &location.to_string(), &self.dir, Clock::wall().0).await?;
        let (node, view) = (self.meta.node(), self.meta.view());
        root.confirm(admission, cluster.as_deref(), node, &view, self.accepts_loss).await?;
        self.rejoin().await;
        let (tx, rx) = watch::channel(UploadProgress::default());
        let mut uploader =
            LogUploader::new(store.clone(), run, catalog_snapshot_source(self.meta.clone()), tx);
        if self.has_successors {
            uploader = uploader.with_checkpoint_per_file();
        }
        let uploader = match self.shared.disk.get() {
            Some(disk) => uploader.with_offloading(Arc::clone(disk), self.retention.clone()),
            None => uploader,
        };
        let (flush_requested, costs, states) =
            (uploader.flush_notifier(), uploader.costs(), uploader.checkpoints());
        let buffering = self.run_write_buffer(store, location.to_string(), run, rx.clone());
        self.shared.set(UploadState::Uploading(ActiveUpload {
            progress: rx,
            health,
            flush_requested,
            costs,
            states,
        }));
        tracing::info!(%location, run, "log uploads are working");
        tokio::select! {
            done = uploader.run(wal_reader, snapshotter) => Ok(done?),
            never = buffering => match never {},
            never = danube_tier::sweep_partial_uploads(&location) => match never {},
        }
    }

    /// Waits until the catalog leader is reachable after a fence. An unreachable leader alone may
    /// be a lost quorum, which stops no topic. Together with a fence it means that the cluster
    /// continues without this broker, so clients are told to reconnect elsewhere.
    async fn wait_for_catalog(&self, store: &impl Fn() -> Option<(WalReader, LogSnapshotter)>) {
        while !matches!(
            tokio::time::timeout(LEADER_TIMEOUT, self.meta.catch_up()).await,
            Ok(Ok(()))
        ) {
            if !self.shared.is_cut_off() {
                tracing::error!("{FENCED_AND_ISOLATED}");
                self.shared.set(UploadState::CutOff);
            }
            (self.fence)();
            self.fail_pending_writes(store);
            tokio::time::sleep(REJOIN_RETRY_DELAY).await;
        }
    }

    /// Fails the writes that were waiting for upload when the log was fenced. The log hands such
    /// writes to its next journal readers, so this opens those readers and drops them.
    fn fail_pending_writes(&self, store: &impl Fn() -> Option<(WalReader, LogSnapshotter)>) {
        drop((store(), (self.open_buffer_reader)(0)));
    }

    /// Registers this broker as alive, then stops the topics that have failed over. Call this after
    /// starting a log generation and before its first acknowledgement: a successor that fenced the
    /// previous generation does not know the new one, so its failover must be cancelled or already
    /// complete.
    async fn rejoin(&self) {
        while let Err(fault) = mark_alive(&self.meta).await {
            self.shared.set(UploadState::Opening(Some(fault.message)));
            tokio::time::sleep(REJOIN_RETRY_DELAY).await;
        }
        (self.fence)();
    }

    /// Waits until the catalog value that `read` selects differs from `current`.
    async fn wait_for_change<T: PartialEq>(
        &self,
        current: &Option<T>,
        read: impl Fn(&Catalog) -> Option<&T>,
    ) {
        let mut revisions = self.meta.watch();
        while read(&self.meta.view()) == current.as_ref() {
            if revisions.changed().await.is_err() {
                std::future::pending::<()>().await;
            }
        }
    }

    /// Copies journal data that is not yet uploaded to the write buffer, whenever the catalog
    /// configures one.
    async fn run_write_buffer(
        &self,
        store: RemoteStore,
        location: String,
        run: u64,
        progress: watch::Receiver<UploadProgress>,
    ) -> Infallible {
        loop {
            let configured = self.meta.view().write_buffer().cloned();
            let changed = self.wait_for_change(&configured, Catalog::write_buffer);
            let Some(config) = &configured else {
                *self.shared.buffer.lock() = None;
                changed.await;
                continue;
            };
            let (tx, rx) = watch::channel(None);
            *self.shared.buffer.lock() = Some((config.on_wait_timeout == OnWaitTimeout::Fail, rx));
            let buffering = ValkeyWriter::new(
                buffer(config),
                (&location, run),
                catalog_snapshot_source(self.meta.clone()),
                progress.clone(),
                tx,
            )
            .with_store(store.clone());
            let write_loop = async {
                if let WriteBufferError::Fenced = buffering.run(&self.open_buffer_reader).await {
                    tracing::error!(
                        "the write buffer was fenced by another broker; writes to it have stopped"
                    );
                }
                std::future::pending::<()>().await;
            };
            tokio::select! {
                () = changed => {}
                () = write_loop => {}
            }
        }
    }
}

/// Returns the callback that encodes catalog snapshots to upload with the log, for use in a
/// restore. Unless forced, it skips a snapshot that is unchanged, or that is too recent and changes
/// nothing that this broker's frames can depend on.
fn catalog_snapshot_source(meta: Meta) -> CatalogSnapshotFn {
    let last: Mutex<Option<(Arc<Catalog>, Instant)>> = Mutex::default();
    Arc::new(move |force| {
        let view = meta.view();
        let mut last = last.lock();
        let is_fresh = last.as_ref().is_some_and(|(last, at)| {
            let is_replicated = view.brokers().nth(1).is_some();
            Arc::ptr_eq(last, &view)
                || (is_replicated
                    && at.elapsed() < CLUSTER_SNAPSHOT_INTERVAL
                    && !affects_topics_of(meta.node(), last, &view))
        });
        if is_fresh && !force {
            return None;
        }
        let bytes = view.without_storage().encode();
        *last = Some((view, Instant::now()));
        Some(bytes)
    })
}

/// Returns whether the changes from `before` to `after` affect a topic that `node` owns in either.
fn affects_topics_of(node: NodeId, before: &Catalog, after: &Catalog) -> bool {
    let owns =
        |view: &Catalog, id| view.topic_by_id(id).is_some_and(|(_, topic)| topic.owner == node);
    after.affected_since(before).into_iter().any(|id| owns(before, id) || owns(after, id))
}
