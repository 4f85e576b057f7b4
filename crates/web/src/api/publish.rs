//! Handles the HTTP routes `:publish` and `:batch`, which publish one message or several to a
//! topic.

use super::call::Call;
use super::json::messages::{
    BatchRequest, BatchResponse, BatchResult, NewMessage, PublishResponse, message_id,
};
use super::response::json_response;
use super::url::parse_number;
use crate::cloud_events;
use axum::http::HeaderMap;
use axum::response::Response;
use bytes::Bytes;
use danube_broker_api::queues::{
    Message, MessageId, MissingTopic, Operation, ProducerSequence, Publish, Published,
};
use danube_broker_telemetry::Clock;
use danube_catalog::time_limits::DURATION_MS_MAX;
use danube_core::task::attribute::{DEDUP_KEY, DELAY, DELIVER_AT, EXPIRES_AT, EXPIRES_IN};
use danube_core::{Fault, TopicName, WallMs};
use std::num::NonZeroU64;
use std::ops::RangeInclusive;

pub(super) const SEQUENCE: RangeInclusive<u64> = 1..=(1 << 53) - 1;
const EXPIRES_HEADER: &str = "danube-expires-ms";

pub(super) async fn one(call: Call) -> Result<Response, Fault> {
    let mut draft = from_headers(&call.headers, call.body.bytes.clone(), Clock::wall())?;
    for message in &mut draft.messages {
        cloud_events::decode_copied(&call.headers, &mut message.attributes)?;
    }
    let published = send(&call, &call.name, draft).await?.pop();
    let id = published.ok_or_else(|| Fault::internal("a publish has no result"))??;
    Ok(json_response(&PublishResponse { id: id_text(&id) }))
}

pub(super) async fn batch(call: Call) -> Result<Response, Fault> {
    let draft = from_batch(call.body.json()?, &call.headers)?;
    Ok(json_response(&batch_response(send(&call, &call.name, draft).await?)))
}

pub(super) fn batch_response(published: Published) -> BatchResponse {
    let results = published.into_iter().map(|result| match result {
        Ok(id) => BatchResult::Stored { id: id_text(&id) },
        Err(fault) => BatchResult::Refused { error: fault.into() },
    });
    BatchResponse { results: results.collect() }
}

/// The messages and publish options parsed from an HTTP request's headers or body.
pub(super) struct Draft {
    pub messages: Vec<Message>,
    schema_subject: Option<String>,
    producer: Option<String>,
    sequence: Option<u64>,
    if_missing: MissingTopic,
    must_store: bool,
}

impl Draft {
    fn into_request(self, topic: &str) -> Result<Publish, Fault> {
        let request = Publish::new(TopicName::parse(topic)?, self.messages);
        let producer = self.producer.unwrap_or_default();
        Ok(Publish {
            schema_subject: self.schema_subject.filter(|subject| !subject.is_empty()),
            if_missing: self.if_missing,
            must_store: self.must_store,
            sequence: ProducerSequence::parse(producer, self.sequence.unwrap_or(0))?,
            ..request
        })
    }
}

pub(super) async fn send(call: &Call, topic: &str, draft: Draft) -> Result<Published, Fault> {
    let request = draft.into_request(topic);
    let request =
        call.backend.well_formed(Operation::Publish, topic, &call.credentials, request).await?;
    Ok(call.backend.queues.publish(&call.credentials, request).await?)
}

fn id_text(id: &MessageId) -> String {
    message_id(id.topic.as_str(), id.offset.0)
}

fn is_message_option(header: &str) -> bool {
    header.starts_with("danube-") || header == "idempotency-key"
}

/// Returns whether an HTTP request header is copied to the message attribute of the same name.
fn is_copied(header: &str) -> bool {
    cloud_events::is_attribute(header) || matches!(header, "content-type" | "content-encoding")
}

/// Returns whether the content type claims a URL-encoded form but the payload is not one. `curl -d`
/// labels every body as a form, and with that label workers would not decode JSON or text.
fn is_mislabelled_form(content_type: &str, payload: &[u8]) -> bool {
    content_type == "application/x-www-form-urlencoded" && !is_form(payload)
}

/// Returns whether `payload` looks like a form, and not like other text with an `=` in it. Values
/// may have reserved characters, because `curl -d` does not encode them.
fn is_form(payload: &[u8]) -> bool {
    let is_encoded = |byte: &u8| byte.is_ascii_graphic() && *byte != b'"';
    let first_name = payload.split(|byte| *byte == b'=').next().unwrap_or_default();
    let is_of_url_or_markup = |byte: &u8| b"/?<{".contains(byte);
    payload.contains(&b'=')
        && payload.iter().all(is_encoded)
        && !first_name.iter().any(is_of_url_or_markup)
        && !is_padded_base64(payload)
}

