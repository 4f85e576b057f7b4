//! A message as the commands publish it, over either client protocol.

use bytes::Bytes;
use std::collections::BTreeMap;
use std::time::{SystemTime, UNIX_EPOCH};

/// Identifies a registered schema version in published messages.
#[derive(Debug, Clone)]
pub struct SchemaTag {
    pub subject: String,
    pub schema_id: u64,
    pub version: u32,
}

/// A message to be published.
#[derive(Debug, Clone, Default)]
pub struct Message {
    pub payload: Bytes,
    /// Application-defined key-value pairs.
    pub attributes: BTreeMap<String, String>,
    /// Routing key; messages with the same key go to one partition, in order.
    pub key: Option<String>,
}

/// Returns milliseconds since the Unix epoch, or 0 if the clock is earlier.
pub fn unix_ms() -> u64 {
    let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    u64::try_from(since.as_millis()).unwrap_or(u64::MAX)
}
