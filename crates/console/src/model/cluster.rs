//! The brokers of a cluster, with their replicas, backups, load and moves.

use serde::Deserialize;

#[derive(Debug, Clone, Deserialize)]
pub(crate) struct Cluster {
    pub(crate) health: String,
    pub(crate) findings: Vec<Finding>,
    pub(crate) members: Vec<MemberStatusRow>,
    pub(crate) mode: String,
    pub(crate) brokers: Vec<BrokerAddresses>,
    pub(crate) replication: Option<ClusterReplication>,
    pub(crate) backup: Option<Backups>,
}

#[derive(Debug, Clone, Deserialize)]
pub(crate) struct Backups {
    pub(crate) last_good: Option<GoodBackup>,
    pub(crate) last_failure: Option<FailedBackup>,
}

#[derive(Debug, Clone, Deserialize)]
pub(crate) struct GoodBackup {
    pub(crate) location: String,
    pub(crate) age_ms: u64,
}

#[derive(Debug, Clone, Deserialize)]
pub(crate) struct FailedBackup {
    pub(crate) why: String,
}

#[derive(Debug, Clone, Deserialize)]
pub(crate) struct ClusterReplication {
    pub(crate) enabled: bool,
    pub(crate) why_inactive: Option<String>,
    pub(crate) logs: Vec<ReplicatedLog>,
    pub(crate) hosts: Vec<ReplicaHost>,
}

#[derive(Debug, Clone, Deserialize)]
pub(crate) struct TopicReplication {
    pub(crate) survives: String,
    pub(crate) warning: Option<String>,
    pub(crate) logs: Vec<ReplicatedLog>,
}

#[derive(Debug, Clone, Deserialize)]
pub(crate) struct ReplicatedLog {
    pub(crate) owner: u64,
    pub(crate) lag_ms: Option<u64>,
    pub(crate) survives: String,
    pub(crate) copies: Vec<LogCopy>,
}

#[derive(Debug, Clone, Deserialize)]
pub(crate) struct LogCopy {
    pub(crate) broker_id: u64,
    pub(crate) zone: Option<String>,
    pub(crate) state: String,
    pub(crate) why: Option<String>,
    pub(crate) lag_entries: u64,
    pub(crate) missing_bytes: u64,
    pub(crate) disk_bytes: Option<u64>,
}

#[derive(Debug, Clone, Deserialize)]
pub(crate) struct ReplicaHost {
    pub(crate) broker_id: u64,
    pub(crate) zone: Option<String>,
    pub(crate) replicas: u64,
    pub(crate) disk_bytes: u64,
    pub(crate) scrubbed_bytes: u64,
    pub(crate) repairs: u64,
}

#[derive(Debug, Clone, Deserialize)]
pub(crate) struct Finding {
    pub(crate) what: String,
    pub(crate) next: Option<String>,
}

#[derive(Debug, Clone, Deserialize)]
pub(crate) struct MemberStatusRow {
    pub(crate) broker_id: u64,
    pub(crate) address: String,
    pub(crate) state: String,
    pub(crate) reason: String,
    pub(crate) role: String,
    pub(crate) topics: u64,
    pub(crate) pinned: u64,
}

#[derive(Debug, Clone, Deserialize)]
pub(crate) struct LoadDistribution {
    pub(crate) brokers: Vec<Load>,
}

#[derive(Debug, Clone, Deserialize)]
pub(crate) struct Load {
    pub(crate) broker_id: u64,
    pub(crate) load: f64,
}

#[derive(Debug, Clone, Deserialize)]
pub(crate) struct Moves {
    pub(crate) total: u64,
    pub(crate) moves: Vec<Move>,
}

#[derive(Debug, Clone, Deserialize)]
pub(crate) struct Move {
    pub(crate) topic: String,
    pub(crate) from: u64,
    pub(crate) to: u64,
    pub(crate) waits_for: String,
    pub(crate) since: Option<String>,
}

#[derive(Debug, Clone, Deserialize)]
pub(crate) struct BrokerAddresses {
    pub(crate) broker_id: String,
    pub(crate) broker_status: String,
    pub(crate) broker_addr: String,
    pub(crate) admin_addr: String,
    pub(crate) metrics_addr: String,
}
