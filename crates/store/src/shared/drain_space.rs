//! Applies the [`SpaceBudget`]: measures the disk, and holds a part of the kept space in a file, so
//! that another program cannot take it.

use super::SharedLog;
use super::budget::{FREE_BYTES, LogSize, Room, SpaceBudget};
use crate::error::AppendError;
use crate::format::header::drain_reserve_path;
use parking_lot::Mutex;
use std::io::ErrorKind;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU64};

/// The space that the log keeps for emptying a full disk.
pub(crate) struct DrainSpace {
    /// Held during disk operations, so only the writer and maintenance may take it.
    state: Mutex<State>,
    /// The count of journaled bytes up to which the writer need not measure the disk.
    unchecked_until: AtomicU64,
    /// The count of journaled bytes up to which the active file is allocated.
    allocated_until: AtomicU64,
    /// Counts the messages that were appended to task queues. Only the writer changes it.
    tasks_written: AtomicU64,
    /// The room for results at the last measurement, less what has been admitted since.
    result_room: AtomicU64,
    is_low: AtomicBool,
}

#[derive(Default)]
struct State {
    /// `None` while the log keeps no space.
    budget: Option<SpaceBudget>,
    counted: TaskCount,
    /// The size of the reserve file.
    held: u64,
    /// The room for publishes at which the disk stops counting as full, if it has been short.
    resume_bytes: Option<u64>,
}

/// The unfinished tasks on the local disk.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct TaskCount {
    pub tasks: u64,
    /// The unfinished messages of topics that the broker has not configured yet.
    pub possible_tasks: u64,
    /// The value of [`DrainSpace::tasks_written`] when the count began.
    pub written_before: u64,
}

/// The state of the disk at one moment.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Measurement {
    pub budget: SpaceBudget,
    pub room: Room,
    /// The bytes that a new file can have, once the reserve and the spare files are deleted.
    pub free: u64,
}

impl DrainSpace {
    pub(crate) fn new() -> DrainSpace {
        DrainSpace {
            state: Mutex::default(),
            unchecked_until: AtomicU64::new(u64::MAX),
            allocated_until: AtomicU64::new(0),
            tasks_written: AtomicU64::new(0),
            result_room: AtomicU64::new(u64::MAX),
            is_low: AtomicBool::new(false),
        }
    }

    /// Returns whether publishes are refused, or will be soon.
    pub(crate) fn is_low(&self) -> bool {
        self.is_low.load(Relaxed)
    }

    /// Takes `bytes` from the room for results, unless that would use it up.
    pub(crate) fn admit_results(&self, bytes: u64) -> bool {
        let take = |room: u64| room.checked_sub(bytes).filter(|left| *left > 0);
        self.result_room.try_update(Relaxed, Relaxed, take).is_ok()
    }

    pub(crate) fn tasks_written(&self) -> u64 {
        self.tasks_written.load(Relaxed)
    }

    pub(crate) fn add_tasks(&self, count: u64) {
        self.tasks_written.store(self.tasks_written() + count, Relaxed);
    }

    pub(crate) fn set_task_count(&self, counted: TaskCount) {
        self.state.lock().counted = counted;
    }

    /// Makes the writer measure the disk before its next group.
    pub(crate) fn require_measurement(&self) {
        self.unchecked_until.store(0, Relaxed);
    }

    /// Records that a publish was refused which needed `bytes` of room.
    pub(crate) fn record_refusal(&self, bytes: u64) {
        self.state.lock().resume_bytes = Some(bytes);
    }

    fn tasks(&self, state: &State) -> u64 {
        state.counted.tasks.saturating_add(self.tasks_written() - state.counted.written_before)
    }
}

impl SharedLog {
    /// Returns how many bytes the writer may write before it must measure the disk.
    pub(crate) fn unchecked_bytes(&self) -> u64 {
        self.drain.unchecked_until.load(Relaxed).saturating_sub(self.counters.bytes.load(Relaxed))
    }

    /// Records that `bytes` of the active journal file are allocated and unused.
    pub(crate) fn set_allocated(&self, bytes: u64) {
        self.drain.allocated_until.store(self.counters.bytes.load(Relaxed) + bytes, Relaxed);
    }

    /// Records that a write was refused for lack of space.
    pub(crate) fn record_full_disk(&self, error: &AppendError) {
        self.health.out_of_space_count.fetch_add(1, Relaxed);
        if self.space.set_full(true) {
            tracing::warn!(%error, "the journal's disk is full; refusing publishes");
            self.wake.notify();
        }
    }

    pub(crate) fn clear_full_disk(&self) {
        if self.space.set_full(false) {
            tracing::info!("the journal's disk has free space again");
        }
    }

    /// Chooses a new budget for a log whose local files have `stored` bytes.
    pub(crate) fn set_budget(&self, stored: u64, largest_segment: u64, file_bytes: u64) {
        let Ok(free) = self.disk.free_bytes(&self.options.dir) else { return self.drop_budget() };
        let mut state = self.drain.state.lock();
        let unused = self.unused_bytes(&state, free);
        let size = LogSize {
            capacity: stored.saturating_add(unused),
            available: unused.saturating_add(self.allocated_bytes()),
            largest_segment,
            file_bytes,
        };
        let budget = SpaceBudget::new(size, state.budget);
        self.tuned.set_fitting_file_bytes(budget.file_bytes);
        state.budget = Some(budget);
    }

