//! An in-memory disk that injects faults and crashes deterministically.
//!
//! Every mutation (write, sync, truncate, create, rename, remove) is a numbered operation. The
//! [`Plan`] gives the numbers at which operations fail and at which the process crashes. After a
//! crash, every call fails until the next process starts. Directory entries, including those of
//! directories, are durable only after a sync of the directory that has them. Pages and file
//! lengths are durable only after a file sync (see [`Inode`]).
//!
//! Invariant: the disk's behaviour depends only on its seed and the sequence of operations.

use super::faults::{Crash, Fault, Plan};
use super::inode::{Inode, Survival};
use super::random::Random;
use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, IoSlice};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Condvar, Mutex, MutexGuard};
use std::time::Duration;

/// Successful operations that the store is allowed for rewriting data after a failed sync.
const REWRITE_OPERATIONS: u64 = 16;
const EIO: i32 = 5;
const EACCES: i32 = 13;
const ENOSPC: i32 = 28;
const EROFS: i32 = 30;
const EOPNOTSUPP: i32 = 95;
/// Upper bound on any wait. It is reached only if the store hangs.
const TIMEOUT: Duration = Duration::from_secs(60);

mod file_system;
mod steps;

/// A simulated disk. Clones share the same state.
#[derive(Debug, Clone)]
pub struct SimDisk(Arc<(Mutex<State>, Condvar)>);

#[derive(Debug)]
struct State {
    random: Random,
    plan: Plan,
    /// Number of the current process. File handles of earlier processes are invalid.
    process: u64,
    /// Number of operations by the current process.
    number: u64,
    /// Number of operations since the last failed one.
    since_failure: u64,
    /// Whether a process was killed before it could rewrite pages that a failed sync had dropped.
    unavoidable_loss: bool,
    /// Whether the current process has crashed or exited.
    dead: bool,
    /// Bytes left while a [`Fault::Full`] is in force.
    free_bytes: Option<u64>,
    inodes: Vec<Inode>,
    names: BTreeMap<PathBuf, usize>,
    durable_names: BTreeMap<PathBuf, usize>,
    pending: Vec<NameChange>,
    dirs: BTreeSet<PathBuf>,
    /// Power losses so far.
    boots: u64,
    locked: bool,
    /// Number of reads of each file by the current process.
    read_counts: BTreeMap<PathBuf, u64>,
    trace: Trace,
    gate: Gate,
    steps: Option<steps::Steps>,
}

/// A directory entry change that is not durable yet.
#[derive(Debug, Clone)]
enum NameChange {
    Made(PathBuf, usize),
    Removed(PathBuf),
    Moved(PathBuf, PathBuf, usize),
    Dir(PathBuf),
}

/// Blocks a write that contains the bytes `mark` until the test releases it.
#[derive(Debug, Default)]
struct Gate {
    mark: Option<Vec<u8>>,
    reached: bool,
    missed: bool,
}

/// A digest and counters of all disk events, and optionally a log line for each.
#[derive(Debug, Clone, Default)]
pub struct Trace {
    /// Hash of all events, for checking that two runs were identical.
    pub digest: u64,
    /// Number of events, over all processes.
    pub operations: u64,
    /// Number of direct I/O writes to the journal.
    pub direct: u64,
    /// Number of spare journal files created.
    pub prepared: u64,
    lines: Option<Vec<String>>,
}

impl Trace {
    fn note(&mut self, line: impl FnOnce() -> String) {
        let line = line();
        self.operations += 1;
        for byte in line.bytes() {
            self.digest = (self.digest ^ u64::from(byte)).wrapping_mul(0x0000_0100_0000_01b3);
        }
        if let Some(lines) = &mut self.lines {
            lines.push(line);
        }
    }
}

fn os<T>(code: i32) -> io::Result<T> {
    Err(io::Error::from_raw_os_error(code))
}

