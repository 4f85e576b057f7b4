//! The log's second home: follows what the catalog says of it, ships there, and says how far it has come.
//!
//! One task owns this. How a log is shipped and who may do so is left to `danube-tier`, what a topic promises to its
//! settings; here it is decided whether such a promise can be kept at the moment.
//!
//! Law: where a topic promises more than this broker's disk, nothing is taken that a lost machine would take along
//! beyond that promise.

use crate::clock::Clock;
use crate::cluster;
use danube_catalog::{Catalog, OnWaitTimeout, Storage, WriteBuffer};
use danube_core::intent::Persistence;
use danube_core::{Fault, NodeId};
use danube_meta::Meta;
use danube_store::{Bases, Cutter, Store};
use danube_tier::{
    AwayDisk, Backend, Beside, Buffer, BufferError, Buffering, Costs, LocalRetention, OwnerError,
    Place, PlaceError, Pulse, Requests, ShipError, Shipped, Shipping, States, begin, watch,
};
use parking_lot::Mutex;
use std::convert::Infallible;
use std::io::ErrorKind;
use std::path::PathBuf;
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};
use tokio::sync::{Notify, watch as watched};
use tokio::task::AbortHandle;

/// The longest that what was acknowledged may be on one machine only where a topic promises that it is shipped.
const UNSHIPPED_MAX: Duration = Duration::from_secs(5);
/// The same where a write buffer has it.
const BUFFERED_MAX: Duration = Duration::from_mins(1);
/// Pause before it is tried once more to begin.
const PAUSE: Duration = Duration::from_secs(5);
/// How long the catalog may be silent after a fence.
const REACH_TIMEOUT: Duration = Duration::from_secs(2);
/// Pause before the catalog is asked once more.
const REJOIN_PAUSE: Duration = Duration::from_millis(250);
/// Pause between two copies of a catalog that other brokers have as well. An heir goes by its own, so no frame waits for one.
const REPLICATED_PAUSE: Duration = Duration::from_secs(10);
/// How long a broker that stops waits for the last of its log to arrive.
const FINISH_TIMEOUT: Duration = Duration::from_secs(2);

/// What is said while it is so.
pub(crate) const CUT_OFF: &str =
    "the other brokers have given this one up, and it cannot reach them; connect to another one";

/// And while that is.
const FILLING: &str = "it is still being given what this broker had before";

/// How it stands with the second home.
#[derive(Default)]
pub(crate) struct Shared {
    state: watched::Sender<State>,
    /// When the first publish came that no restore would find, while the log is begun and filled.
    exposed_since: Mutex<Option<Instant>>,
    /// What is wrong with the write buffer, if there is one and anything is.
    buffer: Mutex<Option<Failing>>,
    /// The task that ships.
    run_by: OnceLock<AbortHandle>,
    /// The log's disk, which files may leave that the store has.
    disk: OnceLock<Arc<AwayDisk>>,
}

/// Whether publishes are refused while the write buffer is of no use, and why it is, if so.
type Failing = (bool, watched::Receiver<Option<String>>);

