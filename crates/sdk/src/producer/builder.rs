//! Producer configuration and the open call.

use super::Producer;
use super::partitions::{PartitionOpener, PartitionSet};
use crate::error::Error;
use crate::names::unique_name;
use crate::session::cluster::{ClusterConnections, HEDGE_DELAY};
use crate::session::growth::FollowedTopic;
use crate::session::producer::{BatchLimits, ProducerSpec};
use danube_core::TopicName;
use danube_wire::proto::stream::{Delivery, SchemaReference, schema_reference::Version};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize};
use std::time::Duration;
use tokio::task::JoinHandle;

/// Default maximum number of messages in a publish batch.
const BATCH_MESSAGES_DEFAULT: u32 = 1_000;
/// Default encoded size in bytes at which a publish batch is full.
const BATCH_BYTES_DEFAULT: usize = 60 * 1024;
/// Largest configurable batch size in encoded bytes. A single message may exceed it.
const BATCH_BYTES_MAX: usize = 2 * 1024 * 1024;
/// Largest configurable number of messages per batch.
const BATCH_MESSAGES_MAX: u32 = 16_384;

/// Selects the schema subject and version that a producer publishes with.
///
/// ```
/// use danube_sdk::SchemaChoice;
///
/// let newest = SchemaChoice::latest("order-events");
/// let exactly = SchemaChoice::version("order-events", 3);
/// let no_older = SchemaChoice::at_least("order-events", 2);
/// # let _ = (newest, exactly, no_older);
/// ```
#[derive(Debug, Clone, PartialEq)]
pub struct SchemaChoice(SchemaReference);

impl SchemaChoice {
    /// Selects the version that is the latest when the producer opens.
    pub fn latest(subject: impl Into<String>) -> SchemaChoice {
        SchemaChoice::new(subject.into(), Version::Latest(true))
    }

    /// Selects exactly the given version.
    pub fn version(subject: impl Into<String>, version: u32) -> SchemaChoice {
        SchemaChoice::new(subject.into(), Version::Pinned(version))
    }

    /// Selects the latest version of the schema subject. Opening the producer fails if that version
    /// is older than `version`.
    pub fn at_least(subject: impl Into<String>, version: u32) -> SchemaChoice {
        SchemaChoice::new(subject.into(), Version::AtLeast(version))
    }

    fn new(subject: String, version: Version) -> SchemaChoice {
        SchemaChoice(SchemaReference { subject, version: Some(version) })
    }
}

/// Configures a producer. Created by [`Client::producer`](crate::Client::producer).
///
/// ```no_run
/// # async fn example(client: danube_sdk::Client) -> Result<(), danube_sdk::Error> {
/// use std::time::Duration;
///
/// let producer = client
///     .producer("/default/orders")
///     .name("till-4")
///     .linger(Duration::from_millis(2))
///     .open()
///     .await?;
/// # Ok(())
/// # }
/// ```
#[derive(Debug)]
#[must_use = "a builder does nothing until `open` is called"]
pub struct ProducerBuilder {
    cluster: Arc<ClusterConnections>,
    topic: String,
    name: Option<String>,
    partitions: Option<u32>,
    exclusive: bool,
    delivery: Delivery,
    schema: Option<SchemaReference>,
    validate_payloads: bool,
    limits: BatchLimits,
}

impl ProducerBuilder {
    pub(crate) fn new(cluster: Arc<ClusterConnections>, topic: &str) -> ProducerBuilder {
        let timeout = cluster.options.call_timeout;
        ProducerBuilder {
            cluster,
            topic: topic.to_owned(),
            name: None,
            partitions: None,
            exclusive: false,
            delivery: Delivery::Unspecified,
            schema: None,
            validate_payloads: true,
            limits: BatchLimits {
                batch_messages_max: BATCH_MESSAGES_DEFAULT,
                batch_bytes_max: BATCH_BYTES_DEFAULT,
                linger: Duration::ZERO,
                timeout,
            },
        }
    }

    /// Sets the producer name, which must be unique on the topic. The broker deduplicates by name,
    /// so keep it the same across restarts. The default is a random name. On partition `i` of a
    /// partitioned topic the producer is called `<name>-<i>`.
    pub fn name(mut self, name: impl Into<String>) -> ProducerBuilder {
        self.name = Some(name.into());
        self
    }

    /// Requests exclusive access: no other producer may publish to the topic while this one is
    /// open.
    pub fn exclusive(mut self) -> ProducerBuilder {
        self.exclusive = true;
        self
    }

    /// Publishes to partitions 0 to `count - 1`, and creates those that do not exist. By default
    /// the producer uses the existing partitions, and those that are added later.
    pub fn partitions(mut self, count: u32) -> ProducerBuilder {
        self.partitions = Some(count.max(1));
        self
    }

    /// Makes the topic reliable, which means that it stores its messages, if this producer creates
    /// the topic. This is the default.
    pub fn reliable(mut self) -> ProducerBuilder {
        self.delivery = Delivery::Reliable;
        self
    }

    /// Makes the topic non-reliable if this producer creates it: messages are not stored and reach
    /// only the consumers that are connected.
    pub fn non_reliable(mut self) -> ProducerBuilder {
        self.delivery = Delivery::NonReliable;
        self
    }

    /// Sets the schema of the messages. The producer validates each payload against it, and the
    /// broker validates according to the topic's policy.
    pub fn schema(mut self, schema: SchemaChoice) -> ProducerBuilder {
        self.schema = Some(schema.0);
        self
    }

