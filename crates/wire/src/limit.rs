//! Size limits on messages, keys and attributes.
//!
//! The upstream clients refuse to receive more than 4 MiB. They treat a larger message as a broken
//! stream, reconnect and get the same message again, indefinitely. The broker therefore reserves
//! space for the fields that it adds and rejects larger messages at publish time.
//!
//! Invariant: every client can receive any accepted message, even after it becomes a dead letter.

use crate::proto::danube::StreamMessage;
use crate::protobuf::{self, MalformedProtobuf};
use crate::record::native::ValidatedMessage;
use crate::record::{self, Record, header};
use bytes::Bytes;
use danube_core::{Fault, Reason, TopicName, text};
use std::ops::Range;

/// Maximum size of a delivered message that the client libraries of the upstream Danube project
/// accept, in bytes.
pub const DELIVERED_LEN_MAX: usize = 4 * 1024 * 1024;

/// Bytes reserved in each message for what the broker adds: the message id and the dead-letter
/// attributes.
pub const BROKER_FIELDS_LEN_MAX: usize = 64 * 1024;

/// Maximum length of a failure reason stored with a message, in bytes. Longer reasons are
/// truncated.
pub const REASON_LEN_MAX: usize = 4 * 1024;

/// Maximum size of a gRPC request, in bytes. It exceeds the message size limit so that a slightly
/// oversized message gets a descriptive error from the broker instead of a generic one from tonic.
pub const REQUEST_LEN_MAX: usize = 16 * 1024 * 1024;

/// Maximum number of entries in the lists of a unary request. An entry of two bytes takes far more
/// memory once it is decoded.
const REQUEST_ENTRIES_MAX: usize = 200_000;

/// Maximum number of list entries in one frame of a stream, including those within its requests.
const FRAME_ENTRIES_MAX: usize = 1_000_000;

/// The tag and length of an empty entry, in bytes.
const ENTRY_LEN_MIN: usize = 2;

/// Maximum encoded size of a published message on any topic, in bytes. Every client can receive a
/// message of this size.
pub const MESSAGE_LEN_MAX: u32 = (DELIVERED_LEN_MAX - BROKER_FIELDS_LEN_MAX) as u32;
const _: () = assert!(danube_core::task::LARGE_VALUE_LEN_MAX == MESSAGE_LEN_MAX as usize);

/// Maximum length of the routing key of a published message, in bytes.
pub const ROUTING_KEY_LEN_MAX: usize = 16 * 1024;

/// Maximum length of an attribute name of a published message, in bytes.
pub const ATTRIBUTE_NAME_LEN_MAX: usize = 16 * 1024;

/// Maximum length of an attribute value of a published message, in bytes.
pub const ATTRIBUTE_VALUE_LEN_MAX: usize = 1024 * 1024;

/// Maximum number of attributes of a published message.
pub const ATTRIBUTES_MAX: usize = 10_000;

/// Threshold, in bytes, for skipping the size checks of a message's key and attributes. If
/// everything but the payload fits in this size, no such limit can be exceeded.
const UNCHECKED_LEN_MAX: usize = 16 * 1024;
const _: () = assert!(
    UNCHECKED_LEN_MAX <= ROUTING_KEY_LEN_MAX
        && UNCHECKED_LEN_MAX <= ATTRIBUTE_NAME_LEN_MAX
        && UNCHECKED_LEN_MAX <= ATTRIBUTE_VALUE_LEN_MAX
        // An encoded attribute takes at least two bytes.
        && UNCHECKED_LEN_MAX / 2 <= ATTRIBUTES_MAX
);

