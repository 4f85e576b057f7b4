//! The response to SQS `ReceiveMessage`.

use super::json::write_string;
use super::params::TextMap;
use super::queue::SqsMessageId;
use crate::digest::Md5Digest;
use bytes::Bytes;
use danube_core::delivery::LeaseReceipt;
use serde::ser::Error;
use serde::{Serialize, Serializer};
use serde_json::Value;
use std::io::Write;

/// About the length of a message's JSON without its body and attributes.
const ENVELOPE_LEN: usize = 192;

#[derive(Serialize, Default)]
pub(super) struct ReceiveResponse {
    #[serde(rename = "Messages", skip_serializing_if = "Vec::is_empty")]
    pub messages: Vec<ReceivedMessage>,
}

#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
pub(super) struct ReceivedMessage {
    pub message_id: SqsMessageId,
    #[serde(serialize_with = "serialize_receipt")]
    pub receipt_handle: LeaseReceipt,
    #[serde(rename = "MD5OfBody")]
    pub body_md5: Md5Digest,
    /// Invariant: the body is UTF-8.
    #[serde(serialize_with = "serialize_body")]
    pub body: Bytes,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub attributes: Option<TextMap>,
    #[serde(rename = "MD5OfMessageAttributes", skip_serializing_if = "Option::is_none")]
    pub attributes_md5: Option<Md5Digest>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub message_attributes: Option<Value>,
}

fn serialize_receipt<S: Serializer>(receipt: &LeaseReceipt, out: S) -> Result<S::Ok, S::Error> {
    out.collect_str(receipt)
}

fn serialize_body<S: Serializer>(body: &Bytes, out: S) -> Result<S::Ok, S::Error> {
    out.serialize_str(str::from_utf8(body).map_err(S::Error::custom)?)
}

impl ReceiveResponse {
    /// Returns the same JSON as `serde_json`, but escapes the bodies faster.
    pub(super) fn to_json(&self) -> Vec<u8> {
        if self.messages.is_empty() {
            return b"{}".to_vec();
        }
        // Reserve a quarter more than each body's length, which fits the escapes of most bodies
        // that are JSON themselves.
        let len_of = |message: &ReceivedMessage| ENVELOPE_LEN + message.body.len() * 5 / 4;
        let len = self.messages.iter().map(len_of).sum();
        let mut out = Vec::with_capacity(len);
        out.extend_from_slice(br#"{"Messages":["#);
        for (index, message) in self.messages.iter().enumerate() {
            if index > 0 {
                out.push(b',');
            }
            message.write_json(&mut out);
        }
        out.extend_from_slice(b"]}");
        out
    }
}

impl ReceivedMessage {
    fn write_json(&self, out: &mut Vec<u8>) {
        // The id, the receipt and the digest need no escaping: they have only letters, digits and
        // `-`.
        out.extend_from_slice(br#"{"MessageId":""#);
        out.extend_from_slice(self.message_id.as_str().as_bytes());
        out.extend_from_slice(br#"","ReceiptHandle":""#);
        write!(out, "{}", self.receipt_handle).expect("a vector accepts every write");
        out.extend_from_slice(br#"","MD5OfBody":""#);
        out.extend_from_slice(&self.body_md5.hex());
        out.extend_from_slice(br#"","Body":"#);
        write_string(out, &self.body);
        write_member(out, "Attributes", self.attributes.as_ref());
        write_member(out, "MD5OfMessageAttributes", self.attributes_md5.as_ref());
        write_member(out, "MessageAttributes", self.message_attributes.as_ref());
        out.push(b'}');
    }
}

/// Appends a further member to an object, if it has a value.
fn write_member(out: &mut Vec<u8>, name: &str, value: Option<&impl Serialize>) {
    let Some(value) = value else { return };
    out.push(b',');
    write_string(out, name.as_bytes());
    out.push(b':');
    serde_json::to_writer(out, value).expect("all keys are strings");
}

#[cfg(test)]
mod tests {
    use super::*;
    use danube_core::{ConsumerId, Offset, SubscriptionId, TopicId};
    use proptest::collection::{btree_map, vec};
    use proptest::option;
    use proptest::prelude::*;
    use serde_json::json;

    const TEXT: &str = r#"(["\\\n]|.){0,12}"#;

    fn receipt(number: u32) -> LeaseReceipt {
        LeaseReceipt {
            topic: TopicId(number),
            subscription: SubscriptionId(number / 2),
            consumer: ConsumerId::PULL,
            offset: Offset(number.into()),
            attempt: number / 3,
            epoch: number,
        }
    }

    proptest! {
        #[test]
        fn the_json_is_that_of_serde_json(
            parts in vec(
                (any::<u32>(), TEXT, option::of(btree_map(TEXT, TEXT, 0..2)), option::of(TEXT)),
                0..4,
            )
        ) {
            let mut response = ReceiveResponse::default();
            for (number, body, attributes, attribute) in parts {
                response.messages.push(ReceivedMessage {
                    message_id: SqsMessageId::of(Md5Digest::of(&number.to_be_bytes())),
                    receipt_handle: receipt(number),
                    body_md5: Md5Digest::of(body.as_bytes()),
                    body: body.into(),
                    attributes,
                    attributes_md5: attribute.as_ref().map(|text| Md5Digest::of(text.as_bytes())),
                    message_attributes: attribute.map(|text| json!({ "name": text })),
                });
            }
            let written = String::from_utf8(response.to_json())?;
            prop_assert_eq!(written, serde_json::to_string(&response)?);
        }
    }
}
