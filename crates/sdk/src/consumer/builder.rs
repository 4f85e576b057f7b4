//! Consumer configuration and the subscribe call.

use super::Consumer;
use crate::error::Error;
use crate::names::{qualified, unique_name};
use crate::reader::{PayloadReader, ReaderVersion};
use crate::stream::cluster::{ClusterConnections, is_pattern};
use crate::stream::consumer::{ConsumerSpec, ConsumerSupervisor, WorkerLeases};
use crate::stream::growth::FollowedTopic;
use danube_core::position::{check_offset_in, check_start_in_many};
use danube_core::{FaultKind, Offset, SubscriptionName, TopicName, TopicPattern};
use danube_wire::proto::stream::{
    Credit, OpenConsumer, Position as WirePosition, RetryPolicy, SubscriptionType, position::At,
};
use futures::future::try_join_all;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

/// Default time for which a consumer delays an ack so that it can send several acks together.
const ACK_LINGER_DEFAULT: Duration = Duration::from_millis(5);
/// Default maximum number of messages that a consumer buffers ahead of the application.
const PREFETCH_DEFAULT: u32 = 1_000;
/// Default maximum number of encoded message bytes that a consumer buffers ahead of the
/// application.
const PREFETCH_BYTES_DEFAULT: u64 = 32 * 1024 * 1024;
/// Smallest configurable prefetch buffer, in bytes. The consumer grants the broker new flow-control
/// credit whenever a quarter of the buffer is free, and that quarter must not round to zero.
const PREFETCH_BYTES_MIN: u64 = 64 * 1024;
/// The types that a broker of 0.4.0 would change to shared, for a consumer that names none.
const KEPT_TYPES: [i32; 3] = [
    SubscriptionType::Exclusive as i32,
    SubscriptionType::Failover as i32,
    SubscriptionType::KeyShared as i32,
];

/// The start position of a new subscription. An existing subscription continues from its cursor.
///
/// ```
/// use danube_sdk::Position;
///
/// let everything = Position::Earliest;
/// let the_last_hour = Position::Time(1_700_000_000_000 - 3_600_000);
/// # let _ = (everything, the_last_hour);
/// ```
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Position {
    /// Start at the oldest retained message.
    Earliest,
    /// Start with the next message that is published.
    Latest,
    /// Start at this offset. The consumer must have only one topic or partition.
    Offset(u64),
    /// Start at the first message that the broker received at or after this time, in milliseconds
    /// since the Unix epoch.
    Time(u64),
}

impl Position {
    fn to_proto(self) -> WirePosition {
        let at = match self {
            Position::Earliest => At::Earliest(true),
            Position::Latest => At::Latest(true),
            Position::Offset(offset) => At::Offset(offset),
            Position::Time(ms) => At::Time(ms),
        };
        WirePosition { at: Some(at) }
    }
}

/// Configures a consumer. Created by [`Client::consumer`](crate::Client::consumer).
///
/// ```no_run
/// # async fn example(client: danube_sdk::Client) -> Result<(), danube_sdk::Error> {
/// use danube_sdk::Position;
///
/// let consumer = client
///     .consumer("/default/orders", "billing")
///     .key_shared(["customer-*"])
///     .start(Position::Earliest)
///     .prefetch(200)
///     .subscribe()
///     .await?;
/// # Ok(())
/// # }
/// ```
#[derive(Debug)]
#[must_use = "a builder does nothing until `subscribe` is called"]
pub struct ConsumerBuilder {
    cluster: Arc<ClusterConnections>,
    topics: Vec<String>,
    subscription: String,
    name: Option<String>,
    kind: Option<SubscriptionType>,
    key_filters: Vec<String>,
    start: Option<Position>,
    credit: Credit,
    in_flight_max: u32,
    ack_linger: Duration,
    leases: Option<Arc<WorkerLeases>>,
    retry: Option<RetryPolicy>,
    pub(crate) reader: Arc<PayloadReader>,
}

impl ConsumerBuilder {
    pub(crate) fn new(
        cluster: Arc<ClusterConnections>,
        topic: &str,
        subscription: &str,
    ) -> ConsumerBuilder {
        ConsumerBuilder {
            reader: Arc::new(PayloadReader::new(Arc::clone(&cluster), None)),
            cluster,
            topics: vec![topic.to_owned()],
            subscription: subscription.to_owned(),
            name: None,
            kind: None,
            key_filters: Vec::new(),
            start: None,
            credit: Credit {
                consumer: 0,
                messages: PREFETCH_DEFAULT,
                bytes: PREFETCH_BYTES_DEFAULT,
            },
            in_flight_max: 0,
            ack_linger: ACK_LINGER_DEFAULT,
            leases: None,
            retry: None,
        }
    }

