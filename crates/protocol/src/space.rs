//! Decides how a broker with a replicated log shares out its disk space.
//!
//! As a disk fills, publishes are refused first, then dead letters, then the blobs and the Raft
//! entries of other brokers' logs, then the blobs of the broker's own log. What is left is for acks
//! and the catalog. Every limit follows from the disk's size, so that small disks need no settings.

use std::collections::VecDeque;
use std::time::Duration;

/// A journal file takes at most this fraction of the space that the broker can use.
const FILES_PER_DISK: u64 = 64;
const FILE_BYTES_MIN: u64 = 256 << 10;
/// Journal files are this many times smaller while disk space is low, so that space can be freed in
/// small increments.
const LOW_FILE_DIVISOR: u64 = 16;
/// Free-space thresholds are measured in *steps*. A step is a quarter of the largest journal file,
/// clamped to these bounds.
const STEP_BYTES_LARGEST: u64 = 16 << 20;
const DATA_STEP_BYTES_MIN: u64 = 2 << 20;
const LOG_STEP_BYTES_MIN: u64 = 256 << 10;
/// The usable free space below which a disk counts as low, in journal files. This margin is for the
/// publishes in flight, for compaction and for a failover.
const MARGIN_FILES: u64 = 4;
const MARGIN_STEPS_MIN: u64 = 4;
/// The base size of the emergency reserve file, in steps of nominally a quarter of a journal file.
/// Space for rewriting WAL chunks as segments is reserved in addition.
const RESERVE_STEPS: u64 = 3;
/// How long the emergency reserve file keeps its size after a smaller one would suffice.
const RESERVE_HOLD: Duration = Duration::from_secs(10);
/// Between two disk measurements, one log may accept writes up to the usable free space divided by
/// this. The divisor allows for three replicated logs on a disk, each storing a message twice (WAL
/// chunk and segment), plus the owner's local copy.
const SHARES: u64 = 8;
/// How many times one message is written to its owner's disk.
const OWNER_COPIES: u64 = 3;
/// How long a write may take to show in the free space that a follower reports.
const REPORT_DELAY: Duration = Duration::from_secs(1);
/// How long accepted writes still count against the free disk space while their replication is
/// stalled.
const IN_FLIGHT_TIMEOUT: Duration = Duration::from_secs(60);

/// Which of the broker's data a file system holds.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum DiskRole {
    /// The file system holds the replicas and the catalog, and normally the broker's log too.
    Data,
    /// The file system holds only the broker's log.
    Log,
}

/// One measurement of a file system.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct DiskUsage {
    /// The free bytes, including those that the emergency reserve file occupies.
    pub available: u64,
    /// The approximate size of this broker's messages on the file system.
    pub stored: u64,
    /// The size of the WAL chunks in the replicas on this file system. They are written once more,
    /// as segments, before they can be deleted.
    pub owed: u64,
    /// The size of the WAL chunks of this broker's own log that must still be rewritten as
    /// segments. It is included in `owed`.
    pub own_owed: u64,
}

/// The usable free space of a disk.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Room {
    /// The bytes that new data may use.
    pub bytes: u64,
    /// Whether the disk's free space has fallen below the low-space threshold.
    pub is_low: bool,
}

impl Room {
    /// The free space that is assumed for a disk that cannot be measured.
    pub const UNLIMITED: Room = Room { bytes: u64::MAX, is_low: false };

    /// Returns the usable free space for data that is written to both disks.
    #[must_use]
    pub fn min(self, other: Room) -> Room {
        Room { bytes: self.bytes.min(other.bytes), is_low: self.is_low || other.is_low }
    }

    /// Returns the usable free space on the followers that a log's owner needs for a majority of
    /// `members` replicas. `followers` has the space of those that respond.
    pub fn of_majority(members: usize, followers: impl Iterator<Item = Room>) -> Room {
        let mut followers = Vec::from_iter(followers);
        followers.sort_by_key(|room| (room.is_low, std::cmp::Reverse(room.bytes)));
        followers.into_iter().take(members / 2).fold(Room::UNLIMITED, Room::min)
    }
}

/// Data that a replica is about to store.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ReplicaWrite {
    pub bytes: u64,
    pub is_blob: bool,
    /// Whether the data belongs to this broker's own log.
    pub is_own: bool,
}

/// Returns the size limit of journal files on a disk of which the broker can use `capacity` bytes.
/// It is a power of two, so that it seldom changes.
pub fn file_bytes_max(capacity: u64) -> u64 {
    1 << (capacity / FILES_PER_DISK).max(FILE_BYTES_MIN).ilog2()
}

