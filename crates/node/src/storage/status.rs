//! The status of the upload to remote storage. `danube_protocol::admission` decides what follows
//! from it.

use super::SpaceGate;
use danube_broker_telemetry::Clock;
use danube_core::Fault;
use danube_core::intent::Persistence;
use danube_protocol::admission::{Admission, Displacement, Refusal, UPLOAD_LAG_MAX, UploadPhase};
use danube_replica::Replicas;
use danube_store::Store;
use danube_tier::{
    RemoteCheckpoints, RemoteRequestCounts, RemoteStoreHealth, StorageCosts, TieredDisk,
    UploadProgress,
};
use parking_lot::Mutex;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, LazyLock, OnceLock};
use std::time::Duration;
use tokio::sync::{Notify, watch};
use tokio::task::AbortHandle;

/// How long a stopping broker waits for the end of its log to be uploaded.
const FINISH_TIMEOUT: Duration = Duration::from_secs(2);

/// How long a publish that is throttled to the upload's speed waits before it checks again that the
/// upload is working.
const PROGRESS_WAIT: Duration = Duration::from_millis(250);

/// Error text while this broker is fenced and cannot reach the catalog leader.
pub const FENCED_AND_ISOLATED: &str =
    "this broker was declared dead and cannot reach the other brokers; connect to another broker";

/// Error text while this broker reaches neither its replicas nor the catalog leader.
const WITHOUT_MAJORITY: &str = "no majority of the replicas is available, and this broker cannot \
                                reach the cluster's leader; connect to another broker";
/// Error text during the initial upload of the existing log.
const INITIAL_UPLOAD: &str = "the initial upload of the existing log has not finished";

/// The time base of admission control.
static CLOCK: LazyLock<Clock> = LazyLock::new(Clock::start);

/// The shared state of this broker's upload to remote storage. It decides whether publishes can be
/// accepted.
#[derive(Default)]
pub struct RemoteStorage {
    state: watch::Sender<UploadState>,
    admission: Mutex<Admission>,
    space: SpaceGate,
    /// `None` on a standalone broker.
    replicas: Option<Replicas>,
    /// Whether the local log is known to be at least as recent as the one in remote storage.
    is_log_current: AtomicBool,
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
    /// This broker's log was fenced or has no majority, and this broker cannot reach the catalog
    /// leader to learn which of its topics failed over.
    CutOff,
    /// Uploading has stopped permanently, for the given reason.
    Ended(String),
    /// Uploading has stopped permanently, and remote storage has newer data than this cluster
    /// member's disk. It must not serve the topics that depend on remote storage.
    Displaced(Displacement, String),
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

impl UploadState {
    fn phase(&self) -> UploadPhase {
        match self {
            UploadState::Local => UploadPhase::Local,
            UploadState::Opening(why) => UploadPhase::Opening { has_failed: why.is_some() },
            UploadState::Beginning(health) => {
                UploadPhase::Beginning { is_failing: health.failing().is_some() }
            }
            UploadState::Uploading(upload) => {
                let progress = *upload.progress.borrow();
                UploadPhase::Uploading {
                    lag: progress.safe_at.map(|at| at.elapsed()),
                    is_failing: upload.health.failing().is_some(),
                    is_advancing: progress.is_advancing(upload.health.writes_failing_for()),
                }
            }
            UploadState::CutOff => UploadPhase::CutOff,
            UploadState::Ended(_) => UploadPhase::Ended,
            UploadState::Displaced(displacement, _) => UploadPhase::Displaced(*displacement),
        }
    }

    /// Returns what remote storage has lost of this broker's log, until that is repaired.
    fn damage(&self) -> Option<String> {
        match self {
            UploadState::Beginning(health) => health.damage(),
            UploadState::Uploading(upload) => upload.health.damage(),
            _ => None,
        }
    }

    /// Describes why remote storage is behind, assuming that it is.
    fn cause(&self) -> String {
        let failing = |health: &RemoteStoreHealth, otherwise: &str| {
            health.failing().map_or_else(|| otherwise.to_owned(), |(_, why)| why)
        };
        match self {
            UploadState::Local => "neither replication nor remote storage is in use".to_owned(),
            UploadState::Opening(None) => INITIAL_UPLOAD.to_owned(),
            UploadState::Beginning(health) => {
                failing(health, "the upload destination is not responding")
            }
            UploadState::Uploading(upload) if upload.progress.borrow().safe_at.is_none() => {
                failing(&upload.health, INITIAL_UPLOAD)
            }
            UploadState::Uploading(upload) => {
                failing(&upload.health, "uploads cannot keep up with publishes")
            }
            UploadState::CutOff => FENCED_AND_ISOLATED.to_owned(),
            UploadState::Opening(Some(why))
            | UploadState::Ended(why)
            | UploadState::Displaced(_, why) => why.clone(),
        }
    }
}

impl RemoteStorage {
    pub fn new(replicas: Option<Replicas>) -> RemoteStorage {
        RemoteStorage { replicas, ..RemoteStorage::default() }
    }

    /// Returns this broker's access to replicated logs, or `None` on a standalone broker.
    pub fn replicas(&self) -> Option<&Replicas> {
        self.replicas.as_ref()
    }

    pub fn space(&self) -> &SpaceGate {
        &self.space
    }

    pub(super) fn limit_downloads(&self, bytes_max: u64) {
        if let Some(disk) = self.disk.get() {
            disk.limit_downloads(bytes_max);
        }
    }

    /// Returns the error text while this broker is cut off from its cluster.
    pub(crate) fn cut_off_text(&self) -> &'static str {
        self.why_no_majority().map_or(FENCED_AND_ISOLATED, |_| WITHOUT_MAJORITY)
    }

