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

/// The longest that what was acknowledged may be on one machine only where a topic promises that it is shipped.
const UNSHIPPED_MAX: Duration = Duration::from_secs(5);
/// The same where a write buffer has it.
const BUFFERED_MAX: Duration = Duration::from_mins(1);
/// How long a broker that stops waits for the last of its log to arrive.
const FINISH_TIMEOUT: Duration = Duration::from_secs(2);

/// What is said while it is so.
pub const CUT_OFF: &str =
    "the other brokers have given this one up, and it cannot reach them; connect to another one";

/// And while that is.
const FILLING: &str = "it is still being given what this broker had before";

/// How it stands with the second home.
#[derive(Default)]
pub struct RemoteStorage {
    state: watched::Sender<State>,
    /// When the first publish came that no restore would find, while the log is begun and filled.
    exposed_since: Mutex<Option<Instant>>,
    /// What is wrong with the write buffer, if there is one and anything is.
    pub(super) buffer: Mutex<Option<Failing>>,
    /// The task that ships.
    run_by: OnceLock<AbortHandle>,
    /// The log's disk, which files may leave that the store has.
    pub(super) disk: OnceLock<Arc<AwayDisk>>,
}

/// Whether publishes are refused while the write buffer is of no use, and why it is, if so.
pub(super) type Failing = (bool, watched::Receiver<Option<String>>);

#[derive(Default, Clone)]
pub(super) enum State {
    /// There is none.
    #[default]
    Local,
    /// It is not open yet, and why, if that is known.
    Opening(Option<String>),
    /// The store is asked for a new log.
    Beginning(Arc<Pulse>),
    /// The log goes there.
    Shipping(Live),
    /// Others have fenced it, and cannot be asked which topics they have taken.
    CutOff,
    /// It does no more, for good.
    Ended(String),
}

/// A log that is shipped.
#[derive(Clone)]
pub(super) struct Live {
    pub(super) told: watched::Receiver<Shipped>,
    pub(super) pulse: Arc<Pulse>,
    pub(super) wanted: Arc<Notify>,
    pub(super) costs: Arc<Costs>,
    pub(super) states: States,
}

/// How it stands, for people.
#[derive(Debug, Clone, Default)]
pub struct Standing {
    /// `local`, `opening`, `filling`, `shipping`, `behind` or `ended`.
    pub word: &'static str,
    /// What a lost machine would take along at most, if anything can be restored.
    pub behind: Option<Duration>,
    pub shipped: Shipped,
    pub requests: Requests,
    /// What is wrong, if anything is.
    pub why: Option<String>,
}

impl Live {
    /// For how long what was written may be on this machine only; `None` while the log is filled.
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

    /// Refuses a write of a topic that promises `level`, if that cannot be kept.
    ///
    /// # Errors
    /// `Exhausted`, or `Precondition` where waiting is of no use.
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
                // Who waits for the store is promised nothing meanwhile, and an answer comes.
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
                    "its messages must be in the shared store, and this broker cannot write there: {why}"
                )));
            }
        };
        let level = level.as_str();
        Err(Fault::exhausted(format!(
            "with persistence {level} at most {} s may be missing in the shared store, and that is reached: {why}; \
             publish again in a moment, or see danube ctl cluster storage status",
            most.as_secs()
        )))
    }

    /// Whether a publish of `level` is to wait for the store, though that level does not. Until the log is filled, an earlier
    /// start may have left as much unshipped as is allowed; while it is backed up, this is the backpressure.
    pub fn holds(&self, level: Persistence, log: &Store) -> bool {
        let keeps_up = |told: &Shipped| {
            told.safe_at.is_some() && told.backed_up_at.is_none_or(|at| log.bytes_journaled() < at)
        };
        level == Persistence::WalShipped
            && !matches!(&*self.state.borrow(), State::Shipping(live) if keeps_up(&live.told.borrow()))
    }

    /// Whether its topics in shared storage may be served elsewhere, whatever its own catalog says.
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
                "with persistence wal_buffered a write buffer must have each message: {why}; publish again in a moment, or \
                 see danube ctl cluster write-buffer status"
            )))
        })
    }

    /// Why the write buffer takes nothing, if there is one and that is so.
    pub fn buffer_failing(&self) -> Option<String> {
        self.buffer.lock().as_ref().and_then(|(_, why)| why.borrow().clone())
    }

    /// How it stands now.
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

    /// What topics cost in the store, if the log is shipped there.
    pub fn costs(&self) -> Option<Arc<Costs>> {
        match &*self.state.borrow() {
            State::Shipping(live) => Some(Arc::clone(&live.costs)),
            _ => None,
        }
    }

    /// The states of the log, if it is shipped.
    pub fn states(&self) -> Option<States> {
        match &*self.state.borrow() {
            State::Shipping(live) => Some(live.states.clone()),
            _ => None,
        }
    }

    pub fn has(&self, disk: Arc<AwayDisk>) {
        let first = self.disk.set(disk).is_ok();
        debug_assert!(first, "there is one disk");
    }

    /// How many files of the log in `dir` are in the store only.
    ///
    /// # Errors
    /// `Retry`, where the disk does not say.
    pub fn files_away(&self, dir: &std::path::Path) -> Result<usize, Fault> {
        let count = self.disk.get().map_or(Ok(0), |disk| disk.count(dir));
        count.map_err(|error| Fault::retry(format!("cannot list {}: {error}", dir.display())))
    }

    pub fn is_run_by(&self, task: AbortHandle) {
        let first = self.run_by.set(task);
        debug_assert!(first.is_ok(), "one task ships");
    }

    /// Waits until a restore would begin with this start of the broker; `false` if it never will.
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
            // Its sender is part of `self`.
            let _ = states.changed().await;
        }
    }

    /// Waits until the store has everything up to frame `end`, if that does not take long; then no more is shipped.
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
            tracing::warn!("the last moments of the log are not in the shared store");
        }
    }
}
