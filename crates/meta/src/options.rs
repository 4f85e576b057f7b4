//! Options for opening the catalog.

use crate::cluster::PeerRpcHandler;
use crate::peers::{BoxedFuture, PeerTransport};
use danube_core::NodeId;
use std::fmt;
use std::path::PathBuf;
use std::sync::Arc;

/// Storage options of the replicated catalog.
#[derive(Debug, Clone)]
pub struct MetaOptions {
    /// Directory of the catalog's files, created if missing. No other process may use it.
    pub dir: PathBuf,
    /// Number of Raft log entries between snapshots while the catalog and the entries are small.
    /// Otherwise the size of the log decides.
    pub snapshot_every: u64,
    /// The simulated clock that the Raft thread follows.
    #[cfg(test)]
    pub(crate) clock: Option<Arc<crate::lockstep::ClockMember>>,
}

impl MetaOptions {
    /// Returns the default options for a catalog in `dir`.
    pub fn new(dir: impl Into<PathBuf>) -> MetaOptions {
        MetaOptions {
            dir: dir.into(),
            snapshot_every: 1000,
            #[cfg(test)]
            clock: None,
        }
    }
}

/// Options for running the catalog as a member of a Raft cluster.
pub struct ClusterOptions {
    /// Node id to use if the catalog directory has none yet. Must be unique in the cluster.
    pub new_node: NodeId,
    /// Cluster name to use if this broker creates the cluster.
    pub new_cluster: String,
    /// This broker's advertised Raft address.
    pub address: String,
    /// Raft addresses of the brokers that bootstrap the cluster together, including this one.
    pub seeds: Vec<String>,
    /// Whether the operator has declared `seeds` to be the only surviving brokers, which forces
    /// recovery from a lost quorum.
    pub force_recovery: bool,
    /// Whether to wait for an operator to add this broker to a cluster, instead of creating or
    /// joining one.
    pub waits_to_be_added: bool,
    pub peers: Arc<dyn PeerTransport>,
    /// Starts the server that passes incoming peer RPCs to the given handler. It runs on the Raft
    /// thread until the catalog closes.
    pub serve: Box<dyn FnOnce(PeerRpcHandler) -> BoxedFuture<()> + Send>,
    /// Called during startup whenever the reason why this broker is waiting for the cluster
    /// changes.
    pub on_wait: Box<dyn FnMut(StartupWait) + Send>,
}

/// Status of a broker whose startup is waiting for the cluster.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct StartupWait {
    pub node: NodeId,
    /// Human-readable description of what the broker is waiting for.
    pub reason: String,
}

impl fmt::Debug for ClusterOptions {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ClusterOptions")
            .field("address", &self.address)
            .field("seeds", &self.seeds)
            .finish_non_exhaustive()
    }
}
