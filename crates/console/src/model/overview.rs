//! The overview of a broker, and the statistics of its topics.

use serde::Deserialize;

#[derive(Debug, Clone, Deserialize)]
pub(crate) struct BrokerOverview {
    pub(crate) broker_id: String,
    pub(crate) version: String,
    pub(crate) started_at: u64,
    pub(crate) now: u64,
    pub(crate) topics: u64,
    pub(crate) total: TopicStats,
    pub(crate) oldest: Option<OldestUnacked>,
    pub(crate) attention: Vec<AttentionItem>,
    pub(crate) attention_total: u64,
    pub(crate) log: LogUsage,
    pub(crate) found: u64,
    pub(crate) fleet: Option<TopicRow>,
    pub(crate) rows: Vec<TopicRow>,
}

#[derive(Debug, Clone, Default, Deserialize)]
pub(crate) struct TopicStats {
    pub(crate) in_per_s: f64,
    pub(crate) out_per_s: f64,
    pub(crate) backlog: u64,
    pub(crate) in_flight: u64,
    pub(crate) waiting: u64,
    pub(crate) blocked: u64,
    pub(crate) subscriptions: u64,
    pub(crate) consumers: u64,
    pub(crate) producers: u64,
    pub(crate) messages: u64,
    pub(crate) wait_ms: Option<u64>,
    pub(crate) run_ms: Option<u64>,
    pub(crate) failure_rate: Option<f64>,
    pub(crate) drain_ms: Option<u64>,
    pub(crate) depth: Option<Depth>,
    #[serde(default)]
    pub(crate) unknown_partitions: u64,
}

#[derive(Debug, Clone, Deserialize)]
pub(crate) struct OldestUnacked {
    pub(crate) topic: String,
    pub(crate) subscription: String,
    pub(crate) offset: u64,
    pub(crate) publish_time: u64,
}

#[derive(Debug, Clone, Deserialize)]
pub(crate) struct AttentionItem {
    pub(crate) code: String,
    pub(crate) topic: String,
    pub(crate) subscription: Option<String>,
    pub(crate) why: String,
    pub(crate) backlog: u64,
    pub(crate) next: Option<String>,
    pub(crate) needs_answer: Option<u64>,
}

#[derive(Debug, Clone, Deserialize)]
pub(crate) struct LogUsage {
    pub(crate) files: u64,
    pub(crate) bytes: u64,
    pub(crate) failures: u64,
}

#[derive(Debug, Clone, Deserialize)]
pub(crate) struct TopicRow {
    pub(crate) topic: String,
    pub(crate) topics: u32,
    pub(crate) partitions: u32,
    pub(crate) delivery: String,
    pub(crate) intent: Option<String>,
    pub(crate) wal_sync_mode: String,
    pub(crate) persistence: String,
    pub(crate) figures: TopicStats,
    pub(crate) dead_letters: u64,
    #[serde(default)]
    pub(crate) is_paused: bool,
}

/// The backlog by state.
#[derive(Debug, Clone, Deserialize)]
pub(crate) struct Depth {
    pub(crate) ready: u64,
    pub(crate) running: u64,
    pub(crate) delayed: u64,
    pub(crate) parked: u64,
    #[serde(default)]
    pub(crate) held: u64,
    pub(crate) blocked: u64,
    pub(crate) paused: u64,
    pub(crate) retrying: u64,
    pub(crate) unattended: u64,
    pub(crate) oldest_ready_ms: u64,
    pub(crate) is_estimate: bool,
}
