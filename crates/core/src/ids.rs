//! Newtypes for ids, offsets and timestamps, so that integer arguments cannot be swapped by
//! mistake.

use serde::{Deserialize, Serialize};
use std::fmt;

macro_rules! number {
    ($(#[$doc:meta])* $name:ident($inner:ty)) => {
        $(#[$doc])*
        #[derive(
            Debug,
            Clone,
            Copy,
            PartialEq,
            Eq,
            PartialOrd,
            Ord,
            Hash,
            Default,
            Serialize,
            Deserialize,
        )]
        #[serde(transparent)]
        pub struct $name(pub $inner);

        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                self.0.fmt(f)
            }
        }
    };
}

number! {
    /// The id of a topic or topic partition. The catalog assigns ids sequentially and never reuses
    /// them, so a topic that is deleted and recreated gets a new id.
    TopicId(u32)
}
number! {
    /// The id of a subscription within its topic. The catalog assigns it and never reuses it.
    SubscriptionId(u32)
}
number! {
    /// Position of a message within its topic partition, counted from 0.
    Offset(u64)
}
number! {
    /// The id of a consumer on one topic partition.
    ///
    /// The low 31 bits are a hash of the subscription and consumer names, and the 32 bits above
    /// them are the topic id. The id is therefore stable across restarts and topic moves, and any
    /// broker can derive the topic from it. It stays within `1..=i64::MAX`, because one upstream
    /// client reads it as a signed integer and ignores values that are not positive.
    ConsumerId(u64)
}
number! {
    /// The id of a producer on one topic partition: the topic id and a hash of the producer name,
    /// in the same layout as [`ConsumerId`].
    ProducerId(u64)
}
number! {
    /// A topic's ownership epoch, which increases each time the topic is assigned to a broker.
    /// Requests with a lower epoch are rejected.
    Epoch(u32)
}
number! {
    /// The id of a broker in its cluster. A standalone broker has id 1.
    NodeId(u64)
}
number! {
    /// Identifies one run of a broker process. The catalog grants a higher value each time a broker
    /// starts on the same data directory.
    Incarnation(u32)
}
number! {
    /// The id of a schema subject. The catalog assigns ids from 1 and never reuses them. A message
    /// carries this id together with the schema version.
    SchemaId(u64)
}
number! {
    /// Milliseconds on a monotonic clock with an arbitrary origin. All delays and timeouts use this
    /// clock.
    Tick(u64)
}
number! {
    /// Wall-clock time in milliseconds since the Unix epoch. Used for display, stored records and
    /// requests that name a time of day.
    WallMs(u64)
}

impl NodeId {
    /// The id of a standalone broker.
    pub const STANDALONE: NodeId = NodeId(1);

    /// Returns whether this is the id that a standalone broker uses.
    pub fn is_alone(&self) -> bool {
        *self == NodeId::STANDALONE
    }

    /// Returns the id of a standalone broker. It is the serde default for stored records that have
    /// no broker id.
    pub fn alone() -> NodeId {
        NodeId::STANDALONE
    }
}

impl SubscriptionId {
    /// A pseudo-subscription of a dead-letter topic, whose acks record which messages have been
    /// replayed.
    pub const REPLAY: SubscriptionId = SubscriptionId(0);
    /// A pseudo-subscription whose cursor stores the offset at which an interrupted dead-letter
    /// replay must end, or 0 if there is none.
    pub const REPLAY_END: SubscriptionId = SubscriptionId(u32::MAX);

    /// A pseudo-subscription whose cursor stores the offset up to which the topic was purged.
    pub const PURGED: SubscriptionId = SubscriptionId(u32::MAX - 1);

    /// A pseudo-subscription whose deduplication entries store when each schedule last fired and
    /// which task features the topic uses.
    pub const TASKS: SubscriptionId = SubscriptionId(u32::MAX - 2);

    /// A pseudo-subscription whose cursor stores the log sequence number at which this broker
    /// adopted the topic from another broker. It adopts either segment files, or the topic's state
    /// without messages.
    pub const ADOPTED: SubscriptionId = SubscriptionId(u32::MAX - 3);

    /// A pseudo-subscription of a dead-letter topic, whose deduplication entries are the
    /// [receipts](crate::receipts) of the copies that it has stored.
    pub const RECEIPTS: SubscriptionId = SubscriptionId(u32::MAX - 4);

