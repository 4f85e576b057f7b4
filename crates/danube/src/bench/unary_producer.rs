//! A benchmark producer on the compatible API, with one unary RPC per message.

use super::drive::STALL_TIMEOUT;
use super::load::Load;
use crate::message::{SchemaTag, unix_ms};
use bytes::Bytes;
use danube_commands::channel::{self, call};
use danube_commands::failure::Failure;
use danube_ops::channel::call_within;
use danube_wire::connect::Channel;
use danube_wire::proto::danube as proto;
use proto::producer_service_client::ProducerServiceClient;
use std::time::{Duration, Instant};
use tonic::Status;

/// A gRPC client and the template of the messages that it publishes.
#[derive(Debug, Clone)]
pub struct UnaryProducer {
    client: ProducerServiceClient,
    message: proto::StreamMessage,
}

impl UnaryProducer {
    /// Creates a producer for the echo server, which needs no registration.
    pub fn bare(channel: Channel, load: &Load, index: u32) -> UnaryProducer {
        let message = proto::StreamMessage {
            msg_id: Some(proto::MsgId {
                producer_id: 1,
                topic_name: "/default/bench".into(),
                broker_addr: String::new(),
                topic_offset: 0,
            }),
            payload: load.payload(),
            publish_time: unix_ms(),
            producer_name: format!("bench-{index}"),
            ..proto::StreamMessage::default()
        };
        UnaryProducer { client: ProducerServiceClient::new(channel), message }
    }

    /// Registers a producer on `topic`.
    pub async fn attach(
        url: &str,
        channel: Channel,
        topic: &str,
        reliable: bool,
        load: &Load,
        index: u32,
    ) -> Result<UnaryProducer, Failure> {
        let strategy = if reliable {
            proto::DispatchStrategy::Reliable
        } else {
            proto::DispatchStrategy::NonReliable
        };
        let mut producer = UnaryProducer::bare(channel, load, index);
        let request = proto::ProducerRequest {
            request_id: 0,
            producer_name: producer.message.producer_name.clone(),
            topic_name: topic.to_owned(),
            schema_ref: None,
            producer_access_mode: proto::ProducerAccessMode::Shared.into(),
            dispatch_strategy: strategy.into(),
        };
        let response = call(producer.client.create_producer(request)).await.map_err(|status| {
            channel::failure(&format!("cannot create a producer on topic `{topic}`"), &status)
        })?;
        producer.message.msg_id = Some(proto::MsgId {
            producer_id: response.producer_id,
            topic_name: topic.to_owned(),
            broker_addr: url.to_owned(),
            topic_offset: 0,
        });
        Ok(producer)
    }

    /// Tags every message with the id and version of `schema`.
    pub fn tag(&mut self, schema: &SchemaTag) {
        self.message.schema_id = Some(schema.schema_id);
        self.message.schema_version = Some(schema.version);
    }

    /// Publishes one message and returns the RPC's latency.
    pub async fn send(&self, number: u64, payload: Bytes) -> Result<Duration, Status> {
        let mut client = self.client.clone();
        let mut message = self.message.clone();
        message.request_id = number;
        message.payload = payload;
        let started = Instant::now();
        call_within(STALL_TIMEOUT, client.send_message(message)).await?;
        Ok(started.elapsed())
    }
}
