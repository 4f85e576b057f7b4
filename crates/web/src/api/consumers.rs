//! Handles the HTTP routes `:attach` and `:receive`, with which a named consumer joins a
//! subscription of any type and polls for its messages.

use super::call::Call;
use super::json::messages::{LeasedMessage, Message, TopicKind};
use super::response::json_response;
use axum::response::Response;
use danube_core::{Fault, Position};
use danube_wire::convert::to_stream_position;
use danube_wire::proto::{queue as proto, stream};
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
    let AttachRequest { subscription, consumer, r#type, position, create_as } = call.body.json()?;
    let kind = match r#type {
        None | Some(SubscriptionType::Shared) => stream::SubscriptionType::Shared,
        Some(SubscriptionType::Exclusive) => stream::SubscriptionType::Exclusive,
        Some(SubscriptionType::Failover) => stream::SubscriptionType::Failover,
        Some(SubscriptionType::KeyShared) => stream::SubscriptionType::KeyShared,
    };
    let position = position.as_deref().map(Position::parse).transpose()?;
    let request = proto::AttachRequest {
        topic: call.name,
        subscription,
        consumer_name: consumer,
        r#type: kind.into(),
        start: position.map(to_stream_position),
        create_as: TopicKind::number(create_as),
    };
    let attached = call.backend.queues.attach(&call.credentials, request).await?;
    let handle = Some(attached.handle).filter(|handle| !handle.is_empty());
    Ok(json_response(&AttachResponse { handle, topics: attached.topics }))
}

/// Handles `:receive`. The server drops this future when the caller disconnects, which detaches the
/// consumer.
pub(super) async fn receive(call: Call) -> Result<Response, Fault> {
    let ReceiveRequest { handle, received, max, wait_ms, close } = call.body.json()?;
    drop(call.body);
    let request = proto::ReceiveRequest {
        topic: call.name,
        handle,
        received: received.unwrap_or(0),
        max: max.unwrap_or(1),
        wait_ms: wait_ms.unwrap_or(1_000),
        close: close.unwrap_or(false),
    };
    let receiving = async { Ok(call.backend.queues.receive(&call.credentials, request).await?) };
    let messages = call.backend.unless_stopping(receiving).await?.messages;
    let messages = messages.into_iter().map(leased_message).collect();
    Ok(json_response(&ReceiveResponse { messages }))
}

fn leased_message(leased: proto::Leased) -> LeasedMessage {
    let id = leased.id.unwrap_or_default();
    let message = Message::new(&id.topic, id.offset, leased.message.unwrap_or_default());
    LeasedMessage::new(message, leased.receipt, leased.attempt, leased.lease_ms)
}
