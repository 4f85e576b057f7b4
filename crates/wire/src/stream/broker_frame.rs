//! The frames that a broker sends on a native stream. Deliveries are written from stored bytes;
//! all other fields are encoded by prost.

use crate::proto::stream as proto;
use crate::protobuf::{self, Fields, MalformedProtobuf, Value};
use crate::record::{Record, RecordError};
use bytes::{BufMut, Bytes};
use danube_core::Offset;
use danube_core::delivery::AttemptTerms;
use prost::Message as _;
use std::ops::Range;

// Field numbers of `BrokerFrame`, `Deliveries` and `Delivered`, pinned by the golden test of the
// protobuf API.
const DELIVERIES: u32 = 6;
const QUEUE: u32 = 1;
const EPOCH: u32 = 2;
const LEASE_MS: u32 = 3;
const MESSAGES: u32 = 4;
const OFFSET: u32 = 1;
const ATTEMPT: u32 = 2;
const MESSAGE: u32 = 3;
const IS_LAST_ATTEMPT: u32 = 4;
const RUNS_ALONE: u32 = 5;
const AWAITS_START: u32 = 6;
const IS_AWAITED: u32 = 30;

/// A frame that the broker sends to a client (`danube.stream.v1.BrokerFrame`). The delivered
/// messages in it are kept as encoded bytes.
#[derive(Debug, Clone, PartialEq, Default)]
pub struct BrokerFrame {
    /// The delivered messages, grouped by queue.
    pub deliveries: Vec<Deliveries>,
    /// The frame's fields other than the delivered messages, as the generated protobuf type with an
    /// empty `deliveries` field.
    pub rest: proto::BrokerFrame,
}

/// A `danube.stream.v1.Deliveries`: the messages that one frame delivers from one queue.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Deliveries {
    /// The id of the queue (one subscription on one partition) within the stream.
    pub queue: u32,
    /// A counter that changes when the subscription's cursor is moved by a seek. Acks and nacks
    /// must include it, so that stale ones can be rejected.
    pub epoch: u32,
    /// Time that the consumer has to acknowledge each message before it is redelivered, in
    /// milliseconds.
    pub lease_ms: u64,
    /// The messages in delivery order.
    pub messages: Vec<Delivered>,
}

/// One delivered message with its offset and attempt number.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Delivered {
    /// The message's offset in its partition.
    pub offset: Offset,
    /// The number of this delivery attempt, starting at 1.
    pub attempt: u32,
    pub terms: AttemptTerms,
    pub record: Record,
}

impl Delivered {
    /// Creates a delivery that is marked neither as a last attempt nor as a suspect (a task that
    /// may be killing its workers).
    pub fn new(offset: Offset, attempt: u32, record: Record) -> Delivered {
        Delivered { offset, attempt, terms: AttemptTerms::default(), record }
    }

    /// Returns the encoded size of this delivery within a frame, in bytes.
    pub fn encoded_len(&self) -> usize {
        protobuf::delimited_len(MESSAGES, self.content_len())
    }

    fn content_len(&self) -> usize {
        protobuf::number_len(OFFSET, self.offset.0)
            + protobuf::number_len(ATTEMPT, self.attempt.into())
            + protobuf::delimited_len(MESSAGE, self.record.body().len())
            + usize::from(self.terms.is_last_attempt) * protobuf::number_len(IS_LAST_ATTEMPT, 1)
            + usize::from(self.terms.runs_alone) * protobuf::number_len(RUNS_ALONE, 1)
            + usize::from(self.terms.awaits_start) * protobuf::number_len(AWAITS_START, 1)
            + usize::from(self.terms.is_awaited) * protobuf::number_len(IS_AWAITED, 1)
    }

    /// Encodes the delivered message as an entry of `Deliveries.messages`.
    fn write(&self, out: &mut impl BufMut) {
        protobuf::put_delimiter(out, MESSAGES, self.content_len());
        protobuf::put_number(out, OFFSET, self.offset.0);
        protobuf::put_number(out, ATTEMPT, self.attempt.into());
        protobuf::put_delimited(out, MESSAGE, self.record.body());
        if self.terms.is_last_attempt {
            protobuf::put_number(out, IS_LAST_ATTEMPT, 1);
        }
        if self.terms.runs_alone {
            protobuf::put_number(out, RUNS_ALONE, 1);
        }
        if self.terms.awaits_start {
            protobuf::put_number(out, AWAITS_START, 1);
        }
        if self.terms.is_awaited {
            protobuf::put_number(out, IS_AWAITED, 1);
        }
    }

