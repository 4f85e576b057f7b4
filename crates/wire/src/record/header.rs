//! Attributes in which the broker says where a message has been.
//!
//! Law: they are the broker's alone: what a client publishes under these names is stripped, so
//! that nobody can forge them.

use danube_core::task::attribute::{ANSWER, CHECKPOINT, SCHEDULE, SCHEDULED_FOR};

/// The topic in which a dead letter failed for the first time.
pub const ORIGINAL_TOPIC: &str = "x-original-topic";
/// The subscription in which it failed.
pub const ORIGINAL_SUBSCRIPTION: &str = "x-original-subscription";
/// Its offset in [`ORIGINAL_TOPIC`].
pub const ORIGINAL_TOPIC_OFFSET: &str = "x-original-topic-offset";
/// Who published it there.
pub const ORIGINAL_PRODUCER_ID: &str = "x-original-producer-id";
/// The broker that served it there.
pub const ORIGINAL_BROKER_ADDR: &str = "x-original-broker-addr";
/// The policy that made a dead letter of it.
pub const POISON_POLICY: &str = "x-poison-policy";
/// Deliveries that were made before it counted as poison.
pub const DELIVERY_ATTEMPT: &str = "x-delivery-attempt";
/// Why the last one failed, where that is known.
pub const FAILURE_REASON: &str = "x-failure-reason";
/// The dead-letter topic from which it was published again.
pub const REPLAYED_FROM: &str = "x-replayed-from";
/// The same, under the name that the existing product has for it.
pub const REPLAYED_FROM_DLQ: &str = "x-danube-replayed-from-dlq";
/// The subscription in which it had failed.
pub const REPLAYED_SUBSCRIPTION: &str = "x-danube-replayed-subscription";
/// How often it was.
pub const REPLAY_COUNT: &str = "x-replay-count";
/// The broker and the offset, as `BROKER:OFFSET`, of a message that was acknowledged before a failover and published again when
/// that broker's disk came back.
pub const RECOVERED_FROM: &str = "x-recovered-from";

const RESERVED_PREFIXES: [&str; 7] = [
    "x-original-",
    "x-delivery-",
    "x-poison-",
    "x-failure-",
    "x-replay",
    "x-danube-replayed-",
    RECOVERED_FROM,
];
const RESERVED: [&str; 5] = ["x-task-path", CHECKPOINT, ANSWER, SCHEDULE, SCHEDULED_FOR];

/// Whether `key` is an attribute that the broker strips from what clients publish.
pub fn is_reserved(key: &str) -> bool {
    RESERVED.contains(&key) || RESERVED_PREFIXES.iter().any(|prefix| key.starts_with(prefix))
}
