//! Decides when remote checkpoints and garbage collection are due. The caller passes the time in.

use std::time::Duration;
use tokio::time::Instant;

/// Age at which the newest remote checkpoint is replaced, however little was written.
const CHECKPOINT_INTERVAL: Duration = Duration::from_hours(1);
/// Hourly checkpoints to upload after the last write. Garbage collection measures age against the
/// newest checkpoint, so an idle log needs them to expire old objects.
const IDLE_CHECKPOINTS: u8 = 2;
/// Minimum time between garbage collection runs. Each run reads all remote checkpoints of the last
/// hour.
const GC_INTERVAL: Duration = Duration::from_mins(10);
/// Minimum time between two checkpoints, or two attempts at garbage collection, that only free
/// space in replicas.
const SHRINK_INTERVAL: Duration = Duration::from_secs(1);

/// What has happened since the last remote checkpoint and the last garbage collection.
pub(super) struct CheckpointSchedule {
    /// Uploaded bytes after which a checkpoint is due.
    interval_bytes: u64,
    /// Bytes uploaded since the last checkpoint.
    uploaded_bytes: u64,
    /// Time of the last checkpoint. `None` before the first, and after one was given up.
    taken_at: Option<Instant>,
    /// Consecutive checkpoints with no write between them.
    idle_checkpoints: u8,
    /// Whether each sealed journal file makes a checkpoint due.
    is_per_file: bool,
    /// Count of sealed journal files at the last checkpoint.
    files_sealed: u64,
    /// Count of local reads that had found damage at the last checkpoint.
    damaged_reads: u64,
    /// How often the log had dropped segments at the last checkpoint.
    releases: u64,
    /// Time of the last garbage collection run.
    last_gc: Instant,
}

impl CheckpointSchedule {
    /// Creates the schedule of a generation that begins at `now`. A checkpoint is due at once.
    pub(super) fn new(now: Instant, interval_bytes: u64, is_per_file: bool) -> CheckpointSchedule {
        CheckpointSchedule {
            interval_bytes,
            uploaded_bytes: 0,
            taken_at: None,
            idle_checkpoints: 0,
            is_per_file,
            files_sealed: 0,
            damaged_reads: 0,
            releases: 0,
            last_gc: now,
        }
    }

    pub(super) fn is_per_file(&self) -> bool {
        self.is_per_file
    }

    pub(super) fn add_uploaded(&mut self, bytes: u64) {
        self.uploaded_bytes += bytes;
    }

    /// Returns whether the time, the uploaded bytes or a sealed journal file make a checkpoint due.
    pub(super) fn is_due(&self, now: Instant, files_sealed: u64) -> bool {
        let Some(taken_at) = self.taken_at else { return true };
        let may_expire = self.uploaded_bytes > 0 || self.idle_checkpoints < IDLE_CHECKPOINTS;
        self.uploaded_bytes >= self.interval_bytes
            || (may_expire && now.duration_since(taken_at) >= CHECKPOINT_INTERVAL)
            || (self.is_per_file && files_sealed != self.files_sealed)
    }

    /// Returns whether a local read has found damage since the last checkpoint.
    pub(super) fn has_new_damage(&self, damaged_reads: u64) -> bool {
        damaged_reads != self.damaged_reads
    }

    /// Returns whether the log has dropped segments since the last checkpoint.
    pub(super) fn has_new_release(&self, releases: u64) -> bool {
        releases != self.releases
    }

    /// Records the log's counters when a due checkpoint starts.
    pub(super) fn on_started(&mut self, files_sealed: u64, damaged_reads: u64) {
        self.files_sealed = files_sealed;
        self.damaged_reads = damaged_reads;
    }

    /// Records that a checkpoint was captured when the log had dropped segments `releases` times.
    pub(super) fn on_taken(&mut self, now: Instant, releases: u64) {
        self.releases = releases;
        self.idle_checkpoints =
            if self.uploaded_bytes == 0 { self.idle_checkpoints.saturating_add(1) } else { 0 };
        self.uploaded_bytes = 0;
        self.taken_at = Some(now);
    }

    /// Records that the upload of a checkpoint was given up, which makes another one due.
    pub(super) fn on_given_up(&mut self) {
        self.taken_at = None;
    }

