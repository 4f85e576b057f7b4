//! A broker's metrics, log lines and connections.

use serde::Deserialize;
use std::collections::BTreeMap;

#[derive(Debug, Clone, Deserialize)]
pub(crate) struct Series {
    pub(crate) name: String,
    pub(crate) labels: BTreeMap<String, String>,
    pub(crate) points: Vec<Point>,
}

#[derive(Debug, Clone, Deserialize)]
pub(crate) struct Point {
    pub(crate) at: u64,
    pub(crate) value: f64,
}

#[derive(Debug, Clone, Deserialize)]
pub(crate) struct LogLine {
    pub(crate) at: u64,
    pub(crate) level: String,
    pub(crate) message: String,
    pub(crate) fields: BTreeMap<String, String>,
}

#[derive(Debug, Clone, Deserialize)]
pub(crate) struct ConnectionList {
    pub(crate) connections: Vec<Connection>,
    pub(crate) total: u64,
}

#[derive(Debug, Clone, Deserialize)]
pub(crate) struct Connection {
    pub(crate) address: String,
    pub(crate) client: String,
    pub(crate) wire: String,
    pub(crate) principal: String,
    pub(crate) since: u64,
    pub(crate) in_flight: u64,
    pub(crate) publishes: Vec<String>,
    pub(crate) publishes_total: u64,
    pub(crate) consumes: Vec<ConsumedSubscription>,
    pub(crate) consumes_total: u64,
}

#[derive(Debug, Clone, Deserialize)]
pub(crate) struct ConsumedSubscription {
    pub(crate) topic: String,
    pub(crate) subscription: String,
}