/// The space limits that are derived from the last measurement of a file system.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct DiskState {
    pub usage: DiskUsage,
    pub room: Room,
    /// The available bytes at which a low disk accepts publishes again.
    pub resume_bytes: u64,
    /// The size that the reserve file should have.
    pub reserve_bytes: u64,
    step: u64,
}

impl DiskState {
    /// Returns whether a replica may store `write`, and if so counts it as written.
    pub fn admit(&mut self, write: ReplicaWrite) -> bool {
        let kept = match write {
            ReplicaWrite { is_own: true, is_blob: false, .. } => return true,
            ReplicaWrite { is_own: true, is_blob: true, .. } => self.step / 2,
            ReplicaWrite { is_blob: false, .. } => self.step + self.usage.own_owed,
            ReplicaWrite { is_blob: true, .. } => self.step * 3 / 2 + self.usage.own_owed,
        };
        let left = self.usage.available.checked_sub(write.bytes).filter(|left| *left >= kept);
        self.usage.available = left.unwrap_or(self.usage.available);
        left.is_some()
    }

    /// Returns the size limit of journal files, for a log whose disks all have the free space
    /// `room`.
    pub fn file_bytes_max(&self, room: Room) -> u64 {
        let bytes = file_bytes_max(self.usage.available.saturating_add(self.usage.stored));
        if room.is_low { bytes.min(4 * self.step) / LOW_FILE_DIVISOR } else { bytes }
    }

    /// Returns how many bytes a log may compact before its next remote checkpoint, given the free
    /// space `room`. A nearly full disk allows a larger fraction, because it runs only compactions
    /// that free space.
    pub fn compaction_bytes_max(&self, room: Room) -> u64 {
        if room.is_low { (room.bytes / 2).max(self.step / 4) } else { room.bytes / SHARES }
    }

    /// Returns how many bytes of offloaded segments may be downloaded at once. Downloads stop well
    /// before the disk is low on space, since the segments can also be read remotely.
    pub fn download_bytes_max(&self) -> u64 {
        self.usage.available.saturating_sub(2 * self.resume_bytes) / 2
    }
}

/// Decides from successive measurements whether a file system is low on space, and how much space
/// to reserve on it.
#[derive(Debug)]
pub struct Watermark {
    role: DiskRole,
    is_low: bool,
    /// The largest size that the emergency reserve file has needed recently, and when it last
    /// needed that size.
    reserve_peak: u64,
    reserve_peak_at: Duration,
}

impl Watermark {
    pub fn new(role: DiskRole) -> Watermark {
        Watermark { role, is_low: false, reserve_peak: 0, reserve_peak_at: Duration::ZERO }
    }

    /// Handles a measurement at `now` on a monotonic clock.
    pub fn on_usage(&mut self, usage: DiskUsage, now: Duration) -> DiskState {
        let step_min = match self.role {
            DiskRole::Data => DATA_STEP_BYTES_MIN,
            DiskRole::Log => LOG_STEP_BYTES_MIN,
        };
        let capacity = usage.available.saturating_add(usage.stored);
        let quarter_file = (capacity / FILES_PER_DISK / 4).min(STEP_BYTES_LARGEST);
        let step = quarter_file.max(step_min);
        let margin = (MARGIN_FILES * 4 * quarter_file).max(MARGIN_STEPS_MIN * step);
        let resume_margin = margin + margin / 4;
        let kept = usage.owed + step * 3 / 2;
        let bytes = usage.available.saturating_sub(kept);
        self.is_low = bytes < if self.is_low { resume_margin } else { margin };

        let needed = RESERVE_STEPS * step + usage.owed;
        if self.is_low || needed >= self.reserve_peak || now >= self.reserve_peak_at + RESERVE_HOLD
        {
            self.reserve_peak = needed;
            self.reserve_peak_at = now;
        }
        // Leave `step` bytes free beside the reserve file, since not every writer can delete that
        // file when the disk is full.
        let reserve_bytes = self.reserve_peak.min(usage.available.saturating_sub(step));
        DiskState {
            usage,
            room: Room { bytes, is_low: self.is_low },
            resume_bytes: kept + resume_margin,
            reserve_bytes: reserve_bytes - reserve_bytes % (step_min / 4),
            step,
        }
    }
}

/// How many bytes of writes a broker's log may accept until free disk space is measured again.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Allowance {
    /// Writes are admitted while the total of the admitted bytes is below this.
    pub total_bytes: u64,
    /// The size of the largest write that fits.
    pub write_bytes: u64,
}