    /// Returns whether garbage collection should follow a checkpoint that was uploaded at `now`.
    /// `grace` is how long it keeps an object that is no longer needed.
    pub(super) fn is_gc_due(&self, now: Instant, grace: Duration) -> bool {
        now.duration_since(self.last_gc) >= GC_INTERVAL.min(grace)
    }

    /// Returns whether enough time has passed for another checkpoint or garbage collection whose
    /// only purpose is to free space on the replicas.
    pub(super) fn may_shrink(&self, now: Instant) -> bool {
        now.duration_since(self.last_gc) >= SHRINK_INTERVAL
    }

    pub(super) fn on_gc(&mut self, now: Instant) {
        self.last_gc = now;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const INTERVAL_BYTES: u64 = 1_000;
    const MOMENT: Duration = Duration::from_millis(1);

    /// Returns a schedule whose first checkpoint was taken at `now`, after a write.
    fn after_first_checkpoint(now: Instant, is_per_file: bool) -> CheckpointSchedule {
        let mut schedule = CheckpointSchedule::new(now, INTERVAL_BYTES, is_per_file);
        schedule.add_uploaded(1);
        schedule.on_taken(now, 0);
        schedule
    }

    #[test]
    fn a_checkpoint_is_due_at_the_start_and_after_one_was_given_up() {
        let now = Instant::now();
        let mut schedule = CheckpointSchedule::new(now, INTERVAL_BYTES, false);
        assert!(schedule.is_due(now, 0));
        schedule.on_taken(now, 0);
        assert!(!schedule.is_due(now, 0));
        schedule.on_given_up();
        assert!(schedule.is_due(now, 0));
    }

    #[test]
    fn uploaded_bytes_make_a_checkpoint_due() {
        let now = Instant::now();
        let mut schedule = after_first_checkpoint(now, false);
        schedule.add_uploaded(INTERVAL_BYTES - 1);
        assert!(!schedule.is_due(now, 0));
        schedule.add_uploaded(1);
        assert!(schedule.is_due(now, 0));
        schedule.on_taken(now, 0);
        assert!(!schedule.is_due(now, 0));
    }

    #[test]
    fn an_idle_log_gets_two_hourly_checkpoints_and_more_only_after_a_write() {
        let mut now = Instant::now();
        let mut schedule = after_first_checkpoint(now, false);
        for _ in 0..2 {
            now += CHECKPOINT_INTERVAL;
            assert!(!schedule.is_due(now - MOMENT, 0));
            assert!(schedule.is_due(now, 0));
            schedule.on_taken(now, 0);
        }
        now += 100 * CHECKPOINT_INTERVAL;
        assert!(!schedule.is_due(now, 0));
        schedule.add_uploaded(1);
        assert!(schedule.is_due(now, 0));
        schedule.on_taken(now, 0);
        assert!(schedule.is_due(now + CHECKPOINT_INTERVAL, 0));
    }

    #[test]
    fn a_sealed_file_makes_a_checkpoint_due_only_if_that_is_enabled() {
        let now = Instant::now();
        assert!(!after_first_checkpoint(now, false).is_due(now, 1));
        let mut schedule = after_first_checkpoint(now, true);
        assert!(schedule.is_due(now, 1));
        schedule.on_started(1, 0);
        assert!(!schedule.is_due(now, 1));
    }

    #[test]
    fn damage_and_releases_are_new_until_a_checkpoint_has_seen_them() {
        let now = Instant::now();
        let mut schedule = after_first_checkpoint(now, false);
        assert!(schedule.has_new_damage(2));
        schedule.on_started(0, 2);
        assert!(!schedule.has_new_damage(2));
        assert!(schedule.has_new_release(3));
        schedule.on_taken(now, 3);
        assert!(!schedule.has_new_release(3));
    }

    #[test]
    fn garbage_collection_waits_for_its_interval_or_a_shorter_grace_period() {
        let start = Instant::now();
        let mut schedule = after_first_checkpoint(start, false);
        let long_grace = 2 * GC_INTERVAL;
        assert!(schedule.is_gc_due(start, Duration::ZERO));
        let now = start + GC_INTERVAL;
        assert!(!schedule.is_gc_due(now - MOMENT, long_grace));
        assert!(schedule.is_gc_due(now, long_grace));
        schedule.on_gc(now);
        assert!(!schedule.is_gc_due(now, long_grace));
        assert!(!schedule.may_shrink(now + SHRINK_INTERVAL - MOMENT));
        assert!(schedule.may_shrink(now + SHRINK_INTERVAL));
    }
}
