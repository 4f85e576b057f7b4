//! The headers of a webhook request: the message's metadata, and the Standard Webhooks signature.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use danube_broker_api::queues::Message;
use danube_core::WallMs;
use reqwest::header::{CONTENT_LENGTH, CONTENT_TYPE, HeaderMap, HeaderName, HeaderValue};
use ring::hmac;
use serde::de::IgnoredAny;

/// Maximum total size, in bytes, of the webhook headers that carry a message's key and attributes.
/// Many servers refuse 8 KiB of headers.
const METADATA_BYTES_MAX: usize = 4 << 10;
/// Maximum number of headers for a message's key and attributes. Many servers refuse more than 100.
const METADATA_HEADERS_MAX: usize = 64;

/// Returns the headers that describe a message. Omits a key or attribute that HTTP cannot carry,
/// because the message could otherwise never be delivered.
pub(super) fn metadata(message: &Message, attempt: u32) -> HeaderMap {
    let key = message.routing_key.as_deref().map(|key| ("danube-key".to_owned(), key));
    let attributes = message.attributes.iter().map(|(name, value)| (name.as_str(), value.as_str()));
    let standard = attributes.clone().filter(|(name, _)| is_standard(name));
    let custom = attributes.filter(|(name, _)| !is_standard(name));
    let fields = standard
        .map(|(name, value)| (name.to_owned(), value))
        .chain(key)
        .chain(custom.map(|(name, value)| (format!("danube-attr-{name}"), value)));
    let mut headers = HeaderMap::new();
    let mut bytes = 0;
    for (name, value) in fields {
        let with_field = bytes + name.len() + value.len();
        let fits = with_field <= METADATA_BYTES_MAX && headers.len() < METADATA_HEADERS_MAX;
        if fits && insert(&mut headers, &name, value) {
            bytes = with_field;
        }
    }
    headers.entry(CONTENT_TYPE).or_insert_with(|| {
        let is_json = serde_json::from_slice::<IgnoredAny>(&message.payload).is_ok();
        HeaderValue::from_static(if is_json {
            "application/json"
        } else {
            "application/octet-stream"
        })
    });
    // Set explicitly, because the HTTP client would omit a `Content-Length` of 0, which some
    // servers require.
    headers.insert(CONTENT_LENGTH, message.payload.len().into());
    headers.insert("danube-attempt", attempt.into());
    headers
}

/// Signs a webhook request: adds the id, timestamp and HMAC-SHA256 signature headers of the
/// Standard Webhooks specification.
pub(super) fn sign(headers: &mut HeaderMap, key: &[u8], id: &str, now: WallMs, body: &[u8]) {
    let timestamp = (now.0 / 1_000).to_string();
    let mut mac = hmac::Context::with_key(&hmac::Key::new(hmac::HMAC_SHA256, key));
    mac.update(format!("{id}.{timestamp}.").as_bytes());
    mac.update(body);
    insert(headers, "webhook-id", id);
    insert(headers, "webhook-timestamp", &timestamp);
    insert(headers, "webhook-signature", &format!("v1,{}", STANDARD.encode(mac.sign())));
}

/// Returns whether a message attribute is sent as an HTTP header of the same name. Other attributes
/// get a prefix, so that a producer cannot set headers such as `Host` or `Authorization`.
fn is_standard(name: &str) -> bool {
    name.eq_ignore_ascii_case("content-type")
        || name.starts_with("ce-")
        || matches!(name, "content-encoding" | "traceparent" | "tracestate")
}

/// Inserts a header. Returns false, and inserts nothing, if the name or the value is not valid in
/// HTTP.
fn insert(headers: &mut HeaderMap, name: &str, value: &str) -> bool {
    let (Ok(name), Ok(value)) =
        (HeaderName::try_from(name), HeaderValue::from_str(value.trim_ascii()))
    else {
        return false;
    };
    headers.insert(name, value);
    true
}
