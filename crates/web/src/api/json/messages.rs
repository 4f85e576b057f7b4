//! The JSON request and response bodies of the HTTP routes `:publish`, `:batch`, `/v1/publish`,
//! `:pull` and `:events`.

use super::error::Error;
use super::payload::{Base64, Payload, require_one_payload};
use base64::prelude::{BASE64_STANDARD, Engine as _};
use danube_core::delivery::AttemptTerms;
use danube_core::task::attribute::{ANSWER, CHECKPOINT, STEPS};
use danube_core::{Delivery, Fault};
use danube_wire::proto::stream;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::fmt::Display;

#[derive(Serialize, JsonSchema)]
pub(crate) struct PublishResponse {
    /// The id of the published message, which is also its task id, such as `/default/jobs@17`.
    pub id: String,
}

#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct BatchRequest {
    #[schemars(length(min = 1, max = 1000))]
    pub messages: Vec<NewMessage>,
    /// A unique name for the producer, of at most 255 bytes. With `producer` and `sequence`, an
    /// unchanged repeat of the request stores nothing twice and returns the same message ids.
    pub producer: Option<String>,
    /// The producer's sequence number for this request, from 1 to 2^53 - 1. The next request's
    /// number must be higher by at least the number of messages in this one.
    pub sequence: Option<std::num::NonZeroU64>,
    /// If true, the request fails if the topic does not store messages (is `non_reliable`).
    pub must_store: Option<bool>,
    /// If true, the request fails if the topic does not exist, instead of creating it.
    pub must_exist: Option<bool>,
    /// The kind of topic to create if the topic does not exist. By default it is created as a task
    /// queue.
    pub create_as: Option<TopicKind>,
    /// A schema registry subject. The messages are tagged with its latest schema.
    pub schema: Option<String>,
}

#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, expecting = "an object with `text` or `base64`")]
#[schemars(transform = require_one_payload)]
pub(crate) struct NewMessage {
    pub text: Option<String>,
    pub base64: Option<Base64>,
    /// The message's routing key.
    pub key: Option<String>,
    pub attributes: Option<BTreeMap<String, String>>,
    /// The registry id of the schema that the payload is encoded with.
    pub schema_id: Option<u64>,
    pub schema_version: Option<u32>,
}

impl NewMessage {
    /// Decodes the messages of a request. `list` is the name of their JSON field, for error
    /// messages.
    pub(crate) fn parse_all(
        messages: Vec<NewMessage>,
        list: impl Display,
    ) -> Result<Vec<stream::Message>, Fault> {
        let mut parsed = Vec::with_capacity(messages.len());
        for (index, message) in messages.into_iter().enumerate() {
            parsed.push(message.parse(format_args!("{list}[{index}]"))?);
        }
        Ok(parsed)
    }

    /// Decodes the message. `place` is its location in the request, for error messages.
    pub(crate) fn parse(self, place: impl Display) -> Result<stream::Message, Fault> {
        let NewMessage { text, base64, key, attributes, schema_id, schema_version } = self;
        Ok(stream::Message {
            payload: Payload { text, base64 }.into_bytes(place)?.into(),
            routing_key: key,
            attributes: attributes.unwrap_or_default(),
            schema_id,
            schema_version,
            ..stream::Message::default()
        })
    }
}

#[derive(Serialize, JsonSchema)]
pub(crate) struct BatchResponse {
    /// One result for each message of the batch, in request order: its id, or the error with which
    /// it was refused.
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
pub(crate) struct EntriesRequest {
    /// One entry for each topic, with at most 1,000 messages in all.
    #[schemars(length(min = 1, max = 1000))]
    pub entries: Vec<PublishEntry>,
}

#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct PublishEntry {
    /// The topic's full name.
    #[schemars(extend("examples" = ["/default/jobs"]))]
    pub topic: String,
    pub batch: BatchRequest,
}

#[derive(Serialize, JsonSchema)]
pub(crate) struct EntriesResponse {
    /// For each entry, in request order, the response or the error of `:batch`. An entry that has
    /// no result 1 s after the first one fails with `retry`, and may still be stored.
    pub entries: Vec<EntryResult>,
}

#[derive(Serialize, JsonSchema)]
#[serde(untagged)]
pub(crate) enum EntryResult {
    Handled(BatchResponse),
    Failed { error: Error },
}

