//! Settings of a broker that is a member of a cluster.

use std::net::SocketAddr;

/// How a broker is one of a cluster.
#[derive(Debug, Clone)]
pub struct ClusterOptions {
    /// Where other brokers connect. Port 0 takes a free one.
    pub raft_addr: SocketAddr,
    /// The addresses, as above, of the brokers that form the cluster, with its own.
    pub seeds: Vec<String>,
    /// Whether it waits until it is added to a cluster.
    pub join: bool,
    /// What a recovery file says.
    pub recovery: Recovery,
}

/// What holds for one broker, whatever its cluster has agreed upon.
#[derive(Debug, Clone, Default)]
pub struct Recovery {
    /// The seeds are all that is left of the cluster.
    pub of_seeds: bool,
    /// How the load is managed while this broker leads.
    pub load_manager: Option<danube_catalog::LoadManager>,
}
