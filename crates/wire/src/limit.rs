//! How large a message may be, so that whatever is accepted can also be delivered.
//!
//! All official clients refuse to receive more than 4 MiB, and take a message over that for a
//! broken stream: they open it again and get the same message again, for ever. So the broker
//! keeps room for what it adds itself and refuses the rest at publish.
//!
//! Law: an accepted message fits into every client, also as a dead letter with its whole history.

use crate::proto::danube::StreamMessage;
use crate::record::native::Checked;
use crate::record::{self, Record, header};
use bytes::Bytes;
use danube_core::{Fault, TopicName, text};
use std::ops::Range;

/// What an official client takes at most as one message, in bytes.
pub const DELIVERED_LEN_MAX: usize = 4 * 1024 * 1024;

/// Room kept for everything the broker adds to a message: where it is, and the attributes of a
/// dead letter.
pub const BROKER_FIELDS_LEN_MAX: usize = 64 * 1024;

/// Longest reason of a failure that is kept with a message, in bytes. Longer ones are cut.
pub const REASON_LEN_MAX: usize = 4 * 1024;

/// What a server should take at most as one request, in bytes: more than any message accepted, so
/// that one that is a little too large is refused with a sentence and not by the library.
pub const REQUEST_LEN_MAX: usize = 16 * 1024 * 1024;

/// The longest message that every client can receive, in bytes of its encoding. No topic takes longer
/// ones.
pub const MESSAGE_LEN_MAX: u32 = (DELIVERED_LEN_MAX - BROKER_FIELDS_LEN_MAX) as u32;

/// Longest routing key of a new message, in bytes.
pub const ROUTING_KEY_LEN_MAX: usize = 16 * 1024;

/// Longest attribute name of a new message, in bytes.
pub const ATTRIBUTE_NAME_LEN_MAX: usize = 16 * 1024;

/// Longest attribute value of a new message, in bytes.
pub const ATTRIBUTE_VALUE_LEN_MAX: usize = 1024 * 1024;

/// Most attributes of a new message.
pub const ATTRIBUTES_MAX: usize = 10_000;

/// A message with at most this many bytes outside its payload cannot exceed a limit on keys or
/// attributes, so an ordinary publish costs one comparison.
const UNCHECKED_LEN_MAX: usize = 16 * 1024;
const _: () = assert!(
    UNCHECKED_LEN_MAX <= ROUTING_KEY_LEN_MAX
        && UNCHECKED_LEN_MAX <= ATTRIBUTE_NAME_LEN_MAX
        && UNCHECKED_LEN_MAX <= ATTRIBUTE_VALUE_LEN_MAX
        // An encoded attribute takes at least two bytes.
        && UNCHECKED_LEN_MAX / 2 <= ATTRIBUTES_MAX
);

/// The most that `message`, published as it is, can take on a delivery, in bytes.
pub fn delivered_len_max(message: &StreamMessage) -> usize {
    record::body_len(message) + BROKER_FIELDS_LEN_MAX
}

/// Checks that `message`, published to `topic`, can be delivered. What counts is its encoding
/// without `msg_id`, `subscription_name` and reserved attributes.
///
/// # Errors
/// [`too_long`], or [`Invalid`](danube_core::FaultKind::Invalid) if its key or its attributes
/// exceed their limits.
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

/// Checks the key and the attributes of the encoded message at `range` of `bytes`.
///
/// Only a publish by a client is checked. Dead-lettering and replay are not, so a message that was
/// stored before these limits existed keeps moving.
///
/// # Errors
/// [`Invalid`](danube_core::FaultKind::Invalid), naming the field and its limit.
#[inline]
pub fn check_encoded_fields(
    topic: &TopicName,
    bytes: &Bytes,
    range: Range<usize>,
    checked: &Checked,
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
    match count > ATTRIBUTES_MAX {
        true => refuse(format!("{count} attributes"), ATTRIBUTES_MAX),
        false => Ok(()),
    }
}

/// [`Invalid`](danube_core::FaultKind::Invalid), naming the length of a message and both limits.
pub fn too_long(topic: &TopicName, len: usize, max_message_size: u32) -> Fault {
    Fault::invalid(format!(
        "message of `{len}` bytes on topic `{topic}` is larger than its max_message_size of \
         {max_message_size} bytes, which can be {MESSAGE_LEN_MAX} at most, for every client to \
         receive it; split it, or publish a reference to it"
    ))
}

/// `reason`, cut to [`REASON_LEN_MAX`] between two characters.
pub fn cut_reason(reason: &str) -> &str {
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
        // Tag and length take 2 bytes here, and 5 there.
        assert_eq!(check_message_len(&topic, &of_payload(98), 100), Ok(()));
        assert_eq!(check_message_len(&topic, &of_payload(4_128_768 - 5), MESSAGE_LEN_MAX), Ok(()));
        let small = check_message_len(&topic, &of_payload(99), 100).expect_err("101 bytes");
        let large =
            check_message_len(&topic, &of_payload(4_128_764), MESSAGE_LEN_MAX).expect_err("1 more");
        assert_eq!((small.kind, large.kind), (FaultKind::Invalid, FaultKind::Invalid));
        expect![[r#"
            message of `101` bytes on topic `/default/t` is larger than its max_message_size of 100 bytes, which can be 4128768 at most, for every client to receive it; split it, or publish a reference to it
            message of `4128769` bytes on topic `/default/t` is larger than its max_message_size of 4128768 bytes, which can be 4128768 at most, for every client to receive it; split it, or publish a reference to it"#]]
        .assert_eq(&format!("{small}\n{large}"));
    }

    /// The longest names there can be, the longest reason, a very long address: still a delivery.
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
            Record::parse(record).expect("our own"),
            Offset(u64::MAX),
            envelope.into(),
        );
        assert!(delivery.encoded_len() <= max && max <= DELIVERED_LEN_MAX);
    }

    #[test]
    fn both_wires_hold_keys_and_attributes_to_the_same_limits() {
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
    fn a_reason_is_cut_between_characters() {
        assert_eq!(cut_reason("short"), "short");
        let long = format!("{}ä", "r".repeat(REASON_LEN_MAX - 1));
        assert_eq!(cut_reason(&long).len(), REASON_LEN_MAX - 1);
    }
}
