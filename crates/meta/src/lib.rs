//! The replicated catalog: every broker holds the same [`Catalog`](danube_catalog::Catalog), kept
//! in sync by Raft.
//!
//! [`Meta`] replicates, persists and applies catalog changes; `danube-catalog` defines what each
//! change does. Messages and their delivery state never pass through this Raft group. The crate is
//! built on openraft and redb. Only the `raft_*` modules expose openraft's types.
//!
//! A broker runs standalone or in a cluster. In a cluster, the caller supplies the transport for
//! peer RPCs ([`PeerTransport`]).
//!
//! ```text
//!  propose ─▶ queue ─▶ batch ─▶ raft ─▶ log (fsync) ─▶ apply ─▶ view, watch ─▶ outcome
//! ```
//!
//! Invariant: once a change's outcome is returned, the change is durable and visible in
//! [`Meta::view`].

// The print macros panic if stdout or stderr cannot be written.
#![cfg_attr(not(test), warn(clippy::print_stdout, clippy::print_stderr))]

mod bootstrap;
mod cluster;
mod compaction;
mod disk_activity;
mod elections;
mod erasure;
mod error;
mod file;
mod handle;
#[cfg(test)]
mod lockstep;
mod log;
mod member_file;
mod min_level;
mod network;
mod node;
mod options;
mod peers;
mod published;
pub mod raft_guard;
pub mod raft_proto;
pub mod raft_snapshot;
mod recovery;
mod restore;
mod seed_promotion;
mod startup_wait;
mod state_machine;
mod stored_command;
#[cfg(test)]
mod tests;
mod types;

pub use cluster::{MemberAddresses, PeerRpcHandler};
pub use error::MetaError;
pub use handle::Meta;
pub use member_file::MemberFile;
pub use options::{ClusterOptions, MetaOptions, StartupWait};
pub use peers::{BoxedFuture, MembershipChange, PeerTransport, PeerTransportError, RaftMember};
pub use published::MetaStats;
pub use restore::restore;

#[cfg(test)]
use test_limit as _;

/// The `tracing` target of openraft, for configuring log levels. It is noisy at `info`.
pub const CONSENSUS_LOG_TARGET: &str = "openraft";

/// Name of the catalog's database file within its directory.
pub const FILE_NAME: &str = file::FILE;
/// Log filter that keeps only the openraft warnings useful to an operator. It drops the errors that
/// openraft logs many times a second about an unreachable broker; this crate logs that once.
pub const CONSENSUS_LOG_QUIET: &str = "openraft=warn,\
    openraft::replication=off,\
    openraft::network=off,\
    openraft::raft::responder=off,\
    openraft::core::raft_core=off,\
    openraft::core::heartbeat=off,\
    openraft::engine::handler::replication_handler=error";
