//! The error types of the log, one per operation.
//!
//! Each message names the file or topic, the cause and the remedy. Converting to a [`Fault`] tells
//! the caller whether to retry.

use danube_core::sequence::SequenceRefusal;
use danube_core::{Epoch, Fault, FaultKind, Offset, TopicId};
use std::io;
use std::path::{Path, PathBuf};
use thiserror::Error;

/// Corrupt or missing data in the log, and the topic that rejects reads and writes because of it.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
#[error(
    "topic {topic} is stopped because the log is damaged: {what} at byte {position} of {}; \
     if it has failed over from a broker that is down, start that one; otherwise stop the broker \
     that has this file and run `danube doctor --repair`, which gives up only the messages that no \
     replica or shared storage has",
    file.display()
)]
pub struct Damage {
    pub topic: TopicId,
    /// The damaged journal or segment file.
    pub file: PathBuf,
    /// Byte offset of the damaged frame in the file.
    pub position: u64,
    /// Description of the damage. It is stored in checkpoints as free text.
    pub what: String,
}

/// An error from opening the log.
#[derive(Debug, Error)]
pub enum OpenError {
    /// Another process holds the lock on the log directory.
    #[error("{} is in use by another process; stop it, or choose another directory", dir.display())]
    Locked { dir: PathBuf },
    /// A file system operation failed.
    #[error(
        "cannot {action} {}: {error}; check that the disk is mounted and writable",
        path.display()
    )]
    Io {
        /// The operation that failed, as a verb phrase.
        action: &'static str,
        path: PathBuf,
        /// The text of the I/O error.
        error: String,
    },
    /// A log file has a format version that this release does not read.
    #[error(
        "{} has format {version}, but this release reads format {supported}; start the \
         release that wrote it, or use an empty directory", path.display()
    )]
    Version { path: PathBuf, version: u32, supported: u32 },
    /// A log in the old on-disk format 3 cannot be migrated. The log is unchanged, so the release
    /// that wrote it can still open it.
    #[error(
        "cannot migrate the log in {} from format 3 (the log is unchanged): {reason}",
        dir.display()
    )]
    Migration {
        dir: PathBuf,
        /// Why the migration failed and what the operator should do.
        reason: String,
    },
    /// Neither copy of the checkpoint is readable and recent enough. Without it, recovery cannot
    /// tell which segments are still in use, and subscription cursors are unknown.
    #[error(
        "neither {} nor its copy holds a usable checkpoint (required: {needed}, found: \
         {found}); restore either file from a backup, or run `danube doctor --repair` to \
         rebuild it from the log files", path.display()
    )]
    Checkpoint {
        path: PathBuf,
        /// Lowest checkpoint id that the journal files can be replayed on; 0 if any checkpoint is
        /// enough.
        needed: u64,
        /// Id of the newest readable checkpoint; 0 if there is none.
        found: u64,
    },
    /// The sequence number in a journal file's name differs from the one in its header.
    #[error(
        "the header of {} identifies it as journal file {sequence}; rename the file to match",
        path.display()
    )]
    Misnamed {
        path: PathBuf,
        /// The sequence number in the file's header.
        sequence: u64,
    },
}

impl OpenError {
    pub(crate) fn io(action: &'static str, path: &Path, error: &io::Error) -> OpenError {
        OpenError::Io { action, path: path.to_path_buf(), error: error.to_string() }
    }
}

/// An error from appending messages or recording subscription progress. Nothing was written, except
/// in the case of [`NotUploaded`](Self::NotUploaded).
#[derive(Debug, Clone, PartialEq, Eq, Error)]
pub enum AppendError {
    /// Too many appends are waiting for the disk.
    #[error("the journal's queue is full; try again in a moment")]
    Full,
    /// A disk operation failed. Appends succeed again without a restart once the cause is fixed.
    #[error(
        "cannot {action} {}: {error}; free disk space or repair the disk, then try again",
        path.display()
    )]
    Io {
        /// The operation that failed, as a verb phrase.
        action: &'static str,
        path: PathBuf,
        /// The text of the I/O error.
        error: String,
        /// Whether the cause is a lack of space.
        is_full: bool,
    },
    /// The log is closing or closed.
    #[error("the journal is closed; try again when the broker is up")]
    Closed,
    /// The write is in the local log, but uploads stopped before remote storage confirmed it. The
    /// outcome is unknown.
    #[error(
        "the write is stored on this broker, but uploads stopped before remote storage \
         confirmed it; try again"
    )]
    NotUploaded,
    /// The append exceeds the size limit of one frame or of the write queue.
    #[error("append of {bytes} bytes is above the limit of {max}; send smaller batches")]
    TooLarge {
        /// Size of the append in bytes, including framing.
        bytes: usize,
        max: usize,
    },
    /// The append contains no records.
    #[error("the append contains no records; send at least one")]
    Empty,
    /// The topic handle is stale: the topic has since been assigned a higher epoch.
    #[error(
        "topic {topic} is at epoch {current}, so writes at epoch {epoch} are fenced; look the \
         topic up again"
    )]
    Fenced {
        topic: TopicId,
        /// The outdated topic epoch with which the write was attempted.
        epoch: Epoch,
        /// Highest epoch that the log has seen for the topic.
        current: Epoch,
    },
    /// A batch from an idempotent producer failed the sequence number check.
    #[error("topic {topic}: {why}")]
    Sequence { topic: TopicId, why: SequenceRefusal },
    /// The topic was deleted.
    #[error("topic {0} is deleted")]
    TopicDeleted(TopicId),
    /// The topic has reached the highest possible message offset and accepts no more appends.
    #[error("topic {0} has no offsets left; create a new topic")]
    Exhausted(TopicId),
    /// An atomic append included subscription progress of a topic that belongs to a different log.
    #[error(
        "cannot record the progress of topic {0} atomically with this append: it is in a \
         different log directory; record it separately"
    )]
    DifferentLog(TopicId),
    /// The topic rejects writes because its data in the log is corrupt.
    #[error(transparent)]
    Damaged(#[from] Damage),
}

