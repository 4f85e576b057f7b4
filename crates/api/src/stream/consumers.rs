//! The consumers of a session: joins them to topics and passes on their settlements (acks, nacks
//! and lease extensions).
//!
//! Invariant: an ack applies only to the delivery attempt that it names, and is confirmed only once
//! it would survive a restart.

use super::outbox::{Outbox, PendingSettlement};
use crate::stream::deps::SessionDeps;
use danube_broker_access::guard::StreamAuthorization;
use danube_broker_topics::Few;
use danube_broker_topics::scan;
use danube_broker_topics::topic::{
    ClientDisposition, ClientHandle, ClientSettlement, ConsumerProtocol, OpenedStream, QueueReader,
    SettlementOutcome, Subscribe, TopicClientKind, park, shared_reason,
};
use danube_broker_topics::{DormantRegistration, Topics};
use danube_catalog::access::Permission;
use danube_catalog::change::CreateSubscription;
use danube_core::delivery::{AttemptId, TaskHeartbeat};
use danube_core::name::ConsumerName;
use danube_core::prefetch::CacheLines;
use danube_core::{
    ConsumerId, Delivery, Fault, Offset, Position, SubscriptionName, SubscriptionType, TopicId,
    TopicName, TopicPattern,
};
use danube_wire::convert;
use danube_wire::limit::truncate_reason;
use danube_wire::proto::stream as proto;
use std::collections::BTreeMap;
use std::num::NonZeroU32;
use std::sync::Arc;
use std::task::Waker;

/// The subscription options that a consumer applies to every topic it joins.
pub(super) struct ConsumerOptions {
    subscribe: Subscribe,
    start: Option<Position>,
    wire: ConsumerProtocol,
}

