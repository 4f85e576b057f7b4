//! Derives the idempotency keys of tasks. See `docs/formats/idempotency-key.md`.
//!
//! An idempotency key is normally neither stored nor sent with its message. A worker gets its
//! topic's [`KeySeed`] once, and computes a key only when a handler asks for it. The broker stores
//! the key only in messages that it derives from another, such as dead letters, because their
//! offsets differ.
//!
//! Invariant: the idempotency key of a stored message never changes, in any release.

use super::Record;
use super::header::{ORIGINAL_IDEMPOTENCY_KEY, POISON_POLICY};
use crate::proto::stream::Message;
use danube_core::{Offset, TopicId, WallMs};
use ring::digest;
use std::collections::BTreeMap;

/// Tells a topic or partition apart from all others, also from those of other clusters.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct KeySeed([u8; 12]);

/// The parts of a message that its idempotency key depends on. They tell apart the messages that
/// two copies of one cluster store at the same offset.
struct Content<'a> {
    publish_time: u64,
    producer_name: &'a str,
    payload: &'a [u8],
}

impl KeySeed {
    pub fn new(topic: TopicId, created_at: WallMs) -> KeySeed {
        let mut bytes = [0; 12];
        bytes[..4].copy_from_slice(&topic.0.to_be_bytes());
        bytes[4..].copy_from_slice(&created_at.0.to_be_bytes());
        KeySeed(bytes)
    }

    /// Parses a topic's seed for idempotency keys. Returns `None` for the empty field of a broker
    /// that does not support them.
    pub fn parse(bytes: &[u8]) -> Option<KeySeed> {
        bytes.try_into().ok().map(KeySeed)
    }

    pub fn to_vec(self) -> Vec<u8> {
        self.0.to_vec()
    }

    /// Returns the idempotency key of the task at `offset`.
    pub fn key_of_record(self, offset: Offset, record: &Record) -> String {
        let payload = record.payload();
        let content = Content {
            publish_time: record.publish_time().0,
            producer_name: record.producer_name(),
            payload: &payload,
        };
        inherited(|name| record.attribute(name)).unwrap_or_else(|| self.derive(offset, &content))
    }

    /// Returns the idempotency key of the task at `offset`, given its decoded message.
    pub fn key_of_message(self, offset: Offset, message: &Message) -> String {
        let content = Content {
            publish_time: message.publish_time,
            producer_name: &message.producer_name,
            payload: &message.payload,
        };
        let attribute = |name| message.attributes.get(name).map(String::as_str);
        inherited(attribute).unwrap_or_else(|| self.derive(offset, &content))
    }

    /// Adds the idempotency key of `original`, the message at `offset`, to the attributes in
    /// `copy`. Keeps any key that is already there.
    pub fn pass_on(self, offset: Offset, original: &Record, copy: &mut BTreeMap<String, String>) {
        let key = copy.entry(ORIGINAL_IDEMPOTENCY_KEY.to_owned());
        key.or_insert_with(|| self.key_of_record(offset, original));
    }

    fn derive(self, offset: Offset, content: &Content<'_>) -> String {
        let mut hash = digest::Context::new(&digest::SHA256);
        hash.update(&self.0);
        for number in [offset.0, content.publish_time, content.producer_name.len() as u64] {
            hash.update(&number.to_be_bytes());
        }
        hash.update(content.producer_name.as_bytes());
        hash.update(content.payload);
        let hash = hash.finish();
        let bytes = hash.as_ref().first_chunk().expect("SHA-256 has 32 bytes");
        format!("{:032x}", u128::from_be_bytes(*bytes))
    }
}

/// Returns the first 16 bytes of the SHA-256 of `fields`, each prefixed with its length.
pub(crate) fn hash_fields(fields: impl IntoIterator<Item = impl AsRef<[u8]>>) -> [u8; 16] {
    let mut hash = digest::Context::new(&digest::SHA256);
    for field in fields {
        hash.update(&(field.as_ref().len() as u64).to_be_bytes());
        hash.update(field.as_ref());
    }
    *hash.finish().as_ref().first_chunk().expect("SHA-256 has 32 bytes")
}

/// Returns the idempotency key that a copied message inherits from its original. Returns `None` for
/// a dead letter, which only carries that key for the retry: handling the dead letter is different
/// work, with a key of its own.
fn inherited<'a>(attribute: impl Fn(&'static str) -> Option<&'a str>) -> Option<String> {
    let key = attribute(ORIGINAL_IDEMPOTENCY_KEY)?;
    attribute(POISON_POLICY).is_none().then(|| key.to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::proto::danube::StreamMessage;
    use crate::record::{encode, encode_trusted};
    use danube_core::ProducerId;

    const PINNED: &str = "b5a8ed94402dbe8f05afd366c6209ba9";

    fn message(attributes: &[(&str, &str)]) -> StreamMessage {
        StreamMessage {
            payload: "hi".into(),
            publish_time: 4,
            producer_name: "p".into(),
            attributes: attributes
                .iter()
                .map(|(k, v)| ((*k).to_owned(), (*v).to_owned()))
                .collect(),
            ..StreamMessage::default()
        }
    }

    fn key(stored: bytes::Bytes) -> String {
        let seed = KeySeed::new(TopicId(1), WallMs(2));
        let record = Record::parse(stored).unwrap();
        let key = seed.key_of_record(Offset(3), &record);
        assert_eq!(seed.key_of_message(Offset(3), &record.to_native()), key);
        key
    }

    #[test]
    fn the_key_of_a_message_is_pinned() {
        assert_eq!(key(encode(ProducerId(9), &message(&[("a", "1")]))), PINNED);
    }

    #[test]
    fn only_a_copy_by_the_broker_that_is_no_dead_letter_inherits_a_key() {
        let copy = message(&[(ORIGINAL_IDEMPOTENCY_KEY, "first")]);
        assert_eq!(key(encode_trusted(ProducerId(9), &copy)), "first");
        assert_eq!(key(encode(ProducerId(9), &copy)), PINNED);
        let dead = message(&[(ORIGINAL_IDEMPOTENCY_KEY, "first"), (POISON_POLICY, "dead_letter")]);
        assert_eq!(key(encode_trusted(ProducerId(9), &dead)), PINNED);
    }
}