/// Returns whether `payload` is padded base64, in the standard or the URL-safe alphabet.
fn is_padded_base64(payload: &[u8]) -> bool {
    let digits = payload.strip_suffix(b"==").or_else(|| payload.strip_suffix(b"="));
    let is_digit = |byte: &u8| byte.is_ascii_alphanumeric() || b"+/-_".contains(byte);
    payload.len().is_multiple_of(4) && digits.is_some_and(|digits| digits.iter().all(is_digit))
}

/// Parses a `:publish` request: the body is the message's payload, and the headers give its key,
/// its attributes and the publish options.
pub(super) fn from_headers(
    headers: &HeaderMap,
    payload: Bytes,
    now: WallMs,
) -> Result<Draft, Fault> {
    let mut message = Message { payload, publish_time: now.0, ..Message::default() };
    let mut subject = None;
    let mut producer = None;
    let mut sequence = None;
    for (name, value) in headers {
        let name = name.as_str();
        if !is_message_option(name) && !is_copied(name) {
            continue;
        }
        let value = String::from_utf8(value.as_bytes().to_vec())
            .map_err(|_| Fault::invalid(format!("header `{name}` is not UTF-8")))?;
        let mut set =
            |attribute: &str, value| message.attributes.insert(attribute.to_owned(), value);
        let previous = match name {
            "danube-key" => message.routing_key.replace(value),
            "danube-schema" => subject.replace(value),
            "danube-producer" => producer.replace(value),
            "danube-sequence" => sequence.replace(value),
            "danube-delay-ms" => {
                let delay_ms = parse_number("Danube-Delay-Ms", &value, 0..=DURATION_MS_MAX)?;
                set(DELAY, delay_ms.to_string());
                set(DELIVER_AT, now.0.saturating_add(delay_ms).to_string())
            }
            EXPIRES_HEADER => {
                let in_ms = parse_number("Danube-Expires-Ms", &value, 0..=DURATION_MS_MAX)?;
                set(EXPIRES_IN, in_ms.to_string());
                set(EXPIRES_AT, now.0.saturating_add(in_ms).to_string())
            }
            "idempotency-key" => set(DEDUP_KEY, value),
            "content-type" if is_mislabelled_form(&value, &message.payload) => None,
            _ if is_copied(name) => set(name, value),
            _ => set(attribute_name(name)?, value),
        };
        if previous.is_some() {
            return Err(Fault::invalid(format!(
                "header `{name}` sets a value that another header has set"
            )));
        }
    }
    let sequence = sequence.map(|text| parse_number("Danube-Sequence", &text, SEQUENCE));
    Ok(Draft {
        messages: vec![message],
        schema_subject: subject,
        producer,
        sequence: sequence.transpose()?,
        if_missing: MissingTopic::CreateQueue,
        must_store: false,
    })
}

fn attribute_name(header: &str) -> Result<&str, Fault> {
    header.strip_prefix("danube-attr-").filter(|name| !name.is_empty()).ok_or_else(|| {
        Fault::invalid(format!(
            "unknown header `{header}`; use `Danube-Key`, `Danube-Attr-NAME`, `Danube-Delay-Ms`, \
             `Danube-Expires-Ms`, `Danube-Producer`, `Danube-Sequence` or `Danube-Schema`"
        ))
    })
}

/// Refuses the headers of `:publish` on a route that would ignore them.
pub(super) fn refuse_message_options(headers: &HeaderMap, remedy: &str) -> Result<(), Fault> {
    if let Some(name) = headers.keys().find(|name| is_message_option(name.as_str())) {
        return Err(Fault::invalid(format!(
            "header `{name}` applies only to `:publish`; {remedy}"
        )));
    }
    Ok(())
}

/// Converts the JSON body of a `:batch` request to messages and publish options.
pub(super) fn from_batch(batch: BatchRequest, headers: &HeaderMap) -> Result<Draft, Fault> {
    refuse_message_options(headers, "give each message of a batch its own `key` and `attributes`")?;
    let messages = NewMessage::parse_all(batch.messages, "messages")?;
    let if_missing = match batch.create_as {
        _ if batch.must_exist == Some(true) => MissingTopic::Fail,
        Some(kind) => MissingTopic::CreateAs(kind.delivery()),
        None => MissingTopic::CreateQueue,
    };
    Ok(Draft {
        messages,
        schema_subject: batch.schema,
        producer: batch.producer,
        sequence: batch.sequence.map(NonZeroU64::get),
        if_missing,
        must_store: batch.must_store.unwrap_or(false),
    })
}
