//! A compatible API producer that routes messages to partitions by key or round-robin.

use super::route::{Cluster, Route};
use super::{GROWTH_CHECK_INTERVAL, RETRIES_MAX, backoff, with_retries};
use crate::message::{Message, SchemaTag, unix_ms};
use crate::retries::RetryBudget;
use danube_commands::channel::{self, call};
use danube_commands::failure::Failure;
use danube_core::ids::partition_of;
use danube_core::task::partition_key;
use danube_wire::proto::danube as proto;
use proto::producer_service_client::ProducerServiceClient;
use proto::schema_reference::VersionRef;
use std::time::Instant;
use tonic::Status;

/// Settings for creating a producer.
#[derive(Debug, Clone)]
pub struct ProducerSpec {
    /// Producer name; on partition `i` it becomes `<name>-<i>`.
    pub name: String,
    /// Topic name in the form `/namespace/topic`.
    pub topic: String,
    /// Number of partitions to publish to; `None` uses the existing ones.
    pub partitions: Option<u32>,
    /// Whether the topic is created as reliable if it does not exist.
    pub reliable: bool,
    /// Schema version to tag messages with.
    pub schema: Option<SchemaTag>,
}

/// A message that was acknowledged.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Sent {
    /// Name of the partition that accepted the message.
    pub topic: String,
    /// Request id echoed in the broker's acknowledgement.
    pub request_id: u64,
}

/// A producer on all partitions of a topic.
#[derive(Debug)]
pub struct Producer {
    partitions: Vec<PartitionProducer>,
    next_partition: usize,
    /// When the producer last looked for added partitions.
    checked_at: Instant,
}

impl Producer {
    /// Attaches a producer to each partition in turn, creating missing ones.
    pub async fn create(cluster: &Cluster, spec: ProducerSpec) -> Result<Producer, Failure> {
        let context = format!("cannot create a producer on topic `{}`", spec.topic);
        let targets = targets(cluster, &spec).await.map_err(|s| channel::failure(&context, &s))?;
        let mut partitions = Vec::with_capacity(targets.len());
        for (topic, name) in targets {
            let attach = || PartitionProducer::attach(cluster, &topic, &name, &spec);
            let attached = with_retries(attach).await;
            partitions.push(attached.map_err(|status| channel::failure(&context, &status))?);
        }
        Ok(Producer { partitions, next_partition: 0, checked_at: Instant::now() })
    }

    /// Attaches to the partitions that the topic has gained.
    async fn attach_added(&self) -> Result<Vec<PartitionProducer>, Status> {
        let mut added = Vec::new();
        let first = self.partitions.first().filter(|first| first.topic != first.spec.topic);
        if let Some(PartitionProducer { cluster, spec, .. }) = first {
            for (topic, name) in targets(cluster, spec).await?.iter().skip(self.partitions.len()) {
                added.push(PartitionProducer::attach(cluster, topic, name, spec).await?);
            }
        }
        Ok(added)
    }

    pub fn partition_count(&self) -> usize {
        self.partitions.len()
    }

    /// Publishes one message and waits for its acknowledgement, retrying transient errors.
    pub async fn send(&mut self, message: &Message) -> Result<Sent, Failure> {
        if self.checked_at.elapsed() >= GROWTH_CHECK_INTERVAL {
            // After a failure the known partitions stay in use until the next check.
            let added = self.attach_added().await.unwrap_or_default();
            self.partitions.extend(added);
            self.checked_at = Instant::now();
        }
        let key = partition_key(message.key.as_deref(), |name| {
            message.attributes.get(name).map(String::as_str)
        });
        let index = match key {
            Some(key) => partition_of(key, self.partitions.len()),
            None => {
                let index = self.next_partition;
                self.next_partition = (self.next_partition + 1) % self.partitions.len();
                index
            }
        };
        let partition = &mut self.partitions[index];
        partition.send(message).await.map_err(|status| {
            channel::failure(&format!("message refused by topic `{}`", partition.topic), &status)
        })
    }
}