    /// Returns why this broker's log reaches no majority of its replicas, if that is known.
    pub fn why_no_majority(&self) -> Option<String> {
        self.replicas()?.why_no_majority()
    }

    pub(super) fn set(&self, state: UploadState) {
        let before = self.state.send_replace(state).phase();
        self.admission.lock().on_leaving(before);
    }

    pub fn phase(&self) -> UploadPhase {
        self.state.borrow().phase()
    }

    /// Returns whether neither replication nor remote storage is in use.
    pub fn is_local(&self) -> bool {
        matches!(*self.state.borrow(), UploadState::Local)
    }

    /// Returns whether the local log is known to be at least as recent as the one in remote
    /// storage. That is unknown after a start during which remote storage could not be read.
    pub fn is_log_current(&self) -> bool {
        self.is_log_current.load(Ordering::Acquire)
    }

    pub(super) fn set_log_current(&self, is_current: bool) {
        self.is_log_current.store(is_current, Ordering::Release);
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
        let state = self.state.borrow();
        if let (UploadState::Uploading(_), Persistence::WalBuffered) = (&*state, level) {
            self.check_buffer()?;
        }
        let phase = state.phase();
        if let Some(why) = self.why_no_majority() {
            return Err(Fault::exhausted(format!(
                "{why}; publish again in a moment, or see danube ctl cluster status"
            )));
        }
        // The usual case needs no lock.
        if phase.keeps_up_with(level) {
            return Ok(());
        }
        self.admission.lock().check(level, phase, CLOCK.now()).map_err(|refusal| match refusal {
            Refusal::CutOff => Fault::retry(FENCED_AND_ISOLATED),
            Refusal::Ended => Fault::precondition(format!(
                "the topic's messages must be uploaded to replicas or remote storage, and this \
                 broker cannot write there: {}",
                state.cause()
            )),
            Refusal::Lagging { limit } => Fault::exhausted(format!(
                "the upload lag has reached the limit of persistence {}, {} s: {}; publish again \
                 in a moment, or see danube ctl cluster storage status",
                level.as_str(),
                limit.as_secs(),
                state.cause()
            )),
        })
    }

    /// Returns whether a publish must wait for its upload although its level does not require that.
    pub fn must_wait_for_upload(&self, level: Persistence, log: &Store) -> bool {
        if level != Persistence::WalShipped {
            return false;
        }
        let state = self.state.borrow();
        let backpressure_at = match &*state {
            UploadState::Uploading(upload) => upload.progress.borrow().backpressure_at,
            _ => None,
        };
        let is_backed_up = backpressure_at.is_some_and(|at| log.bytes_journaled() >= at);
        state.phase().delays_shipped_publishes(is_backed_up)
    }

    /// Returns whether the journal, at `journaled` bytes, is ahead of a working upload by more than
    /// that upload transfers in about a second.
    pub fn is_outpaced_by(&self, journaled: u64) -> bool {
        let state = self.state.borrow();
        let UploadState::Uploading(upload) = &*state else { return false };
        let pace_at = upload.progress.borrow().pace_at;
        pace_at.is_some_and(|at| journaled >= at)
            && state.phase().paces_publishes()
            && self.why_no_majority().is_none()
    }

    /// Returns the size up to which a single write does not hold up the upload for long, if known.
    pub fn write_bytes_max(&self) -> Option<usize> {
        let UploadState::Uploading(upload) = &*self.state.borrow() else { return None };
        let allowance = upload.progress.borrow().backlog_allowance;
        (allowance > 0).then_some(allowance as usize)
    }

    /// Makes the uploader work at once, and waits briefly for its next progress.
    pub async fn next_progress(&self) {
        let UploadState::Uploading(mut upload) = self.state.borrow().clone() else { return };
        upload.progress.mark_unchanged();
        upload.flush_requested.notify_one();
        if let Ok(Err(_)) = tokio::time::timeout(PROGRESS_WAIT, upload.progress.changed()).await {
            // The uploader has ended, but `state` does not show that yet. Sleep, so that the caller
            // does not spin.
            tokio::time::sleep(PROGRESS_WAIT).await;
        }
    }

    /// Returns why the log is not being uploaded in time, or `None` if it is or there is no remote
    /// storage. Health reports, the overview and the metrics all use this.
    pub fn problem(&self) -> Option<String> {
        let state = self.state.borrow();
        state
            .damage()
            .or_else(|| self.why_no_majority())
            .or_else(|| (!state.phase().is_healthy()).then(|| state.cause()))
    }

    /// Returns whether the remote log is known to lack an object that a restore needs.
    pub fn is_remote_log_damaged(&self) -> bool {
        self.state.borrow().damage().is_some()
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
                let why = health.failing().map(|(_, why)| why).or_else(|| health.damage());
                UploadStatus { phase: "opening", why, ..UploadStatus::default() }
            }
            UploadState::CutOff => UploadStatus {
                phase: "opening",
                why: Some(self.cut_off_text().into()),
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
                    why: upload
                        .health
                        .failing()
                        .map(|(_, why)| why)
                        .or_else(|| upload.health.damage()),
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
    /// storage. Blocks on the disk.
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

    /// Waits until uploading has stopped because the log is damaged and its replicas are not.
    pub async fn until_log_is_given_up(&self) {
        let is_damaged = |state: &UploadState| {
            matches!(state, UploadState::Displaced(Displacement::DamagedDisk, _))
        };
        // Cannot fail: `self` owns the sender.
        let _ = self.state.subscribe().wait_for(is_damaged).await;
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
            tracing::warn!("the most recent log writes were not uploaded");
        }
    }
}