    /// A pseudo-subscription whose deduplication entries store the seek generation and the
    /// [rewind](crate::rewind) of each of the topic's subscriptions.
    pub const SEEKS: SubscriptionId = SubscriptionId(u32::MAX - 5);
    /// A pseudo-subscription on an edge, whose deduplication entries are the producer epochs in
    /// which the topic is forwarded.
    pub const EDGE_EPOCHS: SubscriptionId = SubscriptionId(u32::MAX - 6);
    /// A pseudo-subscription that stores, in the form of deduplication entries, when the records of
    /// a step log topic may be deleted.
    pub const STEP_HOLD: SubscriptionId = SubscriptionId(u32::MAX - 7);
    /// A pseudo-subscription with the step logs of the tasks that were sent signals while their
    /// topic had no subscription.
    pub const SIGNALS: SubscriptionId = SubscriptionId(u32::MAX - 8);
    /// A pseudo-subscription that stores a queue's table of task names, and the initial step logs
    /// of its new tasks.
    pub const NAMES: SubscriptionId = SubscriptionId(u32::MAX - 9);
    /// A pseudo-subscription whose finished offsets have expired, and can no longer be read.
    pub const EXPIRED: SubscriptionId = SubscriptionId(u32::MAX - 10);

    /// Returns whether this id denotes a pseudo-subscription, in which the broker stores its own
    /// per-topic state. Such an id is never given to a real subscription. Its state stays with the
    /// topic and does not prevent retention from deleting messages, unless that keeps pending dead
    /// letters.
    pub fn is_reserved(self) -> bool {
        self == SubscriptionId::REPLAY || self >= SubscriptionId::EXPIRED
    }
}

impl Offset {
    /// Returns the next offset. Saturates, so that a corrupt value read from disk cannot overflow.
    pub fn next(self) -> Offset {
        self.plus(1)
    }

    /// Returns this offset plus `count`, saturating.
    pub fn plus(self, count: u64) -> Offset {
        Offset(self.0.saturating_add(count))
    }
}

impl Tick {
    /// Returns the time `delay_ms` later, saturating.
    pub fn after_ms(self, delay_ms: u64) -> Tick {
        Tick(self.0.saturating_add(delay_ms))
    }

    /// Returns the earlier of two deadlines, where `None` means never.
    #[inline]
    pub fn earlier(one: Option<Tick>, other: Option<Tick>) -> Option<Tick> {
        match (one, other) {
            (Some(one), Some(other)) => Some(one.min(other)),
            (only, None) | (None, only) => only,
        }
    }
}

const NAME_BITS: u32 = 31;
const NAME_MASK: u64 = (1 << NAME_BITS) - 1;

fn topic_scoped_id(topic: TopicId, parts: &[&str]) -> u64 {
    let mut hash = FNV_OFFSET_BASIS;
    for part in parts {
        hash = fnv1a_64(hash, part.as_bytes());
        // 0xff never occurs in UTF-8, so it separates ("ab", "c") from ("a", "bc").
        hash = fnv1a_64(hash, &[0xff]);
    }
    let folded = (hash ^ (hash >> 32)) & NAME_MASK;
    (u64::from(topic.0) << NAME_BITS) | folded.max(1)
}

impl ConsumerId {
    /// The one consumer that all pulls of a subscription are. No derived id is as large.
    pub const PULL: ConsumerId = ConsumerId(u64::MAX);
    /// A placeholder for the consumers whose key filters did not fit into the catalog. It never
    /// connects.
    pub const UNRECORDED: ConsumerId = ConsumerId(u64::MAX - 1);

    /// Derives the stable id of `consumer` on `subscription` of `topic`.
    pub fn derive(topic: TopicId, subscription: &str, consumer: &str) -> ConsumerId {
        ConsumerId(topic_scoped_id(topic, &["consumer", subscription, consumer]))
    }

    /// Returns the topic id encoded in this consumer id, or `None` if the value is out of range.
    pub fn topic(self) -> Option<TopicId> {
        topic_of(self.0)
    }
}

const EDGE_EPOCH_PREFIX: u64 = 0xffff << 48;

impl ProducerId {
    /// Derives the stable id of `producer` on `topic`.
    pub fn derive(topic: TopicId, producer: &str) -> ProducerId {
        ProducerId(topic_scoped_id(topic, &["producer", producer]))
    }

    /// Derives the id under which a log deduplicates the requests of `principal` that name
    /// `producer`. It has 63 bits of hash, because nothing detects a collision. It is larger than
    /// every id that `derive` returns.
    pub fn streamless(principal: &str, producer: &str) -> ProducerId {
        let parts: [&[u8]; 3] = [principal.as_bytes(), &[0xff], producer.as_bytes()];
        ProducerId(parts.into_iter().fold(FNV_OFFSET_BASIS, fnv1a_64) | (1 << 63))
    }

