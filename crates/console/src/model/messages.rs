//! Stored messages, and the previews of replays and seeks.

use serde::Deserialize;
use serde_json::Value;
use std::collections::BTreeMap;

#[derive(Debug, Clone, Deserialize)]
pub(crate) struct Message {
    pub(crate) topic: String,
    pub(crate) offset: u64,
    pub(crate) routing_key: Option<String>,
    pub(crate) attributes: BTreeMap<String, String>,
    pub(crate) publish_time: u64,
    pub(crate) producer_name: String,
    pub(crate) schema_id: Option<u64>,
    pub(crate) schema_version: Option<u32>,
    pub(crate) size: u64,
    pub(crate) payload: Value,
    pub(crate) encoding: String,
}

#[derive(Debug, Clone, Deserialize)]
pub(crate) struct ReplayPreview {
    pub(crate) replayed_before: u64,
    pub(crate) letters: Vec<DeadLetterEntry>,
}

#[derive(Debug, Clone, Deserialize)]
pub(crate) struct DeadLetterEntry {
    pub(crate) offset: u64,
    pub(crate) to: String,
    pub(crate) key: Option<String>,
    pub(crate) subscription: Option<String>,
    pub(crate) reason: Option<String>,
    pub(crate) replay_count: u32,
    pub(crate) task: Option<String>,
    pub(crate) error: Option<String>,
}

#[derive(Debug, Clone, Deserialize)]
pub(crate) struct SeekPreview {
    pub(crate) partitions: Vec<PartitionSeekPreview>,
}

#[derive(Debug, Clone, Deserialize)]
pub(crate) struct PartitionSeekPreview {
    pub(crate) topic: String,
    pub(crate) old_offset: u64,
    pub(crate) new_offset: u64,
    pub(crate) error: Option<String>,
}
