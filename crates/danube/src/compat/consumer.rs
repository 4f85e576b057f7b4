//! A compatible API consumer that merges one stream per partition.
//!
//! When a stream ends, its task looks the topic up and resubscribes under the same name, which
//! keeps the consumer id. Acks go to the partition that delivered the message.

use super::route::{Cluster, Route};
use super::{GROWTH_CHECK_INTERVAL, RETRIES_MAX, backoff, with_retries};
use crate::retries::RetryBudget;
use danube_commands::channel::{self, call};
use danube_commands::failure::Failure;
use danube_wire::proto::danube as proto;
use proto::consumer_service_client::ConsumerServiceClient;
use std::collections::BTreeSet;
use std::sync::{Arc, Mutex, PoisonError};
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tonic::{Status, Streaming};

/// Maximum number of buffered messages; beyond it, HTTP/2 flow control applies backpressure to the
/// broker.
const RECEIVE_BUFFER_MAX: usize = 64;

/// How messages are distributed among a subscription's consumers.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SubscriptionType {
    Exclusive,
    Shared,
    Failover,
    KeyShared,
}

impl SubscriptionType {
    fn on_wire(self) -> i32 {
        use proto::consumer_request::SubscriptionType as Wire;
        match self {
            SubscriptionType::Exclusive => Wire::Exclusive,
            SubscriptionType::Shared => Wire::Shared,
            SubscriptionType::Failover => Wire::Failover,
            SubscriptionType::KeyShared => Wire::KeyShared,
        }
        .into()
    }
}

/// Settings for creating a consumer.
#[derive(Debug, Clone)]
pub struct ConsumerSpec {
    /// Consumer name, used on every partition.
    pub name: String,
    /// Topic name in the form `/namespace/topic`.
    pub topic: String,
    /// Subscription name; the subscription is created if it does not exist.
    pub subscription: String,
    pub kind: SubscriptionType,
    /// Key patterns to receive on a key-shared subscription; empty means all keys.
    pub key_filters: Vec<String>,
}

/// A received message that has not been acked or nacked.
#[derive(Debug)]
pub struct Received {
    pub message: proto::StreamMessage,
    partition: Arc<Partition>,
}

/// A consumer on all partitions of a topic. Dropping it closes the streams.
#[derive(Debug)]
pub struct Consumer {
    incoming: mpsc::Receiver<Result<Received, Failure>>,
    _tasks: JoinSet<()>,
}

impl Consumer {
    /// Subscribes to all current and future partitions. Fails if the topic does not exist.
    pub async fn subscribe(cluster: &Cluster, spec: ConsumerSpec) -> Result<Consumer, Failure> {
        let context =
            format!("cannot subscribe to topic `{}` as `{}`", spec.topic, spec.subscription);
        let topics = with_retries(|| cluster.partitions(&spec.topic)).await;
        let topics = topics.map_err(|status| channel::failure(&context, &status))?;
        if topics.is_empty() {
            return Err(Failure::refused(format!("topic `{}` does not exist", spec.topic)).help(
                format!("create it: danube ctl topics create {} --intent event_stream", spec.topic),
            ));
        }
        let (outgoing, incoming) = mpsc::channel(RECEIVE_BUFFER_MAX);
        let mut partitions = Vec::with_capacity(topics.len());
        for topic in &topics {
            let subscribed = with_retries(|| Partition::subscribe(cluster, topic, &spec)).await;
            partitions.push(subscribed.map_err(|status| channel::failure(&context, &status))?);
        }
        let mut tasks = JoinSet::new();
        for partition in partitions {
            tasks.spawn(partition.run(outgoing.clone()));
        }
        if topics != [spec.topic.as_str()] {
            tasks.spawn(follow(cluster.clone(), spec, topics.into_iter().collect(), outgoing));
        }
        Ok(Consumer { incoming, _tasks: tasks })
    }

    /// Waits for the next message from any partition. An error means that a partition has failed
    /// permanently.
    pub async fn next(&mut self) -> Result<Received, Failure> {
        self.incoming
            .recv()
            .await
            .unwrap_or_else(|| Err(Failure::unreachable("all streams of the subscription ended")))
    }

    /// Acknowledges a message. On error it is redelivered, unless a later ack succeeds.
    pub async fn ack(&self, received: &Received) -> Result<(), Status> {
        let partition = &received.partition;
        let route = partition.attachment().route;
        let request = proto::AckRequest {
            request_id: received.message.request_id,
            msg_id: received.message.msg_id.clone(),
            subscription_name: partition.spec.subscription.clone(),
        };
        let mut client = ConsumerServiceClient::new(route.channel.clone());
        call(client.ack(route.request(request))).await.map(|_| ())
    }

    /// Nacks a message, so that it is redelivered under the subscription's failure policy. On error
    /// it is redelivered after the ack timeout.
    pub async fn nack(&self, received: &Received, reason: &str) -> Result<(), Status> {
        let partition = &received.partition;
        let route = partition.attachment().route;
        let request = proto::NackRequest {
            request_id: received.message.request_id,
            msg_id: received.message.msg_id.clone(),
            subscription_name: partition.spec.subscription.clone(),
            delay_ms: None,
            reason: Some(reason.to_owned()),
        };
        let mut client = ConsumerServiceClient::new(route.channel.clone());
        call(client.nack(route.request(request))).await.map(|_| ())
    }
}