    fn decode(bytes: &Bytes, range: Range<usize>) -> Result<Delivered, MalformedProtobuf> {
        let start = range.start;
        let mut offset = 0;
        let mut attempt = 0;
        let mut terms = AttemptTerms::default();
        let mut message = start..start;
        for field in Fields::within(bytes, range) {
            match field? {
                (OFFSET, Value::Number(number)) => offset = number,
                (ATTEMPT, Value::Number(number)) => attempt = narrow(number),
                (MESSAGE, Value::Delimited(range)) => message = range,
                (IS_LAST_ATTEMPT, Value::Number(number)) => terms.is_last_attempt = number != 0,
                (RUNS_ALONE, Value::Number(number)) => terms.runs_alone = number != 0,
                (AWAITS_START, Value::Number(number)) => terms.awaits_start = number != 0,
                (IS_AWAITED, Value::Number(number)) => terms.is_awaited = number != 0,
                _ => {}
            }
        }
        let record = Record::parse_body(bytes.slice(message)).map_err(|error| match error {
            RecordError::Broken { at, what } => MalformedProtobuf { at: start + at, what },
            _ => MalformedProtobuf {
                at: start,
                what: "a message that does not match the protobuf definition",
            },
        })?;
        Ok(Delivered { offset: Offset(offset), attempt, terms, record })
    }
}

impl Deliveries {
    fn content_len(&self) -> usize {
        protobuf::number_len(QUEUE, self.queue.into())
            + protobuf::number_len(EPOCH, self.epoch.into())
            + protobuf::number_len(LEASE_MS, self.lease_ms)
            + self.messages.iter().map(Delivered::encoded_len).sum::<usize>()
    }

    fn write(&self, out: &mut impl BufMut) {
        protobuf::put_delimiter(out, DELIVERIES, self.content_len());
        protobuf::put_number(out, QUEUE, self.queue.into());
        protobuf::put_number(out, EPOCH, self.epoch.into());
        protobuf::put_number(out, LEASE_MS, self.lease_ms);
        self.messages.iter().for_each(|message| message.write(out));
    }

    fn decode(bytes: &Bytes, range: Range<usize>) -> Result<Deliveries, MalformedProtobuf> {
        let mut deliveries = Deliveries::default();
        for field in Fields::within(bytes, range) {
            match field? {
                (QUEUE, Value::Number(number)) => deliveries.queue = narrow(number),
                (EPOCH, Value::Number(number)) => deliveries.epoch = narrow(number),
                (LEASE_MS, Value::Number(number)) => deliveries.lease_ms = number,
                (MESSAGES, Value::Delimited(range)) => {
                    // When a frame covers many queues, most have one message, so allocate for
                    // exactly one at first.
                    deliveries.messages.reserve_exact(deliveries.messages.is_empty().into());
                    deliveries.messages.push(Delivered::decode(bytes, range)?);
                }
                _ => {}
            }
        }
        Ok(deliveries)
    }
}

/// Converts a varint to the `u32` of its field, saturating on overflow.
fn narrow(number: u64) -> u32 {
    u32::try_from(number).unwrap_or(u32::MAX)
}

impl BrokerFrame {
    /// Checks whether the frame has no content.
    pub fn is_empty(&self) -> bool {
        self.deliveries.is_empty() && self.rest == proto::BrokerFrame::default()
    }

    pub(super) fn encoded_len(&self) -> usize {
        let deliveries = self.deliveries.iter();
        let deliveries =
            deliveries.map(|group| protobuf::delimited_len(DELIVERIES, group.content_len()));
        deliveries.sum::<usize>() + self.rest.encoded_len()
    }

    pub(super) fn write(&self, out: &mut impl BufMut) {
        self.deliveries.iter().for_each(|deliveries| deliveries.write(out));
        self.rest.encode_raw(out);
    }

    pub(super) fn decode(bytes: Bytes) -> Result<BrokerFrame, MalformedProtobuf> {
        let mut frame = BrokerFrame::default();
        let mut at = 0;
        let mut fields = Fields::within(&bytes, 0..bytes.len());
        while let Some(field) = fields.next() {
            let start = std::mem::replace(&mut at, fields.at());
            match field? {
                (DELIVERIES, Value::Delimited(range)) => {
                    frame.deliveries.push(Deliveries::decode(&bytes, range)?);
                }
                _ => frame.rest.merge(&bytes[start..at]).map_err(|_| MalformedProtobuf {
                    at: start,
                    what: "a field that does not match the protobuf definition",
                })?,
            }
        }
        Ok(frame)
    }
}
