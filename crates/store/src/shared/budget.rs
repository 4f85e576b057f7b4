//! Decides how a log without replicas shares out its disk, so that a full disk can be emptied.
//!
//! Publishes are refused first, then children, then steps, output and dead letters, then results.
//! The *floor* that is left is for acks, purges, checkpoints and compaction. Every limit follows
//! from the space that the log can use, so that small disks need no settings.

/// A journal file takes at most this fraction of the space that the log can use.
const FILES_PER_DISK: u64 = 64;
const SMALLEST_FILE_BYTES: u64 = 256 << 10;
/// The space that is kept for steps, output and large results, in journal files.
const RESULT_FILES: u64 = 4;
/// How many of those files the children of unfinished tasks may use.
const SPAWNED_FILES: u64 = 2;
/// The space that is kept for the result of each unfinished task, besides that of the task.
const TASK_BYTES: u64 = 512;
/// A published byte uses at most this many of the room for publishes, even in the smallest task.
const LARGEST_COST_PER_BYTE: u64 = 32;
/// The space that stays free beside the reserve file, because the catalog cannot release that.
pub(crate) const FREE_BYTES: u64 = 1 << 20;
const LARGEST_RESERVE_BYTES: u64 = 64 << 20;
const RESERVE_STEP: u64 = 64 << 10;

/// One measurement of the log and its disk, in bytes.
#[derive(Debug, Clone, Copy)]
pub(crate) struct LogSize {
    /// The size of the log's local files and the free space together.
    pub capacity: u64,
    /// The space that writes can still use.
    pub available: u64,
    pub largest_segment: u64,
    /// The size of journal files on a large disk.
    pub file_bytes: u64,
}

/// The limits that follow from a [`LogSize`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct SpaceBudget {
    capacity: u64,
    /// The size limit of journal files. Small files free their space in small steps.
    pub file_bytes: u64,
    /// The space that one compaction may need.
    compaction_bytes: u64,
    /// The floor that publishes leave.
    full_floor: u64,
    /// The floor that results leave. It is lower after another program has taken the space.
    floor: u64,
    /// The capacity when `floor` was last chosen.
    floor_capacity: u64,
}

/// The bytes that each kind of write may still use.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Room {
    pub publishes: u64,
    /// The room for children and deferred tasks.
    pub spawned: u64,
    /// The room for steps, output and dead letters.
    pub draining: u64,
    pub results: u64,
}

impl SpaceBudget {
    pub(crate) fn new(size: LogSize, previous: Option<SpaceBudget>) -> SpaceBudget {
        let LogSize { capacity, available, largest_segment, .. } = size;
        let fitting = 1 << (capacity / FILES_PER_DISK).max(SMALLEST_FILE_BYTES).ilog2();
        let file_bytes = size.file_bytes.min(fitting);
        let compaction_bytes = largest_segment.max(2 * file_bytes).min(capacity / 4);
        // The active journal file and the next one are allocated in advance.
        let full_floor = (compaction_bytes + 2 * file_bytes).min(capacity / 3);
        let mut budget = SpaceBudget {
            capacity,
            file_bytes,
            compaction_bytes,
            full_floor,
            floor: full_floor.min(available / 2),
            floor_capacity: capacity,
        };
        // The log's own writes must not lower the floor, or they would use it up by halves.
        if let Some(previous) = previous
            && budget.floor < previous.floor.min(full_floor)
            && previous.floor_capacity.saturating_sub(capacity) <= previous.floor / 2
        {
            budget.floor = previous.floor.min(full_floor);
            budget.floor_capacity = previous.floor_capacity;
        }
        budget
    }

    /// Returns how much of the room for publishes a frame of `bytes` with `tasks` new tasks uses.
    pub(crate) fn cost(bytes: u64, tasks: u64) -> u64 {
        bytes.saturating_add(tasks.saturating_mul(TASK_BYTES))
    }

    /// Returns the space that publishes must leave while `tasks` are unfinished.
    fn kept(&self, tasks: u64) -> u64 {
        let base = self.full_floor + RESULT_FILES * self.file_bytes;
        SpaceBudget::cost(base.min(self.capacity / 4 * 3), tasks)
    }

    pub(crate) fn room(&self, available: u64, tasks: u64) -> Room {
        let kept = self.kept(tasks);
        let draining_limit = self.floor + self.floor / 4;
        let spawned_limit =
            kept.saturating_sub(SPAWNED_FILES * self.file_bytes).max(draining_limit);
        Room {
            publishes: available.saturating_sub(kept),
            spawned: available.saturating_sub(spawned_limit.min(kept)),
            draining: available.saturating_sub(draining_limit),
            results: available.saturating_sub(self.floor),
        }
    }

