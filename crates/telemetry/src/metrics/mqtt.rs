//! The counters of the MQTT listener. They stay 0 on a broker without one.

use super::block::MetricCell;

pub(super) const MQTT_RESULT_LABELS: [&str; 6] =
    ["stored", "unmapped", "invalid", "dead_lettered", "denied", "failed"];
pub(super) const MQTT_CLOSE_LABELS: [&str; 8] =
    ["client", "protocol", "too_large", "denied", "exhausted", "timeout", "replaced", "stopping"];

/// What became of a message, in the order of its labels.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum MqttResult {
    Stored,
    Unmapped,
    Invalid,
    DeadLettered,
    Denied,
    Failed,
}

/// Why a connection ended or was refused, in the order of its labels.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum MqttClose {
    Client,
    Protocol,
    TooLarge,
    Denied,
    Exhausted,
    Timeout,
    Replaced,
    Stopping,
}

#[derive(Debug, Default)]
pub struct MqttStats {
    connections: MetricCell,
    pub(super) messages: [MetricCell; MQTT_RESULT_LABELS.len()],
    pub(super) closed: [MetricCell; MQTT_CLOSE_LABELS.len()],
}

impl MqttStats {
    pub fn connections(&self) -> u64 {
        self.connections.get()
    }

    pub fn set_connections(&self, count: u64) {
        self.connections.set(count);
    }

    pub fn messages(&self, result: MqttResult) -> u64 {
        self.messages[result as usize].get()
    }

    pub fn count_message(&self, result: MqttResult) {
        self.messages[result as usize].add(1);
    }

    pub fn count_close(&self, reason: MqttClose) {
        self.closed[reason as usize].add(1);
    }
}
