//! The status of the upload to remote storage, and the admission check that depends on it.
//!
//! Invariant: a publish is refused when losing this machine could lose more than its topic's
//! persistence level allows.

use danube_core::Fault;
use danube_core::intent::Persistence;
use danube_store::Store;
use danube_tier::{
    RemoteCheckpoints, RemoteRequestCounts, RemoteStoreHealth, StorageCosts, TieredDisk,
    UploadProgress,
};
use parking_lot::Mutex;
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};
use tokio::sync::{Notify, watch};
use tokio::task::AbortHandle;

/// Maximum upload lag before publishes to topics that need remote storage are rejected.
const UPLOAD_LAG_MAX: Duration = Duration::from_secs(5);
/// Maximum upload lag for `wal_buffered` topics, whose messages are also in the write buffer.
const BUFFERED_UPLOAD_LAG_MAX: Duration = Duration::from_mins(1);
/// How long a stopping broker waits for the end of its log to be uploaded.
const FINISH_TIMEOUT: Duration = Duration::from_secs(2);

/// Error text while this broker is fenced and cannot reach the catalog leader.
pub const FENCED_AND_ISOLATED: &str =
    "this broker was declared dead and cannot reach the other brokers; connect to another broker";

/// Error text during the initial upload of the existing log.
const INITIAL_UPLOAD: &str = "the initial upload of the existing log has not finished";

/// The shared state of this broker's upload to remote storage. It decides whether publishes can be
/// accepted.
#[derive(Default)]
pub struct RemoteStorage {
    state: watch::Sender<UploadState>,
    /// Time of the first publish that a restore would miss because the initial upload is
    /// incomplete.
    exposed_since: Mutex<Option<Instant>>,
    /// The health of the write buffer, or `None` if no buffer is configured.
    pub(super) buffer: Mutex<Option<WriteBufferHealth>>,
    /// Abort handle of the upload task.
    upload_task: OnceLock<AbortHandle>,
    /// The log's disk layer, which can offload segments that have been uploaded.
    pub(super) disk: OnceLock<Arc<TieredDisk>>,
}

/// Whether to reject publishes while the write buffer is failing, and a channel with its current
/// error.
pub(super) type WriteBufferHealth = (bool, watch::Receiver<Option<String>>);

#[derive(Default, Clone)]
pub(super) enum UploadState {
    /// No remote storage is configured.
    #[default]
    Local,
    /// Remote storage is not open yet. Holds the error of the last attempt, if any.
    Opening(Option<String>),
    /// A new log generation is being created in the object store.
    Beginning(Arc<RemoteStoreHealth>),
    /// The log is being uploaded.
    Uploading(ActiveUpload),
    /// Another broker has fenced this broker's log, and this broker cannot reach the catalog leader
    /// to learn which of its topics failed over.
    CutOff,
    /// Uploading has stopped permanently, for the given reason.
    Ended(String),
    /// Uploading has stopped permanently, and remote storage has newer data than this cluster
    /// member's disk. It must not serve the topics that depend on remote storage.
    Displaced(Displacement, String),
}

/// Why a cluster member's copy of its topics is no longer the current one.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Displacement {
    /// Another copy of this broker's disk has continued its log. Its topics must fail over.
    OutdatedDisk,
    /// Remote storage belongs to another cluster.
    OtherCluster,
}

/// Handles for observing and controlling a running upload.
#[derive(Clone)]
pub(super) struct ActiveUpload {
    pub(super) progress: watch::Receiver<UploadProgress>,
    pub(super) health: Arc<RemoteStoreHealth>,
    pub(super) flush_requested: Arc<Notify>,
    pub(super) costs: Arc<StorageCosts>,
    pub(super) states: RemoteCheckpoints,
}

/// A snapshot of the upload's status, for operators.
#[derive(Debug, Clone, Default)]
pub struct UploadStatus {
    /// The upload phase: `local` (no remote storage), `opening`, `filling` (initial upload),
    /// `shipping` (up to date), `behind` or `ended` (uploads stopped).
    pub phase: &'static str,
    /// The upload lag: how much recent data would be lost with this machine. `None` if nothing can
    /// be restored yet.
    pub behind: Option<Duration>,
    pub shipped: UploadProgress,
    pub requests: RemoteRequestCounts,
    /// The current error, if any.
    pub why: Option<String>,
}

impl ActiveUpload {
    /// Returns the upload lag, or `None` during the initial upload.
    fn behind(&self) -> Option<Duration> {
        self.progress.borrow().safe_at.map(|at| at.elapsed())
    }
}

