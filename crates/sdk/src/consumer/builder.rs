//! What a consumer is to be, and subscribing it.

use super::Consumer;
use crate::error::Error;
use crate::names::fresh_name;
use crate::session::cluster::{Cluster, is_pattern};
use crate::session::consumer::{Crew, Leases, Spec};
use danube_core::{FaultKind, SubscriptionName, TopicName, TopicPattern};
use danube_wire::proto::stream::{
    Credit, OpenConsumer, Position as WirePosition, SubscriptionType, position::At,
};
use futures::future::try_join_all;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

/// How long acks wait for others when nobody says.
const ACK_LINGER_DEFAULT: Duration = Duration::from_millis(5);
/// Messages that may wait for the application when nobody says.
const PREFETCH_DEFAULT: u32 = 1_000;
/// Encoded bytes that may wait for the application when nobody says.
const PREFETCH_BYTES_DEFAULT: u64 = 32 * 1024 * 1024;
/// The least of them, so that giving back a part is never giving back nothing.
const PREFETCH_BYTES_MIN: u64 = 64 * 1024;

/// Where a subscription that is made by subscribing starts. One that exists goes on where it is.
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
    /// At the first message that is kept.
    Earliest,
    /// At what is published from now on; this is the default.
    Latest,
    /// At this offset, of each partition.
    Offset(u64),
    /// At the first message that the broker took at this time or later, in milliseconds since the
    /// Unix epoch.
    Time(u64),
}

impl Position {
    fn on_wire(self) -> WirePosition {
        let at = match self {
            Position::Earliest => At::Earliest(true),
            Position::Latest => At::Latest(true),
            Position::Offset(offset) => At::Offset(offset),
            Position::Time(ms) => At::Time(ms),
        };
        WirePosition { at: Some(at) }
    }
}

/// What a consumer is to be; made with [`Client::consumer`](crate::Client::consumer).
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
#[must_use = "nothing happens before `subscribe`"]
pub struct ConsumerBuilder {
    cluster: Arc<Cluster>,
    topics: Vec<String>,
    subscription: String,
    name: Option<String>,
    kind: SubscriptionType,
    key_filters: Vec<String>,
    start: Option<Position>,
    credit: Credit,
    in_flight_max: u32,
    ack_linger: Duration,
    leases: Option<Arc<Leases>>,
}

impl ConsumerBuilder {
    pub(crate) fn new(cluster: Arc<Cluster>, topic: &str, subscription: &str) -> ConsumerBuilder {
        ConsumerBuilder {
            cluster,
            topics: vec![topic.to_owned()],
            subscription: subscription.to_owned(),
            name: None,
            kind: SubscriptionType::Shared,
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
        }
    }

    /// Receives from this topic, or pattern of topics, as well.
    ///
    /// ```no_run
    /// # async fn example(client: danube_sdk::Client) -> Result<(), danube_sdk::Error> {
    /// let jobs = client.consumer("/tenants/*/jobs", "workers").and("/system/jobs").subscribe().await?;
    /// # Ok(())
    /// # }
    /// ```
    pub fn and(mut self, topic: impl Into<String>) -> ConsumerBuilder {
        self.topics.push(topic.into());
        self
    }

    /// Its name: unique on the subscription; the same name takes over from itself. A new one when
    /// not set.
    pub fn name(mut self, name: impl Into<String>) -> ConsumerBuilder {
        self.name = Some(name.into());
        self
    }

    /// All consumers of the subscription in turn; this is the default.
    pub fn shared(mut self) -> ConsumerBuilder {
        self.kind = SubscriptionType::Shared;
        self
    }

    /// One consumer alone, everything in order.
    pub fn exclusive(mut self) -> ConsumerBuilder {
        self.kind = SubscriptionType::Exclusive;
        self
    }

    /// The consumer that has been there longest, and the next one when it goes.
    pub fn failover(mut self) -> ConsumerBuilder {
        self.kind = SubscriptionType::Failover;
        self
    }

    /// Messages of one key to one consumer, in order. `filters` are patterns of the keys that this
    /// one wants; none means all.
    pub fn key_shared<F: Into<String>>(
        mut self,
        filters: impl IntoIterator<Item = F>,
    ) -> ConsumerBuilder {
        self.kind = SubscriptionType::KeyShared;
        self.key_filters = filters.into_iter().map(Into::into).collect();
        self
    }

    /// Where the subscription starts if this call makes it.
    pub fn start(mut self, at: Position) -> ConsumerBuilder {
        self.start = Some(at);
        self
    }

