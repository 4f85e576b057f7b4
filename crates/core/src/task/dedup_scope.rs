//! Which messages share their deduplication keys, and how that decides their partition.
//!
//! Duplicates are recognised only within a partition, so all messages of one scope must select the
//! same one.

use super::attribute::DEDUP_KEY;
use super::{KeyHash, invalid_value};
use crate::fault::Fault;
use crate::name::TopicName;

/// The name of the queue setting behind [`DedupScope`].
pub const DEDUP_SCOPE: &str = "dedup_scope";

/// The messages among which a deduplication key identifies one job.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum DedupScope {
    /// All messages of the topic.
    #[default]
    Topic,
    /// The messages with the same routing key.
    RoutingKey,
}

impl DedupScope {
    pub(super) fn parse(text: &str) -> Result<DedupScope, Fault> {
        match text {
            "topic" => Ok(DedupScope::Topic),
            "routing_key" => Ok(DedupScope::RoutingKey),
            _ => Err(invalid_value(text, "topic or routing_key")),
        }
    }
}

/// Returns the key that selects a message's partition: its routing key, or else its deduplication
/// key. `attribute` looks up one of the message's attributes.
pub fn partition_key<'a>(
    routing_key: Option<&'a str>,
    attribute: impl FnOnce(&'static str) -> Option<&'a str>,
) -> Option<&'a str> {
    routing_key.or_else(|| attribute(DEDUP_KEY))
}

/// Checks that a message selects the partition of its deduplication key, as it must if that key
/// covers all partitions of `topic`.
///
/// # Errors
/// `Invalid` if the message has both keys, and they differ.
pub fn check_routed_by_dedup_key(
    topic: &TopicName,
    routing_key: Option<&str>,
    dedup_key: Option<&str>,
) -> Result<(), Fault> {
    if routing_key.zip(dedup_key).is_none_or(|(routing, dedup)| routing == dedup) {
        return Ok(());
    }
    let topic = topic.base();
    Err(Fault::invalid(format!(
        "topic `{topic}` has partitions, so it cannot find the duplicates of a message that has \
         both a routing key and a deduplication key; omit one of them, or find duplicates for each \
         routing key with `danube ctl topics configure {topic} --queue {DEDUP_SCOPE}=routing_key`"
    )))
}

impl KeyHash {
    /// Returns the hash of `dedup_key` under [`DedupScope::RoutingKey`].
    pub fn scoped(routing_key: Option<&str>, dedup_key: &str) -> KeyHash {
        let scope = routing_key.unwrap_or(dedup_key);
        KeyHash::of(&format!("\0{} {scope}{dedup_key}", scope.len()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn scoped_keys_differ_wherever_the_two_keys_meet() {
        assert_ne!(KeyHash::scoped(Some("a"), "bc"), KeyHash::scoped(Some("ab"), "c"));
        assert_ne!(KeyHash::scoped(None, "a"), KeyHash::of("a"));
        assert_eq!(KeyHash::scoped(None, "a"), KeyHash::scoped(Some("a"), "a"));
    }
}
