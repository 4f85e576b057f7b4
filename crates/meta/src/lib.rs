//! The replicated catalog: every broker holds a [`Catalog`](danube_catalog::Catalog), and
//! all hold the same one.
//!
//! [`Meta`] puts changes in an order, keeps them, applies them and shows the result. What a change
//! means is decided in `danube-catalog`; who acts on it is left to the broker. No message and no
//! state of a message ever goes through here. This is the only crate that names the consensus
//! library and the database under it, and neither shows in its face.
//!
//! A broker is alone, or one of a cluster; brokers of a cluster send each other letters, and how these
//! travel is the business of whoever opens the catalog ([`Peers`]).
//!
//! ```text
//!  propose ─▶ queue ─▶ batch ─▶ raft ─▶ log (fsync) ─▶ apply ─▶ view, watch ─▶ outcome
//! ```
//!
//! Law: a change whose outcome was returned is on the device and in [`Meta::view`].

// They panic where stdout or stderr cannot be written.
#![cfg_attr(not(test), warn(clippy::print_stdout, clippy::print_stderr))]

mod cluster;
mod error;
mod file;
mod forming;
mod handle;
mod log;
mod machine;
mod network;
mod node;
mod options;
mod peers;
mod published;
mod recovery;
mod restore;
mod seed_vote;
#[cfg(test)]
mod tests;
mod types;

pub use cluster::{Member, Post};
pub use error::MetaError;
pub use handle::Meta;
pub use options::{ClusterOptions, MetaOptions, Waiting};
pub use peers::{Enrol, Peers, Pending, Unsent};
pub use published::MetaStats;
pub use restore::restore;

/// Under which name the consensus library logs, for whoever sets log levels: it is noisy at
/// `info`.
pub const CONSENSUS_LOG_TARGET: &str = "openraft";

/// The name of the catalog's file in its directory, for whoever looks at a directory from outside.
pub const FILE_NAME: &str = file::FILE;
/// What of it an operator wants. Left out is what it says of a broker that is away, many times a second; that is logged here,
/// once.
pub const CONSENSUS_LOG_QUIET: &str = "openraft=warn,openraft::replication=off,openraft::core::raft_core=off,openraft::engine::handler::replication_handler=error";
