//! The state of one simulated history: machines, clusters, object stores and the record of
//! acknowledged messages.

use super::consensus::Cluster;
use super::disk::{Disk, Frame};
use super::ledger::Ledger;
use super::remote::Store;
use super::scheduler::{Lifeline, Scheduler};
use super::{Bug, Report};
use crate::Failure;
use crate::rng::Rng;
use danube_core::NodeId;
use danube_protocol::startup::Refusal;
use std::cell::{Cell, RefCell};
use std::fmt;
use std::rc::Rc;

/// The index of the object store that the catalog names.
pub(super) const SHARED_STORE: usize = 0;

/// A machine, with the faults that currently affect it. Each fault lasts until the given time.
#[derive(Default)]
pub(super) struct Machine {
    pub index: usize,
    pub disk: RefCell<Disk>,
    /// The broker process, while one runs.
    pub lifeline: RefCell<Option<Rc<Lifeline>>>,
    /// The frames that were lost when a snapshot was put back.
    pub destroyed: RefCell<Vec<Frame>>,
    /// Why the last start was refused.
    pub refusal: Cell<Option<Refusal>>,
    pub address: Cell<u32>,
    pub down_until: Cell<u64>,
    /// Cut off from the other brokers, but not from remote storage.
    pub isolated_until: Cell<u64>,
    pub store_down_until: Cell<u64>,
    pub disk_stalled_until: Cell<u64>,
    pub syncs_fail_until: Cell<u64>,
    /// The object store that the configured path leads to, and until when.
    pub wrong_mount: Cell<(usize, u64)>,
}

impl Machine {
    pub fn node(&self) -> NodeId {
        NodeId(self.disk.borrow().node)
    }

    pub fn cluster(&self) -> usize {
        self.disk.borrow().cluster
    }

    pub fn kill(&self) {
        if let Some(process) = self.lifeline.take() {
            process.is_killed.set(true);
        }
    }

    /// Kills the broker, and keeps it down until the given time.
    pub fn crash(&self, until: u64) {
        self.kill();
        self.down_until.set(until);
    }

    pub fn is_running(&self, now: u64) -> bool {
        self.lifeline.borrow().as_ref().is_some_and(|process| process.paused_until.get() <= now)
    }

    pub fn store(&self, now: u64) -> usize {
        let (store, until) = self.wrong_mount.get();
        if now < until { store } else { SHARED_STORE }
    }
}

pub(super) struct World {
    pub scheduler: Scheduler,
    /// Whether the simulated object store models replicas, which receive a WAL chunk while its
    /// owner is still syncing it.
    pub has_replicas: bool,
    /// Whether a cluster begins with a placement group that an earlier version has split.
    pub begins_split: bool,
    pub machines: RefCell<Vec<Rc<Machine>>>,
    pub clusters: RefCell<Vec<Cluster>>,
    pub stores: RefCell<Vec<Store>>,
    pub ledger: RefCell<Ledger>,
    /// The cluster that the operator regards as the real one.
    pub current: Cell<usize>,
    /// Until this time, requests to the object store and to other brokers fail or arrive late.
    pub flaky_until: Cell<u64>,
    /// Until this time, faults are also aimed at brokers that are in the middle of a race.
    pub ambushes_until: Cell<u64>,
    /// Until this time, remote logs are also rolled back just before a failover reads them.
    pub rollbacks_until: Cell<u64>,
    /// When the operator last did something, or will undo it.
    pub disturbances: RefCell<Vec<u64>>,
    /// Whether data has been destroyed, which entitles the cluster to refuse.
    pub has_destroyed_data: Cell<bool>,
    seed: u64,
    rng: RefCell<Rng>,
    bug: Option<Bug>,
    ids: Cell<u64>,
    report: RefCell<Report>,
    trace: Option<RefCell<Vec<String>>>,
    outcome: RefCell<Option<Result<(), Failure>>>,
}

impl World {
    pub fn new(seed: u64, bug: Option<Bug>, is_traced: bool) -> Rc<World> {
        Rc::new(World {
            scheduler: Scheduler::new(),
            has_replicas: seed.is_multiple_of(3),
            begins_split: seed % 5 == 4,
            machines: RefCell::default(),
            clusters: RefCell::default(),
            stores: RefCell::new(vec![Store::default()]),
            ledger: RefCell::default(),
            current: Cell::new(0),
            flaky_until: Cell::new(0),
            ambushes_until: Cell::new(0),
            rollbacks_until: Cell::new(0),
            disturbances: RefCell::default(),
            has_destroyed_data: Cell::new(false),
            seed,
            rng: RefCell::new(Rng::new(seed)),
            bug,
            // Node id 1 stands for a standalone broker.
            ids: Cell::new(2),
            report: RefCell::default(),
            trace: is_traced.then(RefCell::default),
            outcome: RefCell::default(),
        })
    }