impl SimDisk {
    /// Creates an empty disk. If `verbose` is set, it keeps a log line for every event.
    pub fn new(seed: u64, verbose: bool) -> SimDisk {
        let state = State {
            random: Random::new(seed, 1),
            plan: Plan::default(),
            process: 0,
            number: 0,
            since_failure: REWRITE_OPERATIONS,
            unavoidable_loss: false,
            dead: false,
            free_bytes: None,
            inodes: Vec::new(),
            names: BTreeMap::new(),
            durable_names: BTreeMap::new(),
            pending: Vec::new(),
            dirs: BTreeSet::new(),
            boots: 0,
            locked: false,
            read_counts: BTreeMap::new(),
            trace: Trace { lines: verbose.then(Vec::new), ..Trace::default() },
            gate: Gate::default(),
            steps: None,
        };
        SimDisk(Arc::new((Mutex::new(state), Condvar::new())))
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.0.0.lock().unwrap_or_else(|poisoned| poisoned.into_inner())
    }

    /// Starts a new process with the faults and crash in `plan`.
    pub fn begin(&self, plan: Plan) {
        let mut state = self.state();
        state.process += 1;
        state.number = 0;
        state.dead = false;
        state.free_bytes = None;
        state.locked = false;
        state.gate = Gate::default();
        state.read_counts.clear();
        let line = format!("process {}: {plan:?}", state.process);
        state.trace.note(|| line);
        state.plan = plan;
    }

    /// Adds the faults and the crash of `plan` to the current process. Its operation numbers count
    /// from now.
    #[allow(dead_code, reason = "the example that shares this module plans whole processes")]
    pub fn schedule(&self, plan: Plan) {
        let mut state = self.state();
        let now = state.number;
        state.plan.crash = state.plan.crash.or(plan.crash.map(|(at, kind)| (now + at, kind)));
        for (range, fault) in plan.faults {
            state.plan.faults.push((now + range.start..now + range.end, fault));
        }
    }

    /// Cancels the faults of the current process. Its planned crash still happens.
    pub fn clear_faults(&self) {
        let mut state = self.state();
        state.trace.note(|| "faults cleared".to_owned());
        state.plan = Plan { crash: state.plan.crash, ..Plan::default() };
        state.free_bytes = None;
    }

    /// Ends the current process. Every disk call fails until the next one starts.
    pub fn end(&self) {
        self.state().dead = true;
        self.0.1.notify_all();
    }

    /// Returns the kind of the planned crash, if it has happened.
    pub fn crashed(&self) -> Option<Crash> {
        let state = self.state();
        state.plan.crash.filter(|(at, _)| state.number > *at).map(|(_, kind)| kind)
    }

    /// Returns whether data was lost that no store could have saved. The store may then lack it,
    /// but must report the loss.
    pub fn has_unavoidable_loss(&self) -> bool {
        self.state().unavoidable_loss
    }

    /// Applies the effects of `crash` to the disk contents that the next process will see.
    pub fn apply_crash(&self, crash: Crash) {
        let mut state = self.state();
        let state = &mut *state;
        state.dead = true;
        state.trace.note(|| format!("ends: {crash:?}"));
        if crash != Crash::Power {
            // No store can save pages that a failed sync dropped if it dies before rewriting them,
            // so in that case the simulated kernel keeps them cached.
            let in_doubt = state.since_failure < REWRITE_OPERATIONS
                && state.inodes.iter().any(Inode::has_dropped);
            state.unavoidable_loss |= in_doubt && crash == Crash::Kill;
            for inode in &mut state.inodes {
                if state.since_failure < REWRITE_OPERATIONS {
                    inode.keep_evicted();
                } else {
                    inode.evict(&mut state.random);
                }
            }
            return;
        }
        state.boots += 1;
        let percents = [0, 10, 50, 50, 90, 100];
        let random = &mut state.random;
        let survival = Survival {
            pages: random.pick(&percents),
            torn: 50,
            lens: random.pick(&percents),
            names: random.pick(&percents),
        };
        state.trace.note(|| format!("{survival:?}"));
        let pending = std::mem::take(&mut state.pending);
        let mut lost_dirs = Vec::new();
        for change in pending {
            if state.random.chance(survival.names) {
                state.keep_name(change);
            } else if let NameChange::Dir(dir) = change {
                lost_dirs.push(dir);
            }
        }
        // A directory that has lost its name takes its files along, although they were synced.
        for lost in lost_dirs {
            state.dirs.retain(|dir| !dir.starts_with(&lost));
            state.durable_names.retain(|path, _| !path.starts_with(&lost));
        }
        for inode in &mut state.inodes {
            inode.lose_power(&mut state.random, survival);
        }
        state.names = state.durable_names.clone();
    }

