//! Handles the HTTP routes `:attach` and `:receive`, with which a named consumer joins a
//! subscription of any type and polls for its messages.

use super::call::Call;
use super::json::messages::{LeasedMessage, Message, TopicKind};
use super::response::json_response;
use axum::response::Response;
use danube_broker_api::queues::{Attach, Attached, Operation, PullSource, Receive, Received};
use danube_core::name::ConsumerName;
use danube_core::{Fault, Position, SubscriptionName, TopicName};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct AttachRequest {
    /// The name of the subscription to attach to. It is created if it does not exist.
    #[schemars(length(min = 1, max = 255), extend("examples" = ["audit"]))]
    subscription: String,
    /// The consumer's name. The new consumer replaces an attached consumer of the same name.
    #[schemars(length(min = 1, max = 255), extend("examples" = ["host-1"]))]
    consumer: String,
    /// The type of the subscription; `shared` by default.
    r#type: Option<SubscriptionType>,
    /// The position at which a new subscription starts: `earliest`, `latest`, an offset such as
    /// `offset:17`, or a time such as `time:2027-03-01T09:30:00Z`.
    position: Option<String>,
    /// The kind of topic to create if the topic does not exist. Creating it needs the `Produce`
    /// permission.
    create_as: Option<TopicKind>,
}

#[derive(Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
enum SubscriptionType {
    Shared,
    Exclusive,
    Failover,
    KeyShared,
}

#[derive(Serialize, JsonSchema)]
pub(super) struct AttachResponse {
    /// The id of the attached consumer, to send in `:receive` requests. Absent for a topic pattern
    /// or a partitioned topic.
    #[serde(skip_serializing_if = "Option::is_none")]
    handle: Option<String>,
    /// If the response has no `handle`, the topics and partitions to attach to, each with its own
    /// `:attach` request.
    topics: Vec<String>,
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
    /// with the same `handle` ends the wait.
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
}

pub(super) async fn attach(call: Call) -> Result<Response, Fault> {
    let request = parse_attach(&call.name, call.body.json()?);
    let request =
        call.backend.well_formed(Operation::Attach, &call.name, &call.credentials, request).await?;
    let response = match call.backend.queues.attach(&call.credentials, request).await? {
        Attached::Handle(handle) => AttachResponse { handle: Some(handle), topics: Vec::new() },
        Attached::Topics(topics) => {
            let topics = topics.iter().map(ToString::to_string).collect();
            AttachResponse { handle: None, topics }
        }
    };
    Ok(json_response(&response))
}

fn parse_attach(source: &str, body: AttachRequest) -> Result<Attach, Fault> {
    let kind = match body.r#type {
        None | Some(SubscriptionType::Shared) => danube_core::SubscriptionType::Shared,
        Some(SubscriptionType::Exclusive) => danube_core::SubscriptionType::Exclusive,
        Some(SubscriptionType::Failover) => danube_core::SubscriptionType::Failover,
        Some(SubscriptionType::KeyShared) => danube_core::SubscriptionType::KeyShared,
    };
    Ok(Attach {
        start: body.position.as_deref().map(Position::parse).transpose()?,
        subscription: SubscriptionName::parse(&body.subscription)?,
        consumer: ConsumerName::parse(&body.consumer)?,
        source: PullSource::parse(source)?,
        kind,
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
    let messages = call.backend.unless_stopping(receiving).await?;
    let messages = messages.into_iter().map(leased_message).collect();
    Ok(json_response(&ReceiveResponse { messages }))
}

fn leased_message(Received { id, receipt, attempt, lease_ms, message }: Received) -> LeasedMessage {
    let message = Message::new(id.topic.as_str(), id.offset.0, message);
    let receipt = receipt.map(|receipt| receipt.to_string()).unwrap_or_default();
    LeasedMessage::new(message, receipt, attempt, lease_ms)
}