/// Checks that an encoded unary request can be decoded in bounded memory.
///
/// # Errors
/// [`Invalid`](danube_core::FaultKind::Invalid) if a large request has too many entries, or is
/// malformed.
pub fn check_request_entries(request: &[u8]) -> Result<(), Fault> {
    if request.len() <= REQUEST_ENTRIES_MAX * ENTRY_LEN_MIN {
        return Ok(());
    }
    let count = protobuf::count_entries(request, |_| false)
        .map_err(|malformed| Fault::invalid(format!("the request has {}", malformed.what)))?;
    if count > REQUEST_ENTRIES_MAX {
        return Err(Fault::invalid(format!(
            "the request has {count} entries; at most {REQUEST_ENTRIES_MAX} are allowed"
        )));
    }
    Ok(())
}

/// Counts the list entries of a stream's frame before they are decoded, if the frame is large
/// enough to exceed the limit.
pub(crate) struct FrameEntries {
    is_counted: bool,
    count: usize,
}

impl FrameEntries {
    pub(crate) fn new(frame_len: usize) -> FrameEntries {
        FrameEntries { is_counted: frame_len > FRAME_ENTRIES_MAX * ENTRY_LEN_MIN, count: 0 }
    }

    /// Counts the list entries in the encoded `fields` towards the frame's limit. See
    /// [`protobuf::count_entries`].
    pub(crate) fn add(
        &mut self,
        fields: &[u8],
        is_nested: fn(u32) -> bool,
    ) -> Result<(), MalformedProtobuf> {
        if !self.is_counted {
            return Ok(());
        }
        self.add_count(protobuf::count_entries(fields, is_nested)?)
    }

    pub(crate) fn add_count(&mut self, count: usize) -> Result<(), MalformedProtobuf> {
        self.count += count;
        if self.count > FRAME_ENTRIES_MAX {
            return Err(MalformedProtobuf { at: 0, what: "too many entries for one frame" });
        }
        Ok(())
    }
}

/// Returns an upper bound on the size of `message` when it is delivered, in bytes.
pub fn delivered_len_max(message: &StreamMessage) -> usize {
    record::body_len(message) + BROKER_FIELDS_LEN_MAX
}

/// Checks a published message against the size limits. The size excludes `msg_id`,
/// `subscription_name` and reserved attributes.
///
/// # Errors
/// [`Invalid`](danube_core::FaultKind::Invalid) if the message, its key or its attributes exceed a
/// limit.
pub fn check_message_len(
    topic: &TopicName,
    message: &StreamMessage,
    max_message_size: u32,
) -> Result<(), Fault> {
    let len = record::body_len(message);
    if len > max_message_size as usize {
        return Err(too_long(topic, len, max_message_size));
    }
    if len - message.payload.len() <= UNCHECKED_LEN_MAX {
        return Ok(());
    }
    let attributes = message.attributes.iter().map(|(name, value)| (&**name, &**value));
    check_fields(topic, message.routing_key.as_deref(), attributes)
}

/// Checks the routing key and attributes of the encoded message at `range` of `bytes` against their
/// limits.
///
/// Only client publishes are checked. Dead-lettering and replay are not, so they still work for
/// messages stored by versions without these limits.
///
/// # Errors
/// [`Invalid`](danube_core::FaultKind::Invalid), naming the field and its limit.
#[inline]
pub fn check_encoded_fields(
    topic: &TopicName,
    bytes: &Bytes,
    range: Range<usize>,
    checked: &ValidatedMessage,
) -> Result<(), Fault> {
    if range.len() - checked.payload.len() <= UNCHECKED_LEN_MAX {
        return Ok(());
    }
    let record = Record::parse_body(bytes.slice(range))
        .map_err(|error| Fault::invalid(format!("topic `{topic}`: {error}")))?;
    check_fields(topic, record.routing_key(), record.entries())
}