    /// Flips a random bit in a random file that matches `which`, and returns that file's path.
    pub fn flip(&self, which: impl Fn(&Path) -> bool) -> Option<PathBuf> {
        let mut state = self.state();
        let state = &mut *state;
        let names: Vec<_> = state.names.iter().filter(|(path, _)| which(path)).collect();
        let (path, inode) = *names.get(state.random.below(names.len() as u64) as usize)?;
        let path = path.clone();
        let inode = &mut state.inodes[*inode];
        let written = inode.data.iter().rposition(|byte| *byte != 0)? as u64 + 1;
        let at = state.random.below(written);
        let bit = state.random.below(8);
        inode.flip(at as usize, bit as u8);
        state.trace.note(|| format!("flips bit {bit} of byte {at} of {}", path.display()));
        Some(path)
    }

    /// Returns the paths of all files.
    pub fn names(&self) -> Vec<PathBuf> {
        self.state().names.keys().cloned().collect()
    }

    /// Returns what a read of the file at `path` finds, without counting as an operation.
    pub fn content(&self, path: &Path) -> Vec<u8> {
        let state = self.state();
        state.inodes[state.names[path]].data.clone()
    }

    /// Returns whether the log keeps some progress in a file of its own.
    pub fn has_progress_file(&self) -> bool {
        let number = |path: &PathBuf| danube_store::file_number(path);
        self.names().iter().filter_map(number).any(danube_store::is_progress_file)
    }

    /// Adds an event from outside the disk to the trace.
    pub fn note(&self, line: impl FnOnce() -> String) {
        self.state().trace.note(line);
    }

    /// Returns the trace so far.
    pub fn trace(&self) -> Trace {
        self.state().trace.clone()
    }

    /// Returns the event log, which is empty unless the disk was created with `verbose`.
    pub fn event_log(&self) -> Vec<String> {
        self.state().trace.lines.clone().unwrap_or_default()
    }

    /// Blocks writes that contain `mark` from now on.
    pub fn hold(&self, mark: &[u8]) {
        self.state().gate = Gate { mark: Some(mark.to_vec()), reached: false, missed: false };
    }

    /// Signals that the marked request has completed, so that no write of it will be blocked.
    pub fn miss(&self) {
        self.state().gate.missed = true;
        self.0.1.notify_all();
    }

    /// Waits until the marked write is blocked. Returns false if its request completed without one.
    pub fn wait_for_held(&self) -> bool {
        let mut state = self.state();
        loop {
            if state.gate.reached || state.gate.missed {
                return state.gate.reached;
            }
            let (next, waited) = self
                .0
                .1
                .wait_timeout(state, TIMEOUT)
                .unwrap_or_else(|poisoned| poisoned.into_inner());
            state = next;
            assert!(
                !waited.timed_out(),
                "the store hangs: the request was neither written nor completed"
            );
        }
    }

    /// Unblocks the marked writes.
    pub fn release(&self) {
        self.state().gate = Gate::default();
        self.0.1.notify_all();
    }

    fn pass_gate(&self, slices: &[IoSlice<'_>]) {
        let mut state = self.state();
        let Some(mark) = state.gate.mark.clone() else { return };
        let bytes: Vec<u8> = slices.iter().flat_map(|slice| slice.iter().copied()).collect();
        if !bytes.windows(mark.len()).any(|window| window == mark) {
            return;
        }
        state.gate.reached = true;
        self.0.1.notify_all();
        while state.gate.mark.is_some() && !state.dead {
            state = self.0.1.wait(state).unwrap_or_else(|poisoned| poisoned.into_inner());
        }
    }
}

/// The outcome of a simulated operation.
enum OpOutcome {
    /// The operation succeeds.
    Done,
    /// The operation fails with this error code and has no effect.
    Refused(i32),
    /// The operation fails with this error code and may have a partial effect.
    Failed(i32),
}

impl State {
    /// Counts and traces an operation, and decides its outcome. `bytes` is the space that it needs.
    fn start_operation(
        &mut self,
        what: impl FnOnce() -> String,
        fault: Fault,
        bytes: u64,
    ) -> OpOutcome {
        if self.dead {
            return OpOutcome::Refused(EIO);
        }
        let number = self.number;
        self.number += 1;
        let outcome = self.decide_outcome(number, fault, bytes);
        self.since_failure = if matches!(outcome, OpOutcome::Done) || self.dead {
            self.since_failure + 1
        } else {
            0
        };
        let process = self.process;
        self.trace.note(|| {
            let ending = match &outcome {
                OpOutcome::Done => "done".to_owned(),
                OpOutcome::Refused(code) => format!("refused {code}"),
                OpOutcome::Failed(code) => format!("failed {code}"),
            };
            format!("{process}.{number}: {} {ending}", what())
        });
        outcome
    }

