//! Encodes a message for the native protocol from borrowed data, without building an attribute map.

use crate::protobuf;
use crate::record::{
    ATTRIBUTES, ENTRY_KEY, ENTRY_VALUE, PAYLOAD, PUBLISH_TIME, ROUTING_KEY, SCHEMA_ID,
    SCHEMA_VERSION,
};
use bytes::BufMut;
use danube_core::WallMs;

/// A message to publish: the fields of `danube.stream.v1.Message` that a client sets.
#[derive(Debug, Clone, Copy, Default)]
pub struct Message<'a> {
    pub payload: &'a [u8],
    /// The publish time according to the producer's clock.
    pub publish_time: WallMs,
    /// Attribute names and values. If a name occurs twice, the last value wins.
    pub attributes: &'a [(String, String)],
    /// The id and version of the payload's schema.
    pub schema: Option<(u64, u32)>,
    /// The routing key. Messages with the same key are kept in order.
    pub routing_key: Option<&'a str>,
}

impl Message<'_> {
    /// Returns the encoded size of the message in bytes, excluding its tag and length.
    pub fn encoded_len(&self) -> usize {
        let attributes = self.attributes.iter().map(|(key, value)| entry_len(key, value));
        let attributes: usize =
            attributes.map(|len| protobuf::delimited_len(ATTRIBUTES, len)).sum();
        let schema = self.schema.map_or(0, |(id, version)| {
            protobuf::number_len(SCHEMA_ID, id)
                + protobuf::number_len(SCHEMA_VERSION, version.into())
        });
        let key = self.routing_key.map_or(0, |key| protobuf::delimited_len(ROUTING_KEY, key.len()));
        protobuf::delimited_len(PAYLOAD, self.payload.len())
            + protobuf::number_len(PUBLISH_TIME, self.publish_time.0)
            + attributes
            + schema
            + key
    }

    /// Writes the message, without tag and length.
    pub(super) fn write(&self, out: &mut impl BufMut) {
        protobuf::put_delimited(out, PAYLOAD, self.payload);
        protobuf::put_number(out, PUBLISH_TIME, self.publish_time.0);
        for (key, value) in self.attributes {
            protobuf::put_delimiter(out, ATTRIBUTES, entry_len(key, value));
            protobuf::put_delimited(out, ENTRY_KEY, key.as_bytes());
            protobuf::put_delimited(out, ENTRY_VALUE, value.as_bytes());
        }
        if let Some((id, version)) = self.schema {
            protobuf::put_number(out, SCHEMA_ID, id);
            protobuf::put_number(out, SCHEMA_VERSION, version.into());
        }
        if let Some(key) = self.routing_key {
            protobuf::put_delimited(out, ROUTING_KEY, key.as_bytes());
        }
    }
}

fn entry_len(key: &str, value: &str) -> usize {
    protobuf::delimited_len(ENTRY_KEY, key.len())
        + protobuf::delimited_len(ENTRY_VALUE, value.len())
}
