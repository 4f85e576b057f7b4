//! A benchmark consumer on the compatible API, using the generated gRPC client.

use super::drive::STALL_TIMEOUT;
use danube_commands::channel::{self, Target, call};
use danube_commands::failure::Failure;
use danube_ops::channel::call_within;
use danube_wire::proto::danube as proto;
use proto::consumer_service_client::ConsumerServiceClient;
use std::time::{Duration, Instant};
use tonic::{Status, Streaming};

/// A compatible API consumer on one topic.
#[derive(Debug, Clone)]
pub struct Subscriber {
    client: ConsumerServiceClient,
    subscription: String,
    consumer_id: u64,
}

impl Subscriber {
    /// Connects to the broker and joins a shared subscription.
    pub async fn attach(
        broker: &Target,
        topic: &str,
        subscription: &str,
        name: &str,
    ) -> Result<Subscriber, Failure> {
        let mut client = ConsumerServiceClient::new(broker.connect().await?);
        let request = proto::ConsumerRequest {
            request_id: 0,
            topic_name: topic.to_owned(),
            consumer_name: name.to_owned(),
            subscription: subscription.to_owned(),
            subscription_type: proto::consumer_request::SubscriptionType::Shared.into(),
            key_filters: Vec::new(),
        };
        let response = call(client.subscribe(request)).await.map_err(|status| {
            channel::failure(&format!("cannot subscribe to topic `{topic}`"), &status)
        })?;
        let subscription = subscription.to_owned();
        Ok(Subscriber { client, subscription, consumer_id: response.consumer_id })
    }

    /// Opens the consumer's message stream.
    pub async fn open(&self) -> Result<Streaming<proto::StreamMessage>, Status> {
        let request = proto::ReceiveRequest { request_id: 0, consumer_id: self.consumer_id };
        call(self.client.clone().receive_messages(request)).await
    }

    /// Acknowledges one message and returns the RPC's latency.
    pub async fn ack(&self, message: proto::StreamMessage) -> Result<Duration, Status> {
        let request = proto::AckRequest {
            request_id: message.request_id,
            msg_id: message.msg_id,
            subscription_name: self.subscription.clone(),
        };
        let started = Instant::now();
        call_within(STALL_TIMEOUT, self.client.clone().ack(request)).await?;
        Ok(started.elapsed())
    }
}
