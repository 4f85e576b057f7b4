//! The JSON bodies of the HTTP route `/v1/settle`, which acks, nacks, extends or parks (suspends)
//! leased messages.

use super::payload::{Base64, require_one_payload};
use schemars::JsonSchema;
use serde::de::value::MapAccessDeserializer;
use serde::de::{self, MapAccess, Visitor};
use serde::{Deserialize, Deserializer, Serialize};
use std::fmt;

/// At most 10,000 receipts in all. Extensions apply first, so that one request can save a checkpoint
/// and end the delivery.
#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct SettleRequest {
    pub ack: Option<Vec<Ack>>,
    pub nack: Option<Vec<Nack>>,
    pub extend: Option<Vec<Extend>>,
    pub park: Option<Vec<Park>>,
}

/// Finishes a message: its receipt, or its receipt and its result.
#[derive(JsonSchema)]
#[serde(untagged)]
pub(crate) enum Ack {
    Receipt(String),
    WithResult(AckWithResult),
}

// `Deserialize` is implemented by hand, because the derived implementation for an untagged enum
// would hide why an object is invalid.
impl<'de> Deserialize<'de> for Ack {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Ack, D::Error> {
        deserializer.deserialize_any(AckVisitor)
    }
}

struct AckVisitor;

impl<'de> Visitor<'de> for AckVisitor {
    type Value = Ack;

    fn expecting(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("a receipt, or an object with `receipt` and `result`")
    }

    fn visit_str<E: de::Error>(self, receipt: &str) -> Result<Ack, E> {
        Ok(Ack::Receipt(receipt.to_owned()))
    }

    fn visit_map<A: MapAccess<'de>>(self, map: A) -> Result<Ack, A::Error> {
        AckWithResult::deserialize(MapAccessDeserializer::new(map)).map(Ack::WithResult)
    }
}

#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct AckWithResult {
    pub receipt: String,
    pub result: Option<NewResult>,
}

/// The return value of a task, of at most 1 MiB.
#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, expecting = "an object with `text` or `base64`")]
#[schemars(transform = require_one_payload)]
pub(crate) struct NewResult {
    pub text: Option<String>,
    pub base64: Option<Base64>,
    pub content_type: Option<String>,
}

/// Fails an attempt.
#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, expecting = "an object with `receipt`")]
pub(crate) struct Nack {
    pub receipt: String,
    /// The minimum delay before the next attempt. The failure policy gives its default and its maximum.
    pub delay_ms: Option<u64>,
    pub reason: Option<String>,
    pub error: Option<NewError>,
}

#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, expecting = "an object with `type` and `message`")]
pub(crate) struct NewError {
    pub r#type: Option<String>,
    pub message: Option<String>,
    pub traceback: Option<String>,
    /// Apply the poison policy without further attempts.
    pub permanent: Option<bool>,
}

/// Renews a lease, and can report progress.
#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, expecting = "an object with `receipt`")]
pub(crate) struct Extend {
    pub receipt: String,
    /// From now; by default at least the ack timeout. 0 releases the message without counting the attempt.
    pub lease_ms: Option<u64>,
    pub status: Option<String>,
    /// At most 64 KiB, which the next delivery carries.
    pub checkpoint: Option<Base64>,
}

/// Suspends a task until it is resumed.
#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, expecting = "an object with `receipt`")]
pub(crate) struct Park {
    pub receipt: String,
    pub reason: Option<String>,
    /// Resume with `default_answer` after this time; by default never.
    pub timeout_ms: Option<u64>,
    pub default_answer: Option<Base64>,
}

#[derive(Default, Serialize, JsonSchema)]
pub(crate) struct SettleResponse {
    /// The receipts that changed nothing, because their delivery had ended.
    pub stale: Vec<String>,
    pub extended: Vec<Extended>,
}

#[derive(Serialize, JsonSchema)]
pub(crate) struct Extended {
    pub receipt: String,
    /// The duration that was granted.
    pub lease_ms: u64,
}
