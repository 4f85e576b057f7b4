//! The status of the upload to remote storage, and the admission check that depends on it.
//!
//! Invariant: a publish is refused when losing this machine could lose more than its topic's
//! persistence level allows.

use danube_core::Fault;
use danube_core::intent::Persistence;
use danube_store::Store;
use danube_tier::{AwayDisk, Costs, Pulse, Requests, Shipped, States};
use parking_lot::Mutex;
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};
use tokio::sync::{Notify, watch as watched};
use tokio::task::AbortHandle;

/// Maximum upload lag before publishes to topics that need remote storage are rejected.
const UNSHIPPED_MAX: Duration = Duration::from_secs(5);
/// Maximum upload lag for `wal_buffered` topics, whose messages are also in the write buffer.
const BUFFERED_MAX: Duration = Duration::from_mins(1);
/// How long a stopping broker waits for the end of its log to be uploaded.
const FINISH_TIMEOUT: Duration = Duration::from_secs(2);

/// Error text while this broker is fenced and cannot reach the catalog leader.
pub const CUT_OFF: &str =
    "the other brokers have given this one up, and it cannot reach them; connect to another one";

/// Error text during the initial upload of the existing log.
const FILLING: &str = "it is still being given what this broker had before";

/// The shared state of this broker's upload to remote storage. It decides whether publishes can be
/// accepted.
#[derive(Default)]
pub struct RemoteStorage {
    state: watched::Sender<State>,
    /// Time of the first publish that a restore would miss because the initial upload is
    /// incomplete.
    exposed_since: Mutex<Option<Instant>>,
    /// The health of the write buffer, or `None` if no buffer is configured.
    pub(super) buffer: Mutex<Option<Failing>>,
    /// Abort handle of the upload task.
    run_by: OnceLock<AbortHandle>,
    /// The log's disk layer, which can offload segments that have been uploaded.
    pub(super) disk: OnceLock<Arc<AwayDisk>>,
}

/// Whether to reject publishes while the write buffer is failing, and a channel with its current
/// error.
pub(super) type Failing = (bool, watched::Receiver<Option<String>>);

#[derive(Default, Clone)]
pub(super) enum State {
    /// No remote storage is configured.
    #[default]
    Local,
    /// Remote storage is not open yet. Holds the error of the last attempt, if any.
    Opening(Option<String>),
    /// A new log generation is being created in the object store.
    Beginning(Arc<Pulse>),
    /// The log is being uploaded.
    Shipping(Live),
    /// Another broker has fenced the log, and the catalog cannot be reached to learn which topics
    /// failed over.
    CutOff,
    /// Uploading has stopped permanently, for the given reason.
    Ended(String),
}

/// Handles for observing and controlling a running upload.
#[derive(Clone)]
pub(super) struct Live {
    pub(super) told: watched::Receiver<Shipped>,
    pub(super) pulse: Arc<Pulse>,
    pub(super) wanted: Arc<Notify>,
    pub(super) costs: Arc<Costs>,
    pub(super) states: States,
}

/// A snapshot of the upload's status, for operators.
#[derive(Debug, Clone, Default)]
pub struct Standing {
    /// `local`, `opening`, `filling`, `shipping`, `behind` or `ended`.
    pub word: &'static str,
    /// The upload lag: how much recent data would be lost with this machine. `None` if nothing can
    /// be restored yet.
    pub behind: Option<Duration>,
    pub shipped: Shipped,
    pub requests: Requests,
    /// The current error, if any.
    pub why: Option<String>,
}

impl Live {
    /// Returns the upload lag, or `None` during the initial upload.
    fn behind(&self) -> Option<Duration> {
        self.told.borrow().safe_at.map(|at| at.elapsed())
    }
}

impl RemoteStorage {
    pub(super) fn set(&self, state: State) {
        let was_safe = match self.state.send_replace(state) {
            State::Shipping(live) => live.behind().is_some(),
            before => matches!(before, State::Local),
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
        if !level.needs_store() {
            return Ok(());
        }
        let most = match level {
            Persistence::WalBuffered => BUFFERED_MAX,
            _ => UNSHIPPED_MAX,
        };
        let state = self.state.borrow();
        if let (State::Shipping(_), Persistence::WalBuffered) = (&*state, level) {
            self.check_buffer()?;
        }
        let exposed = || self.exposed_since.lock().get_or_insert_with(Instant::now).elapsed();
        let why = match &*state {
            State::Shipping(live) => match (live.behind(), level) {
                (Some(behind), _) if behind <= most => return Ok(()),
                // A `Tier` publish is acknowledged only after its upload, so it can safely wait.
                (None, Persistence::Tier) if live.pulse.failing().is_none() => return Ok(()),
                (None, _) if exposed() <= most => return Ok(()),
                (behind, _) => live.pulse.failing().map_or_else(
                    || behind.map_or(FILLING, |_| "it is slower than what is published").to_owned(),
                    |(_, why)| why,
                ),
            },
            State::Beginning(pulse) => match pulse.failing() {
                None if exposed() <= most => return Ok(()),
                failing => failing.map_or_else(|| "it does not answer".to_owned(), |(_, why)| why),
            },
            State::Opening(None) => return Ok(()),
            State::Opening(Some(why)) => why.clone(),
            State::CutOff => return Err(Fault::retry(CUT_OFF)),
            State::Local => "it is not configured any more".to_owned(),
            State::Ended(why) => {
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
            most.as_secs()
        )))
    }

