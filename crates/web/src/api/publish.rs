//! `:publish` and `:batch`.

use super::call::Call;
use super::json::messages::{
    BatchRequest, BatchResponse, BatchResult, NewMessage, PublishResponse, TopicKind, message_id,
};
use super::json::payload::Payload;
use super::response::json_response;
use super::url::parse_number;
use crate::backend::reply;
use axum::http::HeaderMap;
use axum::response::Response;
use bytes::Bytes;
use danube_broker_telemetry::Clock;
use danube_catalog::time_limits::DURATION_MS_MAX;
use danube_core::task::attribute::{DEDUP_KEY, DELIVER_AT};
use danube_core::{Fault, WallMs};
use danube_wire::proto::queue::{PublishRequest, Published};
use danube_wire::proto::stream::Message;
use danube_wire::status::from_status;
use std::num::NonZeroU64;
use std::ops::RangeInclusive;
use tonic::Status;

pub(super) const SEQUENCE: RangeInclusive<u64> = 1..=(1 << 53) - 1;

pub(super) async fn one(call: Call) -> Result<Response, Fault> {
    let request = from_headers(&call.headers, call.body.bytes.clone(), Clock::wall())?;
    let published = send(call, request).await?.pop().unwrap_or_default();
    Ok(json_response(&PublishResponse { id: id_of(published)? }))
}

pub(super) async fn batch(call: Call) -> Result<Response, Fault> {
    let request = from_batch(call.body.json()?, &call.headers)?;
    let results = send(call, request).await?.into_iter().map(|published| match id_of(published) {
        Ok(id) => BatchResult::Stored { id },
        Err(fault) => BatchResult::Refused { error: fault.into() },
    });
    Ok(json_response(&BatchResponse { results: results.collect() }))
}

async fn send(call: Call, request: PublishRequest) -> Result<Vec<Published>, Fault> {
    let request = call.credentials.request(PublishRequest { topic: call.name, ..request });
    Ok(reply(call.backend.queues.publish(request).await)?.results)
}

fn id_of(published: Published) -> Result<String, Fault> {
    match published.id {
        Some(id) => Ok(message_id(&id.topic, id.offset)),
        None => Err(from_status(&Status::new(published.code.into(), published.error))),
    }
}

fn is_message_option(header: &str) -> bool {
    header.starts_with("danube-") || header == "idempotency-key"
}

/// Returns whether a header becomes the attribute of the same name.
fn is_copied(header: &str) -> bool {
    header.starts_with("ce-") || matches!(header, "content-type" | "content-encoding")
}

/// Returns whether the content type claims a URL-encoded form but the payload is not one. `curl -d`
/// labels every body as a form, and with that label workers would not decode JSON or text.
fn is_mislabelled_form(content_type: &str, payload: &[u8]) -> bool {
    let is_encoded = |byte: &u8| byte.is_ascii_graphic() && *byte != b'"';
    content_type == "application/x-www-form-urlencoded"
        && !(payload.contains(&b'=') && payload.iter().all(is_encoded))
}

/// Builds the RPC request for a `:publish` from its headers and body. The caller sets the topic.
pub(super) fn from_headers(
    headers: &HeaderMap,
    payload: Bytes,
    now: WallMs,
) -> Result<PublishRequest, Fault> {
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
                set(DELIVER_AT, now.0.saturating_add(delay_ms).to_string())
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
    Ok(PublishRequest {
        messages: vec![message],
        producer: producer.unwrap_or_default(),
        sequence: sequence.transpose()?.unwrap_or(0),
        schema_subject: subject.unwrap_or_default(),
        ..PublishRequest::default()
    })
}

fn attribute_name(header: &str) -> Result<&str, Fault> {
    header.strip_prefix("danube-attr-").filter(|name| !name.is_empty()).ok_or_else(|| {
        Fault::invalid(format!(
            "unknown header `{header}`; use `Danube-Key`, `Danube-Attr-NAME`, `Danube-Delay-Ms`, `Danube-Producer`, `Danube-Sequence` or `Danube-Schema`"
        ))
    })
}

/// Builds the RPC request for a `:batch` from its JSON body. The caller sets the topic.
pub(super) fn from_batch(
    batch: BatchRequest,
    headers: &HeaderMap,
) -> Result<PublishRequest, Fault> {
    if let Some(name) = headers.keys().find(|name| is_message_option(name.as_str())) {
        return Err(Fault::invalid(format!(
            "header `{name}` applies only to `:publish`; give each message of a batch its own `key` and `attributes`"
        )));
    }
    let mut messages = Vec::with_capacity(batch.messages.len());
    for (index, NewMessage { text, base64, key, attributes, schema_id, schema_version }) in
        batch.messages.into_iter().enumerate()
    {
        messages.push(Message {
            payload: Payload { text, base64 }.into_bytes("messages", index)?.into(),
            routing_key: key,
            attributes: attributes.unwrap_or_default(),
            schema_id,
            schema_version,
            ..Message::default()
        });
    }
    Ok(PublishRequest {
        messages,
        schema_subject: batch.schema.unwrap_or_default(),
        producer: batch.producer.unwrap_or_default(),
        sequence: batch.sequence.map_or(0, NonZeroU64::get),
        create_as: TopicKind::number(batch.create_as),
        must_store: batch.must_store.unwrap_or(false),
        must_exist: batch.must_exist.unwrap_or(false),
        ..PublishRequest::default()
    })
}
