//! Minimal gRPC clients for the upstream-compatible API and the control service.

use danube_wire::connect::{Channel, Connector};
use danube_wire::proto::control::control_client::ControlClient;
use danube_wire::proto::control::{
    CreateTopicRequest, DescribeTopicRequest, DescribeTopicResponse,
};
use danube_wire::proto::danube::consumer_request::SubscriptionType;
use danube_wire::proto::danube::consumer_service_client::ConsumerServiceClient;
use danube_wire::proto::danube::producer_service_client::ProducerServiceClient;
use danube_wire::proto::danube::{
    AckRequest, ConsumerRequest, DispatchStrategy, MsgId, NackRequest, ProducerRequest,
    ReceiveRequest, StreamMessage,
};
use std::future::Future;
use std::time::Duration;
use tonic::{Status, Streaming};

/// Timeout that only a hung test reaches.
const TIMEOUT: Duration = Duration::from_secs(120);

/// Awaits `future`, and panics with a message that names `what` if it times out.
pub async fn within<T>(what: &str, future: impl Future<Output = T>) -> T {
    match tokio::time::timeout(TIMEOUT, future).await {
        Ok(output) => output,
        Err(_) => panic!("timed out after {TIMEOUT:?} waiting for {what}"),
    }
}

/// Opens a new connection to `url`.
pub async fn connect(url: &str) -> Channel {
    let connector = Connector::default();
    within("a connection", connector.connect(url)).await.expect("the broker serves")
}

/// Producer and consumer clients of the upstream-compatible API, on one connection.
#[derive(Clone)]
pub struct Wire {
    pub producers: ProducerServiceClient,
    pub consumers: ConsumerServiceClient,
}

impl Wire {
    pub async fn connect(url: &str) -> Wire {
        Wire::over(connect(url).await)
    }

    /// Creates the clients on an existing connection.
    pub fn over(channel: Channel) -> Wire {
        Wire {
            producers: ProducerServiceClient::new(channel.clone()),
            consumers: ConsumerServiceClient::new(channel),
        }
    }

    /// Creates a producer with reliable dispatch and returns its id.
    pub async fn create_producer(&mut self, topic: &str, name: &str) -> Result<u64, Status> {
        self.create_producer_as(topic, name, DispatchStrategy::Reliable).await
    }

    /// Creates a producer with non-reliable dispatch and returns its id.
    pub async fn create_non_reliable_producer(
        &mut self,
        topic: &str,
        name: &str,
    ) -> Result<u64, Status> {
        self.create_producer_as(topic, name, DispatchStrategy::NonReliable).await
    }

    async fn create_producer_as(
        &mut self,
        topic: &str,
        name: &str,
        strategy: DispatchStrategy,
    ) -> Result<u64, Status> {
        let request = ProducerRequest {
            request_id: 1,
            producer_name: name.into(),
            topic_name: topic.into(),
            dispatch_strategy: strategy.into(),
            ..ProducerRequest::default()
        };
        let response = within("CreateProducer", self.producers.create_producer(request)).await?;
        Ok(response.into_inner().producer_id)
    }

    pub async fn send(&mut self, message: StreamMessage) -> Result<(), Status> {
        within("SendMessage", self.producers.send_message(message)).await.map(drop)
    }

    /// Subscribes as an exclusive consumer and returns the consumer id.
    pub async fn subscribe(
        &mut self,
        topic: &str,
        subscription: &str,
        name: &str,
    ) -> Result<u64, Status> {
        let request = ConsumerRequest {
            request_id: 1,
            topic_name: topic.into(),
            consumer_name: name.into(),
            subscription: subscription.into(),
            subscription_type: SubscriptionType::Exclusive.into(),
            key_filters: Vec::new(),
        };
        let response = within("Subscribe", self.consumers.subscribe(request)).await?;
        Ok(response.into_inner().consumer_id)
    }

    pub async fn receive(&mut self, consumer_id: u64) -> Result<Streaming<StreamMessage>, Status> {
        let request = ReceiveRequest { request_id: 1, consumer_id };
        let opening = self.consumers.receive_messages(request);
        Ok(within("the headers of ReceiveMessages", opening).await?.into_inner())
    }

