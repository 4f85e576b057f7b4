//! What an edge and its cluster agree on beyond the native protocol's messages. See
//! `docs/protocol.md`.

use crate::name::{NamespaceName, TopicName};

/// The request header with which an edge opens a stream or fetches a schema without `Lookup`.
pub const EDGE_HEADER: &str = "x-danube-edge";
/// The warning with which an edge's producer is opened if it is unknown and may have been evicted.
/// Edges compare the text, so it must not change.
pub const EVICTION_WARNING: &str = "this topic has evicted the state of idle producers";

/// Returns the producer name that the edge of `namespace` uses in the producer epoch `epoch`.
pub fn producer_name(namespace: &NamespaceName, epoch: u64) -> String {
    format!("edge-{namespace}-{epoch:016x}")
}

/// Returns whether `producer` is a name under which an edge forwards to `topic`.
pub fn is_edge_producer(topic: &TopicName, producer: &str) -> bool {
    let parts = producer.strip_prefix("edge-").and_then(|rest| rest.rsplit_once('-'));
    parts.is_some_and(|(namespace, epoch)| {
        topic.parts().next() == Some(namespace)
            && epoch.len() == 16
            && epoch.bytes().all(|digit| digit.is_ascii_hexdigit())
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_run_of_the_topics_own_namespace_is_an_edge_producer() {
        let topic = TopicName::parse("/plant-1/t").unwrap();
        assert!(is_edge_producer(&topic, &producer_name(&topic.namespace(), 7)));
        for other in ["edge-plant-1-7", "edge-plant-0000000000000007", "edge-", "shop"] {
            assert!(!is_edge_producer(&topic, other), "{other}");
        }
    }
}