#[cold]
fn check_fields<'a>(
    topic: &TopicName,
    routing_key: Option<&str>,
    attributes: impl Iterator<Item = (&'a str, &'a str)>,
) -> Result<(), Fault> {
    let refuse = |what: String, limit: usize| {
        Err(Fault::invalid(format!(
            "message on topic `{topic}` has {what}; at most {limit} are allowed, so move the data \
             into the payload"
        )))
    };
    if let Some(key) = routing_key.filter(|key| key.len() > ROUTING_KEY_LEN_MAX) {
        return refuse(format!("a routing key of {} bytes", key.len()), ROUTING_KEY_LEN_MAX);
    }
    let mut count = 0;
    for (name, value) in attributes.filter(|(name, _)| !header::is_reserved(name)) {
        count += 1;
        if name.len() > ATTRIBUTE_NAME_LEN_MAX {
            let what = format!("an attribute name of {} bytes", name.len());
            return refuse(what, ATTRIBUTE_NAME_LEN_MAX);
        }
        if value.len() > ATTRIBUTE_VALUE_LEN_MAX {
            let what =
                format!("an attribute `{}` of {} bytes", text::excerpt(name, 80), value.len());
            return refuse(what, ATTRIBUTE_VALUE_LEN_MAX);
        }
    }
    if count > ATTRIBUTES_MAX {
        refuse(format!("{count} attributes"), ATTRIBUTES_MAX)
            .map_err(|fault| fault.because(Reason::TooManyAttributes))
    } else {
        Ok(())
    }
}

/// Returns the error for an oversized message, which states its size, the topic's limit and the
/// global limit.
pub fn too_long(topic: &TopicName, len: usize, max_message_size: u32) -> Fault {
    Fault::invalid(format!(
        "message of `{len}` bytes on topic `{topic}` is larger than its max_message_size of \
         {max_message_size} bytes (configurable up to {MESSAGE_LEN_MAX}); split it, or \
         publish a reference to it"
    ))
    .because(Reason::MessageTooLarge)
}