    /// Adds another topic or topic pattern to receive from.
    ///
    /// ```no_run
    /// # async fn example(client: danube_sdk::Client) -> Result<(), danube_sdk::Error> {
    /// let jobs =
    ///     client.consumer("/tenants/*/jobs", "workers").and("/system/jobs").subscribe().await?;
    /// # Ok(())
    /// # }
    /// ```
    pub fn and(mut self, topic: impl Into<String>) -> ConsumerBuilder {
        let topic: String = topic.into();
        self.topics.push(qualified(&topic).into_owned());
        self
    }

    /// Sets the consumer name, which must be unique within the subscription. A new consumer with
    /// the same name replaces the old one. The default is a random name.
    pub fn name(mut self, name: impl Into<String>) -> ConsumerBuilder {
        self.name = Some(name.into());
        self
    }

    /// Accepts an existing subscription of any type, and creates a missing one as shared. This is
    /// the default. With any other choice, a subscription of another type refuses the consumer.
    pub fn keep_type(mut self) -> ConsumerBuilder {
        self.kind = None;
        self.key_filters.clear();
        self
    }

    /// Uses a shared subscription, which distributes messages round-robin among its consumers.
    pub fn shared(mut self) -> ConsumerBuilder {
        self.kind = Some(SubscriptionType::Shared);
        self
    }

    /// Uses an exclusive subscription: a single consumer receives all messages in order.
    pub fn exclusive(mut self) -> ConsumerBuilder {
        self.kind = Some(SubscriptionType::Exclusive);
        self
    }

    /// Uses a failover subscription: the longest-connected consumer receives all messages, and the
    /// next one takes over when it disconnects.
    pub fn failover(mut self) -> ConsumerBuilder {
        self.kind = Some(SubscriptionType::Failover);
        self
    }

    /// Uses a key-shared subscription: all messages with the same key go to one consumer, in order.
    ///
    /// `filters` are patterns for the keys that this consumer accepts. An empty list accepts all
    /// keys.
    pub fn key_shared<F: Into<String>>(
        mut self,
        filters: impl IntoIterator<Item = F>,
    ) -> ConsumerBuilder {
        self.kind = Some(SubscriptionType::KeyShared);
        self.key_filters = filters.into_iter().map(Into::into).collect();
        self
    }

    /// Sets the start position. It applies only if this consumer creates the subscription. The
    /// default is the earliest retained message, or a task queue's earliest unfinished one.
    pub fn start(mut self, at: Position) -> ConsumerBuilder {
        self.start = Some(at);
        self
    }

    /// Sets how many messages the client buffers ahead of the application, across all partitions
    /// on one broker (default 1,000). A message that is only buffered does not count towards its
    /// limit of delivery attempts, but other consumers cannot receive it.
    pub fn prefetch(mut self, messages: u32) -> ConsumerBuilder {
        self.credit.messages = messages.max(1);
        self
    }

    /// Sets the size of the prefetch buffer in encoded bytes (default 32 MiB, minimum 64 KiB).
    pub fn prefetch_bytes(mut self, bytes: u64) -> ConsumerBuilder {
        self.credit.bytes = bytes.max(PREFETCH_BYTES_MIN);
        self
    }

    /// Limits how many delivered but unacknowledged messages the subscription may have on each
    /// topic, counted across all its consumers, so that a topic with a large backlog cannot starve
    /// the others.
    ///
    /// The limit ends when this consumer leaves. Among several, the most recent one wins. A limit
    /// that an operator has set with `danube ctl topics set-dispatch-config` takes precedence.
    pub fn in_flight_max(mut self, messages: u32) -> ConsumerBuilder {
        self.in_flight_max = messages;
        self
    }

    /// Sets how long the consumer delays an ack so that it can send several together (default 5 ms;
    /// zero sends each immediately). Awaiting an ack ends the delay. If the application crashes
    /// during the delay, the broker redelivers those messages.
    pub fn ack_linger(mut self, time: Duration) -> ConsumerBuilder {
        self.ack_linger = time;
        self
    }

    /// Sets the schema version that [`Consumer::typed`] and [`Task::value`](crate::Task::value)
    /// read each message as: a number or [`ReaderVersion::Latest`], of the message's own subject.
    /// By default, it is the version that wrote the message.
    ///
    /// Avro data is resolved as its specification says, with defaults, aliases and promotions. A
    /// JSON document is validated against this version and is not changed. Protobuf is decoded with
    /// this version's message type. Raw payloads, and messages without a schema, are unaffected.
    pub fn reader_version(mut self, version: impl Into<ReaderVersion>) -> ConsumerBuilder {
        self.reader = Arc::new(PayloadReader::new(Arc::clone(&self.cluster), Some(version.into())));
        self
    }

