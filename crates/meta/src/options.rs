//! Options for opening the catalog.

use crate::cluster::Post;
use crate::peers::{Peers, Pending};
use danube_core::NodeId;
use std::fmt;
use std::path::PathBuf;
use std::sync::Arc;

/// Where the catalog is and how it is kept.
#[derive(Debug, Clone)]
pub struct MetaOptions {
    /// The directory of its files; made if missing. No other process may use it.
    pub dir: PathBuf,
    /// A snapshot is taken each time the log has grown by this many entries.
    pub snapshot_every: u64,
}

impl MetaOptions {
    /// The catalog in `dir`, with a snapshot each 1000 entries.
    pub fn new(dir: impl Into<PathBuf>) -> MetaOptions {
        MetaOptions { dir: dir.into(), snapshot_every: 1000 }
    }
}

/// How a broker is one of a cluster.
pub struct ClusterOptions {
    /// Its number, if its directory has none yet: one that nobody else has.
    pub new_node: NodeId,
    /// The name of the cluster, if this broker founds one.
    pub new_cluster: String,
    /// Where the others reach it.
    pub address: String,
    /// The addresses of the brokers that form the cluster together, with its own.
    pub seeds: Vec<String>,
    /// Whether a person says that they are all that is left of the cluster.
    pub recovers: bool,
    /// Whether it waits until somebody adds it to a cluster.
    pub waits: bool,
    /// The way to the others.
    pub peers: Arc<dyn Peers>,
    /// Takes in what the others ask, on the thread of the consensus engine, for as long as that runs.
    pub serve: Box<dyn FnOnce(Post) -> Pending<()> + Send>,
    /// Hears what it waits for, while it does not know what the others have agreed upon.
    pub tell: Box<dyn FnMut(Waiting) + Send>,
}

/// A broker that cannot start yet.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Waiting {
    /// The broker.
    pub node: NodeId,
    /// What it waits for, in words.
    pub what: String,
}

impl fmt::Debug for ClusterOptions {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ClusterOptions")
            .field("address", &self.address)
            .field("seeds", &self.seeds)
            .finish_non_exhaustive()
    }
}
