//! Errors of starting and stopping a broker.

use danube_core::Fault;
use danube_meta::MetaError;
use danube_store::started::Apart;
use danube_store::{CloseError, OpenError};
use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

/// How long a stop may take in all.
pub(crate) const STOP_TIMEOUT: Duration = Duration::from_secs(5);

/// Why a broker could not start.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    /// A port is taken or not allowed.
    #[error(
        "cannot listen on {address} (the {what} address): {error}; stop what uses it, or choose another with --{what}-addr (port 0 takes a free one)"
    )]
    Listen {
        /// Which of the addresses: `broker`, `admin`, `http` or `raft`.
        what: &'static str,
        /// The address.
        address: SocketAddr,
        /// What the system said.
        error: std::io::Error,
    },
    /// The data directory cannot be made or written.
    #[error("cannot use the data directory {}: {error}; choose one that this user can write with --data-dir", path.display())]
    DataDir {
        /// The directory.
        path: PathBuf,
        /// What the system said.
        error: std::io::Error,
    },
    /// The log's directory cannot be made.
    #[error("cannot use the log directory {}: {error}; choose one that this user can write with --wal-dir (under systemd, add it to ReadWritePaths)", path.display())]
    LogDir {
        /// The directory.
        path: PathBuf,
        /// The cause.
        error: std::io::Error,
    },
    /// The catalog cannot be opened.
    #[error("cannot open the catalog: {0}")]
    Catalog(#[from] MetaError),
    /// The catalog refused what every start needs of it.
    #[error("the catalog refused to start this broker: {0}")]
    Refused(#[from] Fault),
    /// The log cannot be opened.
    #[error("cannot open the log: {0}")]
    Log(#[from] OpenError),
    /// Log and catalog do not belong together.
    #[error(transparent)]
    Apart(#[from] Apart),
    /// A setting is out of range.
    #[error("{0}")]
    Options(String),
}

/// Why a broker did not come to its proper end. What was acknowledged is safe all the same, as far
/// as its topic's durability promises.
#[derive(Debug, thiserror::Error)]
pub enum StopError {
    /// Something took too long.
    #[error("the broker did not drain within {} s", STOP_TIMEOUT.as_secs())]
    Timeout,
    /// The last sync of the log failed.
    #[error("the log did not close cleanly: {0}")]
    Log(CloseError),
    /// A defect of ours.
    #[error("closing the log failed: {0}")]
    Panic(String),
}