impl RemoteStorage {
    pub(super) fn set(&self, state: UploadState) {
        let was_safe = match self.state.send_replace(state) {
            UploadState::Uploading(upload) => upload.behind().is_some(),
            before => matches!(before, UploadState::Local),
        };
        if was_safe {
            *self.exposed_since.lock() = None;
        }
    }

    /// Rejects a write if remote storage cannot currently provide the persistence `level`.
    ///
    /// # Errors
    /// `Exhausted` if the upload lags or fails, `Retry` if this broker is fenced and isolated, and
    /// `Precondition` if uploading has stopped permanently.
    pub fn check(&self, level: Persistence) -> Result<(), Fault> {
        if !level.needs_object_store() {
            return Ok(());
        }
        let lag_max = match level {
            Persistence::WalBuffered => BUFFERED_UPLOAD_LAG_MAX,
            _ => UPLOAD_LAG_MAX,
        };
        let state = self.state.borrow();
        if let (UploadState::Uploading(_), Persistence::WalBuffered) = (&*state, level) {
            self.check_buffer()?;
        }
        let exposed_for = || self.exposed_since.lock().get_or_insert_with(Instant::now).elapsed();
        let why = match &*state {
            UploadState::Uploading(upload) => match (upload.behind(), level) {
                (Some(behind), _) if behind <= lag_max => return Ok(()),
                // A `Tier` publish is acknowledged only after its upload, so it can safely wait.
                (None, Persistence::Tier) if upload.health.failing().is_none() => return Ok(()),
                (None, _) if exposed_for() <= lag_max => return Ok(()),
                (behind, _) => upload.health.failing().map_or_else(
                    || {
                        behind
                            .map_or(INITIAL_UPLOAD, |_| "uploads cannot keep up with publishes")
                            .to_owned()
                    },
                    |(_, why)| why,
                ),
            },
            UploadState::Beginning(health) => match health.failing() {
                None if exposed_for() <= lag_max => return Ok(()),
                failing => failing
                    .map_or_else(|| "remote storage is not responding".to_owned(), |(_, why)| why),
            },
            UploadState::Opening(None) => return Ok(()),
            UploadState::Opening(Some(why)) => why.clone(),
            UploadState::CutOff => return Err(Fault::retry(FENCED_AND_ISOLATED)),
            UploadState::Local => "remote storage is no longer configured".to_owned(),
            UploadState::Ended(why) | UploadState::Displaced(_, why) => {
                return Err(Fault::precondition(format!(
                    "the topic's messages must be uploaded to remote storage, and this \
                     broker cannot write there: {why}"
                )));
            }
        };
        let level = level.as_str();
        Err(Fault::exhausted(format!(
            "the upload lag has reached the limit of persistence {level}, {} s: {why}; \
             publish again in a moment, or see danube ctl cluster storage status",
            lag_max.as_secs()
        )))
    }

    /// Returns whether a `wal_shipped` publish must wait for its upload, which it normally does
    /// not. It waits during the initial upload, because an earlier run may have used up the allowed
    /// lag, and as backpressure while the upload is backed up.
    pub fn must_wait_for_upload(&self, level: Persistence, log: &Store) -> bool {
        let keeps_up = |progress: &UploadProgress| {
            progress.safe_at.is_some()
                && progress.backpressure_at.is_none_or(|at| log.bytes_journaled() < at)
        };
        level == Persistence::WalShipped
            && !matches!(&*self.state.borrow(), UploadState::Uploading(upload) if keeps_up(&upload.progress.borrow()))
    }

    /// Returns whether this broker is fenced and cannot reach the catalog, so its topics may have
    /// failed over without its knowledge.
    pub(crate) fn is_cut_off(&self) -> bool {
        matches!(*self.state.borrow(), UploadState::CutOff)
    }

    pub(crate) fn displacement(&self) -> Option<Displacement> {
        match *self.state.borrow() {
            UploadState::Displaced(displacement, _) => Some(displacement),
            _ => None,
        }
    }

    /// Returns why the log is not being uploaded in time, or `None` if it is or there is no remote
    /// storage. Health reports, the overview and the metrics all use this.
    pub fn problem(&self) -> Option<String> {
        let UploadStatus { phase, why, .. } = self.status();
        match phase {
            "shipping" => None,
            "behind" => why.or_else(|| Some("uploads cannot keep up with publishes".to_owned())),
            _ => why,
        }
    }

    fn check_buffer(&self) -> Result<(), Fault> {
        let why = match &*self.buffer.lock() {
            Some((true, why)) => why.borrow().clone(),
            Some((false, _)) => None,
            None => Some("no write buffer is configured".to_owned()),
        };
        why.map_or(Ok(()), |why| {
            Err(Fault::exhausted(format!(
                "persistence wal_buffered requires each message to reach a write buffer: \
                 {why}; publish again in a moment, or see danube ctl cluster write-buffer \
                 status"
            )))
        })
    }

