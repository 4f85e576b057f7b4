//! Hand-written protobuf types for four messages of the `Stream/Consume` RPC.
//!
//! Two releases used the names `Credit` and `Settled` with different field numbers. `stream.proto`
//! keeps the older layouts as `ConsumeCredit` and `ConsumeSettled`. Rust programs written for
//! `Consume` name the types [`Credit`] and [`Settled`], so these messages hold those types and
//! convert them on the wire. The fields that `Consume` lacks (`consumer`, `queue`, `has_left`) are
//! not sent and are zero when received.

use super::stream::{
    ConsumeCredit, ConsumeSettled, Credit, Ended, Extension, Nack, Position, Range, Settled,
    Subscribed, SubscriptionType,
};
use bytes::{Buf, BufMut};
use prost::encoding::{DecodeContext, WireType, skip_field};
use prost::encoding::{bool as boolean, int32, message, string, uint32, uint64};
use prost::{DecodeError, Message};

/// The protobuf message `danube.stream.v1.Subscribe`, with which a client joins a subscription at
/// the start of a `Consume` stream.
#[allow(missing_docs, reason = "the fields are documented in stream.proto")]
#[derive(Debug, Clone, Default, PartialEq, Eq, Hash)]
pub struct Subscribe {
    pub topic: String,
    pub subscription: String,
    pub consumer_name: String,
    pub r#type: i32,
    pub key_filters: Vec<String>,
    pub start: Option<Position>,
    pub credit: Option<Credit>,
}

/// The protobuf message `danube.stream.v1.ConsumeRequest`, in which a consumer subscribes, grants
/// flow-control credit, and sends acks, nacks and lease extensions.
#[allow(missing_docs, reason = "the fields are documented in stream.proto")]
#[derive(Debug, Clone, Default, PartialEq)]
pub struct ConsumeRequest {
    pub subscribe: Option<Subscribe>,
    pub credit: Option<Credit>,
    pub id: u64,
    pub acks: Vec<Range>,
    pub nacks: Vec<Nack>,
    pub extensions: Vec<Extension>,
    pub close: bool,
}

/// The protobuf message `danube.stream.v1.ConsumeResponse`, in which the broker sends a consumer
/// its messages and the results of its requests.
#[allow(missing_docs, reason = "the fields are documented in stream.proto")]
#[derive(Debug, Clone, Default, PartialEq)]
pub struct ConsumeResponse {
    pub subscribed: Option<Subscribed>,
    pub deliveries: Vec<Delivered>,
    pub epoch: u32,
    pub lease_ms: u64,
    pub settled: Vec<Settled>,
    pub ended: Option<Ended>,
}

/// The protobuf message `danube.stream.v1.Delivered`, limited to the fields that it had when the
/// `Consume` stream was released. A new field would break programs that match the struct
/// exhaustively. The type [`stream::Delivered`](crate::stream::Delivered) also has the fields for
/// workers.
#[allow(missing_docs, reason = "the fields are documented in stream.proto")]
#[derive(Clone, PartialEq, prost::Message)]
pub struct Delivered {
    #[prost(uint64, tag = "1")]
    pub offset: u64,
    #[prost(uint32, tag = "2")]
    pub attempt: u32,
    #[prost(message, optional, tag = "3")]
    pub message: Option<super::stream::Message>,
}

impl Subscribe {
    /// Returns the subscription type, or the default if the number is unknown.
    pub fn r#type(&self) -> SubscriptionType {
        SubscriptionType::try_from(self.r#type).unwrap_or_default()
    }

    /// Sets the subscription type.
    pub fn set_type(&mut self, value: SubscriptionType) {
        self.r#type = value.into();
    }
}

impl Message for Subscribe {
    fn encode_raw(&self, buf: &mut impl BufMut) {
        if !self.topic.is_empty() {
            string::encode(1, &self.topic, buf);
        }
        if !self.subscription.is_empty() {
            string::encode(2, &self.subscription, buf);
        }
        if !self.consumer_name.is_empty() {
            string::encode(3, &self.consumer_name, buf);
        }
        if self.r#type != 0 {
            int32::encode(4, &self.r#type, buf);
        }
        string::encode_repeated(5, &self.key_filters, buf);
        self.start.iter().for_each(|value| message::encode(6, value, buf));
        message::encode_repeated(7, self.credit.map(credit_on_wire).as_slice(), buf);
    }