    /// Derives the id under which a log deduplicates the children that a broker publishes.
    pub fn of_broker(producer: &str) -> ProducerId {
        // No client has the principal `broker`: a client's principal is either empty or includes
        // its kind, such as user. So these ids are distinct from those of clients.
        ProducerId::streamless("broker", producer)
    }

    /// Derives the id under which a log deduplicates an edge's producer epoch, from its producer
    /// name.
    pub fn edge_epoch(producer: &str) -> ProducerId {
        ProducerId(fnv1a_64(FNV_OFFSET_BASIS, producer.as_bytes()) | EDGE_EPOCH_PREFIX)
    }

    /// Returns whether this looks like an edge broker's producer id
    /// ([`edge_epoch`](Self::edge_epoch)). One in 32,768 ids from `streamless` matches by chance,
    /// which only keeps its deduplication state for longer.
    pub fn is_edge_epoch(self) -> bool {
        self.0 >= EDGE_EPOCH_PREFIX
    }

    /// Returns the topic id encoded in this producer id, or `None` if the value is out of range.
    pub fn topic(self) -> Option<TopicId> {
        topic_of(self.0)
    }
}

fn topic_of(id: u64) -> Option<TopicId> {
    u32::try_from(id >> NAME_BITS).ok().map(TopicId)
}

/// Start value of the 64-bit FNV-1a hash.
pub const FNV_OFFSET_BASIS: u64 = 0xcbf2_9ce4_8422_2325;

/// Hashes `bytes` with 64-bit FNV-1a (Fowler, Noll, Vo; draft-eastlake-fnv), continuing from
/// `hash`. The upstream clients route keys with the same hash.
pub fn fnv1a_64(mut hash: u64, bytes: &[u8]) -> u64 {
    for byte in bytes {
        hash ^= u64::from(*byte);
        hash = hash.wrapping_mul(0x0000_0100_0000_01b3);
    }
    hash
}

/// Returns the partition, out of `count`, to which all client libraries route `key`.
pub fn partition_of(key: &str, count: usize) -> usize {
    let index = fnv1a_64(FNV_OFFSET_BASIS, key.as_bytes()) % (count.max(1) as u64);
    usize::try_from(index).expect("less than the count")
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    #[test]
    fn fnv1a_matches_its_published_vectors() {
        let hash = |text: &str| fnv1a_64(FNV_OFFSET_BASIS, text.as_bytes());
        assert_eq!(hash(""), 0xcbf2_9ce4_8422_2325);
        assert_eq!(hash("a"), 0xaf63_dc4c_8601_ec8c);
        assert_eq!(hash("foobar"), 0x8594_4171_f739_67e8);
    }

    /// The expected partitions follow from the published FNV-1a hashes `af63dc4c8601ec8c` and
    /// `85944171f73967e8`.
    #[test]
    fn key_partitioning_matches_the_upstream_clients() {
        assert_eq!(partition_of("a", 3), 1);
        assert_eq!(partition_of("foobar", 7), 6);
        assert_eq!(partition_of("anything", 1), 0);
    }

    /// Clients keep consumer and producer ids across broker restarts, so the hash must never
    /// change.
    #[test]
    fn derived_ids_are_pinned() {
        assert_eq!(ConsumerId::derive(TopicId(7), "s", "c"), ConsumerId(15_407_054_124));
        assert_eq!(ProducerId::derive(TopicId(7), "p"), ProducerId(16_682_552_983));
        assert_eq!(ProducerId::edge_epoch("a"), ProducerId(0xffff_dc4c_8601_ec8c));
        assert_eq!(ProducerId::streamless("u", "p"), ProducerId(14_611_829_043_834_425_623));
    }

    proptest! {
        #[test]
        fn ids_fit_a_positive_i64_and_encode_their_topic(
            topic in any::<u32>(), subscription in ".*", consumer in ".*",
        ) {
            let id = ConsumerId::derive(TopicId(topic), &subscription, &consumer);
            prop_assert!((1..=i64::MAX as u64).contains(&id.0));
            prop_assert_eq!(id.topic(), Some(TopicId(topic)));
            let id = ProducerId::derive(TopicId(topic), &consumer);
            prop_assert!((1..=i64::MAX as u64).contains(&id.0));
            prop_assert_eq!(id.topic(), Some(TopicId(topic)));
        }
    }
}
