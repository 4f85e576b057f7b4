//! The metrics of an edge's forwarder. On other brokers they stay 0.

use parking_lot::Mutex;

/// The state of forwarding at its last measurement.
#[derive(Debug, Clone, Copy, Default)]
pub struct EdgeGauges {
    /// 1 while a stream to the cluster is open.
    pub connected: u64,
    /// 1 while the status has an error.
    pub failing: u64,
    pub backlog: u64,
    pub backlog_bytes: u64,
    pub oldest_ms: u64,
}

/// The values for one scrape.
#[derive(Debug, Clone, Copy, Default)]
pub struct EdgeStats {
    pub gauges: EdgeGauges,
    pub forwarded: u64,
    pub sent_bytes: u64,
    pub dropped: u64,
    pub dead_lettered: u64,
}

/// Updated once per batch.
#[derive(Debug, Default)]
pub struct EdgeMetrics(Mutex<EdgeStats>);

impl EdgeMetrics {
    pub fn stats(&self) -> EdgeStats {
        *self.0.lock()
    }

    pub fn set(&self, gauges: EdgeGauges) {
        self.0.lock().gauges = gauges;
    }

    pub fn count_forwarded(&self, messages: u64) {
        self.0.lock().forwarded += messages;
    }

    pub fn count_sent_bytes(&self, bytes: u64) {
        self.0.lock().sent_bytes += bytes;
    }

    pub fn count_dropped(&self, messages: u64) {
        self.0.lock().dropped += messages;
    }

    pub fn count_dead_lettered(&self, messages: u64) {
        self.0.lock().dead_lettered += messages;
    }
}
