//! The settings of an uploader, and what follows from the kind of its destination.

use crate::local_damage::ProtectedTopics;
use crate::location::RemoteBackend;
use crate::monitored::RemoteStoreHealth;
use crate::tiered_disk::TieredDisk;
use crate::tiered_disk::linking::SegmentLinker;
use crate::tiered_disk::retention::LocalRetention;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;

/// Size limit of one uploaded WAL chunk.
const CHUNK_BYTES: usize = 4 << 20;
/// Size limit of a WAL chunk for replicas, so that it normally fits into one Raft entry.
const REPLICA_CHUNK_BYTES: usize = 768 << 10;
/// Uploaded bytes after which a new remote checkpoint is taken.
const CHECKPOINT_INTERVAL_BYTES: u64 = 256 << 20;

/// The settings of a [`LogUploader`](crate::LogUploader).
pub struct UploaderOptions {
    pub mode: UploadMode,
    /// The number of uploaded bytes between remote checkpoints.
    pub checkpoint_interval_bytes: u64,
    /// Takes a remote checkpoint whenever a journal file is sealed, and signals
    /// [backpressure](crate::UploadProgress::backpressure_at) when checkpoints lag. This bounds the
    /// data that a failover must replay.
    pub checkpoint_per_file: bool,
    pub scrub: Option<ScrubOptions>,
    pub offload: Option<OffloadOptions>,
}

impl Default for UploaderOptions {
    fn default() -> UploaderOptions {
        UploaderOptions {
            mode: UploadMode::ObjectStore,
            checkpoint_interval_bytes: CHECKPOINT_INTERVAL_BYTES,
            checkpoint_per_file: false,
            scrub: None,
            offload: None,
        }
    }
}

/// The kind of destination that a log is uploaded to.
#[derive(Clone)]
pub enum UploadMode {
    /// A bucket or a shared directory.
    ObjectStore,
    /// Replicas on other brokers, where requests are cheap and space is not. Objects are deleted as
    /// soon as a checkpoint supersedes them, and only tiny ones are packed.
    Replicas {
        /// The topics whose durability depends on the replicas. The upload stops if their local
        /// data is found to be corrupt.
        protected: ProtectedTopics,
    },
}

impl UploadMode {
    pub(super) fn is_replicas(&self) -> bool {
        matches!(self, UploadMode::Replicas { .. })
    }

    /// Returns the size limit of one WAL chunk.
    pub(super) fn chunk_bytes(&self) -> usize {
        match self {
            UploadMode::ObjectStore => CHUNK_BYTES,
            UploadMode::Replicas { .. } => REPLICA_CHUNK_BYTES,
        }
    }
}

/// Enables the scrub, which checks periodically that the store has everything that a restore needs,
/// and repairs losses from the local disk.
pub struct ScrubOptions {
    pub backend: RemoteBackend,
    /// [Reports](RemoteStoreHealth::damage) the objects that the scrub finds lost, and counts the
    /// copies of segments adopted from other brokers.
    pub health: Arc<RemoteStoreHealth>,
    /// The time between two scrub passes. `None` selects the default for `backend`.
    pub interval: Option<Duration>,
}

/// Enables offloading: uploaded segments are removed from `disk` according to `retention`, and are
/// then read from the object store.
pub struct OffloadOptions {
    pub disk: Arc<TieredDisk>,
    pub retention: watch::Receiver<LocalRetention>,
    /// Set if this broker hosts a replica of its own log, which can hard-link the segment files on
    /// `disk`.
    pub linker: Option<SegmentLinker>,
}