#[derive(Default, Clone)]
enum State {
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
struct Live {
    told: watched::Receiver<Shipped>,
    pulse: Arc<Pulse>,
    wanted: Arc<Notify>,
    costs: Arc<Costs>,
    states: States,
}

/// How it stands, for people.
#[derive(Debug, Clone, Default)]
pub(crate) struct Standing {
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

impl Shared {
    fn set(&self, state: State) {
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
    pub(crate) fn check(&self, level: Persistence) -> Result<(), Fault> {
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
    pub(crate) fn holds(&self, level: Persistence, log: &Store) -> bool {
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
    pub(crate) fn buffer_failing(&self) -> Option<String> {
        self.buffer.lock().as_ref().and_then(|(_, why)| why.borrow().clone())
    }

    /// How it stands now.
    pub(crate) fn standing(&self) -> Standing {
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
    pub(crate) fn costs(&self) -> Option<Arc<Costs>> {
        match &*self.state.borrow() {
            State::Shipping(live) => Some(Arc::clone(&live.costs)),
            _ => None,
        }
    }

    /// The states of the log, if it is shipped.
    pub(crate) fn states(&self) -> Option<States> {
        match &*self.state.borrow() {
            State::Shipping(live) => Some(live.states.clone()),
            _ => None,
        }
    }

    pub(crate) fn has(&self, disk: Arc<AwayDisk>) {
        let first = self.disk.set(disk).is_ok();
        debug_assert!(first, "there is one disk");
    }

    /// How many files of the log in `dir` are in the store only.
    ///
    /// # Errors
    /// `Retry`, where the disk does not say.
    pub(crate) fn files_away(&self, dir: &std::path::Path) -> Result<usize, Fault> {
        let count = self.disk.get().map_or(Ok(0), |disk| disk.count(dir));
        count.map_err(|error| Fault::retry(format!("cannot list {}: {error}", dir.display())))
    }

    pub(crate) fn is_run_by(&self, task: AbortHandle) {
        let first = self.run_by.set(task);
        debug_assert!(first.is_ok(), "one task ships");
    }

    /// Waits until a restore would begin with this start of the broker; `false` if it never will.
    pub(crate) async fn filled(&self) -> bool {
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
    pub(crate) async fn finish(&self, end: u64) {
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

/// Why nothing is shipped at the moment.
#[derive(Debug, thiserror::Error)]
enum Failed {
    #[error(transparent)]
    Place(#[from] PlaceError),
    #[error(transparent)]
    Owner(#[from] OwnerError),
    #[error(transparent)]
    Ship(#[from] ShipError),
}

impl Failed {
    /// Whether it will be no better later.
    fn is_final(&self) -> bool {
        matches!(
            self,
            Failed::Owner(OwnerError::Taken { .. })
                | Failed::Ship(ShipError::Fenced(_) | ShipError::Foreign(_))
        )
    }
}

/// What ships a broker's log.
pub(crate) struct Shipper {
    pub shared: Arc<Shared>,
    pub meta: Meta,
    /// Where the journal is.
    pub dir: PathBuf,
    /// Which older messages stay here.
    pub retention: watched::Receiver<LocalRetention>,
    /// Whether another broker may take over its topics.
    pub has_heirs: bool,
    /// Cuts the journal for a write buffer, from a frame on.
    pub buffer_cutter: Box<dyn Fn(u64) -> Option<Cutter> + Send + Sync>,
    /// Stops the topics that have failed over, or may have.
    pub fence: Box<dyn Fn() + Send + Sync>,
}

impl Shipper {
    /// Follows the catalog for as long as `store` answers with one.
    pub(crate) async fn run(self, store: impl Fn() -> Option<(Cutter, Bases)>) {
        loop {
            let wanted = self.meta.view().storage().cloned();
            let changed = self.other_than(&wanted, Catalog::storage);
            let Some(storage) = wanted.clone() else {
                self.shared.set(State::Local);
                changed.await;
                continue;
            };
            self.shared.set(State::Opening(None));
            tokio::select! {
                () = changed => {}
                () = self.keep_shipping(&storage, &store) => return,
            }
        }
    }

    /// Ships to `storage`, and begins anew after a pause where that fails; returns only once there is no store.
    async fn keep_shipping(&self, storage: &Storage, store: &impl Fn() -> Option<(Cutter, Bases)>) {
        while let Some((cutter, bases)) = store() {
            let Err(failed) = self.ship(storage, cutter, bases).await else { return };
            let why = failed.to_string();
            let is_in_cluster = self.meta.view().broker(self.meta.node()).is_some();
            if is_in_cluster && matches!(failed, Failed::Ship(ShipError::Fenced(_))) {
                tracing::warn!(
                    "the others had given this broker up and fenced its log; it begins another one"
                );
                self.reach_others(store).await;
                continue;
            }
            if failed.is_final() {
                tracing::error!(why, "the log is not shipped any more");
                self.shared.set(State::Ended(why));
                self.refuse_waiting(store);
                return std::future::pending().await;
            }
            tracing::warn!(why, "the log cannot be shipped; it is tried again");
            self.shared.set(State::Opening(Some(why)));
            tokio::time::sleep(PAUSE).await;
        }
    }

    async fn ship(&self, storage: &Storage, cutter: Cutter, bases: Bases) -> Result<(), Failed> {
        let place = place_made(storage, self.meta.node())?;
        let secrets = storage.clone();
        let (store, pulse) = watch(&place, move |text| secrets.redact(text))?;
        self.shared.set(State::Beginning(Arc::clone(&pulse)));
        let run = begin(&store, &place.to_string(), &self.dir, Clock::wall().0).await?;
        self.rejoin().await;
        let (tell, told) = watched::channel(Shipped::default());
        let mut shipping = Shipping::new(store, run, beside(self.meta.clone()), tell);
        if self.has_heirs {
            shipping = shipping.with_a_state_for_each_file();
        }
        let shipping = match self.shared.disk.get() {
            Some(disk) => shipping.leaving(Arc::clone(disk), self.retention.clone()),
            None => shipping,
        };
        let (wanted, costs, states) = (shipping.wanted(), shipping.costs(), shipping.states());
        let buffering = self.keep_buffering(place.to_string(), run, told.clone());
        self.shared.set(State::Shipping(Live { told, pulse, wanted, costs, states }));
        tracing::info!(%place, run, "the log is shipped");
        tokio::select! {
            done = shipping.run(cutter, bases) => Ok(done?),
            never = buffering => match never {},
            never = danube_tier::keep_sweeping(&place) => match never {},
        }
    }

    /// Waits for the catalog after a fence. Silence alone may be a lost quorum, which stops no topic; together with a fence it
    /// means that others go on without this broker, and its clients are sent away.
    async fn reach_others(&self, store: &impl Fn() -> Option<(Cutter, Bases)>) {
        while !matches!(tokio::time::timeout(REACH_TIMEOUT, self.meta.catch_up()).await, Ok(Ok(())))
        {
            if !self.shared.is_cut_off() {
                tracing::error!("{CUT_OFF}");
                self.shared.set(State::CutOff);
            }
            (self.fence)();
            self.refuse_waiting(store);
            tokio::time::sleep(REJOIN_PAUSE).await;
        }
    }

    /// Whoever waited at a fence was left to the next cutters, and is refused when they end.
    fn refuse_waiting(&self, store: &impl Fn() -> Option<(Cutter, Bases)>) {
        drop((store(), (self.buffer_cutter)(0)));
    }

    /// To be called between the begin of a log and its first acknowledgement. An heir that has fenced the log before does not
    /// know of this one: so its failover is called off here, or it is complete, and this broker refuses its topics. A later heir
    /// fences this log.
    async fn rejoin(&self) {
        while let Err(fault) = cluster::back(&self.meta).await {
            self.shared.set(State::Opening(Some(fault.message)));
            tokio::time::sleep(REJOIN_PAUSE).await;
        }
        (self.fence)();
    }

    /// Ends once the catalog says something else than `known`.
    async fn other_than<T: PartialEq>(
        &self,
        known: &Option<T>,
        read: impl Fn(&Catalog) -> Option<&T>,
    ) {
        let mut revisions = self.meta.watch();
        while read(&self.meta.view()) == known.as_ref() {
            if revisions.changed().await.is_err() {
                std::future::pending::<()>().await;
            }
        }
    }

    /// Has a write buffer take what the store lacks, while the catalog names one.
    async fn keep_buffering(
        &self,
        place: String,
        run: u64,
        shipped: watched::Receiver<Shipped>,
    ) -> Infallible {
        loop {
            let wanted = self.meta.view().write_buffer().cloned();
            let changed = self.other_than(&wanted, Catalog::write_buffer);
            let Some(config) = &wanted else {
                *self.shared.buffer.lock() = None;
                changed.await;
                continue;
            };
            let (tell, told) = watched::channel(None);
            *self.shared.buffer.lock() =
                Some((config.on_wait_timeout == OnWaitTimeout::Fail, told));
            let buffering = Buffering::new(
                buffer(config),
                (&place, run),
                beside(self.meta.clone()),
                shipped.clone(),
                tell,
            );
            let kept = async {
                if let BufferError::Fenced = buffering.run(&self.buffer_cutter).await {
                    tracing::error!("the write buffer has another owner");
                }
                std::future::pending::<()>().await;
            };
            tokio::select! {
                () = changed => {}
                () = kept => {}
            }
        }
    }
}

/// The catalog, for whoever goes on with the log.
fn beside(meta: Meta) -> Beside {
    let last: Mutex<Option<(Arc<Catalog>, Instant)>> = Mutex::default();
    Arc::new(move |in_any_case| {
        let view = meta.view();
        let mut last = last.lock();
        let is_fresh = last.as_ref().is_some_and(|(last, at)| {
            let is_replicated = view.brokers().nth(1).is_some();
            Arc::ptr_eq(last, &view) || (is_replicated && at.elapsed() < REPLICATED_PAUSE)
        });
        if is_fresh && !in_any_case {
            return None;
        }
        let bytes = view.without_storage().encode();
        *last = Some((view, Instant::now()));
        Some(bytes)
    })
}

/// The write buffer that the catalog names.
pub(crate) fn buffer(config: &WriteBuffer) -> Buffer {
    Buffer {
        endpoints: config.endpoints.clone(),
        replicas: config.wait_replicas,
        patience: Duration::from_millis(config.wait_timeout_ms),
        refuses: config.on_wait_timeout == OnWaitTimeout::Fail,
    }
}

/// The place that the catalog names, for the log of `node`. Each broker of a cluster has one of its own below it, but for
/// the one that was there first.
///
/// # Errors
/// [`PlaceError`]: it can be none.
pub(crate) fn place(storage: &Storage, node: NodeId) -> Result<Place, PlaceError> {
    let root = match node.is_alone() {
        true => storage.root.clone(),
        false => format!("{}/{}", storage.root.trim_end_matches('/'), prefix(node)),
    };
    Place::new(storage.backend.parse()?, &root, storage.options.clone())
}

/// Where the log of `node` is below the root.
pub(crate) fn prefix(node: NodeId) -> String {
    if node.is_alone() { String::new() } else { format!("broker-{node}") }
}

/// The brokers whose logs are below these prefixes.
pub(crate) fn brokers(prefixes: &[String]) -> Vec<NodeId> {
    prefixes.iter().filter_map(|it| it.strip_prefix("broker-")?.parse().ok()).map(NodeId).collect()
}

/// As [`place`], with the broker's own directory where that is below a shared one.
///
/// # Errors
/// As [`place`].
pub(crate) fn place_made(storage: &Storage, node: NodeId) -> Result<Place, PlaceError> {
    let place = place(storage, node)?;
    if place.backend() == Backend::Filesystem && !node.is_alone() {
        // Never the shared one, whose volume may not be mounted. Who opens the place is told what is missing.
        if let Err(error) = std::fs::create_dir(place.root())
            && !matches!(error.kind(), ErrorKind::AlreadyExists | ErrorKind::NotFound)
        {
            let why = format!("cannot create the directory: {error}");
            return Err(PlaceError::Closed { place: place.to_string(), why });
        }
    }
    Ok(place)
}
