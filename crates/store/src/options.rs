//! The settings and statistics of the log.

use crate::options::clock::{Clock, NoClock};
use crate::options::flush_times::FlushTimes;
use crate::options::space_limits::SpaceLimits;
use danube_core::Incarnation;
use std::path::PathBuf;
use std::sync::Arc;

pub(crate) mod clock;
pub(crate) mod flush_times;
pub(crate) mod space_limits;
pub(crate) mod tuning;

/// Settings of a [`Store`](crate::Store). All of them have defaults except the directory and the
/// incarnation.
#[derive(Debug, Clone)]
pub struct StoreOptions {
    /// Directory of the log; created if missing. Only one process can use it at a time.
    pub dir: PathBuf,
    /// The broker's incarnation (process start counter), assigned by the catalog and written into
    /// every journal file.
    pub incarnation: Incarnation,
    /// Size in bytes at which a journal file is full. A group commit is never split across files,
    /// even if it is larger.
    pub file_bytes_max: u64,
    /// Linger time of a group commit in milliseconds: how long two or more queued writes wait for
    /// others. A single write never waits. With 0, a group is whatever arrived during the previous
    /// write or sync.
    pub flush_interval_ms: u64,
    /// Maximum bytes in one group commit. A single larger frame is written on its own.
    pub flush_max_batch_bytes: usize,
    /// Whether queued `fsync_batch` writes are written while the previous group's fsync runs. It
    /// applies only with `background` and without a linger time.
    pub overlap_syncs: bool,
    /// Maximum number of queued writes; further ones fail with
    /// [`AppendError::Full`](crate::AppendError::Full).
    pub queue_count_max: usize,
    /// Maximum bytes of queued writes; further ones are rejected. If this is below
    /// [`FRAME_PAYLOAD_MAX`](crate::FRAME_PAYLOAD_MAX), it also limits the size of one append.
    pub queue_bytes_max: usize,
    /// Size in bytes of the cache of recent batches, shared by all topics. 0 disables it.
    pub cache_bytes_max: usize,
    /// Maximum number of queued disk reads; further ones are rejected as busy.
    pub read_queue_max: usize,
    /// Interval of the background fsync in milliseconds. It bounds what a power loss can erase of
    /// `async` and `os_cache_flush` topics, and never blocks appends. 0 leaves syncing to the
    /// operating system.
    pub sync_interval_ms: u64,
    /// Amount of unsynced data in bytes that triggers a background fsync. The writer keeps a copy
    /// of acknowledged data in memory until it is synced.
    pub unsynced_bytes_max: u64,
    /// Bytes that a burst of writes may put through the page cache before the load counts as
    /// sustained. After that, large batches use direct I/O as long as the disk keeps up.
    pub burst_bytes_max: u64,
    /// Minimum average size in bytes of the batches in a group commit for it to be written with
    /// direct I/O.
    pub direct_batch_bytes_min: u64,
    /// Number of recent full journal files that are not compacted, so that messages that are
    /// acknowledged soon are never copied.
    pub journal_files_keep: usize,
    /// Number of journal files at which compaction runs at full speed. Below it, compaction is
    /// throttled in favour of client writes.
    pub journal_files_max: usize,
    /// Maximum number of journal files whose sealing is postponed until they are uploaded to the
    /// object store. Beyond it, or on a full disk, they are sealed anyway and the uploader must
    /// take a new [`LogSnapshot`](crate::LogSnapshot).
    pub journal_files_held_max: usize,
    /// Whether to postpone sealing journal files until
    /// [`register_topics`](crate::Store::register_topics) is called, if the log may have lost whole
    /// topics. Until then those files are the only evidence of the loss, and must survive an
    /// interrupted start.
    pub awaits_topics: bool,
    /// Number of obsolete journal files kept for reuse while the log is idle, because overwriting a
    /// file is cheaper than extending one. Under load, spares and journal files together may reach
    /// `journal_files_max`. 0 disables reuse.
    pub spare_files_max: usize,
    /// Maximum retained bytes that are copied from journal files into one compacted file.
    pub compacted_bytes_max: u64,
    /// Average frame size in bytes from which copying a journal file is not worthwhile. If its
    /// per-topic extents also average eight times this size, the file is compacted only once half
    /// of its data is deleted.
    pub large_frame_bytes_min: u64,
    /// Size in bytes up to which each checkpoint holds a subscription's progress. A larger one goes
    /// to progress files, if they are [allowed](crate::Store::allow_progress_files).
    pub progress_inline_bytes_max: usize,
    /// The limits until the first call of [`Store::limit_space`](crate::Store::limit_space).
    pub space_limits: Option<SpaceLimits>,
    /// Whether the log refuses publishes early enough that its tasks can still be finished, while
    /// it has no `space_limits`. Journal files are then smaller on a small disk.
    pub keeps_drain_space: bool,
    /// Whether compaction, checkpoints and retention run on a maintenance thread. If not, they run
    /// only in [`Store::run_maintenance`](crate::Store::run_maintenance).
    pub background: bool,
    pub clock: Arc<dyn Clock>,
}