    fn decide_outcome(&mut self, number: u64, fault: Fault, bytes: u64) -> OpOutcome {
        if self.plan.crash.is_some_and(|(at, _)| at == number) {
            self.dead = true;
            return OpOutcome::Failed(EIO);
        }
        let faults: Vec<Fault> = self.plan.at(number).collect();
        let names = matches!(fault, Fault::Create | Fault::Remove | Fault::Rename);
        let mut free_bytes = None;
        for now in faults {
            match now {
                Fault::ReadOnly if fault != Fault::Sync => return OpOutcome::Refused(EROFS),
                Fault::Denied if names => return OpOutcome::Refused(EACCES),
                Fault::Preallocate if fault == now => return OpOutcome::Refused(EOPNOTSUPP),
                Fault::Write | Fault::Sync | Fault::SyncDir if fault == now => {
                    return OpOutcome::Failed(EIO);
                }
                Fault::SetLen | Fault::Create | Fault::Remove | Fault::Rename if fault == now => {
                    return OpOutcome::Refused(EIO);
                }
                Fault::Full(free) => free_bytes = Some(free),
                _ => {}
            }
        }
        self.free_bytes = free_bytes.map(|free| self.free_bytes.unwrap_or(free));
        match &mut self.free_bytes {
            Some(free_bytes) if bytes > *free_bytes => OpOutcome::Failed(ENOSPC),
            Some(free_bytes) => {
                *free_bytes -= bytes;
                OpOutcome::Done
            }
            None => OpOutcome::Done,
        }
    }

    fn free_space(&mut self, bytes: u64) {
        if let Some(free_bytes) = &mut self.free_bytes {
            *free_bytes += bytes;
        }
    }

    /// Decides whether an operation that was interrupted by a crash took effect anyway.
    fn done_anyway(&mut self) -> bool {
        self.dead && self.random.chance(50)
    }

    fn change_name(&mut self, change: NameChange) {
        match &change {
            NameChange::Made(path, inode) => {
                self.names.insert(path.clone(), *inode);
            }
            NameChange::Removed(path) => {
                self.names.remove(path);
            }
            NameChange::Moved(from, to, inode) => {
                self.names.remove(from);
                self.names.insert(to.clone(), *inode);
            }
            NameChange::Dir(path) => {
                self.dirs.insert(path.clone());
            }
        }
        self.pending.push(change);
    }

    fn keep_name(&mut self, change: NameChange) {
        match change {
            NameChange::Made(path, inode) => {
                self.durable_names.insert(path, inode);
            }
            NameChange::Removed(path) => {
                self.durable_names.remove(&path);
            }
            NameChange::Moved(from, to, inode) => {
                self.durable_names.remove(&from);
                self.durable_names.insert(to, inode);
            }
            NameChange::Dir(_) => {}
        }
    }

    fn alive(&self) -> io::Result<()> {
        if self.dead { os(EIO) } else { Ok(()) }
    }

    fn find(&self, path: &Path) -> io::Result<usize> {
        self.names.get(path).copied().ok_or_else(|| io::ErrorKind::NotFound.into())
    }
}

impl NameChange {
    /// Returns the directory whose sync makes this change durable.
    fn dir(&self) -> Option<&Path> {
        match self {
            NameChange::Made(path, _) | NameChange::Removed(path) | NameChange::Dir(path) => {
                path.parent()
            }
            NameChange::Moved(_, to, _) => to.parent(),
        }
    }
}