    /// Returns the write buffer's current error, or `None` if it is healthy or not configured.
    pub fn buffer_failing(&self) -> Option<String> {
        self.buffer.lock().as_ref().and_then(|(_, why)| why.borrow().clone())
    }

    /// Returns the current status of the upload.
    pub fn status(&self) -> UploadStatus {
        match self.state.borrow().clone() {
            UploadState::Local => UploadStatus { phase: "local", ..UploadStatus::default() },
            UploadState::Opening(why) => {
                UploadStatus { phase: "opening", why, ..UploadStatus::default() }
            }
            UploadState::Beginning(health) => {
                let why = health.failing().map(|(_, why)| why);
                UploadStatus { phase: "opening", why, ..UploadStatus::default() }
            }
            UploadState::CutOff => UploadStatus {
                phase: "opening",
                why: Some(FENCED_AND_ISOLATED.into()),
                ..UploadStatus::default()
            },
            UploadState::Ended(why) | UploadState::Displaced(_, why) => {
                UploadStatus { phase: "ended", why: Some(why), ..UploadStatus::default() }
            }
            UploadState::Uploading(upload) => {
                let shipped = *upload.progress.borrow();
                let behind = shipped.safe_at.map(|at| at.elapsed());
                UploadStatus {
                    phase: match behind {
                        None => "filling",
                        Some(behind) if behind > UPLOAD_LAG_MAX => "behind",
                        Some(_) => "shipping",
                    },
                    behind,
                    shipped,
                    requests: upload.health.requests(),
                    why: upload.health.failing().map(|(_, why)| why),
                }
            }
        }
    }

    /// Returns the per-topic accounting of object store usage, or `None` if the log is not being
    /// uploaded.
    pub fn costs(&self) -> Option<Arc<StorageCosts>> {
        match &*self.state.borrow() {
            UploadState::Uploading(upload) => Some(Arc::clone(&upload.costs)),
            _ => None,
        }
    }

    /// Returns the handle to the log's remote checkpoints, or `None` if the log is not being
    /// uploaded.
    pub fn states(&self) -> Option<RemoteCheckpoints> {
        match &*self.state.borrow() {
            UploadState::Uploading(upload) => Some(upload.states.clone()),
            _ => None,
        }
    }

    pub fn set_disk(&self, disk: Arc<TieredDisk>) {
        let first = self.disk.set(disk).is_ok();
        debug_assert!(first, "the log has exactly one disk");
    }

    /// Returns how many segments of the log in `dir` are offloaded and exist only in remote
    /// storage.
    ///
    /// # Errors
    /// `Retry` if the directory cannot be listed.
    pub fn offloaded_file_count(&self, dir: &std::path::Path) -> Result<usize, Fault> {
        let count = self.disk.get().map_or(Ok(0), |disk| disk.count_offloaded(dir));
        count.map_err(|error| Fault::retry(format!("cannot list {}: {error}", dir.display())))
    }

    pub fn set_upload_task(&self, task: AbortHandle) {
        let first = self.upload_task.set(task);
        debug_assert!(first.is_ok(), "only one upload task is started");
    }

    /// Waits for the initial upload, after which a restore would use this run's log. Returns
    /// `false` if uploading has stopped permanently.
    pub async fn wait_for_initial_upload(&self) -> bool {
        let mut states = self.state.subscribe();
        loop {
            let state = states.borrow_and_update().clone();
            if let UploadState::Uploading(mut upload) = state {
                if upload.progress.wait_for(|progress| progress.safe_at.is_some()).await.is_ok() {
                    return true;
                }
            } else if matches!(state, UploadState::Ended(_) | UploadState::Displaced(..)) {
                return false;
            }
            // Cannot fail: `self` owns the sender.
            let _ = states.changed().await;
        }
    }

    /// Waits briefly for the journal to be uploaded up to frame `end`, then stops the upload task.
    pub async fn finish(&self, end: u64) {
        self.wait_for(end).await;
        if let Some(task) = self.upload_task.get() {
            task.abort();
        }
    }

    async fn wait_for(&self, end: u64) {
        let UploadState::Uploading(mut upload) = self.state.borrow().clone() else { return };
        if upload.progress.borrow().safe_at.is_none() {
            return;
        }
        upload.flush_requested.notify_one();
        let uploaded = upload.progress.wait_for(|progress| progress.end >= end);
        if !matches!(tokio::time::timeout(FINISH_TIMEOUT, uploaded).await, Ok(Ok(_))) {
            tracing::warn!("the most recent log writes were not uploaded to remote storage");
        }
    }
}
