//! Random ids for brokers, clusters and replicas.

use danube_broker_telemetry::Clock;
use danube_core::NodeId;
use std::hash::{BuildHasher, RandomState};

/// Broker ids have 53 bits, so that clients that store numbers as doubles represent them exactly.
const NODE_BITS: u32 = 53;

/// Generates a random id for a new broker. It never equals the id of a standalone broker.
pub fn new_node_id() -> NodeId {
    NodeId(random() >> (u64::BITS - NODE_BITS) | 2)
}

/// Returns a random number for use in ids.
pub(crate) fn random() -> u64 {
    // The standard library seeds `RandomState` from the operating system's random source.
    RandomState::new().hash_one(Clock::wall().0)
}
