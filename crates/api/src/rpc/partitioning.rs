//! Broker-side partitioning, for producers that address a partitioned topic by its base name.
//!
//! A message with a routing or deduplication key goes to the partition that a partition-aware
//! client would choose. Other messages are distributed round-robin. The producer attaches to each
//! partition under the same name; its ID and health check are those of the first partition.

use danube_catalog::Catalog;
use danube_core::{Fault, ProducerId, ProducerName, TopicName};

/// Returns the topic that a producer attaches to: the first partition of `topic`, or `topic` itself
/// if it has none.
///
/// # Errors
/// `Precondition` for an exclusive producer on a partitioned topic, because it would hold only one
/// partition.
pub(super) fn attach(
    view: &Catalog,
    topic: &TopicName,
    is_exclusive: bool,
) -> Result<TopicName, Fault> {
    let partitions = view.partitions(topic);
    match partitions.first() {
        Some(first) if first != topic && is_exclusive => Err(Fault::precondition(format!(
            "topic `{topic}` has {} partitions, but an exclusive producer writes to only \
             one; name a partition, such as `{first}`",
            partitions.len()
        ))),
        first => Ok(first.unwrap_or(topic).clone()),
    }
}

/// Returns the partition that receives a message sent to `topic`, and the producer's ID on that
/// partition.
pub(super) fn route(
    view: &Catalog,
    topic: &TopicName,
    producer: ProducerId,
    name: &ProducerName,
    key: Option<&str>,
    round_robin: u64,
) -> (TopicName, ProducerId) {
    let unchanged = (topic.clone(), producer);
    let Some(partition) = view.partition_for(topic, key, round_robin) else { return unchanged };
    let partitions = view.partitions(topic);
    let first = partitions.first().and_then(|first| view.topic(first));
    // A mismatched ID belongs to an earlier topic with this name. The first partition rejects it.
    if first.is_none_or(|first| ProducerId::derive(first.id, name.as_str()) != producer) {
        return partitions.into_iter().next().map_or(unchanged, |first| (first, producer));
    }
    match view.topic(&partition) {
        Some(entry) => (partition, ProducerId::derive(entry.id, name.as_str())),
        None => unchanged,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use danube_catalog::change::{Change, Command, CreateTopic};
    use danube_core::{Delivery, WallMs};

    fn topic(name: &str) -> TopicName {
        TopicName::parse(name).expect("well formed")
    }

    fn catalog_with_topic(name: &str, partitions: Option<u32>) -> Catalog {
        let mut catalog = Catalog::default();
        let create = Change::CreateTopic(CreateTopic {
            name: topic(name),
            partitions,
            intent: None,
            delivery: Delivery::Reliable,
            schema_subject: None,
            dead_letter_topic: None,
            implicit: false,
        });
        catalog.apply(&Command::new(create, WallMs(1))).expect("created");
        catalog
    }

    #[test]
    fn routes_round_robin_without_a_key_and_by_hash_with_one() {
        let view = catalog_with_topic("/default/t", Some(3));
        let base = topic("/default/t");
        let name = ProducerName::parse("p").expect("well formed");
        let id = |index: usize| {
            let partition = topic(&format!("/default/t-part-{index}"));
            let topic_id = view.topic(&partition).expect("created").id;
            (partition, ProducerId::derive(topic_id, "p"))
        };
        assert_eq!(attach(&view, &base, false), Ok(id(0).0));
        assert!(
            attach(&view, &base, true).expect_err("exclusive").message.contains("3 partitions")
        );
        let route = |key, turn| route(&view, &base, id(0).1, &name, key, turn);
        assert_eq!([0, 1, 2, 3].map(|turn| route(None, turn)), [0, 1, 2, 0].map(id));
        assert_eq!([7, 8].map(|turn| route(Some("a"), turn)), [1, 1].map(id), "as clients do");
        let stale = ProducerId(9);
        assert_eq!(super::route(&view, &base, stale, &name, None, 1), (id(0).0, stale));
    }

    #[test]
    fn unpartitioned_and_unknown_topics_are_not_rerouted() {
        let view = catalog_with_topic("/default/t", None);
        let name = ProducerName::parse("p").expect("well formed");
        for requested in ["/default/t", "/default/new"].map(topic) {
            assert_eq!(attach(&view, &requested, true), Ok(requested.clone()));
            let routed = route(&view, &requested, ProducerId(5), &name, Some("a"), 1);
            assert_eq!(routed, (requested, ProducerId(5)));
        }
    }
}
