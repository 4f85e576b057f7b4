//! The frames that a client sends on a native stream. The messages of a batch stay encoded in one
//! buffer; all other fields are handled by prost.

use super::Message;
use super::chunks::Chunks;
use crate::limit::FrameEntries;
use crate::proto::stream as proto;
use crate::protobuf::{self, FieldHeader, Fields, MalformedProtobuf, Value};
use bytes::{Buf, BufMut, Bytes, BytesMut};
use prost::Message as _;
use std::ops::Range;

// Field numbers of `ClientFrame` and `Batch`, pinned by the golden test of the protobuf API.
const BATCHES: u32 = 2;
/// All fields of `ClientFrame` up to this field number hold nested protobuf messages.
const WATCHES: u32 = 10;
const PRODUCER: u32 = 1;
const FIRST_SEQUENCE: u32 = 2;
const MESSAGES: u32 = 3;

/// A frame that a client sends to the broker (`danube.stream.v1.ClientFrame`). The published
/// messages in it are kept as encoded bytes.
#[derive(Debug, Clone, PartialEq, Default)]
pub struct ClientFrame {
    /// The published messages, grouped by producer.
    pub batches: Vec<Batch>,
    /// The frame's fields other than the published messages, as the generated protobuf type with an
    /// empty `batches` field.
    pub rest: proto::ClientFrame,
}

/// A `danube.stream.v1.Batch`: consecutive messages from one producer.
#[derive(Debug, Clone, PartialEq, Default)]
pub struct Batch {
    /// The id of the producer within the stream.
    pub producer: u32,
    /// Sequence number of the first message.
    pub first_sequence: u64,
    pub messages: EncodedMessages,
}

/// The encoded messages of a batch, each preceded by its protobuf tag and length. Cloning shares
/// the bytes.
#[derive(Debug, Clone, PartialEq, Default)]
pub struct EncodedMessages {
    bytes: Bytes,
    count: u32,
}

impl EncodedMessages {
    /// Appends `message` to the buffer `out`. Pass the finished buffer to [`EncodedMessages::new`].
    pub fn put(out: &mut BytesMut, message: &Message<'_>) {
        let len = message.encoded_len();
        out.reserve(protobuf::delimited_len(MESSAGES, len));
        protobuf::put_delimiter(out, MESSAGES, len);
        message.write(out);
    }

    /// Wraps a buffer of `count` messages that were written with [`EncodedMessages::put`].
    pub fn new(bytes: Bytes, count: u32) -> EncodedMessages {
        EncodedMessages { bytes, count }
    }

    /// Returns the number of messages.
    pub fn count(&self) -> u32 {
        self.count
    }

    /// Returns the encoded messages, including their tags and lengths.
    pub fn bytes(&self) -> &Bytes {
        &self.bytes
    }

    /// Iterates over the byte range of each message in [`bytes`](Self::bytes).
    pub fn ranges(&self) -> impl Iterator<Item = Range<usize>> {
        Fields::within(&self.bytes, 0..self.bytes.len()).filter_map(|field| match field {
            Ok((MESSAGES, Value::Delimited(range))) => Some(range),
            _ => None,
        })
    }
}

impl Batch {
    fn content_len(&self) -> usize {
        protobuf::number_len(PRODUCER, self.producer.into())
            + protobuf::number_len(FIRST_SEQUENCE, self.first_sequence)
            + self.messages.bytes.len()
    }

    /// Decodes a batch from a buffer that holds that batch and nothing else. Its messages are
    /// counted but not decoded.
    fn decode(mut bytes: Chunks) -> Result<Batch, MalformedProtobuf> {
        let mut batch = Batch::default();
        // The producer id and sequence number almost always come first. Consuming them separately
        // lets the messages, which often arrive as one chunk, be shared without a copy.
        while let Ok((number @ (PRODUCER | FIRST_SEQUENCE), FieldHeader::Number(value), len)) =
            bytes.peek_field_header()
        {
            batch.set_number_field(number, value, 0)?;
            bytes.advance(len);
        }
        let rest = bytes.copy_to_bytes(bytes.remaining());
        batch.read(&rest)?;
        Ok(batch)
    }

    fn set_number_field(
        &mut self,
        number: u32,
        value: u64,
        at: usize,
    ) -> Result<(), MalformedProtobuf> {
        match number {
            PRODUCER => {
                self.producer = u32::try_from(value).map_err(|_| MalformedProtobuf {
                    at,
                    what: "a producer id that exceeds 32 bits",
                })?;
            }
            _ => self.first_sequence = value,
        }
        Ok(())
    }

