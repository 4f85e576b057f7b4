//! Handles the HTTP routes `:attach` and `:receive`, with which a named consumer joins a
//! subscription of any type and polls for its messages.

use super::call::Call;
use super::json::messages::{LeasedMessage, Message, StoredType, SubscriptionType, TopicKind};
use super::leases::{
    DEFAULT_CONCURRENCY, DEFAULT_SUBSCRIPTION, HAS_OTHER_TOPICS, ISOLATES_SUSPECTS, RUNS_WORKFLOWS,
    SPLITS_PATTERN,
};
use super::response::json_response;
use super::url::flag;
use axum::http::HeaderMap;
use axum::response::Response;
use danube_broker_api::queues::{
    Attach, Attached, AttachedWorker, Operation, PullSource, Receive, Received,
};
use danube_catalog::change::RetryPolicy;
use danube_core::name::ConsumerName;
use danube_core::{Fault, Position, SubscriptionName, TopicName};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::num::NonZeroU32;

#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct AttachRequest {
    /// The name of the subscription to attach to. It is created if it does not exist.
    #[schemars(length(min = 1, max = 255), extend("examples" = ["audit"]))]
    subscription: String,
    /// The consumer's name. The new consumer replaces an attached consumer of the same name.
    #[schemars(length(min = 1, max = 255), extend("examples" = ["host-1"]))]
    consumer: String,
    /// The type of the subscription; `keep` by default.
    r#type: Option<SubscriptionType>,
    /// The position at which a new subscription starts: `earliest`, `latest`, an offset such as
    /// `offset:17`, or a time such as `time:2027-03-01T09:30:00Z`.
    position: Option<String>,
    /// The kind of topic to create if the topic does not exist. Creating it needs the `Produce`
    /// permission.
    create_as: Option<TopicKind>,
    /// Patterns of the routing keys that this consumer accepts, such as `eu-*`. Needs the type
    /// `key_shared`.
    key_filters: Option<Vec<String>>,
    /// If true, the client has a buffer: it sends `start` to `/v1/settle` for the messages that its
    /// application gets, and obeys `awaits_start` and `recalled`. A message that stays in the
    /// buffer uses no attempt.
    reports_starts: Option<bool>,
    /// Makes the consumer a worker that holds at most this many messages. Its leases outlast the
    /// handle by 15 s, within which it must attach again and extend them.
    concurrency: Option<NonZeroU32>,
    /// As in `:pull`.
    retries: Option<u32>,
    /// As in `:pull`.
    backoff_ms: Option<u64>,
    /// For a pattern: true if the client has listed it before, so that each topic that lacks the
    /// subscription is new.
    is_refresh: Option<bool>,
}

#[derive(Serialize, JsonSchema)]
pub(super) struct AttachResponse {
    /// The id of the attached consumer, to send in `:receive` requests. Absent for a topic pattern
    /// or a partitioned topic.
    #[serde(skip_serializing_if = "Option::is_none")]
    handle: Option<String>,
    /// If the response has no `handle`, the topics and partitions to attach to, each with its own
    /// `:attach` request. On the topics that are new to a pattern, the subscription has been
    /// created at their first own message.
    topics: Vec<String>,
    /// True if `topics` has only those that a pull with `X-Danube-Splits-Pattern` leaves out.
    #[serde(skip_serializing_if = "Option::is_none")]
    is_split: Option<bool>,
    /// A warning for the user, for example that an operator's failure policy overrides `retries`.
    #[serde(skip_serializing_if = "Option::is_none")]
    warning: Option<String>,
    /// True if the request has `reports_starts`, and the topic's broker supports it.
    #[serde(skip_serializing_if = "Option::is_none")]
    knows_starts: Option<bool>,
    /// With `handle`: the subscription's type.
    #[serde(skip_serializing_if = "Option::is_none")]
    r#type: Option<StoredType>,
}

#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct ReceiveRequest {
    handle: String,
    /// The number of messages that the client has received with this `handle` so far. The broker
    /// uses it to detect a lost response.
    received: Option<u64>,
    /// The maximum number of messages to return; 1 by default. With 0, the request only keeps the
    /// consumer attached.
    #[schemars(range(max = 1000))]
    max: Option<u32>,
    /// How long to wait for the first message, in milliseconds; 1,000 by default. A newer request
    /// with the same `handle` ends the wait, and so does a recall.
    #[schemars(range(max = 60000))]
    wait_ms: Option<u64>,
    /// If true, the request receives nothing, detaches the consumer and releases its unsettled
    /// messages without counting a delivery attempt.
    close: Option<bool>,
}