    pub async fn nack(
        &mut self,
        message: &StreamMessage,
        subscription: &str,
    ) -> Result<(), Status> {
        let request = NackRequest {
            request_id: message.request_id,
            msg_id: message.msg_id.clone(),
            subscription_name: subscription.into(),
            ..NackRequest::default()
        };
        within("Nack", self.consumers.nack(request)).await.map(drop)
    }

    pub async fn ack(&mut self, message: &StreamMessage, subscription: &str) -> Result<(), Status> {
        let request = AckRequest {
            request_id: message.request_id,
            msg_id: message.msg_id.clone(),
            subscription_name: subscription.into(),
        };
        within("Ack", self.consumers.ack(request)).await.map(drop)
    }
}

/// Builds a message to publish, as an upstream client does.
pub fn message(topic: &str, producer_id: u64, producer: &str, payload: Vec<u8>) -> StreamMessage {
    StreamMessage {
        request_id: 7,
        msg_id: Some(MsgId { producer_id, topic_name: topic.into(), ..MsgId::default() }),
        payload: payload.into(),
        publish_time: 1_700_000_000_000,
        producer_name: producer.into(),
        ..StreamMessage::default()
    }
}

/// Returns the offset of a delivered message.
pub fn offset_of(message: &StreamMessage) -> u64 {
    message.msg_id.as_ref().expect("present on delivery").topic_offset
}

/// A client of the control service on the admin address.
pub struct Control(ControlClient);

impl Control {
    pub async fn connect(url: &str) -> Control {
        Control(ControlClient::new(connect(url).await))
    }

    pub async fn create_topic(&mut self, name: &str, intent: &str) {
        let request = CreateTopicRequest {
            name: name.into(),
            intent: Some(intent.into()),
            ..CreateTopicRequest::default()
        };
        within("CreateTopic", self.0.create_topic(request)).await.expect("created");
    }

    pub async fn describe(&mut self, topic: &str) -> DescribeTopicResponse {
        let request = DescribeTopicRequest { name: topic.into() };
        let response = within("DescribeTopic", self.0.describe_topic(request)).await;
        response.expect("described").into_inner()
    }

    /// Returns the number of unacknowledged messages of a subscription.
    pub async fn backlog(&mut self, topic: &str, subscription: &str) -> u64 {
        let described = self.describe(topic).await.subscriptions;
        let found = described.iter().find(|s| s.name == subscription);
        found
            .unwrap_or_else(|| panic!("subscription {subscription} of {topic} does not exist"))
            .backlog
    }

    /// Waits until a consumer has a stream open.
    pub async fn connected(&mut self, topic: &str, subscription: &str, consumer: &str) {
        let waiting = self.until_stream(topic, subscription, consumer, true);
        within("the consumer to connect", waiting).await;
    }

    /// Waits until the broker has noticed that a consumer's stream is closed.
    pub async fn disconnected(&mut self, topic: &str, subscription: &str, consumer: &str) {
        let waiting = self.until_stream(topic, subscription, consumer, false);
        within("the consumer to disconnect", waiting).await;
    }

    async fn until_stream(&mut self, topic: &str, subscription: &str, name: &str, is_open: bool) {
        loop {
            let described = self.describe(topic).await.subscriptions;
            let mut found = described.iter().filter(|s| s.name == subscription);
            if found.any(|s| s.consumers.iter().any(|c| c.name == name && c.connected)) == is_open {
                break;
            }
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    }
}

/// Receives the next message from a stream.
pub async fn receive(stream: &mut Streaming<StreamMessage>) -> StreamMessage {
    let next = within("a message", stream.message()).await;
    next.expect("the stream is open").expect("a message")
}

/// Nacks a message with the reason `broken`.
pub async fn nack(wire: &mut Wire, message: &StreamMessage, subscription: &str) {
    let request = NackRequest {
        request_id: message.request_id,
        msg_id: message.msg_id.clone(),
        subscription_name: subscription.into(),
        delay_ms: None,
        reason: Some("broken".into()),
    };
    within("Nack", wire.consumers.nack(request)).await.expect("nacked");
}
