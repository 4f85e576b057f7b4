//! The consumers of a stream: joins them to topics with their options.

use crate::stream::deps::StreamDeps;
use danube_broker_access::guard::StreamAuthorization;
use danube_broker_access::token_ref::TokenRef;
use danube_core::delivery::ConsumerKind;

use crate::retry_policy::{self, Declared};
use danube_broker_topics::scan;
use danube_broker_topics::topic::{
    ClientHandle, ConsumerProtocol, OpenedStream, QueueReader, Subscribe, TopicClientKind,
};
use danube_broker_topics::{DormantRegistration, Topics};
use danube_catalog::access::Permission;
use danube_catalog::change::{CreateSubscription, RetryPolicy};
use danube_core::name::ConsumerName;
use danube_core::prefetch::CacheLines;
use danube_core::{
    ConsumerId, Delivery, Fault, FaultKind, Offset, Position, SubscriptionName, SubscriptionType,
    TopicId, TopicName, TopicPattern,
};
use danube_wire::convert;
use danube_wire::proto::stream as proto;
use danube_wire::record::idempotency::KeySeed;
use std::collections::BTreeMap;
use std::num::NonZeroU32;
use std::sync::Arc;
use std::task::Waker;
use std::time::Duration;
use tokio::time::sleep;

const SUBSCRIBE_RETRY_DELAY: Duration = Duration::from_millis(500);

/// The subscription options that a consumer applies to every topic it joins.
pub(super) struct ConsumerOptions {
    subscribe: Subscribe,
    start: Option<Position>,
    wire: ConsumerProtocol,
    retry: Option<RetryPolicy>,
    /// The type that the consumer asks for. `subscribe` gets its type for each topic.
    requested_type: Option<SubscriptionType>,
    runs_workflows: bool,
    is_default_subscription: bool,
    has_default_concurrency: bool,
}

impl ConsumerOptions {
    /// Parses the options of an `OpenConsumer` request.
    ///
    /// # Errors
    /// `Invalid` if a name, the subscription type or a key filter is malformed.
    pub(super) fn parse(
        request: proto::OpenConsumer,
        auth: &StreamAuthorization,
    ) -> Result<ConsumerOptions, Fault> {
        let subscribe = Subscribe {
            subscription: SubscriptionName::parse(&request.subscription)?,
            kind: SubscriptionType::Shared,
            consumer: ConsumerName::parse(&request.consumer_name)?,
            key_filters: danube_broker_topics::key_filters(request.key_filters)?,
            reconnects_by_id: false,
            pattern: None,
            holder: auth.holder(),
            token: auth.token().map(TokenRef::new),
        };
        let start = convert::stream_position(request.start);
        let kind = match request.concurrency {
            0 => ConsumerKind::Buffers {
                reports_starts: request.reports_starts,
                isolates_suspects: request.isolates_suspects,
                has_other_topics: request.has_other_topics,
            },
            concurrency => {
                ConsumerKind::Worker { concurrency, isolates_suspects: request.isolates_suspects }
            }
        };
        let in_flight_max = NonZeroU32::new(request.in_flight_max);
        let wire = ConsumerProtocol::Native { in_flight_max, kind, retry: RetryPolicy::default() };
        let retry = request.retry.map(retry_policy::parse).transpose()?;
        Ok(ConsumerOptions {
            subscribe,
            start,
            wire,
            retry,
            requested_type: request.r#type.map(convert::stream_subscription_type).transpose()?,
            runs_workflows: request.runs_workflows,
            is_default_subscription: request.is_default_subscription,
            has_default_concurrency: request.has_default_concurrency,
        })
    }

    /// Returns the protocol for a subscription of the type `kind`. Only a concurrency that the user
    /// has chosen gives up the order of a type with one active consumer.
    fn protocol(
        &self,
        topic: &TopicName,
        kind: SubscriptionType,
        declared: RetryPolicy,
    ) -> ConsumerProtocol {
        let mut wire = self.wire;
        if let ConsumerProtocol::Native { retry, kind: consumer, .. } = &mut wire {
            *retry = declared;
            if let ConsumerKind::Buffers { has_other_topics, .. } = consumer {
                *has_other_topics |= topic.partition().is_some();
            }
        }
        if self.has_default_concurrency
            && matches!(kind, SubscriptionType::Exclusive | SubscriptionType::Failover)
            && let ConsumerProtocol::Native {
                kind: ConsumerKind::Worker { concurrency, .. }, ..
            } = &mut wire
        {
            *concurrency = 1;
        }
        wire
    }