#[derive(Serialize, JsonSchema)]
pub(super) struct ReceiveResponse {
    /// The messages delivered to the consumer. If the topic does not store messages, each has an
    /// empty `receipt` and a `lease_ms` of 0.
    messages: Vec<LeasedMessage>,
    /// For a consumer with `reports_starts`, after a block, a seek or a purge: of this many
    /// messages, counted like `received`, release those that the application has not got. It covers
    /// every nack that was confirmed before this request.
    #[serde(skip_serializing_if = "Option::is_none")]
    recalled: Option<u64>,
}

pub(super) async fn attach(call: Call) -> Result<Response, Fault> {
    let request = parse_attach(&call.name, &call.headers, call.body.json()?);
    let request =
        call.backend.well_formed(Operation::Attach, &call.name, &call.credentials, request).await?;
    let reports_starts = request.reports_starts;
    let splits_pattern = request.splits_pattern;
    let response = match call.backend.queues.attach(&call.credentials, request).await? {
        Attached::Consumer { handle, kind, warning, knows_starts } => AttachResponse {
            r#type: kind.map(StoredType::from),
            handle: Some(handle),
            topics: Vec::new(),
            is_split: None,
            warning,
            knows_starts: (reports_starts && knows_starts).then_some(true),
        },
        Attached::Topics { topics, warning } => {
            let topics = topics.iter().map(ToString::to_string).collect();
            let is_split = splits_pattern.then_some(true);
            AttachResponse {
                handle: None,
                topics,
                is_split,
                warning,
                knows_starts: None,
                r#type: None,
            }
        }
    };
    Ok(json_response(&response))
}

fn parse_attach(source: &str, headers: &HeaderMap, body: AttachRequest) -> Result<Attach, Fault> {
    let AttachRequest { retries, backoff_ms, .. } = body;
    let kind = body.r#type.and_then(SubscriptionType::kind);
    let isolates_suspects = flag(headers, ISOLATES_SUSPECTS)?;
    let runs_workflows = flag(headers, RUNS_WORKFLOWS)?;
    let has_default_concurrency = flag(headers, DEFAULT_CONCURRENCY)?;
    let is_default_subscription = flag(headers, DEFAULT_SUBSCRIPTION)?;
    let worker = |concurrency| AttachedWorker {
        concurrency,
        has_default_concurrency,
        runs_workflows,
        is_default_subscription,
    };
    Ok(Attach {
        start: body.position.as_deref().map(Position::parse).transpose()?,
        subscription: SubscriptionName::parse(&body.subscription)?,
        consumer: ConsumerName::parse(&body.consumer)?,
        source: PullSource::parse(source)?,
        kind,
        isolates_suspects,
        key_filters: body.key_filters.unwrap_or_default(),
        reports_starts: body.reports_starts.unwrap_or(false),
        worker: body.concurrency.map(worker),
        retry: (retries.is_some() || backoff_ms.is_some())
            .then_some(RetryPolicy { retries, backoff_ms }),
        is_refresh: body.is_refresh.unwrap_or(false),
        splits_pattern: flag(headers, SPLITS_PATTERN)?,
        has_other_topics: flag(headers, HAS_OTHER_TOPICS)?,
        create_as: body.create_as.map(TopicKind::delivery),
    })
}

/// Handles `:receive`. The server drops this future when the caller disconnects, which detaches the
/// consumer.
pub(super) async fn receive(call: Call) -> Result<Response, Fault> {
    let ReceiveRequest { handle, received, max, wait_ms, close } = call.body.json()?;
    drop(call.body);
    let topic = TopicName::parse(&call.name);
    let topic =
        call.backend.well_formed(Operation::Receive, &call.name, &call.credentials, topic).await?;
    let request = Receive {
        topic,
        handle,
        received: received.unwrap_or(0),
        max: max.unwrap_or(1),
        wait_ms: wait_ms.unwrap_or(1_000),
        close: close.unwrap_or(false),
    };
    let receiving = async { Ok(call.backend.queues.receive(&call.credentials, request).await?) };
    let reply = call.backend.unless_stopping(receiving).await?;
    let messages = reply.messages.into_iter().map(leased_message).collect();
    let recalled = Some(reply.recalled).filter(|count| *count > 0);
    Ok(json_response(&ReceiveResponse { messages, recalled }))
}

fn leased_message(received: Received) -> LeasedMessage {
    let idempotency_key = received.idempotency_key();
    let Received { id, receipt, attempt, lease_ms, terms, message, .. } = received;
    let message = Message::new(id.topic.as_str(), id.offset.0, message);
    let receipt = receipt.map(|receipt| receipt.to_string()).unwrap_or_default();
    LeasedMessage::new(message, receipt, attempt, lease_ms).with_terms(terms, idempotency_key)
}