/// Keeps a burst of writes from exceeding the free disk space between two measurements.
#[derive(Debug, Default)]
pub struct Pacer {
    /// Recent timestamped samples of the running total of bytes accepted for writing, oldest first.
    totals: VecDeque<(Duration, u64)>,
}

impl Pacer {
    /// Handles a measurement at `now`, when `admitted` bytes have been admitted in all and the
    /// upload is behind by `lag`.
    pub fn on_room(
        &mut self,
        room: Room,
        admitted: u64,
        lag: Duration,
        now: Duration,
    ) -> Allowance {
        self.totals.push_back((now, admitted));
        let measured_until = now.saturating_sub(lag.min(IN_FLIGHT_TIMEOUT) + REPORT_DELAY);
        while self.totals.get(1).is_some_and(|(at, _)| *at <= measured_until) {
            self.totals.pop_front();
        }
        let measured = self.totals.front().map_or(admitted, |(_, total)| *total);
        Allowance {
            total_bytes: measured.saturating_add(room.bytes / SHARES),
            write_bytes: room.bytes / OWNER_COPIES,
        }
    }
}

/// Returns whether a follower with the free space `room` could take over a whole log of `log_bytes`
/// in a failover, in addition to its replica of that log.
pub fn can_take_over(room: Room, log_bytes: u64) -> bool {
    !room.is_low && room.bytes / SHARES >= log_bytes
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: u64 = 1 << 20;

    fn measure(watermark: &mut Watermark, available: u64, stored: u64, owed: u64) -> DiskState {
        let usage = DiskUsage { available, stored, owed, own_owed: owed / 2 };
        watermark.on_usage(usage, Duration::ZERO)
    }

    #[test]
    fn the_watermark_follows_the_size_of_the_disk_and_what_is_owed() {
        for (stored, owed, watermark) in
            [(0, 0, 11 * MIB), (1 << 40, 0, 280 * MIB), (1 << 40, 100 * MIB, 380 * MIB)]
        {
            let disk = &mut Watermark::new(DiskRole::Data);
            assert!(!measure(disk, watermark, stored, owed).room.is_low);
            let low = measure(disk, watermark - 1, stored, owed);
            assert!(low.room.is_low);
            assert!(measure(disk, low.resume_bytes - 1, stored, owed).room.is_low);
            assert!(!measure(disk, low.resume_bytes, stored, owed).room.is_low);
        }
    }

    #[test]
    fn the_reserve_covers_what_is_owed_and_leaves_some_space_free() {
        let disk = &mut Watermark::new(DiskRole::Data);
        assert_eq!(measure(disk, 1 << 40, 0, 100 * MIB).reserve_bytes, 148 * MIB);
        assert_eq!(measure(disk, 5 * MIB, 0, 0).reserve_bytes, 3 * MIB);
        assert_eq!(measure(disk, 0, 0, 0).reserve_bytes, 0);
    }

    #[test]
    fn other_logs_leave_space_for_the_own_one() {
        let mut state = measure(&mut Watermark::new(DiskRole::Data), 10 * MIB, 0, 4 * MIB);
        let mut take_all = |is_own, is_blob| {
            let write = ReplicaWrite { bytes: MIB, is_blob, is_own };
            (0..20).take_while(|_| state.admit(write)).count()
        };
        assert_eq!(take_all(false, true), 5);
        assert_eq!(take_all(false, false), 1);
        assert_eq!(take_all(true, true), 3);
        assert_eq!(take_all(true, false), 20);
    }

    #[test]
    fn a_log_needs_room_on_one_responding_follower() {
        let low = Room { bytes: 9, is_low: true };
        let free = Room { bytes: 5, is_low: false };
        assert_eq!(Room::of_majority(3, [low, free].into_iter()), free);
        assert_eq!(Room::of_majority(3, [low, low].into_iter()), low);
        assert_eq!(Room::of_majority(3, [low].into_iter()), low);
        assert_eq!(Room::of_majority(3, [].into_iter()), Room::UNLIMITED);
    }

    #[test]
    fn admitted_bytes_count_until_a_measurement_includes_them() {
        let mut pacer = Pacer::default();
        let room = Room { bytes: 800, is_low: false };
        let mut total = |admitted, lag, now| {
            let [lag, now] = [lag, now].map(Duration::from_secs);
            pacer.on_room(room, admitted, lag, now).total_bytes
        };
        assert_eq!(total(0, 0, 10), 100);
        assert_eq!(total(100, 1, 11), 100);
        assert_eq!(total(100, 5, 15), 100);
        assert_eq!(total(100, 0, 16), 200);
    }
}