    fn read(&mut self, bytes: &Bytes) -> Result<(), MalformedProtobuf> {
        let mut run = 0..0;
        let mut others = BytesMut::new();
        let mut at = 0;
        let mut fields = Fields::within(bytes, 0..bytes.len());
        while let Some(field) = fields.next() {
            let start = std::mem::replace(&mut at, fields.at());
            match field? {
                (number @ (PRODUCER | FIRST_SEQUENCE), Value::Number(value)) => {
                    self.set_number_field(number, value, start)?;
                }
                (MESSAGES, Value::Delimited(_)) => {
                    if run.end == start && !run.is_empty() {
                        run.end = at;
                    } else {
                        others.put_slice(&bytes[run]);
                        run = start..at;
                    }
                    self.messages.count += 1;
                }
                (PRODUCER..=MESSAGES, _) => {
                    return Err(MalformedProtobuf {
                        at: start,
                        what: "a field with the wrong wire type",
                    });
                }
                _ => {}
            }
        }
        self.messages.bytes = if others.is_empty() {
            bytes.slice(run)
        } else {
            others.put_slice(&bytes[run]);
            others.freeze()
        };
        Ok(())
    }
}

impl ClientFrame {
    /// Checks whether the frame has no content.
    pub fn is_empty(&self) -> bool {
        self.batches.is_empty() && self.rest == proto::ClientFrame::default()
    }

    /// Returns the number of bytes that [`write`](Self::write) writes.
    pub fn encoded_len(&self) -> usize {
        let batches = self.batches.iter();
        let batches = batches.map(|batch| protobuf::delimited_len(BATCHES, batch.content_len()));
        self.rest.encoded_len() + batches.sum::<usize>()
    }

    /// Writes the protobuf encoding of the frame, without the gRPC prefix.
    pub fn write(&self, out: &mut impl BufMut) {
        self.write_around(out, |out, messages| out.put_slice(messages));
    }

    /// Writes the frame like [`write`](Self::write), but avoids copying large batches. If a batch's
    /// messages take at least `share_min` bytes, they are passed to `share`, which must send them
    /// after the current contents of `out`.
    pub(super) fn write_shared(
        &self,
        out: &mut BytesMut,
        share_min: usize,
        share: &mut impl FnMut(&mut BytesMut, &Bytes),
    ) {
        self.write_around(out, |out, messages| {
            if messages.len() < share_min { out.put_slice(messages) } else { share(out, messages) }
        });
    }

    fn write_around<B: BufMut>(&self, out: &mut B, mut put: impl FnMut(&mut B, &Bytes)) {
        self.rest.encode_raw(out);
        for batch in &self.batches {
            protobuf::put_delimiter(out, BATCHES, batch.content_len());
            protobuf::put_number(out, PRODUCER, batch.producer.into());
            protobuf::put_number(out, FIRST_SEQUENCE, batch.first_sequence);
            put(out, &batch.messages.bytes);
        }
    }

    /// Decodes a client frame from a buffer that holds that frame and nothing else, without the
    /// gRPC prefix.
    pub(super) fn decode(mut bytes: Chunks) -> Result<ClientFrame, MalformedProtobuf> {
        let mut frame = ClientFrame::default();
        let total = bytes.remaining();
        let mut entries = FrameEntries::new(total);
        while bytes.has_remaining() {
            let at = total - bytes.remaining();
            let within = |malformed: MalformedProtobuf| MalformedProtobuf {
                at: at + malformed.at,
                ..malformed
            };
            let (number, header, header_len) = bytes.peek_field_header().map_err(within)?;
            let len = match header {
                FieldHeader::Number(_) => Some(0),
                FieldHeader::Delimited(len) | FieldHeader::Fixed(len) => usize::try_from(len).ok(),
            };
            let Some(len) = len.filter(|len| *len <= bytes.remaining() - header_len) else {
                return Err(MalformedProtobuf { at, what: "a truncated field" });
            };
            if number == BATCHES && matches!(header, FieldHeader::Delimited(_)) {
                entries.add_count(1).map_err(within)?;
                bytes.advance(header_len);
                frame.batches.push(Batch::decode(bytes.split_to(len)).map_err(within)?);
                continue;
            }
            let malformed = |_| MalformedProtobuf {
                at,
                what: "a message that does not match the protobuf definition",
            };
            let mut merge = |field: &[u8]| {
                entries.add(field, |number| number <= WATCHES).map_err(within)?;
                frame.rest.merge(field).map_err(malformed)
            };
            match bytes.chunk().get(..header_len + len) {
                Some(field) => merge(field).map(|()| bytes.advance(header_len + len)),
                None => merge(&bytes.copy_to_bytes(header_len + len)),
            }?;
        }
        Ok(frame)
    }
}
