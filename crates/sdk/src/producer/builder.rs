//! Producer configuration and the open call.

use super::Producer;
use super::encoding::EncodingState;
use super::partitions::{Follower, PartitionOpener, PartitionSet};
use crate::error::Error;
use crate::names::unique_name;
use crate::stream::cluster::{BrokerRoute, ClusterConnections};
use crate::stream::growth::FollowedTopic;
use crate::stream::producer::{
    AbandonedOpen, BatchLimits, FirstAttempt, Following, OpenMode, OpenOutcome, ProducerSpec,
};
use danube_core::TopicName;
use danube_wire::proto::stream::{
    Delivery, Locate, PartitionOwner, SchemaReference, schema_reference::Version,
};
use futures::FutureExt;
use futures::future::{BoxFuture, join_all};
use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize};
use std::time::Duration;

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

/// The result of sending a topic's base name to the bootstrap broker.
enum BootstrapAnswer {
    Opened(PartitionSet),
    /// The existing partitions, and the route to the broker that listed them.
    Located(Vec<PartitionOwner>, BrokerRoute),
    /// The broker has not named itself, is unavailable or has refused.
    NeedsLookup(Option<AbandonedOpen>),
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

    /// Asks for a topic that stores its messages. An existing topic that stores nothing refuses the
    /// producer, unless it has the intent `realtime`. A missing topic is created as reliable, also
    /// without this call.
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
        self.open_with(None).await
    }

    /// Opens the producer. With `create_queue`, a missing topic becomes a task queue; that future
    /// runs only if the open request could not do so.
    pub(crate) async fn open_with(
        self,
        create_queue: Option<BoxFuture<'_, Result<(), Error>>>,
    ) -> Result<Producer, Error> {
        TopicName::parse(&self.topic).map_err(|fault| {
            Error::refused(fault.kind, &format!("topic `{}`", self.topic), fault.message)
        })?;
        let asked = self.ask_bootstrap(create_queue.is_some());
        let (partitions, follower) = match self.within_timeout(asked).await?? {
            BootstrapAnswer::Opened(partitions) => (Arc::new(partitions), None),
            BootstrapAnswer::Located(owners, asked) => self.open_located(&owners, &asked).await?,
            BootstrapAnswer::NeedsLookup(abandoned) => {
                if let Some(create_queue) = create_queue {
                    create_queue.await?;
                }
                let targets = self.within_timeout(self.targets()).await??;
                self.open_partitions(&targets, |_| FirstAttempt::Lookup(abandoned.clone())).await?
            }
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
            encoding: EncodingState::new(self.schema.as_ref()),
        };
        // Fetch the schema now, so that the first publish does not wait for the registry.
        producer.schema_to_check().await;
        Ok(producer)
    }

    /// Limits a step that finds the topic's partitions to the producer's timeout.
    async fn within_timeout<T>(&self, step: impl Future<Output = T>) -> Result<T, Error> {
        tokio::time::timeout(self.limits.timeout, step).await.map_err(|_| {
            let doing = format!("opening a producer on topic `{}`", self.topic);
            Error::Timeout { doing, after: self.limits.timeout }
        })
    }

    /// Sends one open request with the topic's base name to the bootstrap broker.
    async fn ask_bootstrap(&self, task_queue: bool) -> Result<BootstrapAnswer, Error> {
        let Some(stream) = self.cluster.bootstrap_stream() else {
            return Ok(BootstrapAnswer::NeedsLookup(None));
        };
        if self.cluster.unless_silent(stream.locates()).await != Some(true) {
            return Ok(BootstrapAnswer::NeedsLookup(None));
        }
        let locate = if self.partitions.is_some() { Locate::Always } else { Locate::IfNeeded };
        let first = FirstAttempt::Only(Arc::clone(&stream), OpenMode { locate, task_queue });
        let (set, mut pending) =
            self.opener().start(&[], std::slice::from_ref(&self.topic), |_| first.clone());
        Ok(match self.cluster.unless_silent(pending.remove(0)).await {
            Some(Ok(Ok(OpenOutcome::Opened))) => BootstrapAnswer::Opened(set),
            // The list is empty if the topic has just been deleted.
            Some(Ok(Ok(OpenOutcome::Located(owners))))
                if !owners.is_empty() || self.partitions.is_some() =>
            {
                BootstrapAnswer::Located(owners, stream.route().clone())
            }
            Some(Ok(Err(error @ Error::Timeout { .. }))) => return Err(error),
            Some(_) => BootstrapAnswer::NeedsLookup(None),
            // Dropping the set closes the producer if it still opens.
            None => {
                let may_conflict = self.name.is_some() || self.exclusive;
                BootstrapAnswer::NeedsLookup(may_conflict.then(|| AbandonedOpen {
                    broker_url: stream.broker_url().to_owned(),
                    ended: join_all(set.take_tasks()).map(drop).boxed().shared(),
                }))
            }
        })
    }

    /// Opens the partitions on their `owners`. The broker that was `asked` creates missing ones.
    async fn open_located(
        &self,
        owners: &[PartitionOwner],
        asked: &BrokerRoute,
    ) -> Result<(Arc<PartitionSet>, Option<Follower>), Error> {
        let mut existing = Vec::new();
        let mut attempts = HashMap::new();
        for owner in owners {
            let route = BrokerRoute::of_owner(owner);
            let attempt = route.map_or(FirstAttempt::Lookup(None), FirstAttempt::At);
            attempts.insert(owner.topic.clone(), attempt);
            existing.push(owner.topic.clone());
        }
        let create = FirstAttempt::At(asked.clone());
        let targets = self.requested_partitions().unwrap_or(existing);
        self.open_partitions(&targets, |topic| attempts.get(topic).unwrap_or(&create).clone()).await
    }

    /// Opens each partition on its owner. Also returns the task that opens added partitions.
    async fn open_partitions(
        &self,
        targets: &[String],
        first: impl Fn(&str) -> FirstAttempt,
    ) -> Result<(Arc<PartitionSet>, Option<Follower>), Error> {
        let followed =
            FollowedTopic::new(&self.topic, targets).filter(|_| self.partitions.is_none());
        let mut opener = self.opener();
        opener.spec.following =
            followed.is_some().then(|| Following { count: targets.len(), refused: Arc::default() });
        let partitions = Arc::new(opener.open(&[], targets, first).await?);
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
            following: None,
        };
        PartitionOpener { cluster: Arc::clone(&self.cluster), spec, limits: self.limits.clone() }
    }

    /// Returns the partition names if the application has set their count.
    fn requested_partitions(&self) -> Option<Vec<String>> {
        Some((0..self.partitions?).map(|index| format!("{}-part-{index}", self.topic)).collect())
    }

    /// Returns the partitions to publish to. Retries the lookup until a broker responds.
    async fn targets(&self) -> Result<Vec<String>, Error> {
        if let Some(requested) = self.requested_partitions() {
            return Ok(requested);
        }
        let partitions = self.cluster.partitions_with_retry(&self.topic).await?;
        Ok(if partitions.is_empty() { vec![self.topic.clone()] } else { partitions })
    }
}