/// Returns the topic name and producer name for each partition.
async fn targets(cluster: &Cluster, spec: &ProducerSpec) -> Result<Vec<(String, String)>, Status> {
    let numbered = |topics: Vec<String>| {
        let named = topics.into_iter().enumerate();
        named.map(|(index, topic)| (topic, format!("{}-{index}", spec.name))).collect()
    };
    if let Some(count) = spec.partitions {
        return Ok(numbered((0..count).map(|i| format!("{}-part-{i}", spec.topic)).collect()));
    }
    let found = with_retries(|| cluster.partitions(&spec.topic)).await?;
    if found.is_empty() || found == [spec.topic.as_str()] {
        return Ok(vec![(spec.topic.clone(), spec.name.clone())]);
    }
    Ok(numbered(found))
}

/// A producer on one topic partition.
#[derive(Debug)]
struct PartitionProducer {
    cluster: Cluster,
    topic: String,
    name: String,
    spec: ProducerSpec,
    route: Route,
    producer_id: u64,
    requests: u64,
}

impl PartitionProducer {
    async fn attach(
        cluster: &Cluster,
        topic: &str,
        name: &str,
        spec: &ProducerSpec,
    ) -> Result<PartitionProducer, Status> {
        let route = cluster.route(topic).await?;
        let strategy = if spec.reliable {
            proto::DispatchStrategy::Reliable
        } else {
            proto::DispatchStrategy::NonReliable
        };
        let request = proto::ProducerRequest {
            request_id: 0,
            producer_name: name.to_owned(),
            topic_name: topic.to_owned(),
            schema_ref: spec.schema.as_ref().map(|schema| proto::SchemaReference {
                subject: schema.subject.clone(),
                version_ref: Some(VersionRef::PinnedVersion(schema.version)),
            }),
            producer_access_mode: proto::ProducerAccessMode::Shared.into(),
            dispatch_strategy: strategy.into(),
        };
        let mut client = ProducerServiceClient::new(route.channel.clone());
        let response = call(client.create_producer(route.request(request))).await?;
        Ok(PartitionProducer {
            cluster: cluster.clone(),
            topic: topic.to_owned(),
            name: name.to_owned(),
            spec: spec.clone(),
            route,
            producer_id: response.producer_id,
            requests: 0,
        })
    }

    async fn send(&mut self, message: &Message) -> Result<Sent, Status> {
        let mut budget = RetryBudget::new(RETRIES_MAX);
        loop {
            let status = match self.try_send(message).await {
                Ok(request_id) => return Ok(Sent { topic: self.topic.clone(), request_id }),
                Err(status) => status,
            };
            if !channel::is_retryable(&status) || !budget.try_spend() {
                return Err(status);
            }
            tokio::time::sleep(backoff(budget.failures())).await;
            self.reattach().await?;
        }
    }

    /// Looks the topic up again and reattaches. Only permanent errors are returned; transient ones
    /// are left to the next send.
    async fn reattach(&mut self) -> Result<(), Status> {
        match Self::attach(&self.cluster, &self.topic, &self.name, &self.spec).await {
            Ok(fresh) => *self = PartitionProducer { requests: self.requests, ..fresh },
            Err(status) if channel::is_retryable(&status) => super::warn_if_unavailable(&status),
            Err(status) => return Err(status),
        }
        Ok(())
    }

    async fn try_send(&mut self, message: &Message) -> Result<u64, Status> {
        self.requests += 1;
        let request = proto::StreamMessage {
            request_id: self.requests,
            msg_id: Some(proto::MsgId {
                producer_id: self.producer_id,
                topic_name: self.topic.clone(),
                broker_addr: self.route.broker_url.clone(),
                topic_offset: 0,
            }),
            payload: message.payload.clone(),
            publish_time: unix_ms(),
            producer_name: self.name.clone(),
            attributes: message.attributes.clone(),
            routing_key: message.key.clone(),
            schema_id: self.spec.schema.as_ref().map(|schema| schema.schema_id),
            schema_version: self.spec.schema.as_ref().map(|schema| schema.version),
            ..proto::StreamMessage::default()
        };
        let mut client = ProducerServiceClient::new(self.route.channel.clone());
        let response = call(client.send_message(self.route.request(request))).await?;
        Ok(response.request_id)
    }
}