    /// Returns whether a `wal_shipped` publish must wait for its upload, which it normally does
    /// not. It waits during the initial upload, because an earlier run may have used up the allowed
    /// lag, and as backpressure while the upload is backed up.
    pub fn holds(&self, level: Persistence, log: &Store) -> bool {
        let keeps_up = |told: &Shipped| {
            told.safe_at.is_some() && told.backed_up_at.is_none_or(|at| log.bytes_journaled() < at)
        };
        level == Persistence::WalShipped
            && !matches!(&*self.state.borrow(), State::Shipping(live) if keeps_up(&live.told.borrow()))
    }

    /// Returns whether this broker is fenced and cannot reach the catalog, so its topics may have
    /// failed over without its knowledge.
    pub(crate) fn is_cut_off(&self) -> bool {
        matches!(*self.state.borrow(), State::CutOff)
    }

    fn check_buffer(&self) -> Result<(), Fault> {
        let why = match &*self.buffer.lock() {
            Some((true, why)) => why.borrow().clone(),
            Some((false, _)) => None,
            None => Some("there is none now".to_owned()),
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
    pub fn standing(&self) -> Standing {
        match self.state.borrow().clone() {
            State::Local => Standing { word: "local", ..Standing::default() },
            State::Opening(why) => Standing { word: "opening", why, ..Standing::default() },
            State::Beginning(pulse) => {
                let why = pulse.failing().map(|(_, why)| why);
                Standing { word: "opening", why, ..Standing::default() }
            }
            State::CutOff => {
                Standing { word: "opening", why: Some(CUT_OFF.into()), ..Standing::default() }
            }
            State::Ended(why) => Standing { word: "ended", why: Some(why), ..Standing::default() },
            State::Shipping(live) => {
                let shipped = *live.told.borrow();
                let behind = shipped.safe_at.map(|at| at.elapsed());
                Standing {
                    word: match behind {
                        None => "filling",
                        Some(behind) if behind > UNSHIPPED_MAX => "behind",
                        Some(_) => "shipping",
                    },
                    behind,
                    shipped,
                    requests: live.pulse.requests(),
                    why: live.pulse.failing().map(|(_, why)| why),
                }
            }
        }
    }

    /// Returns the per-topic accounting of object store usage, or `None` if the log is not being
    /// uploaded.
    pub fn costs(&self) -> Option<Arc<Costs>> {
        match &*self.state.borrow() {
            State::Shipping(live) => Some(Arc::clone(&live.costs)),
            _ => None,
        }
    }

    /// Returns the handle to the log's remote checkpoints, or `None` if the log is not being
    /// uploaded.
    pub fn states(&self) -> Option<States> {
        match &*self.state.borrow() {
            State::Shipping(live) => Some(live.states.clone()),
            _ => None,
        }
    }

    pub fn has(&self, disk: Arc<AwayDisk>) {
        let first = self.disk.set(disk).is_ok();
        debug_assert!(first, "the log has exactly one disk");
    }

    /// Returns how many segments of the log in `dir` are offloaded and exist only in remote
    /// storage.
    ///
    /// # Errors
    /// `Retry` if the directory cannot be listed.
    pub fn files_away(&self, dir: &std::path::Path) -> Result<usize, Fault> {
        let count = self.disk.get().map_or(Ok(0), |disk| disk.count(dir));
        count.map_err(|error| Fault::retry(format!("cannot list {}: {error}", dir.display())))
    }

    pub fn is_run_by(&self, task: AbortHandle) {
        let first = self.run_by.set(task);
        debug_assert!(first.is_ok(), "only one upload task is started");
    }

    /// Waits for the initial upload, after which a restore would use this run's log. Returns
    /// `false` if uploading has stopped permanently.
    pub async fn filled(&self) -> bool {
        let mut states = self.state.subscribe();
        loop {
            let state = states.borrow_and_update().clone();
            if let State::Shipping(mut live) = state {
                if live.told.wait_for(|shipped| shipped.safe_at.is_some()).await.is_ok() {
                    return true;
                }
            } else if matches!(state, State::Ended(_)) {
                return false;
            }
            // Cannot fail: `self` owns the sender.
            let _ = states.changed().await;
        }
    }

    /// Waits briefly for the journal to be uploaded up to frame `end`, then stops the upload task.
    pub async fn finish(&self, end: u64) {
        self.wait_for(end).await;
        if let Some(task) = self.run_by.get() {
            task.abort();
        }
    }

    async fn wait_for(&self, end: u64) {
        let State::Shipping(mut live) = self.state.borrow().clone() else { return };
        if live.told.borrow().safe_at.is_none() {
            return;
        }
        live.wanted.notify_one();
        let stored = live.told.wait_for(|shipped| shipped.end >= end);
        if !matches!(tokio::time::timeout(FINISH_TIMEOUT, stored).await, Ok(Ok(_))) {
            tracing::warn!("the most recent log writes were not uploaded to remote storage");
        }
    }
}
