//! Raw gRPC access without the client library: the generated stubs, the admin services, and this
//! broker's `DescribeTopic` RPC, which lets a test wait until a consumer's stream is open.

use crate::broker::Broker;
use crate::clients::within;
use bytes::Bytes;
use danube_core::admin_proto::topic_admin_client::TopicAdminClient;
use danube_core::admin_proto::{
    NewTopicRequest, PartitionedTopicRequest, SetSubscriptionFailurePolicyRequest,
    SubscriptionBackoffStrategy, SubscriptionFailurePolicy, SubscriptionPoisonPolicy, TopicRequest,
};
use danube_core::proto::consumer_request::SubscriptionType;
use danube_core::proto::consumer_service_client::ConsumerServiceClient;
use danube_core::proto::discovery_client::DiscoveryClient;
use danube_core::proto::health_check_client::HealthCheckClient;
use danube_core::proto::health_check_request::ClientType;
use danube_core::proto::producer_service_client::ProducerServiceClient;
use danube_core::proto::{
    AckRequest, ConsumerRequest, DispatchStrategy, HealthCheckRequest, MsgId, ProducerRequest,
    ReceiveRequest, StreamMessage,
};
use std::time::Duration;
use tonic::transport::Channel;
use tonic::{Code, Status, Streaming};

/// Stubs of all services of the client port over one connection.
#[derive(Clone)]
pub struct Wire {
    pub channel: Channel,
    pub producers: ProducerServiceClient<Channel>,
    pub consumers: ConsumerServiceClient<Channel>,
    pub discovery: DiscoveryClient<Channel>,
    pub health: HealthCheckClient<Channel>,
}

impl Wire {
    /// Opens a new connection to the client port.
    pub async fn connect(broker: &Broker) -> Wire {
        let channel = broker.channel().await;
        Wire {
            producers: ProducerServiceClient::new(channel.clone()),
            consumers: ConsumerServiceClient::new(channel.clone()),
            discovery: DiscoveryClient::new(channel.clone()),
            health: HealthCheckClient::new(channel.clone()),
            channel,
        }
    }

    /// Calls CreateProducer and returns the producer id.
    pub async fn create_producer(&mut self, topic: &str, name: &str, reliable: bool) -> u64 {
        let delivery =
            if reliable { DispatchStrategy::Reliable } else { DispatchStrategy::NonReliable };
        let request = ProducerRequest {
            request_id: 1,
            producer_name: name.into(),
            topic_name: topic.into(),
            dispatch_strategy: delivery.into(),
            ..ProducerRequest::default()
        };
        let response = within("CreateProducer", self.producers.create_producer(request)).await;
        response.expect("the producer is created").into_inner().producer_id
    }

    /// Calls SendMessage and returns the request id of the response.
    pub async fn send(&mut self, message: StreamMessage) -> Result<u64, Status> {
        let response = within("SendMessage", self.producers.send_message(message)).await;
        Ok(response?.into_inner().request_id)
    }

    /// Calls Subscribe and returns the consumer id.
    pub async fn subscribe(&mut self, request: ConsumerRequest) -> Result<u64, Status> {
        let response = within("Subscribe", self.consumers.subscribe(request)).await;
        Ok(response?.into_inner().consumer_id)
    }

    /// Calls ReceiveMessages and returns once the response headers have arrived.
    pub async fn receive(&mut self, consumer_id: u64) -> Result<Streaming<StreamMessage>, Status> {
        let request = ReceiveRequest { request_id: 1, consumer_id };
        let opening = self.consumers.receive_messages(request);
        Ok(within("the headers of ReceiveMessages", opening).await?.into_inner())
    }

    /// Calls Ack and returns the request id of the response.
    pub async fn ack(
        &mut self,
        message: &StreamMessage,
        subscription: &str,
    ) -> Result<u64, Status> {
        let request = AckRequest {
            request_id: message.request_id,
            msg_id: message.msg_id.clone(),
            subscription_name: subscription.into(),
        };
        Ok(within("Ack", self.consumers.ack(request)).await?.into_inner().request_id)
    }

