//! Formats a message as exactly one line of text or JSON. The JSON form is lossless.

use super::decoder::Decoded;
use danube_ops::view::{self, base64, one_line};
use danube_wire::proto::control::PeekedMessage;
use danube_wire::proto::danube::StreamMessage;
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::fmt::Write;

/// The printable fields of a message, independent of the client protocol.
#[derive(Debug, Default)]
pub struct PrintableMessage {
    topic: String,
    offset: u64,
    key: Option<String>,
    attributes: BTreeMap<String, String>,
    publish_time: u64,
    producer: String,
    /// Schema id, and the schema version if the producer set one.
    pub(super) schema: Option<(u64, Option<u32>)>,
    pub(super) payload: bytes::Bytes,
}

impl From<&StreamMessage> for PrintableMessage {
    fn from(message: &StreamMessage) -> PrintableMessage {
        let id = message.msg_id.as_ref();
        PrintableMessage {
            topic: id.map(|id| id.topic_name.clone()).unwrap_or_default(),
            offset: id.map_or(0, |id| id.topic_offset),
            key: message.routing_key.clone(),
            attributes: message.attributes.clone(),
            publish_time: message.publish_time,
            producer: message.producer_name.clone(),
            schema: message.schema_id.map(|id| (id, message.schema_version)),
            payload: message.payload.clone(),
        }
    }
}

impl From<&danube_sdk::Message> for PrintableMessage {
    fn from(message: &danube_sdk::Message) -> PrintableMessage {
        PrintableMessage {
            topic: message.topic().to_owned(),
            offset: message.offset(),
            key: message.key().map(str::to_owned),
            attributes: message.attributes(),
            publish_time: message.publish_time_ms(),
            producer: message.producer_name().to_owned(),
            schema: message.schema_id().map(|id| (id, message.schema_version())),
            payload: message.payload(),
        }
    }
}

impl From<&PeekedMessage> for PrintableMessage {
    fn from(message: &PeekedMessage) -> PrintableMessage {
        PrintableMessage {
            topic: message.topic.clone(),
            offset: message.offset,
            key: message.key.clone(),
            attributes: message.attributes.clone().into_iter().collect(),
            publish_time: message.publish_time,
            producer: message.producer_name.clone(),
            schema: message.schema_id.map(|id| (id, message.schema_version)),
            payload: message.payload.clone().into(),
        }
    }
}

/// Formats a message as `offset=3 topic=/default/t key=k attributes=a:1,b:2 payload=hello`. A
/// decoded payload is shown as JSON.
pub fn text(message: &PrintableMessage, decoded: Option<&Decoded>) -> String {
    let mut line = format!("offset={} topic={}", message.offset, message.topic);
    if let Some(key) = &message.key {
        write!(line, " key={}", one_line(key)).expect("writing to a String cannot fail");
    }
    if !message.attributes.is_empty() {
        let pairs = message.attributes.iter();
        let pairs = pairs.map(|(key, value)| format!("{}:{}", one_line(key), one_line(value)));
        let pairs = pairs.collect::<Vec<_>>().join(",");
        write!(line, " attributes={pairs}").expect("writing to a String cannot fail");
    }
    if let Some(decoded) = decoded {
        return format!("{line} payload.{}={}", decoded.kind, decoded.value);
    }
    match std::str::from_utf8(&message.payload) {
        Ok(payload) => line + " payload=" + &one_line(payload),
        Err(_) => line + " payload.base64=" + &base64(&message.payload),
    }
}

/// Formats a message as a JSON object. `encoding` is `text`, `base64`, or the schema type if
/// `payload` holds the decoded value.
pub fn json(message: &PrintableMessage, decoded: Option<&Decoded>) -> Value {
    let (payload, encoding) = match decoded {
        Some(decoded) => (decoded.value.clone(), decoded.kind.as_str()),
        None => {
            let (text, encoding) = view::payload(&message.payload);
            (Value::String(text), encoding)
        }
    };
    let mut document = json!({
        "topic": message.topic,
        "offset": message.offset,
        "routing_key": message.key,
        "attributes": message.attributes,
        "publish_time": message.publish_time,
        "producer_name": message.producer,
        "payload": payload,
        "encoding": encoding,
    });
    if let (Some((id, version)), Value::Object(fields)) = (message.schema, &mut document) {
        fields.insert("schema_id".into(), id.into());
        fields.insert("schema_version".into(), version.into());
    }
    document
}

#[cfg(test)]
mod tests {
    use super::*;
    use danube_wire::proto::danube::MsgId;
    use expect_test::expect;

    fn message(payload: &'static [u8]) -> PrintableMessage {
        PrintableMessage::from(&StreamMessage {
            msg_id: Some(MsgId {
                producer_id: 1,
                topic_name: "/default/t-part-0".into(),
                broker_addr: "http://127.0.0.1:6650".into(),
                topic_offset: 7,
            }),
            payload: payload.into(),
            publish_time: 1_700_000_000_000,
            producer_name: "p".into(),
            attributes: [("a".into(), "1".into()), ("b".into(), "x\ny".into())].into(),
            routing_key: Some("user-1".into()),
            ..StreamMessage::default()
        })
    }

    #[test]
    fn a_message_is_one_line() {
        expect![[r#"offset=7 topic=/default/t-part-0 key=user-1 attributes=a:1,b:x\ny payload=two\nlines é"#]].assert_eq(&text(&message(b"two\nlines \xc3\xa9"), None));
        expect![[r#"offset=7 topic=/default/t-part-0 key=user-1 attributes=a:1,b:x\ny payload.base64=/wA="#]].assert_eq(&text(&message(&[0xff, 0x00]), None));
        let bare = PrintableMessage { payload: "hi".into(), ..PrintableMessage::default() };
        expect!["offset=0 topic= payload=hi"].assert_eq(&text(&bare, None));
    }

    #[test]
    fn json_output_is_lossless() {
        expect![[r#"{"attributes":{"a":"1","b":"x\ny"},"encoding":"text","offset":7,"payload":"two\nlines","producer_name":"p","publish_time":1700000000000,"routing_key":"user-1","topic":"/default/t-part-0"}"#]].assert_eq(&json(&message(b"two\nlines"), None).to_string());
        expect![[r#"{"attributes":{"a":"1","b":"x\ny"},"encoding":"base64","offset":7,"payload":"/wA=","producer_name":"p","publish_time":1700000000000,"routing_key":"user-1","topic":"/default/t-part-0"}"#]].assert_eq(&json(&message(&[0xff, 0x00]), None).to_string());
    }

    #[test]
    fn decoded_payload_is_shown_as_json() {
        let decoded =
            Decoded { kind: danube_schema::SchemaType::Avro, value: json!({"a": "x\ny"}) };
        let tagged = PrintableMessage { schema: Some((3, Some(2))), ..message(b"\x06") };
        expect![[r#"offset=7 topic=/default/t-part-0 key=user-1 attributes=a:1,b:x\ny payload.avro={"a":"x\ny"}"#]].assert_eq(&text(&tagged, Some(&decoded)));
        expect![[r#"{"attributes":{"a":"1","b":"x\ny"},"encoding":"avro","offset":7,"payload":{"a":"x\ny"},"producer_name":"p","publish_time":1700000000000,"routing_key":"user-1","schema_id":3,"schema_version":2,"topic":"/default/t-part-0"}"#]].assert_eq(&json(&tagged, Some(&decoded)).to_string());
    }
}