impl ConsumerOptions {
    /// Parses the options of an `OpenConsumer` request.
    ///
    /// # Errors
    /// `Invalid` if a name, the subscription type or a key filter is malformed.
    pub(super) fn parse(request: proto::OpenConsumer) -> Result<ConsumerOptions, Fault> {
        let subscribe = Subscribe {
            subscription: SubscriptionName::parse(&request.subscription)?,
            kind: convert::stream_subscription_type(request.r#type)?,
            consumer: ConsumerName::parse(&request.consumer_name)?,
            key_filters: danube_broker_topics::key_filters(request.key_filters)?,
            reconnects_by_id: false,
            pattern: None,
        };
        let start = convert::stream_position(request.start);
        let wire = ConsumerProtocol::Native {
            in_flight_max: NonZeroU32::new(request.in_flight_max),
            concurrency: NonZeroU32::new(request.concurrency),
        };
        Ok(ConsumerOptions { subscribe, start, wire })
    }

    pub(super) fn subscription(&self) -> SubscriptionName {
        self.subscribe.subscription.clone()
    }
}

/// A consumer's attachment to one topic.
pub(super) struct ConsumerAttachment {
    topics: Arc<Topics>,
    topic: ClientHandle,
    subscription: SubscriptionName,
    pub(super) id: ConsumerId,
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
}

/// Attaches a consumer to a topic. A new subscription begins at `start` if given, otherwise at the
/// position in the consumer's options.
///
/// # Errors
/// The options are invalid, the client is not authorized, or the topic rejects the consumer.
pub(super) async fn join(
    deps: &Arc<SessionDeps>,
    auth: &StreamAuthorization,
    (topic, pattern): (&str, Option<TopicPattern>),
    options: &Result<ConsumerOptions, Fault>,
    start: Option<Position>,
) -> Result<JoinedTopic, Fault> {
    let ConsumerOptions { subscribe, start: default_start, wire } =
        options.as_ref().map_err(Fault::clone)?;
    let name = TopicName::parse(topic)?;
    auth.allow(&deps.access, Permission::Consume, &name)?;
    if let ConsumerProtocol::Native { concurrency: Some(_), .. } = wire {
        deps.catalog.check_tasks()?;
    }
    let view = deps.catalog.view();
    let is_durable = view.topic(&name).is_none_or(|topic| topic.delivery == Delivery::Reliable);
    let is_remote = view.topic(&name).is_some_and(|topic| topic.owner != deps.catalog.node());
    if is_durable && is_remote && start == Some(Position::Earliest) {
        // Create the subscription now. The client will join by name at the owning broker, which
        // cannot know that the topic is newer than the pattern.
        let (subscription, kind) = (subscribe.subscription.clone(), subscribe.kind);
        view.check_subscription_count(&name, &subscription, deps.catalog.defaults())?;
        let create =
            CreateSubscription { topic: name.clone(), subscription, kind, starts: BTreeMap::new() };
        // Ignore failure: another consumer may have created the subscription first.
        let _ = deps.catalog.commit(create).await;
    }
    let start = match start.or(*default_start) {
        None => None,
        Some(Position::Latest) if !is_durable => None,
        // A pattern's start position does not apply to matching topics that store no messages.
        Some(_) if !is_durable && pattern.is_some() => None,
        Some(start) => locate(deps, &name, start).await?,
    };
    let subscribe = Subscribe { pattern: pattern.clone(), ..subscribe.clone() };
    let (subscription, kind) = (subscribe.subscription.clone(), subscribe.kind);
    let (topic, id) = deps.topics.attach(&name, subscribe, start).await?;
    let OpenedStream { reader, cursor, .. } = topic.open(id, *wire).await?;
    let is_reliable = topic.identity().delivery == Delivery::Reliable;
    let client_kind = match kind {
        SubscriptionType::Shared | SubscriptionType::KeyShared if is_reliable => {
            TopicClientKind::SharedConsumer
        }
        _ => TopicClientKind::Pinning,
    };
    let topic = topic.for_client(client_kind);
    let topics = Arc::clone(&deps.topics);
    Ok(JoinedTopic {
        attachment: ConsumerAttachment { topics, topic, subscription, id, pattern },
        reader,
        cursor,
    })
}

/// Resolves a start position to an offset within the topic's log. Returns `None` if the topic does
/// not exist.
async fn locate(
    deps: &SessionDeps,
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

/// Passes a client's acks, nacks and lease extensions to their topic. The response goes to the
/// outbox.
pub(super) async fn settle(outbox: &Arc<Outbox>, request: proto::Settle) {
    let (queue, id) = (request.queue, request.id);
    let Some((consumer, attachment)) = outbox.attachment(queue) else {
        // The consumer is dormant or has left the topic, which the client may not know yet.
        let stale = parse_settlements(request, ConsumerId(0)).0.into_vec();
        let has_left = !outbox.has_queue(queue);
        return outbox.settled(proto::Settled { queue, id, stale, has_left, ..Default::default() });
    };
    let (ranges, settlements) = parse_settlements(request, attachment.id);
    if settlements.is_empty() {
        return outbox.settled(proto::Settled { queue, id, ..Default::default() });
    }
    let pending = PendingSettlement::register(outbox, consumer, queue, id);
    let done = move |outcomes: Result<Few<SettlementOutcome>, Fault>| {
        let mut settled = proto::Settled { queue, id, ..Default::default() };
        match outcomes {
            Ok(outcomes) => {
                for (range, outcome) in ranges.into_iter().zip(outcomes) {
                    add_outcome(&mut settled, range, outcome);
                }
            }
            Err(fault) => settled.failure = fault.message,
        }
        pending.complete(settled);
    };
    let settled =
        attachment.topic.settle_then(attachment.subscription.clone(), settlements, Box::new(done));
    // If the topic has stopped, the dropped guard has already queued a failure response.
    let _ = settled.await;
}

/// Converts a `Settle` request into the topic's settlements, with the offset range of each in the
/// same order.
fn parse_settlements(
    request: proto::Settle,
    consumer: ConsumerId,
) -> (Few<proto::Range>, Vec<ClientSettlement>) {
    let (mut ranges, mut settlements) = (Few::new(), Vec::with_capacity(request.acks.len()));
    let mut add = |range: Option<proto::Range>,
                   is_single_message: bool,
                   disposition: ClientDisposition| {
        let Some(mut range) = range else { return };
        if is_single_message {
            range.count = 1;
        }
        let (first, number) = (Offset(range.first), range.attempt);
        let attempt = Some(AttemptId { number, consumer, epoch: range.epoch });
        let end = first.plus(range.count.into());
        ranges.push(range);
        settlements.push(ClientSettlement { first, end, attempt, connection: None, disposition });
    };
    for progress in request.reports {
        let (checkpoint, status) =
            (progress.checkpoint.map(Into::into), progress.status.as_deref().map(shared_reason));
        let report = TaskHeartbeat { checkpoint, status, ..TaskHeartbeat::default() };
        add(progress.range, true, ClientDisposition::Report(Box::new(report)));
    }
    for range in request.acks {
        add(Some(range), false, ClientDisposition::Ack);
    }
    for nack in request.nacks {
        let delay_ms = (nack.delay_ms > 0).then_some(nack.delay_ms);
        let reason = Some(truncate_reason(&nack.reason).to_owned()).filter(|text| !text.is_empty());
        add(nack.range, false, ClientDisposition::Nack { delay_ms, reason });
    }
    for proto::Extension { range, by_ms } in request.extensions {
        add(range, false, ClientDisposition::Extend { by_ms });
    }
    for park_request in request.parks {
        add(
            park_request.range,
            true,
            park(&park_request.reason, park_request.timeout_ms, park_request.default_answer),
        );
    }
    add(
        request.holds_no_other.then(proto::Range::default),
        true,
        ClientDisposition::Reclaim(consumer),
    );
    (ranges, settlements)
}

/// Adds the outcome of settling `range` (stale offsets, an extended lease) to the response.
fn add_outcome(settled: &mut proto::Settled, range: proto::Range, outcome: SettlementOutcome) {
    for offset in outcome.stale {
        match settled.stale.last_mut() {
            Some(last)
                if last.first + u64::from(last.count) == offset.0
                    && (last.attempt, last.epoch) == (range.attempt, range.epoch) =>
            {
                last.count += 1;
            }
            _ => settled.stale.push(proto::Range { first: offset.0, count: 1, ..range }),
        }
    }
    if let Some(by_ms) = outcome.held_ms {
        settled.extended.push(proto::Extension { range: Some(range), by_ms });
    }
}