    /// How many messages may wait here for the application, of all partitions together (default 1,000).
    /// Waiting costs no attempt, but what waits here is not with another consumer.
    pub fn prefetch(mut self, messages: u32) -> ConsumerBuilder {
        self.credit.messages = messages.max(1);
        self
    }

    /// How many encoded bytes may wait here (default 32 MiB, at least 64 KiB).
    pub fn prefetch_bytes(mut self, bytes: u64) -> ConsumerBuilder {
        self.credit.bytes = bytes.max(PREFETCH_BYTES_MIN);
        self
    }

    /// How many messages of each topic may be out at a time, over all consumers of the subscription. So one topic
    /// with a million of them leaves room for those of the others. The latest consumer that says so decides; a
    /// window that was set for a subscription (`danube ctl topics set-dispatch-config`) holds in any case.
    pub fn in_flight_max(mut self, messages: u32) -> ConsumerBuilder {
        self.in_flight_max = messages;
        self
    }

    /// How long acks that nobody awaits wait for others, so that one request carries many (default 5
    /// ms; 0 sends each at once). If the application dies meanwhile, their messages come again.
    pub fn ack_linger(mut self, time: Duration) -> ConsumerBuilder {
        self.ack_linger = time;
        self
    }

    /// Makes it a worker's: what it is given goes to `leases`, and not to its inbox.
    pub(crate) fn works(mut self, concurrency: u32, leases: Arc<Leases>) -> ConsumerBuilder {
        // A task's credit comes back when it has ended, whatever its size.
        self.credit = Credit { consumer: 0, messages: concurrency, bytes: u64::MAX / 4 };
        self.leases = Some(leases);
        self
    }

    /// Subscribes to every partition that there is now, and makes the subscription where it is new. Topics that
    /// a pattern names are joined as they are made, and then nothing of them is missed.
    ///
    /// # Errors
    /// There is no such topic, what the broker said, or that it could not be reached in time.
    ///
    /// ```no_run
    /// # async fn example(client: danube_sdk::Client) -> Result<(), danube_sdk::Error> {
    /// let consumer = client.consumer("/default/orders", "billing").subscribe().await?;
    /// # Ok(())
    /// # }
    /// ```
    pub async fn subscribe(self) -> Result<Consumer, Error> {
        let topic = self.topics.join(", ");
        let doing = format!("subscription `{}` on topic `{topic}`", self.subscription);
        let malformed =
            |fault: danube_core::Fault| Error::refused(fault.kind, &doing, fault.message);
        SubscriptionName::parse(&self.subscription).map_err(malformed)?;
        let (patterns, names): (Vec<_>, Vec<_>) =
            self.topics.iter().partition(|topic| is_pattern(topic));
        let patterns = patterns.into_iter().map(|pattern| TopicPattern::parse(pattern));
        let patterns: Vec<_> = patterns.collect::<Result<_, _>>().map_err(malformed)?;
        let mut topics: BTreeSet<String> = patterns.iter().map(ToString::to_string).collect();
        for name in names {
            let parsed = TopicName::parse(name).map_err(malformed)?;
            if patterns.iter().any(|pattern| pattern.matches(&parsed.base())) {
                continue;
            }
            let partitions = self.cluster.partitions_persistently(name).await?;
            if partitions.is_empty() {
                let reason = format!(
                    "topic `{name}` does not exist; make it with `danube ctl topics create {name}`"
                );
                return Err(Error::refused(FaultKind::NotFound, &doing, reason));
            }
            topics.extend(partitions);
        }
        let open = OpenConsumer {
            consumer: 0,
            subscription: self.subscription.clone(),
            consumer_name: self.name.clone().unwrap_or_else(fresh_name),
            r#type: self.kind.into(),
            key_filters: self.key_filters,
            start: self.start.map(Position::on_wire),
            in_flight_max: self.in_flight_max,
            concurrency: if self.leases.is_some() { self.credit.messages } else { 0 },
        };
        let spec =
            Spec { open, credit: self.credit, ack_linger: self.ack_linger, leases: self.leases };
        let (crew, subscribed) = Crew::new(&self.cluster, spec, topics);
        let task = Some(tokio::spawn(Arc::clone(&crew).run()));
        // Made before the wait, so that topics are left if one of them refuses.
        let consumer = Consumer { topic, crew, task, cluster: self.cluster };
        let closed = |_| Error::Closed { who: doing.clone() };
        for answer in try_join_all(subscribed).await.map_err(closed)? {
            answer?;
        }
        Ok(consumer)
    }
}