#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct PullRequest {
    /// The name of the subscription to pull from. If it does not exist, it is created, by default
    /// as a shared subscription.
    #[schemars(length(min = 1, max = 255), extend("examples" = ["workers"]))]
    pub subscription: String,
    /// The maximum number of messages to lease; 1 by default. The response may have fewer even if
    /// more are waiting.
    #[schemars(range(min = 1, max = 1000))]
    pub max: Option<u32>,
    /// How long to wait for the first message, in milliseconds; 0 by default.
    #[schemars(range(max = 60000))]
    pub wait_ms: Option<u64>,
    /// The duration of each message's lease, in milliseconds; by default the subscription's ack
    /// timeout.
    pub lease_ms: Option<u64>,
    /// The maximum number of redeliveries if a message of this pull fails. It also becomes the
    /// policy of a subscription that the pull creates. Ignored if an operator has set a policy.
    pub retries: Option<u32>,
    /// The delay before the first redelivery of a failed message, in milliseconds. It doubles with
    /// each further redelivery.
    pub backoff_ms: Option<u64>,
    /// The worker name to show in the state of the leased tasks; `pull` by default.
    pub worker: Option<String>,
    /// If true, the request fails if the topic does not exist, instead of creating it.
    pub must_exist: Option<bool>,
    /// If true, the request leases nothing and reports that `worker` has stopped, so that `:probe`
    /// no longer counts it as a consumer. Not allowed with a topic pattern.
    pub leave: Option<bool>,
    /// If true, the request leases nothing and waits until a pull is likely to get a message.
    pub peek: Option<bool>,
    /// If true, the request leases nothing and makes the waiting pulls of `worker` return at once.
    pub interrupt: Option<bool>,
    /// The type of the subscription; `keep` by default. All pulls count as one consumer, so
    /// `exclusive` and `failover` need `:attach`.
    pub r#type: Option<SubscriptionType>,
    /// The position at which a new subscription starts, as in `:attach`.
    pub position: Option<String>,
}

/// The type of a new subscription. An existing one of another type refuses the consumer. `keep`
/// accepts any type, and creates a shared subscription.
#[derive(Clone, Copy, PartialEq, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub(crate) enum SubscriptionType {
    Shared,
    Exclusive,
    Failover,
    KeyShared,
    Keep,
}

impl SubscriptionType {
    /// Returns `None` for `keep`.
    pub(crate) fn kind(self) -> Option<danube_core::SubscriptionType> {
        match self {
            SubscriptionType::Shared => Some(danube_core::SubscriptionType::Shared),
            SubscriptionType::Exclusive => Some(danube_core::SubscriptionType::Exclusive),
            SubscriptionType::Failover => Some(danube_core::SubscriptionType::Failover),
            SubscriptionType::KeyShared => Some(danube_core::SubscriptionType::KeyShared),
            SubscriptionType::Keep => None,
        }
    }
}

/// The type that a subscription has.
#[derive(Serialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub(crate) enum StoredType {
    Shared,
    Exclusive,
    Failover,
    KeyShared,
}

impl From<danube_core::SubscriptionType> for StoredType {
    fn from(kind: danube_core::SubscriptionType) -> StoredType {
        match kind {
            danube_core::SubscriptionType::Shared => StoredType::Shared,
            danube_core::SubscriptionType::Exclusive => StoredType::Exclusive,
            danube_core::SubscriptionType::Failover => StoredType::Failover,
            danube_core::SubscriptionType::KeyShared => StoredType::KeyShared,
        }
    }
}

/// The kind of a topic: a `reliable` topic stores its messages, and a `non_reliable` one does not.
#[derive(Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub(crate) enum TopicKind {
    Reliable,
    NonReliable,
}

impl TopicKind {
    pub(crate) fn delivery(self) -> Delivery {
        match self {
            TopicKind::Reliable => Delivery::Reliable,
            TopicKind::NonReliable => Delivery::NonReliable,
        }
    }
}

#[derive(Serialize, JsonSchema)]
pub(crate) struct PullResponse {
    pub messages: Vec<LeasedMessage>,
    /// A warning about the pull request, for example that an operator's failure policy overrides
    /// `retries`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub warning: Option<String>,
    /// Only with `peek`: whether a pull is likely to get a message.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub ready: Option<bool>,
    /// Names up to 16 topics of a pattern, or partitions, that have refused the pull, each with the
    /// cause. Later pulls try them again. Absent if there are none.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub left_out: Vec<String>,
    /// The subscription's type. Absent if it is `shared`, and for a topic pattern.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub r#type: Option<StoredType>,
}