    /// Returns the consumer's weight under the limit on stream members: one, plus one per KiB of
    /// key filters. Each topic that it joins copies the filters, and is charged the same weight.
    pub(super) fn weight(options: &Result<ConsumerOptions, Fault>) -> u64 {
        let filters = options.iter().flat_map(|options| &options.subscribe.key_filters);
        1 + filters.map(|filter| size_of::<String>() + filter.len()).sum::<usize>() as u64 / 1024
    }

    pub(super) fn subscription(&self) -> SubscriptionName {
        self.subscribe.subscription.clone()
    }

    pub(super) fn start(&self) -> Option<Position> {
        self.start
    }
}

/// A consumer's attachment to one topic.
pub(super) struct ConsumerAttachment {
    topics: Arc<Topics>,
    pub(super) topic: ClientHandle,
    pub(super) subscription: SubscriptionName,
    pub(super) id: ConsumerId,
    pub(super) is_worker: bool,
    /// The pattern that matched the topic, or `None` if it was joined by name. A topic joined by
    /// name does not expire while the consumer is attached.
    pattern: Option<TopicPattern>,
}

impl ConsumerAttachment {
    /// Registers the consumer as dormant on its unloaded topic, to be woken when the topic is
    /// needed again. The flag is `true` if it is needed already.
    pub(super) fn register_dormant(&self, consumer: Waker) -> (DormantRegistration, bool) {
        self.topics.register_dormant(self.topic.identity().id, consumer, self.pattern.is_none())
    }

    /// Prefetches the memory that a settlement accesses into the CPU cache.
    pub(super) fn prefetch(&self) {
        self.topic.call_cache_lines().into_iter().for_each(CacheLines::prefetch);
        CacheLines::of(self.subscription.as_str()).prefetch();
    }

    pub(super) fn topic(&self) -> (TopicId, Option<TopicPattern>) {
        (self.topic.identity().id, self.pattern.clone())
    }
}

/// A consumer that has joined a topic.
pub(super) struct JoinedTopic {
    pub(super) attachment: ConsumerAttachment,
    pub(super) reader: QueueReader,
    /// The subscription's cursor at the time of the join.
    pub(super) cursor: Offset,
    pub(super) kind: SubscriptionType,
    pub(super) warning: Option<String>,
    /// The partition's seed for the idempotency keys of tasks. Set only for a worker.
    pub(super) key_seed: Option<KeySeed>,
}

