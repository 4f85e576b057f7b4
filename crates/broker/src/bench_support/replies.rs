//! Reads a stream's responses without allocating.

use axum::body::BodyDataStream;
use bytes::Buf;
use futures::StreamExt;

// Protobuf field numbers of `BrokerFrame` and `Deliveries`, pinned by the protocol's golden test.
pub(super) const OPENED: u64 = 1;
pub(super) const ACKS: u64 = 2;
pub(super) const REFUSALS: u64 = 3;
pub(super) const JOINED: u64 = 5;
pub(super) const DELIVERIES: u64 = 6;
pub(super) const SETTLED: u64 = 7;
pub(super) const LEFT: u64 = 8;
pub(super) const MESSAGES: u64 = 4;

/// The response body of a stream. Each chunk holds whole gRPC messages.
pub(super) struct Replies(pub(super) BodyDataStream);

impl Replies {
    /// Reads the next response chunk and calls `each` with the number of every field in its frames.
    /// The deliveries field is reported once per delivered message.
    pub(super) async fn next(&mut self, mut each: impl FnMut(u64)) {
        self.next_fields(|field, content| match field {
            DELIVERIES => (0..count(content, MESSAGES)).for_each(|_| each(DELIVERIES)),
            other => each(other),
        })
        .await;
    }

    /// Reads the next response chunk and calls `each` with the number and content of every field in
    /// its frames. Cancel safe.
    pub(super) async fn next_fields(&mut self, mut each: impl FnMut(u64, &[u8])) {
        let chunk = self.0.next().await.expect("the stream is open").expect("no error");
        let mut rest = &chunk[..];
        while !rest.is_empty() {
            rest.advance(1);
            let len = rest.get_u32() as usize;
            let (frame, remaining) = rest.split_at(len);
            fields(frame).for_each(|field| each(field.number, field.content));
            rest = remaining;
        }
    }
}

/// Returns the value of an integer field, which is 0 if the field is absent.
pub(super) fn integer(message: &[u8], number: u64) -> u64 {
    fields(message).find(|field| field.number == number).map_or(0, |field| field.value)
}

/// Returns the value of a string field.
pub(super) fn text(message: &[u8], number: u64) -> &str {
    let field = fields(message).find(|field| field.number == number).expect("the field is set");
    std::str::from_utf8(field.content).expect("the field is a string")
}

/// Returns how often a field occurs.
pub(super) fn count(message: &[u8], number: u64) -> u64 {
    fields(message).filter(|field| field.number == number).count() as u64
}

struct Field<'a> {
    number: u64,
    /// The integer, or the length of `content`.
    value: u64,
    content: &'a [u8],
}

fn fields(mut message: &[u8]) -> impl Iterator<Item = Field<'_>> {
    std::iter::from_fn(move || {
        if message.is_empty() {
            return None;
        }
        let tag = varint(&mut message);
        let value = varint(&mut message);
        let len = match tag & 7 {
            0 => 0,
            2 => usize::try_from(value).expect("within the message"),
            other => panic!("unexpected protobuf wire type {other}"),
        };
        let (content, remaining) = message.split_at(len);
        message = remaining;
        Some(Field { number: tag >> 3, value, content })
    })
}

fn varint(bytes: &mut &[u8]) -> u64 {
    let mut value = 0;
    for shift in (0..64).step_by(7) {
        let byte = bytes.get_u8();
        value |= u64::from(byte & 0x7f) << shift;
        if byte < 0x80 {
            break;
        }
    }
    value
}
