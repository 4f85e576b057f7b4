//! Errors from opening the catalog. Once it is open, errors are reported as a [`Fault`].

use danube_core::Fault;
use std::path::PathBuf;

/// Why the catalog could not be opened.
#[derive(Debug, thiserror::Error)]
pub enum MetaError {
    /// The catalog directory or a file in it cannot be created, read or written.
    #[error(
        "cannot {doing} `{}`: {why}; check that the path is correct and writable",
        path.display()
    )]
    Io {
        /// The failed operation as a verb, such as "read".
        doing: &'static str,
        path: PathBuf,
        why: String,
    },
    #[error(
        "the catalog in `{}` is in use by another process; stop it, or give this one another data \
         directory",
        dir.display()
    )]
    InUse { dir: PathBuf },
    /// The catalog file is corrupt.
    #[error(
        "the catalog file `{}` is damaged: {why}; move the data directory aside and start with an \
         empty one. A cluster member then joins as a new broker, and a standalone broker needs \
         --restore-from",
        path.display()
    )]
    Damaged { path: PathBuf, why: String },
    /// The catalog was written by a newer version, or holds a command that this version cannot
    /// decode.
    #[error("the catalog in `{}` cannot be used: {fault}", dir.display())]
    Unreadable {
        dir: PathBuf,
        /// The cause, such as the catalog format level that is required.
        fault: Fault,
    },
    /// The Raft node failed to start.
    #[error("the catalog in `{}` did not start: {why}", dir.display())]
    NotStarted { dir: PathBuf, why: String },
}
