//! Tests of the hand-written native protocol types against the generated ones and against malformed
//! input.

use super::*;
use crate::proto::stream as proto;
use crate::record::{Record, native};
use bytes::{BufMut, Bytes, BytesMut};
use danube_core::name::ProducerName;
use danube_core::{Offset, ProducerId, WallMs};
use expect_test::expect;
use proptest::prelude::*;
use prost::Message as _;
use std::collections::BTreeMap;

fn messages() -> impl Strategy<Value = Vec<proto::Message>> {
    let message = (
        prop::collection::vec(any::<u8>(), 0..40),
        any::<u64>(),
        prop::collection::btree_map("[a-z]{0,6}", "\\PC{0,8}", 0..4),
        prop::option::of((any::<u64>(), any::<u32>())),
        prop::option::of("\\PC{0,8}"),
    );
    let message = message.prop_map(|(payload, publish_time, attributes, schema, routing_key)| {
        proto::Message {
            payload: payload.into(),
            publish_time,
            producer_name: String::new(),
            attributes,
            schema_id: schema.map(|(id, _)| id),
            schema_version: schema.map(|(_, version)| version),
            routing_key,
        }
    });
    prop::collection::vec(message, 0..6)
}

fn encoded(messages: &[proto::Message]) -> EncodedMessages {
    let mut out = BytesMut::new();
    for message in messages {
        let attributes: Vec<_> = message.attributes.clone().into_iter().collect();
        let message = Message {
            payload: &message.payload,
            publish_time: WallMs(message.publish_time),
            attributes: &attributes,
            schema: message.schema_id.zip(message.schema_version),
            routing_key: message.routing_key.as_deref(),
        };
        EncodedMessages::put(&mut out, &message);
    }
    EncodedMessages::new(out.freeze(), messages.len() as u32)
}

fn decode(bytes: Vec<u8>) -> Result<ClientFrame, crate::protobuf::MalformedProtobuf> {
    ClientFrame::decode(Bytes::from(bytes).into())
}

fn framing() -> native::RecordFraming {
    native::RecordFraming::new(ProducerId(7), &ProducerName::parse("p").expect("well formed"))
}

/// Validates an encoded message and returns the record that would be stored, or the error.
fn record(message: &[u8]) -> Result<Record, String> {
    let bytes = Bytes::copy_from_slice(message);
    let range = 0..bytes.len();
    let checked = native::check(&bytes, range.clone()).map_err(|error| error.to_string())?;
    let mut out = BytesMut::new();
    framing().write(&bytes, range, &checked, &mut out);
    assert!(out.len() <= framing().record_len_max(bytes.len()));
    Ok(Record::parse(out.freeze()).expect("a validated message parses"))
}

proptest! {
    #[test]
    fn client_frames_are_wire_compatible_with_generated_types(
        open in prop::collection::vec("[a-z]{1,5}", 0..3),
        batches in prop::collection::vec((any::<u32>(), any::<u64>(), messages()), 0..3),
    ) {
        let open: Vec<_> = open
            .into_iter()
            .map(|topic| proto::OpenProducer { topic, producer: 3, ..Default::default() })
            .collect();
        let closed = vec![proto::CloseProducer { producer: 9 }];
        let handwritten = ClientFrame {
            batches: batches
                .iter()
                .map(|(producer, first_sequence, messages)| Batch {
                    producer: *producer,
                    first_sequence: *first_sequence,
                    messages: encoded(messages),
                })
                .collect(),
            rest: proto::ClientFrame {
                open_producers: open,
                close_producers: closed,
                ..Default::default()
            },
        };
        let generated = proto::ClientFrame {
            batches: batches
                .into_iter()
                .map(|(producer, first_sequence, messages)| proto::Batch {
                    producer,
                    first_sequence,
                    messages,
                })
                .collect(),
            ..handwritten.rest.clone()
        };
        let mut bytes = BytesMut::new();
        handwritten.write(&mut bytes);
        prop_assert_eq!(bytes.len(), handwritten.encoded_len());
        prop_assert_eq!(
            &proto::ClientFrame::decode(&bytes[..]).expect("prost decodes the frame"), &generated
        );
        let decoded = decode(generated.encode_to_vec()).expect("the prost encoding decodes");
        prop_assert_eq!(decoded.rest, handwritten.rest);
        for (read, written) in decoded.batches.iter().zip(&generated.batches) {
            prop_assert_eq!(read.messages.count() as usize, written.messages.len());
            let bytes = read.messages.bytes();
            let found: Vec<_> = read.messages.ranges().map(|range| &bytes[range]).collect();
            let sent: Vec<_> = written.messages.iter().map(|m| m.encode_to_vec()).collect();
            prop_assert_eq!(found, sent);
        }
    }

    #[test]
    fn broker_frames_are_wire_compatible_with_generated_types(sent in messages(), offset: u64) {
        let deliveries: Vec<_> = (offset..)
            .zip(&sent)
            .map(|(offset, message)| Delivered {
                offset: Offset(offset),
                attempt: 3,
                terms: danube_core::delivery::AttemptTerms {
                    is_last_attempt: offset & 1 != 0,
                    runs_alone: offset & 2 != 0,
                    awaits_start: offset & 4 != 0,
is_awaited: offset & 8 != 0,
                },
                record: record(&message.encode_to_vec()).expect("well formed"),
            })
            .collect();
        let settled = proto::Settled { id: 8, ..Default::default() };
        let rest = proto::BrokerFrame { settled: vec![settled], ..Default::default() };
        let handwritten = Deliveries { queue: 7, epoch: 2, lease_ms: 30_000, messages: deliveries };
        let handwritten = BrokerFrame { deliveries: vec![handwritten.clone(), handwritten], rest };
        let mut bytes = BytesMut::new();
        handwritten.write(&mut bytes);
        prop_assert_eq!(bytes.len(), handwritten.encoded_len());
        let generated = proto::BrokerFrame::decode(&bytes[..]).expect("prost decodes the frame");
        prop_assert_eq!(generated.deliveries.len(), 2);
        for group in generated.deliveries {
            prop_assert_eq!((group.queue, group.epoch, group.lease_ms), (7, 2, 30_000));
            prop_assert_eq!(group.messages.len(), sent.len());
            for (delivered, message) in group.messages.into_iter().zip(&sent) {
                let message = proto::Message { producer_name: "p".to_owned(), ..message.clone() };
                prop_assert_eq!(delivered.message, Some(message));
            }
        }
        let decoded = BrokerFrame::decode(bytes.freeze()).expect("the frame round-trips");
        prop_assert_eq!(&decoded.rest, &handwritten.rest);
        for (read, written) in decoded.deliveries.iter().zip(&handwritten.deliveries) {
            prop_assert_eq!((read.queue, read.epoch), (written.queue, written.epoch));
            for (read, written) in read.messages.iter().zip(&written.messages) {
                prop_assert_eq!((read.offset, read.attempt), (written.offset, written.attempt));
                prop_assert_eq!(read.record.body(), written.record.body());
                prop_assert_eq!(read.record.payload(), written.record.payload());
            }
        }
    }

    #[test]
    fn arbitrary_bytes_never_panic(bytes in prop::collection::vec(any::<u8>(), 0..200)) {
        let bytes = Bytes::from(bytes);
        if let Ok(frame) = decode(bytes.to_vec()) {
            for batch in &frame.batches {
                prop_assert_eq!(batch.messages.ranges().count() as u32, batch.messages.count());
            }
        }
        let _ = BrokerFrame::decode(bytes.clone());
        // `record` panics if it accepts a message that cannot be parsed afterwards.
        let _ = record(&bytes);
    }
}