    fn encoded_len(&self) -> usize {
        usize::from(!self.topic.is_empty()) * string::encoded_len(1, &self.topic)
            + usize::from(!self.subscription.is_empty())
                * string::encoded_len(2, &self.subscription)
            + usize::from(!self.consumer_name.is_empty())
                * string::encoded_len(3, &self.consumer_name)
            + usize::from(self.r#type != 0) * int32::encoded_len(4, &self.r#type)
            + string::encoded_len_repeated(5, &self.key_filters)
            + message::encoded_len_repeated(6, self.start.as_slice())
            + message::encoded_len_repeated(7, self.credit.map(credit_on_wire).as_slice())
    }

    fn merge_field(
        &mut self,
        number: u32,
        kind: WireType,
        buf: &mut impl Buf,
        context: DecodeContext,
    ) -> Result<(), DecodeError> {
        match number {
            1 => string::merge(kind, &mut self.topic, buf, context),
            2 => string::merge(kind, &mut self.subscription, buf, context),
            3 => string::merge(kind, &mut self.consumer_name, buf, context),
            4 => int32::merge(kind, &mut self.r#type, buf, context),
            5 => string::merge_repeated(kind, &mut self.key_filters, buf, context),
            6 => message::merge(kind, self.start.get_or_insert_default(), buf, context),
            7 => merge_credit(kind, self.credit.get_or_insert_default(), buf, context),
            _ => skip_field(kind, number, buf, context),
        }
    }

    fn clear(&mut self) {
        *self = Self::default();
    }
}

impl Message for ConsumeRequest {
    fn encode_raw(&self, buf: &mut impl BufMut) {
        self.subscribe.iter().for_each(|value| message::encode(1, value, buf));
        message::encode_repeated(2, self.credit.map(credit_on_wire).as_slice(), buf);
        if self.id != 0 {
            uint64::encode(3, &self.id, buf);
        }
        message::encode_repeated(4, &self.acks, buf);
        message::encode_repeated(5, &self.nacks, buf);
        message::encode_repeated(6, &self.extensions, buf);
        if self.close {
            boolean::encode(7, &self.close, buf);
        }
    }

    fn encoded_len(&self) -> usize {
        message::encoded_len_repeated(1, self.subscribe.as_slice())
            + message::encoded_len_repeated(2, self.credit.map(credit_on_wire).as_slice())
            + usize::from(self.id != 0) * uint64::encoded_len(3, &self.id)
            + message::encoded_len_repeated(4, &self.acks)
            + message::encoded_len_repeated(5, &self.nacks)
            + message::encoded_len_repeated(6, &self.extensions)
            + usize::from(self.close) * boolean::encoded_len(7, &self.close)
    }

    fn merge_field(
        &mut self,
        number: u32,
        kind: WireType,
        buf: &mut impl Buf,
        context: DecodeContext,
    ) -> Result<(), DecodeError> {
        match number {
            1 => message::merge(kind, self.subscribe.get_or_insert_default(), buf, context),
            2 => merge_credit(kind, self.credit.get_or_insert_default(), buf, context),
            3 => uint64::merge(kind, &mut self.id, buf, context),
            4 => message::merge_repeated(kind, &mut self.acks, buf, context),
            5 => message::merge_repeated(kind, &mut self.nacks, buf, context),
            6 => message::merge_repeated(kind, &mut self.extensions, buf, context),
            7 => boolean::merge(kind, &mut self.close, buf, context),
            _ => skip_field(kind, number, buf, context),
        }
    }

    fn clear(&mut self) {
        *self = Self::default();
    }
}

impl Message for ConsumeResponse {
    fn encode_raw(&self, buf: &mut impl BufMut) {
        self.subscribed.iter().for_each(|value| message::encode(1, value, buf));
        message::encode_repeated(2, &self.deliveries, buf);
        if self.epoch != 0 {
            uint32::encode(3, &self.epoch, buf);
        }
        if self.lease_ms != 0 {
            uint64::encode(4, &self.lease_ms, buf);
        }
        message::encode_repeated(5, &settled_on_wire(&self.settled), buf);
        self.ended.iter().for_each(|value| message::encode(6, value, buf));
    }

    fn encoded_len(&self) -> usize {
        message::encoded_len_repeated(1, self.subscribed.as_slice())
            + message::encoded_len_repeated(2, &self.deliveries)
            + usize::from(self.epoch != 0) * uint32::encoded_len(3, &self.epoch)
            + usize::from(self.lease_ms != 0) * uint64::encoded_len(4, &self.lease_ms)
            + message::encoded_len_repeated(5, &settled_on_wire(&self.settled))
            + message::encoded_len_repeated(6, self.ended.as_slice())
    }

    fn merge_field(
        &mut self,
        number: u32,
        kind: WireType,
        buf: &mut impl Buf,
        context: DecodeContext,
    ) -> Result<(), DecodeError> {
        match number {
            1 => message::merge(kind, self.subscribed.get_or_insert_default(), buf, context),
            2 => message::merge_repeated(kind, &mut self.deliveries, buf, context),
            3 => uint32::merge(kind, &mut self.epoch, buf, context),
            4 => uint64::merge(kind, &mut self.lease_ms, buf, context),
            5 => merge_settled(kind, &mut self.settled, buf, context),
            6 => message::merge(kind, self.ended.get_or_insert_default(), buf, context),
            _ => skip_field(kind, number, buf, context),
        }
    }

    fn clear(&mut self) {
        *self = Self::default();
    }
}

fn credit_on_wire(Credit { messages, bytes, .. }: Credit) -> ConsumeCredit {
    ConsumeCredit { messages, bytes }
}

fn merge_credit(
    kind: WireType,
    credit: &mut Credit,
    buf: &mut impl Buf,
    context: DecodeContext,
) -> Result<(), DecodeError> {
    let mut on_wire = credit_on_wire(*credit);
    message::merge(kind, &mut on_wire, buf, context)?;
    credit.messages = on_wire.messages;
    credit.bytes = on_wire.bytes;
    Ok(())
}

fn settled_on_wire(settled: &[Settled]) -> Vec<ConsumeSettled> {
    let on_wire = |Settled { id, stale, extended, failure, .. }| ConsumeSettled {
        id,
        stale,
        extended,
        failure,
    };
    settled.iter().cloned().map(on_wire).collect()
}

fn merge_settled(
    kind: WireType,
    settled: &mut Vec<Settled>,
    buf: &mut impl Buf,
    context: DecodeContext,
) -> Result<(), DecodeError> {
    let mut on_wire = ConsumeSettled::default();
    message::merge(kind, &mut on_wire, buf, context)?;
    let ConsumeSettled { id, stale, extended, failure } = on_wire;
    settled.push(Settled { id, stale, extended, failure, ..Settled::default() });
    Ok(())
}
