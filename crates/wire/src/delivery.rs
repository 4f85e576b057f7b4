//! Encodes stored messages for the upstream-compatible `ReceiveMessages` RPC without decoding them.
//!
//! [`DeliveryCodec`] writes a [`Delivery`] as a `danube.StreamMessage`: the stored body, followed
//! by `msg_id` and `subscription_name`. Fields that are constant for a stream are encoded once, in
//! an [`Envelope`].
//!
//! Invariant: a client decodes a delivery to the same message as if prost had encoded it.

use crate::proto::danube::ReceiveRequest;
use crate::protobuf;
use crate::record::{MSG_ID, Record, SUBSCRIPTION_NAME};
use bytes::{BufMut, Bytes};
use danube_core::{Offset, SubscriptionName, TopicName};
use std::sync::Arc;
use tonic::Status;
use tonic::codec::{BufferSettings, Codec, EncodeBuf, Encoder};
use tonic_prost::ProstDecoder;

// Field numbers of danube.MsgID; 4 is not used.
const PRODUCER_ID: u32 = 1;
const TOPIC_NAME: u32 = 2;
const BROKER_ADDR: u32 = 3;
const TOPIC_OFFSET: u32 = 5;

/// The pre-encoded fields that all deliveries on one `ReceiveMessages` stream share.
#[derive(Debug)]
pub struct Envelope {
    /// The encoded fields `MsgID.topic_name` and `MsgID.broker_addr`.
    topic_and_broker: Box<[u8]>,
    /// The encoded field `StreamMessage.subscription_name`.
    subscription: Box<[u8]>,
}

impl Envelope {
    /// Encodes the shared fields for deliveries from `topic` to `subscription`. `broker_addr` is
    /// this broker's URL.
    pub fn new(topic: &TopicName, broker_addr: &str, subscription: &SubscriptionName) -> Envelope {
        let mut topic_and_broker = Vec::new();
        protobuf::put_delimited(&mut topic_and_broker, TOPIC_NAME, topic.as_str().as_bytes());
        protobuf::put_delimited(&mut topic_and_broker, BROKER_ADDR, broker_addr.as_bytes());
        let mut name = Vec::new();
        protobuf::put_delimited(&mut name, SUBSCRIPTION_NAME, subscription.as_str().as_bytes());
        Envelope { topic_and_broker: topic_and_broker.into(), subscription: name.into() }
    }
}

/// A stored message ready to be sent to a consumer. Cloning copies no message data.
#[derive(Debug, Clone)]
pub struct Delivery {
    record: Record,
    offset: Offset,
    envelope: Arc<Envelope>,
}

impl Delivery {
    /// Creates a delivery of the record stored at `offset`.
    pub fn new(record: Record, offset: Offset, envelope: Arc<Envelope>) -> Delivery {
        Delivery { record, offset, envelope }
    }

    pub fn record(&self) -> &Record {
        &self.record
    }

    /// Returns the message's offset in its partition.
    pub fn offset(&self) -> Offset {
        self.offset
    }

    /// Returns the encoded size of the delivery in bytes, excluding the five-byte gRPC prefix.
    pub fn encoded_len(&self) -> usize {
        self.record.body().len()
            + protobuf::delimited_len(MSG_ID, self.msg_id_len())
            + self.envelope.subscription.len()
    }

    fn msg_id_len(&self) -> usize {
        protobuf::number_len(PRODUCER_ID, self.record.producer_id().0)
            + self.envelope.topic_and_broker.len()
            + protobuf::number_len(TOPIC_OFFSET, self.offset.0)
    }

    fn write(&self, out: &mut impl BufMut) {
        out.put_slice(self.record.body());
        protobuf::put_delimiter(out, MSG_ID, self.msg_id_len());
        protobuf::put_number(out, PRODUCER_ID, self.record.producer_id().0);
        out.put_slice(&self.envelope.topic_and_broker);
        protobuf::put_number(out, TOPIC_OFFSET, self.offset.0);
        out.put_slice(&self.envelope.subscription);
    }
}

/// One item of a `ReceiveMessages` response stream.
#[derive(Debug, Clone)]
pub enum Sent {
    /// A message of a topic that this broker serves.
    Stored(Delivery),
    /// An encoded message received from another broker, which is forwarded unchanged.
    Relayed(Bytes),
}

/// The server-side codec of `ReceiveMessages`. It decodes requests with prost and writes deliveries
/// from their stored bytes.
#[derive(Debug, Clone, Copy, Default)]
pub struct DeliveryCodec;

impl Codec for DeliveryCodec {
    type Encode = Sent;
    type Decode = ReceiveRequest;
    type Encoder = DeliveryEncoder;
    type Decoder = ProstDecoder<ReceiveRequest>;

    fn encoder(&mut self) -> DeliveryEncoder {
        DeliveryEncoder
    }

    fn decoder(&mut self) -> ProstDecoder<ReceiveRequest> {
        ProstDecoder::new(BufferSettings::default())
    }
}

/// The encoder of [`DeliveryCodec`].
#[derive(Debug, Clone, Copy)]
pub struct DeliveryEncoder;

impl Encoder for DeliveryEncoder {
    type Item = Sent;
    type Error = Status;

    fn encode(&mut self, sent: Sent, out: &mut EncodeBuf<'_>) -> Result<(), Status> {
        match sent {
            Sent::Stored(delivery) => {
                out.reserve(delivery.encoded_len());
                delivery.write(out);
            }
            Sent::Relayed(message) => out.put(message),
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests;