#[test]
fn reserved_attributes_are_stripped() {
    let forged = proto::Message {
        payload: Bytes::from_static(b"hello"),
        attributes: BTreeMap::from([
            ("x-original-topic".to_owned(), "/default/other".to_owned()),
            ("mine".to_owned(), "stays".to_owned()),
        ]),
        routing_key: Some("k".to_owned()),
        ..Default::default()
    };
    let kept = record(&forged.encode_to_vec()).expect("well formed");
    assert_eq!(kept.attributes(), BTreeMap::from([("mine".to_owned(), "stays".to_owned())]));
    assert_eq!((kept.payload(), kept.routing_key()), (forged.payload.clone(), Some("k")));
    assert_eq!((kept.producer_name(), kept.producer_id()), ("p", ProducerId(7)));
}

#[test]
fn broker_fields_and_wrong_wire_types_are_rejected() {
    let named = proto::Message { producer_name: "somebody".into(), ..Default::default() };
    let mut refusals = vec![record(&named.encode_to_vec()).expect_err("a name")];
    for bytes in [&[0x08, 1][..], &[0x12, 0], &[0x32, 0], &[0x18, 1], &[0x22, 0], &[0x52, 1, 255]] {
        refusals.push(record(bytes).expect_err("refused"));
    }
    expect![[r#"
        damaged record: it contains field `5`, which only the broker may set
        damaged record: it contains field `1`, which only the broker may set
        damaged record: it contains field `2`, which only the broker may set
        damaged record: it contains field `6`, which only the broker may set
        damaged record: field `3` has the wrong wire type
        damaged record: field `4` has the wrong wire type
        damaged record: text that is not UTF-8 at byte `2`"#]]
    .assert_eq(&refusals.join("\n"));
}

#[test]
fn non_contiguous_messages_are_concatenated() {
    let mut bytes = BytesMut::new();
    let inner = |out: &mut BytesMut, payload: u8| out.put_slice(&[0x1a, 3, 0x1a, 1, payload]);
    let mut batch = BytesMut::new();
    inner(&mut batch, b'a');
    batch.put_slice(&[0x08, 5]);
    inner(&mut batch, b'b');
    inner(&mut batch, b'c');
    batch.put_slice(&[0x10, 9]);
    bytes.put_slice(&[0x12, batch.len() as u8]);
    bytes.put_slice(&batch);
    let frame = decode(bytes.to_vec()).expect("well formed");
    let read = &frame.batches[0];
    assert_eq!((read.producer, read.first_sequence, read.messages.count()), (5, 9, 3));
    let all = read.messages.bytes();
    let found: Vec<_> = read.messages.ranges().map(|range| all[range][2]).collect();
    assert_eq!(found, b"abc");
}