    /// Runs tasks until one of them ends the history.
    pub fn run(&self) -> Result<Report, Failure> {
        loop {
            self.scheduler.step();
            if self.outcome.borrow().is_some() {
                self.scheduler.clear();
                // The clusters hold the brokers, which hold the world.
                drop(self.clusters.take());
                return self.outcome.take().unwrap_or(Ok(())).map(|()| self.report.take());
            }
        }
    }

    pub fn finish(&self) {
        self.outcome.borrow_mut().get_or_insert(Ok(()));
    }

    /// Ends the history with a violation of `invariant`.
    pub fn fail(&self, invariant: &'static str, detail: String) {
        let trace = self.trace.as_ref().map(RefCell::take).unwrap_or_default();
        let failure = Failure { seed: self.seed, step: self.now(), invariant, detail, trace };
        self.outcome.borrow_mut().get_or_insert(Err(failure));
    }

    /// Counts an event and adds it to the trace.
    pub fn note(&self, event: &'static str, detail: fmt::Arguments<'_>) {
        *self.report.borrow_mut().entry(event).or_default() += 1;
        if let Some(trace) = &self.trace {
            trace.borrow_mut().push(format!("{:>7} {event}: {detail}", self.now()));
        }
    }

    /// Records that a log is being written to `store`.
    pub fn note_use_of(&self, store: usize) {
        if store != SHARED_STORE {
            self.note("storage split", format_args!(""));
            self.ledger.borrow_mut().has_split_storage = true;
            self.has_destroyed_data.set(true);
        }
    }

    /// Leaves `disk` as a power loss does.
    pub fn cut_power(&self, disk: &mut Disk) {
        let kept = if self.one_in(3) { self.below(disk.unsynced as u64 + 1) } else { 0 };
        self.note("power lost", format_args!("{kept} of {} unsynced frames stay", disk.unsynced));
        disk.drop_unsynced(kept as usize);
        disk.may_lack_tail = true;
    }

    /// Takes the power from a machine until the given time.
    pub fn lose_power(&self, machine: &Machine, until: u64) {
        machine.crash(until);
        self.cut_power(&mut machine.disk.borrow_mut());
    }

    pub fn has(&self, bug: Bug) -> bool {
        self.bug == Some(bug)
    }

    pub fn now(&self) -> u64 {
        self.scheduler.now()
    }

    pub fn new_id(&self) -> u64 {
        self.ids.replace(self.ids.get() + 1)
    }

    /// Starts a task that belongs to no broker process.
    pub fn spawn(&self, task: impl Future<Output = ()> + 'static) {
        self.scheduler.spawn(None, task);
    }

    pub async fn sleep(&self, ms: u64) {
        self.scheduler.sleep(ms).await;
    }

    /// Sleeps for the time of a request: mostly a few milliseconds, sometimes much longer.
    pub async fn latency(&self) {
        let longest = if self.one_in(if self.is_flaky() { 4 } else { 50 }) { 900 } else { 15 };
        self.sleep(1 + self.below(longest)).await;
    }

    /// Waits until `poll` returns a value, for at most `timeout_ms`.
    pub async fn wait_for<T>(
        &self,
        timeout_ms: u64,
        mut poll: impl FnMut() -> Option<T>,
    ) -> Option<T> {
        let deadline = self.now() + timeout_ms;
        let mut interval = 10;
        loop {
            let value = poll();
            if value.is_some() || self.now() >= deadline {
                return value;
            }
            self.sleep(interval).await;
            interval = (interval * 3 / 2).min(250);
        }
    }

    pub fn is_flaky(&self) -> bool {
        self.now() < self.flaky_until.get()
    }

    pub fn below(&self, end: u64) -> u64 {
        self.rng.borrow_mut().below(end)
    }

    pub fn one_in(&self, n: u64) -> bool {
        self.rng.borrow_mut().one_in(n)
    }

    pub fn pick<T: Clone>(&self, all: &[T]) -> Option<T> {
        (!all.is_empty()).then(|| self.rng.borrow_mut().pick(all).clone())
    }
}