    /// Configures the consumer for a task worker that runs up to `concurrency` tasks at once.
    /// Deliveries bypass the prefetch buffer and go to `leases`, which starts a task for each.
    pub(crate) fn for_worker(
        mut self,
        concurrency: u32,
        leases: Arc<WorkerLeases>,
        retry: Option<RetryPolicy>,
    ) -> ConsumerBuilder {
        // A task returns its credit when it ends, so only the message count limits a worker.
        self.credit = Credit { consumer: 0, messages: concurrency, bytes: u64::MAX / 4 };
        self.leases = Some(leases);
        self.retry = retry;
        self
    }

    /// Subscribes to all partitions, including those that are added later, and creates the
    /// subscription if it does not exist.
    ///
    /// With a topic pattern, the consumer also receives from matching topics that are created
    /// later, starting at their first message, even if it was not running then. A matching topic
    /// that refuses the consumer is [reported](crate::ClientBuilder::on_warning) and joined later.
    ///
    /// # Errors
    /// Fails if a topic does not exist, if the broker rejects the subscription, or if the broker is
    /// unreachable for the call timeout.
    ///
    /// ```no_run
    /// # async fn example(client: danube_sdk::Client) -> Result<(), danube_sdk::Error> {
    /// let consumer = client.consumer("/default/orders", "billing").subscribe().await?;
    /// # Ok(())
    /// # }
    /// ```
    pub async fn subscribe(self) -> Result<Consumer, Error> {
        let topic = self.topics.join(", ");
        let operation = format!("subscription `{}` on topic `{topic}`", self.subscription);
        let malformed =
            |fault: danube_core::Fault| Error::refused(fault.kind, &operation, fault.message);
        SubscriptionName::parse(&self.subscription).map_err(malformed)?;
        let (patterns, names): (Vec<_>, Vec<_>) =
            self.topics.iter().partition(|topic| is_pattern(topic));
        let patterns = patterns.into_iter().map(|pattern| TopicPattern::parse(pattern));
        let patterns: Vec<_> = patterns.collect::<Result<_, _>>().map_err(malformed)?;
        let mut topics: BTreeSet<String> = patterns.iter().map(ToString::to_string).collect();
        let offset = match self.start {
            Some(Position::Offset(offset)) => Some(danube_core::Position::Offset(Offset(offset))),
            _ => None,
        };
        let mut followed = Vec::new();
        for name in names {
            let parsed = TopicName::parse(name).map_err(malformed)?;
            if patterns.iter().any(|pattern| pattern.matches(&parsed.base())) {
                continue;
            }
            let partitions = self.cluster.partitions_with_retry(name).await?;
            if partitions.is_empty() {
                let reason = format!(
                    "topic `{name}` does not exist; create it with `danube ctl topics create \
                     {name} --intent event_stream`"
                );
                return Err(Error::refused(FaultKind::NotFound, &operation, reason));
            }
            if offset.is_some() {
                check_offset_in(name, &partitions).map_err(malformed)?;
            }
            followed.extend(FollowedTopic::new(name, &partitions));
            topics.extend(partitions);
        }
        if topics.len() > 1 || !patterns.is_empty() {
            check_start_in_many(&topic, offset).map_err(malformed)?;
        }
        let is_worker = self.leases.is_some();
        let open = OpenConsumer {
            consumer: 0,
            subscription: self.subscription.clone(),
            consumer_name: self.name.clone().unwrap_or_else(unique_name),
            r#type: self.kind.map(i32::from),
            kept_types: if self.kind.is_none() { KEPT_TYPES.to_vec() } else { Vec::new() },
            key_filters: self.key_filters,
            start: self.start.map(Position::to_proto),
            in_flight_max: self.in_flight_max,
            concurrency: if is_worker { self.credit.messages } else { 0 },
            retry: self.retry,
            isolates_suspects: true,
            reports_starts: !is_worker,
            has_other_topics: topics.len() > 1 || !patterns.is_empty(),
            ..OpenConsumer::default()
        };
        let spec = ConsumerSpec {
            open,
            credit: self.credit,
            ack_linger: self.ack_linger,
            leases: self.leases,
        };
        let (supervisor, subscribed) = ConsumerSupervisor::new(&self.cluster, spec, topics);
        let task = Some(tokio::spawn(Arc::clone(&supervisor).run(followed.clone())));
        // Build the consumer before waiting: if one topic fails, dropping the consumer unsubscribes
        // from the other topics.
        let consumer = Consumer { topic, supervisor, task, reader: self.reader };
        let closed = |_| Error::Closed { who: operation.clone() };
        for result in try_join_all(subscribed).await.map_err(closed)? {
            result?;
        }
        // A partition that was added during this call has not inherited a new subscription.
        for topic in followed {
            if let Some(partitions) = topic.look_up_growth(&self.cluster).await {
                consumer.supervisor.join_missing(&partitions);
            }
        }
        Ok(consumer)
    }
}