    /// Stops keeping space.
    pub(crate) fn drop_budget(&self) {
        self.drain.state.lock().budget = None;
        self.tuned.set_fitting_file_bytes(u64::MAX);
        self.release_drain_reserve(u64::MAX);
        self.measure_space(0);
    }

    fn unused_bytes(&self, state: &State, free: u64) -> u64 {
        let spares = self.space.spare_count() as u64 * self.tuned.file_bytes_max();
        free.saturating_add(state.held).saturating_add(spares)
    }

    fn allocated_bytes(&self) -> u64 {
        self.drain.allocated_until.load(Relaxed).saturating_sub(self.counters.bytes.load(Relaxed))
    }

    /// Measures the disk before a group of `group_bytes` is written. Returns `None` if the log
    /// keeps no space.
    pub(crate) fn measure_space(&self, group_bytes: u64) -> Option<Measurement> {
        let drain = &self.drain;
        let mut state = drain.state.lock();
        let journaled = self.counters.bytes.load(Relaxed);
        let free = state.budget.and_then(|_| self.disk.free_bytes(&self.options.dir).ok());
        let Some((budget, free)) = state.budget.zip(free) else {
            drain.unchecked_until.store(u64::MAX, Relaxed);
            drain.result_room.store(u64::MAX, Relaxed);
            drain.is_low.store(false, Relaxed);
            return None;
        };
        let unused = self.unused_bytes(&state, free);
        let available = unused.saturating_add(self.allocated_bytes());
        let room = budget.room(available, drain.tasks(&state));
        drain.unchecked_until.store(journaled + budget.unchecked_bytes(room), Relaxed);
        let unwritten = group_bytes + self.commands.load().1 as u64;
        drain.result_room.store(room.results.saturating_sub(unwritten), Relaxed);

        let is_low = budget.is_short(room.publishes);
        if is_low {
            state.resume_bytes.get_or_insert(0);
        } else if state.resume_bytes.take_if(|bytes| *bytes <= room.publishes).is_some() {
            self.clear_full_disk();
        }
        if !drain.is_low.swap(is_low, Relaxed) && is_low {
            self.tuned.needs_pass.store(true, Relaxed);
            self.wake.notify();
        }
        Some(Measurement { budget, room, free: unused })
    }

    /// Gives the reserve file the size that the budget asks for, as far as the disk allows.
    pub(crate) fn resize_drain_reserve(&self) {
        let mut state = self.drain.state.lock();
        let Some(budget) = state.budget else { return };
        let Ok(free) = self.disk.free_bytes(&self.options.dir) else { return };
        let tasks = self.drain.tasks(&state).saturating_add(state.counted.possible_tasks);
        let held = state.held;
        let bytes = budget.reserve_bytes(tasks, held, free);
        if bytes == held {
            return;
        }
        let path = drain_reserve_path(&self.options.dir);
        let resized = self.disk.open(&path).or_else(|_| self.disk.create(&path)).and_then(|file| {
            if bytes < held {
                return file.set_len(bytes);
            }
            file.preallocate(bytes).inspect_err(|_| _ = file.set_len(held))
        });
        match resized {
            Ok(()) => state.held = bytes,
            Err(error) => tracing::debug!(%error, "failed to resize the reserve for a full disk"),
        }
    }

    /// Takes over the reserve file of an earlier process.
    pub(crate) fn adopt_drain_reserve(&self) {
        let file = self.disk.open(&drain_reserve_path(&self.options.dir));
        self.drain.state.lock().held = file.and_then(|file| file.len()).unwrap_or(0);
    }

    /// Frees `bytes` of the reserve until the next round of maintenance, and returns whether there
    /// were any. The rest stays, because another program may take whatever is free.
    pub(crate) fn release_drain_reserve(&self, bytes: u64) -> bool {
        let mut state = self.drain.state.lock();
        if state.held == 0 {
            return false;
        }
        let path = drain_reserve_path(&self.options.dir);
        let left = state.held.saturating_sub(bytes);
        let released = if left == 0 {
            self.disk.remove(&path)
        } else {
            self.disk.open(&path).and_then(|file| file.set_len(left))
        };
        // If the file is gone, its space is free already.
        let is_gone = released.as_ref().is_err_and(|error| error.kind() == ErrorKind::NotFound);
        if released.is_ok() {
            state.held = left;
        } else if is_gone {
            state.held = 0;
        }
        released.is_ok()
    }

    /// Returns how much more space must be free for `bytes` to be written, or 0 if the log keeps no
    /// drain space.
    pub(crate) fn missing_bytes(&self, bytes: u64) -> u64 {
        if self.drain.state.lock().budget.is_none() {
            return 0;
        }
        let needed = bytes.saturating_add(FREE_BYTES / 4);
        self.disk.free_bytes(&self.options.dir).map_or(0, |free| needed.saturating_sub(free))
    }
}