#[derive(Serialize, JsonSchema)]
pub(crate) struct LeasedMessage {
    #[serde(flatten)]
    pub message: Message,
    /// The opaque id of this delivery. Send it to `/v1/settle` to ack, nack or park the message, or
    /// to extend its lease.
    pub receipt: String,
    /// The number of this delivery attempt, starting at 1.
    pub attempt: u32,
    /// The duration of the lease that the broker granted for this message, in milliseconds.
    pub lease_ms: u64,
    /// The last checkpoint (saved progress) that a worker stored during an earlier delivery of this
    /// message, in base64.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub checkpoint: Option<String>,
    /// The data that was given when the task was resumed after being parked (suspended), in base64.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub answer: Option<String>,
    /// The answer as a boolean, if it is one, as it always is after a yes-or-no question.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub approved: Option<bool>,
    /// The number of entries in the task's step log. Absent if it has none.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub steps: Option<u32>,
    /// A key for the task's side effects. It is the same in every attempt and retry, and differs
    /// between tasks. Only for a pull, or a consumer with a `concurrency`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub idempotency_key: Option<String>,
    /// True if the failure policy allows no further attempt.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub is_last_attempt: Option<bool>,
    /// True if the task is suspected of killing its worker, and must run alone in its process. Its
    /// lease is on standby until `start`. Only with `X-Danube-Isolates-Suspects`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub runs_alone: Option<bool>,
    /// True if the application may get the message only after `/v1/settle` has confirmed its
    /// `start`. Only for a consumer with `reports_starts`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub awaits_start: Option<bool>,
    /// True if later messages wait for this one, for their order or for its key's concurrency
    /// limit. Keep its lease until its handler has ended, also after a time limit.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub is_awaited: Option<bool>,
}

impl LeasedMessage {
    /// Builds the JSON form of a leased message. A task's saved checkpoint, the answer that it was
    /// resumed with and the length of its step log move from the message's attributes to fields of
    /// their own.
    pub(crate) fn new(
        mut message: Message,
        receipt: String,
        attempt: u32,
        lease_ms: u64,
    ) -> LeasedMessage {
        let checkpoint = message.attributes.remove(CHECKPOINT);
        let answer = message.attributes.remove(ANSWER);
        let steps = message.attributes.remove(STEPS).and_then(|len| len.parse().ok());
        let decoded = answer.as_ref().and_then(|text| BASE64_STANDARD.decode(text).ok());
        let approved = decoded.as_deref().and_then(danube_core::task::answer::decode);
        LeasedMessage {
            message,
            receipt,
            attempt,
            lease_ms,
            checkpoint,
            answer,
            approved,
            steps,
            idempotency_key: None,
            is_last_attempt: None,
            runs_alone: None,
            awaits_start: None,
            is_awaited: None,
        }
    }

    pub(crate) fn with_terms(self, terms: AttemptTerms, idempotency_key: Option<String>) -> Self {
        LeasedMessage {
            idempotency_key,
            is_last_attempt: terms.is_last_attempt.then_some(true),
            runs_alone: terms.runs_alone.then_some(true),
            awaits_start: terms.awaits_start.then_some(true),
            is_awaited: terms.is_awaited.then_some(true),
            ..self
        }
    }
}

#[derive(Serialize, JsonSchema)]
pub(crate) struct Message {
    /// The message id, in the form `TOPIC@OFFSET`.
    id: String,
    #[serde(flatten)]
    payload: Payload,
    /// The message's routing key.
    #[serde(skip_serializing_if = "Option::is_none")]
    key: Option<String>,
    attributes: BTreeMap<String, String>,
    /// The time at which the message was published, in Unix milliseconds.
    publish_time: u64,
    /// The name of the message's producer. Absent if it has none.
    #[serde(skip_serializing_if = "Option::is_none")]
    producer_name: Option<String>,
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
            producer_name: Some(message.producer_name).filter(|name| !name.is_empty()),
            schema_id: message.schema_id,
            schema_version: message.schema_version,
        }
    }
}

pub(crate) fn message_id(topic: &str, offset: u64) -> String {
    [topic, "@", &offset.to_string()].concat()
}
