//! The status of an edge's forwarder, and of the lakehouse exporters.

use serde::Deserialize;

#[derive(Debug, Clone, Deserialize)]
pub(crate) struct EdgeStatus {
    pub(crate) edge_name: Option<String>,
    pub(crate) cluster_url: String,
    pub(crate) connected: bool,
    pub(crate) backlog: u64,
    pub(crate) backlog_bytes: u64,
    pub(crate) max_bytes: u64,
    pub(crate) oldest_ms: u64,
    pub(crate) last_error: Option<String>,
    pub(crate) forwarded: u64,
    pub(crate) dropped: u64,
    pub(crate) dead_lettered: u64,
    pub(crate) mqtt: Option<MqttStatus>,
}

#[derive(Debug, Clone, Deserialize)]
pub(crate) struct MqttStatus {
    pub(crate) address: String,
    pub(crate) connections: u64,
    pub(crate) stored: u64,
    pub(crate) unmapped: u64,
    pub(crate) refused: u64,
    pub(crate) last_error: Option<String>,
}

#[derive(Debug, Clone, Deserialize)]
pub(crate) struct LakehouseStatus {
    pub(crate) exports: Vec<TopicExport>,
    pub(crate) total: u64,
    pub(crate) lag: u64,
    pub(crate) exporters: Vec<ExporterProcess>,
    pub(crate) unresponsive_brokers: Vec<String>,
}

#[derive(Debug, Clone, Deserialize)]
pub(crate) struct TopicExport {
    pub(crate) topic: String,
    pub(crate) subscription: String,
    pub(crate) cursor: u64,
    pub(crate) lag: u64,
}

#[derive(Debug, Clone, Deserialize)]
pub(crate) struct ExporterProcess {
    pub(crate) broker_id: String,
    pub(crate) state: String,
    pub(crate) restarts: u64,
    pub(crate) last_exit: Option<String>,
}