/// Truncates a failure reason to [`REASON_LEN_MAX`] bytes, at a character boundary.
pub fn truncate_reason(reason: &str) -> &str {
    &reason[..reason.floor_char_boundary(REASON_LEN_MAX)]
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::delivery::{Delivery, Envelope};
    use crate::record::Record;
    use danube_core::{FaultKind, Offset, ProducerId, SubscriptionName};
    use expect_test::expect;

    fn of_payload(len: usize) -> StreamMessage {
        StreamMessage { payload: vec![7; len].into(), ..StreamMessage::default() }
    }

    #[test]
    fn a_message_that_is_too_long_is_refused_with_both_limits() {
        let topic = TopicName::parse("/default/t").expect("well formed");
        // The tag and length take 2 bytes for the small payload and 5 for the large one.
        assert_eq!(check_message_len(&topic, &of_payload(98), 100), Ok(()));
        assert_eq!(check_message_len(&topic, &of_payload(4_128_768 - 5), MESSAGE_LEN_MAX), Ok(()));
        let small = check_message_len(&topic, &of_payload(99), 100).expect_err("101 bytes");
        let large =
            check_message_len(&topic, &of_payload(4_128_764), MESSAGE_LEN_MAX).expect_err("1 more");
        assert_eq!((small.kind, large.kind), (FaultKind::Invalid, FaultKind::Invalid));
        expect![[r#"
            message of `101` bytes on topic `/default/t` is larger than its max_message_size of 100 bytes (configurable up to 4128768); split it, or publish a reference to it
            message of `4128769` bytes on topic `/default/t` is larger than its max_message_size of 4128768 bytes (configurable up to 4128768); split it, or publish a reference to it"#]]
        .assert_eq(&format!("{small}\n{large}"));
    }

    /// A maximum-size message stays deliverable with the longest names, the longest reason and a
    /// very long address.
    #[test]
    fn the_largest_message_fits_every_client_also_as_a_dead_letter() {
        let name = "n".repeat(255);
        let topic = TopicName::parse(&format!("/{name}/{name}")).expect("well formed");
        let subscription = SubscriptionName::parse(&name).expect("well formed");
        let address = format!("http://{}", "a".repeat(2048));
        let mut message = of_payload(4_128_768 - 5);
        let max = delivered_len_max(&message);
        for (key, value) in [
            ("x-original-topic", topic.to_string()),
            ("x-original-subscription", name.clone()),
            ("x-original-topic-offset", u64::MAX.to_string()),
            ("x-original-producer-id", u64::MAX.to_string()),
            ("x-original-broker-addr", address.clone()),
            ("x-poison-policy", "dead_letter".to_owned()),
            ("x-delivery-attempt", u32::MAX.to_string()),
            ("x-failure-reason", "r".repeat(REASON_LEN_MAX)),
        ] {
            message.attributes.insert(key.to_owned(), value);
        }
        let record = record::encode_trusted(ProducerId(u64::MAX), &message);
        let envelope = Envelope::new(&topic, &address, &subscription);
        let delivery = Delivery::new(
            Record::parse(record).expect("a valid record"),
            Offset(u64::MAX),
            envelope.into(),
        );
        assert!(delivery.encoded_len() <= max && max <= DELIVERED_LEN_MAX);
    }

    #[test]
    fn both_protocols_apply_the_same_key_and_attribute_limits() {
        let topic = TopicName::parse("/default/t").expect("well formed");
        let with = |attributes: Vec<(String, String)>| StreamMessage {
            attributes: attributes.into_iter().collect(),
            ..of_payload(10)
        };
        let key = |len| StreamMessage { routing_key: Some("k".repeat(len)), ..of_payload(10) };
        let name = |len| with(vec![("n".repeat(len), "v".into())]);
        let value = |len| with(vec![("n".into(), "v".repeat(len))]);
        let many = |count| with((0..count).map(|n: usize| (n.to_string(), "".into())).collect());
        let cases: [(&dyn Fn(usize) -> StreamMessage, usize); 4] = [
            (&key, ROUTING_KEY_LEN_MAX),
            (&name, ATTRIBUTE_NAME_LEN_MAX),
            (&value, ATTRIBUTE_VALUE_LEN_MAX),
            (&many, ATTRIBUTES_MAX),
        ];
        let check = |message: StreamMessage| {
            let bytes = Bytes::from(prost::Message::encode_to_vec(&message));
            let checked = record::native::check(&bytes, 0..bytes.len()).expect("well formed");
            let native = check_encoded_fields(&topic, &bytes, 0..bytes.len(), &checked);
            assert_eq!(native, check_message_len(&topic, &message, MESSAGE_LEN_MAX));
            native
        };
        for (message, limit) in cases {
            assert_eq!(check(message(limit)), Ok(()));
            let fault = check(message(limit + 1)).expect_err("one more than the limit");
            assert_eq!(fault.kind, FaultKind::Invalid);
            assert!(fault.message.contains(&format!("at most {limit} ")), "{fault}");
        }
    }

    #[test]
    fn a_frame_may_not_have_too_many_entries_at_either_level() {
        let entries = [0x12, 0].repeat(FRAME_ENTRIES_MAX);
        let mut nested = Vec::new();
        protobuf::put_delimited(&mut nested, 1, &entries);
        let add = |frame: &[u8], is_nested: fn(u32) -> bool| {
            FrameEntries::new(REQUEST_LEN_MAX).add(frame, is_nested).is_ok()
        };
        assert!(add(&entries, |_| true));
        assert!(add(&nested, |_| false), "a payload has no entries");
        assert!(!add(&nested, |number| number == 1));
        // A decoder skips an unknown group, and would go on to the entries behind it.
        assert!(!add(&[0x7b, 0x7c], |_| false));
    }

    #[test]
    fn reason_is_truncated_at_a_character_boundary() {
        assert_eq!(truncate_reason("short"), "short");
        let long = format!("{}ä", "r".repeat(REASON_LEN_MAX - 1));
        assert_eq!(truncate_reason(&long).len(), REASON_LEN_MAX - 1);
    }
}
