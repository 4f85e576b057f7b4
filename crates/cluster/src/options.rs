//! Settings of a broker that is a member of a cluster.

use std::net::SocketAddr;

/// Settings for joining and taking part in a cluster.
#[derive(Debug, Clone)]
pub struct ClusterOptions {
    /// The listen address for Raft traffic. Port 0 picks a free port.
    pub raft_addr: SocketAddr,
    /// The Raft addresses of the brokers that form the cluster, including this one.
    pub seeds: Vec<String>,
    /// Whether this broker waits to be added to an existing cluster instead of forming one.
    pub join: bool,
    /// The failure zone of this broker. The copies of a log are placed in different zones.
    pub zone: Option<String>,
    /// Overrides read from the recovery file.
    pub recovery: Recovery,
}

/// Local settings for disaster recovery, which override what the cluster has agreed on.
#[derive(Debug, Clone, Default)]
pub struct Recovery {
    /// Whether the seed brokers are the only survivors and are to become the whole membership.
    pub seeds_are_survivors: bool,
    /// Load balancing rules to use instead of the catalog's while this broker is the leader.
    pub load_manager: Option<danube_catalog::LoadManager>,
}
