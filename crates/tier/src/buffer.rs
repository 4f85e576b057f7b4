//! The write buffer: Valkey servers that hold journal writes until they reach the object store.
//!
//! The [`writer`] appends WAL chunks to a Valkey stream as soon as they are written, each after the
//! catalog snapshot that it depends on. Before it acknowledges any, it records its [`period`] in
//! the object store. In a [`recovery`], a successor sets a fence key to block the former owner and
//! replays the streams. The period tells it an empty buffer from one that has lost its data.
//!
//! Invariant: a write reported as durable is in the object store, or on the Valkey primary and the
//! required number of replicas.

mod check;
mod commands;
mod connection;
mod keys;
mod period;
mod recovery;
mod recovery_plan;
mod writer;

pub use writer::ValkeyWriter;

use danube_store::{MaintenanceError, RebuildError};
use redis::RedisError;
use std::fmt;
use std::time::Duration;

/// Connection and replication settings of a Valkey write buffer.
#[derive(Clone, PartialEq, Eq)]
pub struct ValkeyBuffer {
    /// Server URLs (`redis://host:port` or `rediss://`). Writes go to the one that is the primary,
    /// and a recovery reads all of them.
    pub endpoints: Vec<String>,
    /// Number of Valkey replicas that must confirm a write.
    pub replicas: u32,
    /// How long to wait for Valkey replicas to confirm a write.
    pub replication_timeout: Duration,
    /// Whether writes fail when the write buffer is unavailable or too few replicas confirm. If
    /// `false`, they are acknowledged with local durability only.
    pub fails_closed: bool,
}

impl ValkeyBuffer {
    /// Returns the number of replicas that are certain to have received an acknowledged write.
    fn guaranteed_replicas(&self) -> u32 {
        if self.fails_closed { self.replicas } else { 0 }
    }
}

/// Omits the endpoints, which may contain passwords.
impl fmt::Debug for ValkeyBuffer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ValkeyBuffer").field("replicas", &self.replicas).finish_non_exhaustive()
    }
}

/// Why the write buffer cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum WriteBufferError {
    #[error("the write buffer is unreachable: {0}")]
    Unreachable(String),
    #[error("the write buffer may evict data: its maxmemory-policy is {0}; set it to noeviction")]
    EvictionEnabled(String),
    #[error(
        "only {confirmed} of {required} replicas of the write buffer confirmed a write in time"
    )]
    TooFewReplicas { confirmed: u32, required: u32 },
    #[error(
        "the write buffer is full: it has reached its maxmemory. Space is freed as messages reach \
         remote storage; if uploads are working, raise maxmemory"
    )]
    Full,
    #[error(
        "the write buffer denied a command: {0}. Its user needs the keys danube:* and the \
         commands {commands}", commands = commands::REQUIRED
    )]
    Denied(RedisError),
    #[error("a write buffer command failed: {0}")]
    Refused(RedisError),
    #[error("this log was fenced by another broker; the write buffer rejects further writes")]
    Fenced,
    /// The writer found its keys missing. It sends their content again.
    #[error("this log's keys were evicted or deleted from the write buffer")]
    KeysRemoved,
    #[error("failed to access the write buffer's session record in remote storage: {0}")]
    PeriodRecord(String),
    #[error(
        "the write buffer has lost this log's data ({servers}), so messages acknowledged after \
         the last upload, from frame {from} on, may be missing. A server was restarted, flushed \
         or replaced, or has evicted keys; if another server has the data, use it as an endpoint"
    )]
    Lost {
        /// The state of each endpoint, as text.
        servers: String,
        /// Log sequence number of the first frame that the object store lacks.
        from: u64,
    },
    #[error(
        "the write buffer has lost frames {from} to {last} of this log, which remote storage \
         lacks too; if another server has the data, use it as an endpoint"
    )]
    Incomplete { from: u64, last: u64 },
    #[error(
        "the write buffer has messages of this log but has lost the catalog snapshot that \
         describes their topics; if another server has the data, use it as an endpoint"
    )]
    SnapshotLost,
    #[error(
        "only a replica of the write buffer has this log's data ({0}), and a replica cannot fence \
         the previous broker; make the primary reachable, or promote the replica with \
         REPLICAOF NO ONE"
    )]
    NoPrimary(String),
    #[error(
        "too many servers of the write buffer are unreachable ({0}), and acknowledged messages \
         may exist only on those; start them, or remove them from the endpoints if they are lost"
    )]
    TooFewServers(String),
    #[error("failed to read the journal for the write buffer: {0}")]
    Journal(#[from] MaintenanceError),
    #[error("the data in the write buffer does not continue the log in the object store: {0}")]
    Content(#[from] RebuildError),
    #[error("the log is closed")]
    Closed,
}

impl From<RedisError> for WriteBufferError {
    fn from(error: RedisError) -> WriteBufferError {
        // A command that is denied inside a script has the generic code `ERR`.
        let is_denied_in_script = error.detail().is_some_and(|text| text.contains("ACL failure"));
        match error.code() {
            Some(commands::FENCED) => WriteBufferError::Fenced,
            Some(commands::KEYS_REMOVED) => WriteBufferError::KeysRemoved,
            Some("OOM") => WriteBufferError::Full,
            Some("NOPERM") => WriteBufferError::Denied(error),
            _ if is_denied_in_script => WriteBufferError::Denied(error),
            _ => WriteBufferError::Refused(error),
        }
    }
}
