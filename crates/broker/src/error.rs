//! Errors of starting and stopping a broker.

use danube_core::Fault;
use danube_meta::MetaError;
use danube_store::started::LogMismatch;
use danube_store::{CloseError, OpenError};
use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

/// Time limit for the whole shutdown of a broker.
pub(crate) const STOP_TIMEOUT: Duration = Duration::from_secs(5);

/// Why a broker could not start.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    /// A listen address could not be bound, for example because the port is in use.
    #[error(
        "cannot listen on {address} (the {what} address): {error}; stop the process that uses it, \
         or choose another with --{what}-addr (port 0 picks a free port)"
    )]
    Listen {
        /// Name of the listener: `broker`, `admin`, `http`, `mqtt` or `raft`.
        what: &'static str,
        /// The address that could not be bound.
        address: SocketAddr,
        /// The operating system's error.
        error: std::io::Error,
    },
    /// The data directory cannot be created or written.
    #[error(
        "cannot use the data directory {}: {error}; choose one that this user can write with \
         --data-dir",
        path.display()
    )]
    DataDir {
        /// Path of the data directory.
        path: PathBuf,
        /// The operating system's error.
        error: std::io::Error,
    },
    /// The log directory cannot be created.
    #[error(
        "cannot use the log directory {}: {error}; choose one that this user can write with \
         --wal-dir (under systemd, add it to ReadWritePaths)",
        path.display()
    )]
    LogDir {
        /// Path of the log directory.
        path: PathBuf,
        /// The operating system's error.
        error: std::io::Error,
    },
    /// The catalog cannot be opened.
    #[error("cannot open the catalog: {0}")]
    Catalog(#[from] MetaError),
    /// The catalog rejected a change that startup requires.
    #[error("the catalog refused to start this broker: {0}")]
    Refused(#[from] Fault),
    /// The log cannot be opened.
    #[error("cannot open the log: {0}")]
    Log(#[from] OpenError),
    /// The log and the catalog do not match, for example because one is an older copy.
    #[error(transparent)]
    Apart(#[from] LogMismatch),
    /// A configuration setting is invalid.
    #[error("{0}")]
    Options(String),
}

impl StartError {
    pub(crate) fn may_be_a_disk_fault(&self) -> bool {
        !matches!(self, StartError::Listen { .. } | StartError::Apart(_))
    }
}

/// Why a broker did not shut down cleanly. Acknowledged messages still have the durability that
/// their topic guarantees.
#[derive(Debug, thiserror::Error)]
pub enum StopError {
    /// Shutdown exceeded its time limit.
    #[error("the broker did not drain within {} s", STOP_TIMEOUT.as_secs())]
    Timeout,
    /// The last sync of the log failed.
    #[error("the log did not close cleanly: {0}")]
    Log(CloseError),
    /// The task that closes the log panicked, which indicates a bug.
    #[error("closing the log failed: {0}")]
    Panic(String),
}