/// Returns whether `error` means that the disk is full or a quota is exceeded.
pub fn is_full(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded)
}

impl AppendError {
    pub(crate) fn io(action: &'static str, path: &Path, error: &io::Error) -> AppendError {
        let is_full = is_full(error);
        AppendError::Io { action, path: path.to_path_buf(), error: error.to_string(), is_full }
    }

    /// Returns the error class, which tells the caller whether to retry.
    pub fn kind(&self) -> FaultKind {
        match self {
            AppendError::Full => FaultKind::Exhausted,
            AppendError::Io { .. }
            | AppendError::Closed
            | AppendError::NotUploaded
            | AppendError::Fenced { .. } => FaultKind::Retry,
            AppendError::TooLarge { .. } | AppendError::Empty | AppendError::DifferentLog(_) => {
                FaultKind::Invalid
            }
            AppendError::Sequence { .. } => FaultKind::Precondition,
            AppendError::TopicDeleted(_) => FaultKind::NotFound,
            AppendError::Exhausted(_) => FaultKind::Precondition,
            AppendError::Damaged(_) => FaultKind::Internal,
        }
    }
}

impl From<AppendError> for Fault {
    fn from(error: AppendError) -> Fault {
        Fault::new(error.kind(), error.to_string())
    }
}

/// An error from reading a topic.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
pub enum ReadError {
    /// Too many reads are waiting for the disk.
    #[error("too many reads are waiting for the disk; try again in a moment")]
    Busy,
    /// The upload that the next message was waiting for has failed.
    #[error("the next message has not been replicated or uploaded yet; try again in a moment")]
    NotUploaded,
    /// Reading the file failed.
    #[error(
        "cannot read offset {offset} of topic {topic} from {}: {error}; try again, then check the \
         disk",
        path.display()
    )]
    Io {
        topic: TopicId,
        /// First offset that could not be read.
        offset: Offset,
        path: PathBuf,
        /// The text of the I/O error.
        error: String,
    },
    /// The log is closing or closed.
    #[error("the journal is closed; try again when the broker is up")]
    Closed,
    /// The topic was deleted.
    #[error("topic {0} is deleted")]
    TopicDeleted(TopicId),
    /// The topic rejects reads because its data in the log is corrupt.
    #[error(transparent)]
    Damaged(#[from] Damage),
}

impl ReadError {
    /// Returns the error class, which tells the caller whether to retry.
    pub fn kind(&self) -> FaultKind {
        match self {
            ReadError::Busy | ReadError::NotUploaded => FaultKind::Exhausted,
            ReadError::Io { .. } | ReadError::Closed => FaultKind::Retry,
            ReadError::TopicDeleted(_) => FaultKind::NotFound,
            ReadError::Damaged(_) => FaultKind::Internal,
        }
    }
}

impl From<ReadError> for Fault {
    fn from(error: ReadError) -> Fault {
        Fault::new(error.kind(), error.to_string())
    }
}

/// An error from log maintenance (sealing, compaction, checkpoints). Acknowledged data is
/// unaffected, and a later pass retries the work.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
pub enum MaintenanceError {
    /// A file system operation failed.
    #[error(
        "cannot {action} {}: {error}; free disk space or repair the disk; the operation will be \
         retried",
        path.display()
    )]
    Io {
        /// The operation that failed, as a verb phrase.
        action: &'static str,
        path: PathBuf,
        /// The text of the I/O error.
        error: String,
    },
    /// Syncing the journal failed.
    #[error("cannot write a checkpoint because the journal failed to sync: {0}")]
    Journal(AppendError),
}

/// The cause of a failed snapshot if a segment lacks even its header.
pub(crate) const SEGMENT_TOO_SHORT: &str = "the file is too short";

impl MaintenanceError {
    /// Describes the cause if it is a truncated segment, for which a retry is useless.
    pub fn truncated_segment(&self) -> Option<String> {
        match self {
            MaintenanceError::Io { path, error, .. } if error == SEGMENT_TOO_SHORT => {
                Some(format!("{} is truncated", path.display()))
            }
            _ => None,
        }
    }

    pub(crate) fn io(action: &'static str, path: &Path, error: &io::Error) -> MaintenanceError {
        MaintenanceError::Io { action, path: path.to_path_buf(), error: error.to_string() }
    }
}

/// The final sync failed while closing the log, so acknowledged writes may not be durable.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
#[error(
    "cannot sync {}: {error}; writes acknowledged in `async` or `os_cache_flush` mode may \
     not survive a power loss", path.display()
)]
pub struct CloseError {
    pub path: PathBuf,
    /// The text of the I/O error.
    pub error: String,
}