    /// Returns whether `bytes` of room are so few that space must be freed now.
    pub(crate) fn is_short(&self, bytes: u64) -> bool {
        bytes < (2 * self.file_bytes).min(self.capacity / 8)
    }

    /// Returns how many bytes of any kind can be written before `room` must be measured again.
    pub(crate) fn unchecked_bytes(&self, room: Room) -> u64 {
        (room.publishes / LARGEST_COST_PER_BYTE).min(self.file_bytes)
    }

    /// Returns the size limit of a compaction that frees no space. A larger segment would raise the
    /// floor for as long as it exists.
    pub(crate) fn merge_bytes(&self, room: Room) -> u64 {
        self.compaction_bytes.max((room.publishes / 2).min(self.capacity / (FILES_PER_DISK / 2)))
    }

    /// Returns the size that the reserve file should have, if it has `held` bytes and `free` more
    /// are free. A small change in the number of `tasks` leaves the file as it is.
    pub(crate) fn reserve_bytes(&self, tasks: u64, held: u64, free: u64) -> u64 {
        let needed = SpaceBudget::cost(FREE_BYTES, tasks.saturating_mul(4));
        let wanted = needed.min(LARGEST_RESERVE_BYTES).next_power_of_two();
        let limit = self.kept(tasks).saturating_sub(2 * self.file_bytes);
        let total = free.saturating_add(held);
        let spared = FREE_BYTES.min(total / 4);
        let bytes = wanted.min(limit).min(total - spared) / RESERVE_STEP * RESERVE_STEP;
        let may_stay = held <= limit.min(4 * wanted) && free >= spared / 2;
        if may_stay { bytes.max(held) } else { bytes }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: u64 = 1 << 20;

    fn budget(capacity: u64, available: u64, previous: Option<SpaceBudget>) -> SpaceBudget {
        let size = LogSize { capacity, available, largest_segment: 0, file_bytes: 64 * MIB };
        SpaceBudget::new(size, previous)
    }

    #[test]
    fn the_kept_space_follows_the_disk_and_the_unfinished_tasks() {
        for (capacity, tasks, file_bytes, kept) in [
            (64 * MIB, 0, MIB, 8 * MIB),
            (64 * MIB, 2048, MIB, 9 * MIB),
            (64 * MIB, u64::MAX, MIB, u64::MAX),
            (2 * MIB, 0, MIB / 4, 3 * MIB / 2),
            (1 << 40, 0, 64 * MIB, 512 * MIB),
            (0, 0, MIB / 4, 0),
        ] {
            let budget = budget(capacity, capacity, None);
            assert_eq!((budget.file_bytes, budget.kept(tasks)), (file_bytes, kept), "{capacity}");
        }
        let room = budget(64 * MIB, 64 * MIB, None).room(8 * MIB, 0);
        assert_eq!(
            room,
            Room { publishes: 0, spawned: 2 * MIB, draining: 3 * MIB, results: 4 * MIB }
        );
    }

    #[test]
    fn only_another_program_lowers_the_floor() {
        let empty = budget(100 * MIB, 100 * MIB, None);
        let filled = budget(100 * MIB, 4 * MIB, Some(empty));
        assert_eq!(filled.room(4 * MIB, 0).results, 0);
        let taken = budget(80 * MIB, 4 * MIB, Some(empty));
        assert_eq!(taken.room(4 * MIB, 0).results, 2 * MIB);
        assert_eq!(budget(80 * MIB, 2 * MIB, Some(taken)).room(2 * MIB, 0).results, 0);
        assert_eq!(budget(100 * MIB, 100 * MIB, Some(taken)), empty);
    }

    #[test]
    fn the_reserve_grows_with_the_tasks_and_leaves_some_space_free() {
        let large = budget(1 << 40, 1 << 40, None);
        let plenty = 1 << 39;
        for (tasks, held, free, expected) in [
            (0, 0, plenty, MIB),
            (1000, MIB, plenty, 4 * MIB),
            (0, 4 * MIB, plenty, 4 * MIB),
            (0, 8 * MIB, plenty, MIB),
            (u64::MAX, 0, plenty, 64 * MIB),
            (u64::MAX, 64 * MIB, 0, 63 * MIB),
            (0, MIB, 0, 3 * MIB / 4),
        ] {
            assert_eq!(large.reserve_bytes(tasks, held, free), expected, "{tasks} {held} {free}");
        }
    }
}