impl StoreOptions {
    /// Returns the default options for the log in `dir`.
    pub fn new(dir: impl Into<PathBuf>, incarnation: Incarnation) -> StoreOptions {
        StoreOptions {
            dir: dir.into(),
            incarnation,
            file_bytes_max: 64 << 20,
            flush_interval_ms: 0,
            flush_max_batch_bytes: 1 << 20,
            overlap_syncs: true,
            queue_count_max: 64 << 10,
            queue_bytes_max: 64 << 20,
            cache_bytes_max: 32 << 20,
            read_queue_max: 4096,
            sync_interval_ms: 1000,
            unsynced_bytes_max: 8 << 20,
            burst_bytes_max: 384 << 20,
            direct_batch_bytes_min: 32 << 10,
            journal_files_keep: 2,
            journal_files_max: 8,
            journal_files_held_max: 64,
            awaits_topics: false,
            spare_files_max: 2,
            compacted_bytes_max: 128 << 20,
            large_frame_bytes_min: 32 << 10,
            progress_inline_bytes_max: 64 << 10,
            space_limits: None,
            keeps_drain_space: false,
            background: true,
            clock: Arc::new(NoClock),
        }
    }
}

/// Progress of journal replay while the log is being opened.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RecoveryProgress {
    /// Number of journal files replayed so far.
    pub files: u64,
    /// Number of journal files to replay.
    pub files_total: u64,
    /// Bytes replayed so far.
    pub bytes: u64,
    /// Total bytes to replay, including preallocated space, which is skipped quickly.
    pub bytes_total: u64,
}

/// Statistics of the log: counters since it was opened, and current sizes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct StoreStats {
    /// Number of topics that have state in memory.
    pub topics: u64,
    /// Number of topics that reject reads and writes because their data is corrupt.
    pub topics_damaged: u64,
    /// Number of journal files: the active one, and full ones that await compaction or are too
    /// recent for it.
    pub files: u64,
    /// Number of segments: compacted files, and sealed journal files that need no compaction.
    pub segments: u64,
    /// Bytes of retained messages in sealed files, as maintenance has last counted them.
    pub segment_bytes: u64,
    /// Id of the newest checkpoint.
    pub checkpoint: u64,
    /// Number of maintenance passes that failed fully or partly.
    pub maintenance_failures: u64,
    /// Number of frames written: appends, progress records and tombstones.
    pub frames: u64,
    /// Bytes of frames written.
    pub bytes: u64,
    /// Number of group commits, each of which is one vectored write.
    pub groups: u64,
    /// Number of fsyncs performed for writes in `fsync_batch` mode.
    pub syncs: u64,
    /// Number of group commits that failed fully or partly.
    pub failures: u64,
    /// Number of writes rejected because the queue was full.
    pub refused: u64,
    /// Number of commands currently queued for the writer.
    pub queued: u64,
    /// Bytes currently queued for the writer.
    pub queued_bytes: u64,
    /// Bytes currently in the cache of recent batches.
    pub cache_bytes: u64,
    /// Number of reads served from memory.
    pub reads_cached: u64,
    /// Number of reads passed to the reader threads.
    pub reads_disk: u64,
    /// Number of times that the journal rolled to a new file.
    pub rotations: u64,
    /// Number of journal files sealed.
    pub files_sealed: u64,
    /// Number of files written by compaction.
    pub files_compacted: u64,
    /// Number of obsolete files deleted.
    pub files_removed: u64,
    /// Latency histogram of group commits, including the fsync if there was one.
    pub flushes: FlushTimes,
}