/// Receives from each partition that is added to the topic, until a permanent error occurs.
async fn follow(
    cluster: Cluster,
    spec: ConsumerSpec,
    mut subscribed: BTreeSet<String>,
    outgoing: mpsc::Sender<Result<Received, Failure>>,
) {
    let mut tasks = JoinSet::new();
    loop {
        tokio::time::sleep(GROWTH_CHECK_INTERVAL).await;
        let mut added = cluster.partitions(&spec.topic).await.unwrap_or_default();
        added.retain(|topic| !subscribed.contains(topic));
        for topic in added {
            match Partition::subscribe(&cluster, &topic, &spec).await {
                Ok(partition) => {
                    tasks.spawn(partition.run(outgoing.clone()));
                    subscribed.insert(topic);
                }
                Err(status) if channel::is_retryable(&status) => {}
                Err(status) => {
                    let context = format!("cannot subscribe to the added partition `{topic}`");
                    let _ = outgoing.send(Err(channel::failure(&context, &status))).await;
                    return;
                }
            }
        }
    }
}

/// The route and consumer id obtained by subscribing to a partition.
#[derive(Debug, Clone)]
struct Attachment {
    route: Route,
    consumer_id: u64,
}

/// A consumer on one topic partition.
#[derive(Debug)]
struct Partition {
    cluster: Cluster,
    topic: String,
    spec: ConsumerSpec,
    attachment: Mutex<Attachment>,
}

impl Partition {
    async fn subscribe(
        cluster: &Cluster,
        topic: &str,
        spec: &ConsumerSpec,
    ) -> Result<Arc<Partition>, Status> {
        let attachment = Mutex::new(Partition::attach(cluster, topic, spec).await?);
        Ok(Arc::new(Partition {
            cluster: cluster.clone(),
            topic: topic.to_owned(),
            spec: spec.clone(),
            attachment,
        }))
    }

    async fn attach(
        cluster: &Cluster,
        topic: &str,
        spec: &ConsumerSpec,
    ) -> Result<Attachment, Status> {
        let route = cluster.route(topic).await?;
        let request = proto::ConsumerRequest {
            request_id: 0,
            topic_name: topic.to_owned(),
            consumer_name: spec.name.clone(),
            subscription: spec.subscription.clone(),
            subscription_type: spec.kind.on_wire(),
            key_filters: spec.key_filters.clone(),
        };
        let mut client = ConsumerServiceClient::new(route.channel.clone());
        let response = call(client.subscribe(route.request(request))).await?;
        Ok(Attachment { route, consumer_id: response.consumer_id })
    }

    fn attachment(&self) -> Attachment {
        self.attachment.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// Forwards the partition's messages until the consumer is dropped or a permanent error occurs.
    async fn run(self: Arc<Self>, outgoing: mpsc::Sender<Result<Received, Failure>>) {
        let mut budget = RetryBudget::new(RETRIES_MAX);
        loop {
            let status = match self.open().await {
                Ok(stream) => {
                    budget = RetryBudget::new(RETRIES_MAX);
                    match forward(stream, &self, &outgoing).await {
                        Ended::ByApplication => return,
                        Ended::ByBroker(status) => status,
                    }
                }
                Err(status) => status,
            };
            if let Err(status) = self.reattach(status, &mut budget).await {
                let context = format!("failed to receive from topic `{}`", self.topic);
                // The send fails only if the consumer was dropped.
                let _ = outgoing.send(Err(channel::failure(&context, &status))).await;
                return;
            }
        }
    }

    /// Backs off, then looks the topic up and resubscribes. Fails on a permanent error or too many
    /// retries; transient errors are left to the next attempt.
    async fn reattach(&self, lost: Status, budget: &mut RetryBudget) -> Result<(), Status> {
        if !channel::is_retryable(&lost) || !budget.try_spend() {
            return Err(lost);
        }
        tokio::time::sleep(backoff(budget.failures())).await;
        match Self::attach(&self.cluster, &self.topic, &self.spec).await {
            Ok(fresh) => {
                *self.attachment.lock().unwrap_or_else(PoisonError::into_inner) = fresh;
                Ok(())
            }
            Err(status) if channel::is_retryable(&status) => {
                super::warn_if_unavailable(&status);
                Ok(())
            }
            Err(status) => Err(status),
        }
    }

    async fn open(&self) -> Result<Streaming<proto::StreamMessage>, Status> {
        let Attachment { route, consumer_id } = self.attachment();
        let request = route.request(proto::ReceiveRequest { request_id: 0, consumer_id });
        let mut client = ConsumerServiceClient::new(route.channel);
        call(client.receive_messages(request)).await
    }
}

/// The reason that a partition's message stream ended.
enum Ended {
    ByApplication,
    ByBroker(Status),
}

async fn forward(
    mut stream: Streaming<proto::StreamMessage>,
    partition: &Arc<Partition>,
    outgoing: &mpsc::Sender<Result<Received, Failure>>,
) -> Ended {
    loop {
        match stream.message().await {
            Ok(Some(message)) => {
                let partition = Arc::clone(partition);
                if outgoing.send(Ok(Received { message, partition })).await.is_err() {
                    return Ended::ByApplication;
                }
            }
            Ok(None) => return Ended::ByBroker(Status::unavailable("the stream ended")),
            Err(status) => return Ended::ByBroker(status),
        }
    }
}