    /// Calls HealthCheck and returns the raw `ClientStatus` value.
    pub async fn health(&mut self, client: ClientType, id: u64) -> Result<i32, Status> {
        let request = HealthCheckRequest { request_id: 1, client: client.into(), id };
        Ok(within("HealthCheck", self.health.health_check(request)).await?.into_inner().status)
    }
}

/// Builds a message as the upstream clients do.
pub fn message(topic: &str, producer_id: u64, producer: &str, payload: &[u8]) -> StreamMessage {
    StreamMessage {
        request_id: 7,
        msg_id: Some(MsgId { producer_id, topic_name: topic.into(), ..MsgId::default() }),
        payload: Bytes::copy_from_slice(payload),
        publish_time: 1_700_000_000_000,
        producer_name: producer.into(),
        ..StreamMessage::default()
    }
}

/// Builds a Subscribe request as the upstream clients do.
pub fn consumer(
    topic: &str,
    subscription: &str,
    kind: SubscriptionType,
    name: &str,
) -> ConsumerRequest {
    ConsumerRequest {
        request_id: 1,
        topic_name: topic.into(),
        consumer_name: name.into(),
        subscription: subscription.into(),
        subscription_type: kind.into(),
        key_filters: Vec::new(),
    }
}

/// Receives the next message from a stream.
pub async fn next(stream: &mut Streaming<StreamMessage>) -> StreamMessage {
    let item = within("a message", stream.message()).await.expect("the stream has not failed");
    item.expect("the stream has not ended")
}

/// Discards messages until the stream ends, and returns its status code.
pub async fn end_of(stream: &mut Streaming<StreamMessage>) -> Code {
    loop {
        match within("the end of the stream", stream.message()).await {
            Ok(Some(_)) => {}
            Ok(None) => return Code::Ok,
            Err(status) => return status.code(),
        }
    }
}

/// A client for the admin RPCs that the tests need.
pub struct Admin {
    topics: TopicAdminClient<Channel>,
    channel: Channel,
}

impl Admin {
    pub async fn connect(broker: &Broker) -> Admin {
        let channel = broker.admin_channel().await;
        Admin { topics: TopicAdminClient::new(channel.clone()), channel }
    }

    pub async fn create_topic(&mut self, name: &str, reliable: bool) {
        let request = NewTopicRequest {
            name: name.into(),
            schema_subject: None,
            dispatch_strategy: i32::from(reliable),
        };
        within("CreateTopic", self.topics.create_topic(request)).await.expect("created");
    }

    pub async fn create_partitioned(&mut self, base_name: &str, partitions: u32, reliable: bool) {
        let request = PartitionedTopicRequest {
            base_name: base_name.into(),
            partitions,
            schema_subject: None,
            dispatch_strategy: i32::from(reliable),
        };
        let response =
            within("CreatePartitionedTopic", self.topics.create_partitioned_topic(request));
        response.await.expect("created");
    }

    pub async fn delete_topic(&mut self, name: &str) {
        let request = TopicRequest { name: name.into() };
        within("DeleteTopic", self.topics.delete_topic(request)).await.expect("deleted");
    }

    pub async fn unload_topic(&mut self, name: &str) {
        let request = TopicRequest { name: name.into() };
        within("UnloadTopic", self.topics.unload_topic(request)).await.expect("unloaded");
    }

    pub async fn set_failure_policy(
        &mut self,
        topic: &str,
        subscription: &str,
        policy: SubscriptionFailurePolicy,
    ) {
        let request = SetSubscriptionFailurePolicyRequest {
            topic: topic.into(),
            subscription: subscription.into(),
            failure_policy: Some(policy),
        };
        let response = self.topics.set_subscription_failure_policy(request);
        within("SetSubscriptionFailurePolicy", response).await.expect("set");
    }

    /// Describes a topic through this broker's control service, which upstream does not have.
    pub async fn describe(&mut self, name: &str) -> Description {
        let mut client = tonic::client::Grpc::new(self.channel.clone());
        client.ready().await.expect("the broker serves");
        let response = client.unary(
            tonic::Request::new(DescribeTopicRequest { name: name.into() }),
            http::uri::PathAndQuery::from_static("/danube.control.v1.Control/DescribeTopic"),
            tonic_prost::ProstCodec::<DescribeTopicRequest, Description>::default(),
        );
        within("DescribeTopic", response).await.expect("described").into_inner()
    }