    /// Sets whether the producer validates payloads against its schema (default true). Validation
    /// is skipped if the producer is not authorized to read the schema.
    pub fn validate_payloads(mut self, validate: bool) -> ProducerBuilder {
        self.validate_payloads = validate;
        self
    }

    /// Sets the maximum number of messages per batch (1 to 16,384; default 1,000).
    pub fn batch_messages(mut self, count_max: u32) -> ProducerBuilder {
        self.limits.batch_messages_max = count_max.clamp(1, BATCH_MESSAGES_MAX);
        self
    }

    /// Sets the encoded size at which a batch is full (up to 2 MiB; default 60 KiB).
    pub fn batch_bytes(mut self, len_max: usize) -> ProducerBuilder {
        self.limits.batch_bytes_max = len_max.clamp(1, BATCH_BYTES_MAX);
        self
    }

    /// Sets how long a partial batch waits for more messages (default zero).
    ///
    /// With zero linger, a batch is sent as soon as the connection is free, so batches still grow
    /// under load. Even then, a client with publishes in flight on many topics may delay small
    /// batches by up to 2 ms to send them together.
    pub fn linger(mut self, linger: Duration) -> ProducerBuilder {
        self.limits.linger = linger;
        self
    }

    /// Sets the timeout from a publish call to the broker's acknowledgement. The default is the
    /// client's call timeout.
    pub fn timeout(mut self, timeout: Duration) -> ProducerBuilder {
        self.limits.timeout = timeout;
        self
    }

    /// Opens the producer on every partition. Creates the topic if it does not exist and the broker
    /// allows it.
    ///
    /// # Errors
    /// Fails if the broker rejects the producer, or is unreachable for the whole timeout.
    ///
    /// ```no_run
    /// # async fn example(client: danube_sdk::Client) -> Result<(), danube_sdk::Error> {
    /// let producer = client.producer("/default/orders").exclusive().open().await?;
    /// # Ok(())
    /// # }
    /// ```
    pub async fn open(self) -> Result<Producer, Error> {
        TopicName::parse(&self.topic).map_err(|fault| {
            Error::refused(fault.kind, &format!("topic `{}`", self.topic), fault.message)
        })?;
        let (partitions, follower) = match self.open_without_lookup().await? {
            Some(partitions) => (partitions, None),
            None => self.open_with_lookup().await?,
        };
        let validates =
            cfg!(feature = "schemas") && self.validate_payloads && self.schema.is_some();
        let producer = Producer {
            topic: self.topic,
            cluster: self.cluster,
            follower,
            partitions,
            round_robin: AtomicUsize::new(0),
            validates: AtomicBool::new(validates),
        };
        // Fetch the schema now, so that the first publish does not wait for the registry.
        producer.schema_to_check().await;
        Ok(producer)
    }

    /// Tries to open the producer in one round trip on an existing session. Returns `None` if a
    /// lookup is needed: a broker refuses a topic that is partitioned or has another owner.
    async fn open_without_lookup(&self) -> Result<Option<PartitionSet>, Error> {
        let is_standalone = self.cluster.is_standalone();
        // In a cluster, a silent broker must not block the topics of others, so the request may be
        // abandoned. If it completed later, it could fence a named or an exclusive producer.
        let may_abandon = self.name.is_none() && !self.exclusive;
        let applies = self.partitions.is_none() && (is_standalone || may_abandon);
        let Some(session) = self.cluster.bootstrap_session().filter(|_| applies) else {
            return Ok(None);
        };
        let opener = self.opener();
        let opened = tokio::select! {
            biased;
            opened = opener.open(&[], std::slice::from_ref(&self.topic), Some(&session)) => opened,
            () = tokio::time::sleep(HEDGE_DELAY), if !is_standalone => {
                self.cluster.bootstrap_timed_out();
                return Ok(None);
            }
        };
        match opened {
            Err(error @ Error::Timeout { .. }) if is_standalone => Err(error),
            opened => Ok(opened.ok()),
        }
    }

    /// Opens each partition on its owner. Also returns the task that opens added partitions.
    async fn open_with_lookup(&self) -> Result<(PartitionSet, Option<JoinHandle<()>>), Error> {
        let targets = tokio::time::timeout(self.limits.timeout, self.targets()).await;
        let targets = targets.unwrap_or_else(|_| {
            let doing = format!("partition lookup for topic `{}`", self.topic);
            Err(Error::Timeout { doing, after: self.limits.timeout })
        })?;
        let opener = self.opener();
        let mut partitions = opener.open(&[], &targets, None).await?;
        let followed =
            FollowedTopic::new(&self.topic, &targets).filter(|_| self.partitions.is_none());
        let follower = followed.map(|topic| partitions.follow(opener, topic));
        Ok((partitions, follower))
    }

    /// Returns the settings for one attempt to open. An unnamed producer gets a new name each time.
    fn opener(&self) -> PartitionOpener {
        let spec = ProducerSpec {
            topic: self.topic.as_str().into(),
            name: self.name.clone().unwrap_or_else(unique_name),
            exclusive: self.exclusive,
            delivery: self.delivery,
            schema: self.schema.clone(),
        };
        PartitionOpener { cluster: Arc::clone(&self.cluster), spec, limits: self.limits.clone() }
    }

    /// Returns the partitions to publish to. Retries the lookup until a broker responds.
    async fn targets(&self) -> Result<Vec<String>, Error> {
        if let Some(count) = self.partitions {
            return Ok((0..count).map(|index| format!("{}-part-{index}", self.topic)).collect());
        }
        let partitions = self.cluster.partitions_with_retry(&self.topic).await?;
        Ok(if partitions.is_empty() { vec![self.topic.clone()] } else { partitions })
    }
}