/// Attaches a consumer to a topic. A new subscription begins with the topic's own messages if it
/// `is_new` to the consumer's pattern, and otherwise at the position in the consumer's options.
///
/// # Errors
/// The options are invalid, the client is not authorized, or the topic rejects the consumer.
pub(super) async fn join(
    deps: &Arc<StreamDeps>,
    auth: &StreamAuthorization,
    topic: &str,
    pattern: Option<TopicPattern>,
    options: &Result<ConsumerOptions, Fault>,
    is_new: bool,
) -> Result<JoinedTopic, Fault> {
    let options = options.as_ref().map_err(Fault::clone)?;
    let ConsumerOptions { subscribe, start, wire, retry, runs_workflows, .. } = options;
    let name = TopicName::parse(topic)?;
    auth.allow(&deps.access, Permission::Consume, &name)?;
    let view = deps.catalog.view();
    view.check_not_retired(&name, &subscribe.subscription)?;
    if options.is_default_subscription {
        if view.topic(&name).is_none() {
            // A template decides whether the topic is a task queue.
            deps.topics.get_or_create_from_template(&name).await?;
        }
        deps.catalog.view().check_default_subscription(&name)?;
    }
    if *runs_workflows {
        deps.topics.admit_workflows(&name, &subscribe.subscription).await?;
    }
    let record = view.topic(&name);
    let is_durable = record.is_none_or(|topic| topic.delivery == Delivery::Reliable);
    let stored = record.and_then(|topic| topic.subscriptions.get(&subscribe.subscription));
    let kind = view.consumer_type(&name, &subscribe.subscription, options.requested_type)?;
    let new_start = record
        .filter(|_| is_new && stored.is_none())
        .map(|topic| topic.start_on_new_match(&subscribe.subscription, *start));
    if let Some(start) = new_start.filter(|_| is_durable) {
        subscribe_to_new_topic(deps, &name, &subscribe.subscription, kind, start).await?;
    }
    let start = match *start {
        None => None,
        Some(Position::Latest) if !is_durable => None,
        // A pattern's start position does not apply to matching topics that store no messages.
        Some(_) if !is_durable && pattern.is_some() => None,
        Some(start) => locate(deps, &name, start).await?,
    };
    let subscribe = Subscribe { kind, pattern: pattern.clone(), ..subscribe.clone() };
    let subscription = subscribe.subscription.clone();
    let token = subscribe.token.clone();
    let (topic, id) = deps.topics.attach(&name, subscribe, start).await?;
    let Declared { retry, warning } = match *retry {
        Some(retry) => {
            let topic_id = topic.identity().id;
            let has_created = stored.is_none();
            retry_policy::declare(&deps.catalog, topic_id, &name, &subscription, retry, has_created)
                .await?
        }
        None => Declared::default(),
    };
    let protocol = options.protocol(&name, kind, retry);
    let OpenedStream { reader, cursor, .. } = topic.open(id, protocol, token).await?;
    let is_reliable = topic.identity().delivery == Delivery::Reliable;
    let client_kind = match kind {
        SubscriptionType::Shared | SubscriptionType::KeyShared if is_reliable => {
            TopicClientKind::SharedConsumer
        }
        _ => TopicClientKind::Pinning,
    };
    let is_worker = wire.kind().is_worker();
    let key_seed = is_worker.then(|| deps.topics.key_seed(topic.identity().id)).flatten();
    let topic = topic.for_client(client_kind);
    let topics = Arc::clone(&deps.topics);
    Ok(JoinedTopic {
        attachment: ConsumerAttachment { topics, topic, subscription, id, is_worker, pattern },
        reader,
        cursor,
        kind,
        warning,
        key_seed,
    })
}

/// Creates a pattern's subscription on a topic that is new to it, however long the catalog is
/// unavailable. If the join fails or another broker owns the topic, the client joins it by name,
/// which could skip its first messages.
async fn subscribe_to_new_topic(
    deps: &StreamDeps,
    topic: &TopicName,
    subscription: &SubscriptionName,
    kind: SubscriptionType,
    start: Offset,
) -> Result<(), Fault> {
    loop {
        let view = deps.catalog.view();
        if view.topic(topic).is_none_or(|record| record.subscriptions.contains_key(subscription)) {
            return Ok(());
        }
        view.check_subscription_count(topic, subscription, deps.catalog.defaults())?;
        let create = CreateSubscription {
            topic: topic.clone(),
            subscription: subscription.clone(),
            kind,
            starts: BTreeMap::from([(topic.clone(), start)]),
        };
        match deps.catalog.commit(create).await {
            Err(fault) if fault.kind == FaultKind::Retry => sleep(SUBSCRIBE_RETRY_DELAY).await,
            result => return result.map(drop),
        }
    }
}

/// Resolves a start position to an offset within the topic's log. Returns `None` if the topic does
/// not exist.
async fn locate(
    deps: &StreamDeps,
    name: &TopicName,
    position: Position,
) -> Result<Option<Offset>, Fault> {
    let view = deps.catalog.view();
    // The attach that follows handles a missing topic.
    let Some(topic) = view.topic(name) else { return Ok(None) };
    let log = deps.topics.log_of(name, topic)?;
    let bounds = log.bounds();
    let offset = scan::locate(&log, position).await?;
    Ok(Some(offset.clamp(bounds.start, bounds.next)))
}