    /// Polls a topic's description until it satisfies `condition`.
    pub async fn until(
        &mut self,
        topic: &str,
        what: &str,
        condition: impl Fn(&Description) -> bool,
    ) {
        let mut last = Description::default();
        for _ in 0..3_000 {
            last = self.describe(topic).await;
            if condition(&last) {
                return;
            }
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
        panic!("timed out waiting until {what}: {last:#?}");
    }

    /// Waits until these consumers, and no others, have a stream open on a subscription, in every
    /// partition that has the subscription.
    pub async fn connected(&mut self, topic: &str, subscription: &str, names: &[&str]) {
        let what = format!("only {names:?} are connected");
        self.until(topic, &what, |d| d.connected(subscription, names)).await;
    }

    /// Returns whether exactly these consumers have a stream open on a subscription.
    pub async fn are_connected(&mut self, topic: &str, subscription: &str, names: &[&str]) -> bool {
        self.describe(topic).await.connected(subscription, names)
    }
}

/// Returns a failure policy with a 20 ms redelivery delay and an ack timeout of 30 s.
pub fn quick_policy(
    redeliveries: u32,
    poison: SubscriptionPoisonPolicy,
    dead_letter_topic: Option<&str>,
) -> SubscriptionFailurePolicy {
    SubscriptionFailurePolicy {
        max_redelivery_count: redeliveries,
        ack_timeout_ms: 30_000,
        base_redelivery_delay_ms: 20,
        max_redelivery_delay_ms: 20,
        backoff_strategy: SubscriptionBackoffStrategy::Fixed.into(),
        dead_letter_topic: dead_letter_topic.map(str::to_owned),
        poison_policy: poison.into(),
    }
}

// A subset of the messages in `danube/control.proto`, with only the fields that the tests read.

/// `danube.control.v1.DescribeTopicRequest`.
#[derive(Clone, PartialEq, prost::Message)]
pub struct DescribeTopicRequest {
    #[prost(string, tag = "1")]
    pub name: String,
}

/// `danube.control.v1.DescribeTopicResponse`.
#[derive(Clone, PartialEq, prost::Message)]
pub struct Description {
    #[prost(string, tag = "3")]
    pub delivery: String,
    #[prost(message, repeated, tag = "8")]
    pub subscriptions: Vec<DescribedSubscription>,
}

impl Description {
    /// Whether these consumers, and no others, have a stream open on a subscription, in every
    /// partition that has the subscription.
    fn connected(&self, subscription: &str, names: &[&str]) -> bool {
        let mut expected: Vec<&str> = names.to_vec();
        expected.sort_unstable();
        let mut found = self.subscriptions.iter().filter(|s| s.name == subscription).peekable();
        found.peek().is_some()
            && found.all(|s| {
                let consumers = s.consumers.iter().filter(|c| c.connected);
                let mut names: Vec<&str> = consumers.map(|c| c.name.as_str()).collect();
                names.sort_unstable();
                names == expected
            })
    }
}

/// `danube.control.v1.Subscription`.
#[derive(Clone, PartialEq, prost::Message)]
pub struct DescribedSubscription {
    #[prost(string, tag = "1")]
    pub topic: String,
    #[prost(string, tag = "2")]
    pub name: String,
    #[prost(uint64, tag = "4")]
    pub cursor: u64,
    #[prost(uint64, tag = "5")]
    pub backlog: u64,
    #[prost(uint64, tag = "6")]
    pub in_flight: u64,
    #[prost(uint64, tag = "8")]
    pub blocked: u64,
    #[prost(message, repeated, tag = "9")]
    pub consumers: Vec<DescribedConsumer>,
    #[prost(string, tag = "11")]
    pub why: String,
    #[prost(uint64, tag = "12")]
    pub unmatched: u64,
}

/// `danube.control.v1.Consumer`.
#[derive(Clone, PartialEq, prost::Message)]
pub struct DescribedConsumer {
    #[prost(string, tag = "1")]
    pub name: String,
    #[prost(uint64, tag = "2")]
    pub consumer_id: u64,
    #[prost(bool, tag = "3")]
    pub connected: bool,
}
