//! The JSON request and response bodies of the HTTP routes `:publish`, `:batch`, `:pull` and
//! `:events`.

use super::error::Error;
use super::payload::{Base64, Payload, require_one_payload};
use danube_core::task::attribute::{ANSWER, CHECKPOINT};
use danube_wire::proto::stream;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

#[derive(Serialize, JsonSchema)]
pub(crate) struct PublishResponse {
    /// The id of the message and of its task, such as `/default/jobs@17`.
    pub id: String,
}

#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct BatchRequest {
    #[schemars(length(min = 1, max = 1000))]
    pub messages: Vec<NewMessage>,
    /// A unique name of at most 255 bytes. With it and `sequence`, an unchanged repeat of the request
    /// stores nothing twice and returns the same ids.
    pub producer: Option<String>,
    /// Below 2^53. The producer's next request adds at least the number of messages in this one.
    pub sequence: Option<std::num::NonZeroU64>,
    /// Refuse a topic that stores no messages.
    pub must_store: Option<bool>,
    /// Refuse a missing topic, instead of creating it.
    pub must_exist: Option<bool>,
    /// Create a missing topic as this kind, and not as a task queue.
    pub create_as: Option<TopicKind>,
    /// Tag the messages with the latest schema of this subject.
    pub schema: Option<String>,
}

#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, expecting = "an object with `text` or `base64`")]
#[schemars(transform = require_one_payload)]
pub(crate) struct NewMessage {
    pub text: Option<String>,
    pub base64: Option<Base64>,
    /// The routing key.
    pub key: Option<String>,
    pub attributes: Option<BTreeMap<String, String>>,
    /// The schema that the payload is encoded with.
    pub schema_id: Option<u64>,
    pub schema_version: Option<u32>,
}

#[derive(Serialize, JsonSchema)]
pub(crate) struct BatchResponse {
    /// One for each message, in order.
    pub results: Vec<BatchResult>,
}

#[derive(Serialize, JsonSchema)]
#[serde(untagged)]
pub(crate) enum BatchResult {
    Stored { id: String },
    Refused { error: Error },
}

#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct PullRequest {
    /// A missing subscription is created as a shared one.
    #[schemars(length(min = 1, max = 255), extend("examples" = ["workers"]))]
    pub subscription: String,
    /// The most messages to lease; 1 by default. The response may have fewer although more are waiting.
    #[schemars(range(min = 1, max = 1000))]
    pub max: Option<u32>,
    /// How long to wait for the first message; 0 by default.
    #[schemars(range(max = 60000))]
    pub wait_ms: Option<u64>,
    /// The duration of each lease; by default the subscription's ack timeout.
    pub lease_ms: Option<u64>,
    /// The subscription's number of redeliveries, unless an operator has set a failure policy.
    pub retries: Option<u32>,
    /// The delay before the first redelivery. It doubles with each further one.
    pub backoff_ms: Option<u64>,
    /// The name that tasks show as their worker; `pull` by default.
    pub worker: Option<String>,
    /// Refuse a missing topic, instead of creating it.
    pub must_exist: Option<bool>,
    /// Lease nothing: `worker` has stopped, and no longer counts in `:probe`. Not for patterns.
    pub leave: Option<bool>,
}

/// Whether a topic stores its messages.
#[derive(Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub(crate) enum TopicKind {
    Reliable,
    NonReliable,
}

impl TopicKind {
    /// Converts an optional topic kind to its number in the protobuf enum
    /// `danube.stream.v1.Delivery`.
    pub(crate) fn number(kind: Option<TopicKind>) -> i32 {
        i32::from(match kind {
            None => stream::Delivery::Unspecified,
            Some(TopicKind::Reliable) => stream::Delivery::Reliable,
            Some(TopicKind::NonReliable) => stream::Delivery::NonReliable,
        })
    }
}

#[derive(Serialize, JsonSchema)]
pub(crate) struct PullResponse {
    pub messages: Vec<LeasedMessage>,
    /// For example, that an operator's failure policy overrides `retries`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub warning: Option<String>,
}

#[derive(Serialize, JsonSchema)]
pub(crate) struct LeasedMessage {
    #[serde(flatten)]
    pub message: Message,
    /// Names this delivery in `/v1/settle`.
    pub receipt: String,
    /// Counts deliveries, from 1.
    pub attempt: u32,
    /// The duration that was granted.
    pub lease_ms: u64,
    /// The last checkpoint of an earlier delivery, in base64.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub checkpoint: Option<String>,
    /// The answer with which a parked task was resumed, in base64.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub answer: Option<String>,
}

impl LeasedMessage {
    /// Builds the JSON form of a leased message. A task's saved checkpoint, and the answer that it
    /// was resumed with, move from the message's attributes to fields of their own.
    pub(crate) fn new(
        mut message: Message,
        receipt: String,
        attempt: u32,
        lease_ms: u64,
    ) -> LeasedMessage {
        let checkpoint = message.attributes.remove(CHECKPOINT);
        let answer = message.attributes.remove(ANSWER);
        LeasedMessage { message, receipt, attempt, lease_ms, checkpoint, answer }
    }
}

#[derive(Serialize, JsonSchema)]
pub(crate) struct Message {
    /// `TOPIC@OFFSET`.
    id: String,
    #[serde(flatten)]
    payload: Payload,
    /// The routing key.
    #[serde(skip_serializing_if = "Option::is_none")]
    key: Option<String>,
    attributes: BTreeMap<String, String>,
    /// Unix milliseconds.
    publish_time: u64,
    #[serde(skip_serializing_if = "Option::is_none")]
    schema_id: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    schema_version: Option<u32>,
}

impl Message {
    pub(crate) fn new(topic: &str, offset: u64, message: stream::Message) -> Message {
        Message {
            id: message_id(topic, offset),
            payload: Payload::of(message.payload.into()),
            key: message.routing_key,
            attributes: message.attributes,
            publish_time: message.publish_time,
            schema_id: message.schema_id,
            schema_version: message.schema_version,
        }
    }
}

pub(crate) fn message_id(topic: &str, offset: u64) -> String {
    format!("{topic}@{offset}")
}
