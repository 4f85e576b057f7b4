//! Converts the service's requests and replies to and from the messages of `danube.queue.v1`, for
//! gRPC clients and for calls that are forwarded to another broker.

use super::types::{
    Action, Attach, Attached, AttachedWorker, Count, Lease, MessageId, MissingTopic, Page,
    ProducerSequence, Publish, Published, Pull, PullCreates, PullSource, Pulled, Read, Receive,
    ReceiveReply, Received, Settle, Settled, Settlement, Stored, SubscriptionOptions,
};
use crate::dispatch::decode_message;
use crate::retry_policy;
use bytes::Bytes;
use danube_broker_cluster::gateway::RoutedRequest;
use danube_catalog::change::RetryPolicy;
use danube_core::delivery::{AttemptTerms, Depth};
use danube_core::name::ConsumerName;
use danube_core::{
    Delivery, Fault, Offset, Position, SubscriptionName, SubscriptionType, TopicId, TopicName,
};
use danube_wire::convert::{
    stream_position, stream_subscription_type, to_stream_position, to_stream_subscription_type,
};
use danube_wire::peer::ReplayOrigin;
use danube_wire::proto::queue::settlement;
use danube_wire::proto::{queue as proto, stream};
use danube_wire::record::idempotency::KeySeed;
use danube_wire::status::{code_of, kind_of};
use danube_wire::unary::{Message as _, Outgoing};
use std::num::NonZeroU32;
use tonic::Response;

/// Protobuf does not tell an absent value from an empty one.
fn unless_default<T: Default + PartialEq>(value: T) -> Option<T> {
    (value != T::default()).then_some(value)
}

fn parse_delivery(delivery: stream::Delivery) -> Option<Delivery> {
    match delivery {
        stream::Delivery::Unspecified => None,
        stream::Delivery::Reliable => Some(Delivery::Reliable),
        stream::Delivery::NonReliable => Some(Delivery::NonReliable),
    }
}

fn encode_delivery(delivery: Option<Delivery>) -> stream::Delivery {
    match delivery {
        None => stream::Delivery::Unspecified,
        Some(Delivery::Reliable) => stream::Delivery::Reliable,
        Some(Delivery::NonReliable) => stream::Delivery::NonReliable,
    }
}

pub(super) fn encode_type(kind: SubscriptionType) -> i32 {
    to_stream_subscription_type(kind).into()
}

pub(super) fn parse_type(kind: Option<i32>) -> Result<Option<SubscriptionType>, Fault> {
    kind.map(stream_subscription_type).transpose()
}

pub(super) fn encode_retry(retry: RetryPolicy) -> stream::RetryPolicy {
    stream::RetryPolicy { retries: retry.retries, backoff_ms: retry.backoff_ms }
}

pub(super) fn options_of_search(
    request: &proto::FindReadyRequest,
) -> Result<SubscriptionOptions, Fault> {
    Ok(SubscriptionOptions {
        kind: parse_type(request.r#type)?,
        start: stream_position(request.start),
        runs_workflows: request.runs_workflows,
        is_default_subscription: request.is_default_subscription,
        splits_pattern: false,
    })
}

fn terms_of(leased: &proto::Leased) -> AttemptTerms {
    AttemptTerms {
        is_last_attempt: leased.is_last_attempt,
        runs_alone: leased.runs_alone,
        awaits_start: leased.awaits_start,
        is_awaited: leased.is_awaited,
    }
}

fn parse_id(id: proto::MessageId) -> Result<MessageId, Fault> {
    let topic = TopicName::parse(&id.topic)?;
    Ok(MessageId { topic, topic_id: TopicId(id.topic_id), offset: Offset(id.offset) })
}

fn encode_id(MessageId { topic, topic_id, offset }: MessageId) -> proto::MessageId {
    proto::MessageId { topic: topic.as_str().to_owned(), topic_id: topic_id.0, offset: offset.0 }
}

pub(super) fn parse_publish(request: proto::PublishRequest) -> Result<Publish, Fault> {
    let if_missing = match parse_delivery(request.create_as()) {
        _ if request.must_exist => MissingTopic::Fail,
        Some(delivery) => MissingTopic::CreateAs(delivery),
        None => MissingTopic::CreateQueue,
    };
    let replays = request.replays.iter().map(|origin| ReplayOrigin::decode(&origin[..]));
    let replays = replays.collect::<Result<_, _>>();
    Ok(Publish {
        topic: TopicName::parse(&request.topic)?,
        messages: request.messages,
        schema_subject: unless_default(request.schema_subject),
        if_missing,
        must_store: request.must_store,
        must_sync: request.must_sync,
        sequence: ProducerSequence::parse(request.producer, request.sequence)?,
        compares_by_number: request.compares_by_number,
        is_retry: request.is_retry,
        replays: replays.map_err(|error| Fault::invalid(format!("invalid `replays`: {error}")))?,
    })
}

impl RoutedRequest for Publish {
    fn to_wire(&self) -> Box<dyn Outgoing> {
        let create_as = match self.if_missing {
            MissingTopic::Fail | MissingTopic::CreateQueue => None,
            MissingTopic::CreateAs(delivery) => Some(delivery),
        };
        let sequence = self.sequence.as_ref();
        Box::new(proto::PublishRequest {
            topic: self.topic.to_string(),
            messages: self.messages.clone(),
            schema_subject: self.schema_subject.clone().unwrap_or_default(),
            must_exist: self.if_missing == MissingTopic::Fail,
            must_store: self.must_store,
            producer: sequence.map(|sequence| sequence.producer.clone()).unwrap_or_default(),
            sequence: sequence.map_or(0, |sequence| sequence.first),
            create_as: encode_delivery(create_as).into(),
            must_sync: self.must_sync,
            is_retry: self.is_retry,
            compares_by_number: self.compares_by_number,
            replays: self.replays.iter().map(ReplayOrigin::encode_to_vec).collect(),
        })
    }

    fn is_idempotent(&self, _: &str) -> bool {
        self.sequence.is_some()
    }
}

pub(super) fn encode_published(results: Published) -> proto::PublishResponse {
    let encode = |result| match result {
        Ok(id) => proto::Published { id: Some(encode_id(id)), ..proto::Published::default() },
        Err(Fault { kind, message, reason }) => proto::Published {
            id: None,
            code: code_of(kind) as i32,
            error: message,
            reason_code: reason.to_string(),
        },
    };
    proto::PublishResponse { results: results.into_iter().map(encode).collect() }
}

pub(super) fn decode_published(response: Response<Bytes>) -> Result<Published, Fault> {
    let response: proto::PublishResponse = decode_message(response)?;
    let decode = |proto::Published { id, code, error, reason_code }| {
        let Some(id) = id else {
            let reason = danube_core::Reason::from_code(&reason_code);
            return Err(Fault::new(kind_of(code.into()), error).because(reason));
        };
        parse_id(id)
    };
    Ok(response.results.into_iter().map(decode).collect())
}

pub(super) fn parse_pull(request: proto::PullRequest) -> Result<Pull, Fault> {
    let creates = if request.must_exist {
        PullCreates::Nothing
    } else if request.topic_must_exist {
        PullCreates::Subscription
    } else {
        PullCreates::TopicAndSubscription
    };
    Ok(Pull {
        source: PullSource::parse(&request.topic)?,
        worker: unless_default(request.worker.as_str()).map(ConsumerName::parse).transpose()?,
        subscription: SubscriptionName::parse(&request.subscription)?,
        max: request.max.max(1),
        bytes_max: unless_default(request.bytes_max),
        wait_ms: request.wait_ms,
        lease_ms: unless_default(request.lease_ms),
        retry: request.retry.map(retry_policy::parse).transpose()?,
        creates,
        leave: request.leave,
        peek: request.peek,
        interrupt: request.interrupt,
        leases_max: unless_default(request.leases_max),
        batches_keys: request.batches_keys,
        allows_overlap: request.allows_overlap,
        isolates_suspects: request.isolates_suspects,
        part_of: unless_default(request.part_of.as_str()).map(PullSource::parse).transpose()?,
        options: SubscriptionOptions {
            kind: parse_type(request.r#type)?,
            start: stream_position(request.start),
            runs_workflows: request.runs_workflows,
            is_default_subscription: request.is_default_subscription,
            splits_pattern: request.splits_pattern,
        },
    })
}

impl RoutedRequest for Pull {
    fn to_wire(&self) -> Box<dyn Outgoing> {
        Box::new(proto::PullRequest {
            topic: self.source.to_string(),
            subscription: self.subscription.to_string(),
            max: self.max,
            wait_ms: self.wait_ms,
            lease_ms: self.lease_ms.unwrap_or(0),
            retry: self.retry.map(encode_retry),
            must_exist: self.creates == PullCreates::Nothing,
            bytes_max: self.bytes_max.unwrap_or(0),
            worker: self.worker.as_ref().map(ToString::to_string).unwrap_or_default(),
            topic_must_exist: self.creates == PullCreates::Subscription,
            leave: self.leave,
            leases_max: self.leases_max.unwrap_or(0),
            batches_keys: self.batches_keys,
            allows_overlap: self.allows_overlap,
            isolates_suspects: self.isolates_suspects,
            part_of: self.part_of.as_ref().map(ToString::to_string).unwrap_or_default(),
            peek: self.peek,
            interrupt: self.interrupt,
            r#type: self.options.kind.map(encode_type),
            start: self.options.start.map(to_stream_position),
            runs_workflows: self.options.runs_workflows,
            is_default_subscription: self.options.is_default_subscription,
            splits_pattern: self.options.splits_pattern,
        })
    }
}

pub(super) fn encode_pulled(pulled: Pulled) -> proto::PullResponse {
    let encode = |Lease { topic, receipt, lease_ms, terms, message, key_seed }| proto::Leased {
        id: Some(proto::MessageId {
            topic: topic.as_str().to_owned(),
            topic_id: receipt.topic.0,
            offset: receipt.offset.0,
        }),
        receipt: receipt.to_string(),
        attempt: receipt.attempt,
        lease_ms,
        message: Some(message),
        key_seed: key_seed.map(KeySeed::to_vec).unwrap_or_default(),
        is_last_attempt: terms.is_last_attempt,
        runs_alone: terms.runs_alone,
        awaits_start: terms.awaits_start,
        is_awaited: terms.is_awaited,
    };
    let messages = pulled.leases.into_iter().map(encode).collect();
    proto::PullResponse {
        messages,
        warning: pulled.warning,
        is_ready: pulled.is_ready,
        left_out: pulled.left_out,
        r#type: pulled.kind.map(encode_type),
    }
}

pub(super) fn decode_pulled(response: Response<Bytes>) -> Result<Pulled, Fault> {
    let response: proto::PullResponse = decode_message(response)?;
    let decode = |leased: proto::Leased| {
        Ok(Lease {
            terms: terms_of(&leased),
            topic: TopicName::parse(&leased.id.unwrap_or_default().topic)?,
            receipt: leased.receipt.parse()?,
            lease_ms: leased.lease_ms,
            message: leased.message.unwrap_or_default(),
            key_seed: KeySeed::parse(&leased.key_seed),
        })
    };
    let leases = response.messages.into_iter().map(decode).collect::<Result<_, Fault>>()?;
    Ok(Pulled {
        leases,
        warning: response.warning,
        is_ready: response.is_ready,
        left_out: response.left_out,
        kind: parse_type(response.r#type)?,
    })
}

pub(super) fn parse_settle(request: proto::SettleRequest) -> Result<Settle, Fault> {
    request.settlements.into_iter().map(parse_settlement).collect::<Result<_, Fault>>().map(Settle)
}

fn parse_settlement(settlement: proto::Settlement) -> Result<Settlement, Fault> {
    let proto::Settlement { receipt, action, record, emit } = settlement;
    let receipt = receipt.parse()?;
    let action = match (action, record, emit) {
        (Some(settlement::Action::Ack(ack)), None, None) => Action::Ack(ack),
        (Some(settlement::Action::Nack(nack)), None, None) => Action::Nack(nack),
        (Some(settlement::Action::Extend(extend)), None, None) => Action::Extend(extend),
        (Some(settlement::Action::Park(park)), None, None) => Action::Park(park),
        (None, Some(step), None) => Action::Record(step),
        (None, None, Some(output)) => Action::Emit(output),
        _ => {
            return Err(Fault::invalid(
                "a settlement needs exactly one of `ack`, `nack`, `extend`, `park`, `record` and \
                 `emit`",
            ));
        }
    };
    Ok(Settlement { receipt, action })
}

fn encode_settlement(Settlement { receipt, action }: &Settlement) -> proto::Settlement {
    let mut encoded = proto::Settlement { receipt: receipt.to_string(), ..Default::default() };
    match action.clone() {
        Action::Ack(ack) => encoded.action = Some(settlement::Action::Ack(ack)),
        Action::Nack(nack) => {
            // An owner of 0.4.0 would otherwise cap the delay.
            let nack = proto::Nack { is_delay_exact: true, ..nack };
            encoded.action = Some(settlement::Action::Nack(nack));
        }
        Action::Extend(extend) => encoded.action = Some(settlement::Action::Extend(extend)),
        Action::Park(park) => encoded.action = Some(settlement::Action::Park(park)),
        Action::Record(step) => encoded.record = Some(step),
        Action::Emit(output) => encoded.emit = Some(output),
    }
    encoded
}

impl RoutedRequest for Settle {
    fn to_wire(&self) -> Box<dyn Outgoing> {
        let settlements = self.0.iter().map(encode_settlement).collect();
        Box::new(proto::SettleRequest { settlements })
    }
}

pub(super) fn encode_settled(outcomes: Vec<Settled>) -> proto::SettleResponse {
    let mut response = proto::SettleResponse::default();
    response.outcomes.reserve_exact(outcomes.len());
    for (position, Settled { is_stale, lease_ms, refusal }) in (0..).zip(outcomes) {
        response.outcomes.push(proto::Settled { is_stale, lease_ms });
        response.refusals.extend(refusal.map(|refusal| (position, *refusal)));
    }
    response
}

pub(super) fn decode_settled(response: Response<Bytes>) -> Result<Vec<Settled>, Fault> {
    let proto::SettleResponse { outcomes, mut refusals, .. } = decode_message(response)?;
    let decode = |(position, proto::Settled { is_stale, lease_ms })| Settled {
        is_stale,
        lease_ms,
        refusal: refusals.remove(&position).map(Box::new),
    };
    Ok((0..).zip(outcomes).map(decode).collect())
}

pub(super) fn parse_read(request: proto::ReadRequest) -> Result<Read, Fault> {
    Ok(Read {
        topic: TopicName::parse(&request.topic)?,
        from: stream_position(request.from).unwrap_or(Position::Latest),
        max: unless_default(request.max),
        wait_ms: request.wait_ms,
    })
}

impl RoutedRequest for Read {
    fn to_wire(&self) -> Box<dyn Outgoing> {
        Box::new(proto::ReadRequest {
            topic: self.topic.to_string(),
            from: Some(to_stream_position(self.from)),
            max: self.max.unwrap_or(0),
            wait_ms: self.wait_ms,
        })
    }
}

pub(super) fn encode_stored(messages: Vec<Stored>) -> Vec<proto::Stored> {
    let encode =
        |Stored { offset, message }| proto::Stored { offset: offset.0, message: Some(message) };
    messages.into_iter().map(encode).collect()
}

pub(super) fn encode_page(page: Page) -> proto::ReadResponse {
    let messages = encode_stored(page.messages);
    proto::ReadResponse { messages, next: page.next.0, topic_id: page.topic_id.0 }
}

pub(super) fn decode_page(response: Response<Bytes>) -> Result<Page, Fault> {
    let response: proto::ReadResponse = decode_message(response)?;
    let decode = |proto::Stored { offset, message }| Stored {
        offset: Offset(offset),
        message: message.unwrap_or_default(),
    };
    Ok(Page {
        messages: response.messages.into_iter().map(decode).collect(),
        next: Offset(response.next),
        topic_id: TopicId(response.topic_id),
    })
}

pub(super) fn parse_attach(request: proto::AttachRequest) -> Result<Attach, Fault> {
    let worker = NonZeroU32::new(request.concurrency).map(|concurrency| AttachedWorker {
        concurrency,
        is_default_subscription: request.is_default_subscription,
        has_default_concurrency: request.has_default_concurrency,
        runs_workflows: request.runs_workflows,
    });
    Ok(Attach {
        subscription: SubscriptionName::parse(&request.subscription)?,
        consumer: ConsumerName::parse(&request.consumer_name)?,
        kind: parse_type(request.r#type)?,
        source: PullSource::parse(&request.topic)?,
        create_as: parse_delivery(request.create_as()),
        start: stream_position(request.start),
        isolates_suspects: request.isolates_suspects,
        key_filters: request.key_filters,
        reports_starts: request.reports_starts,
        worker,
        retry: request.retry.map(retry_policy::parse).transpose()?,
        is_refresh: request.is_refresh,
        splits_pattern: request.splits_pattern,
        has_other_topics: request.has_other_topics,
    })
}

impl RoutedRequest for Attach {
    fn to_wire(&self) -> Box<dyn Outgoing> {
        Box::new(proto::AttachRequest {
            topic: self.source.to_string(),
            subscription: self.subscription.to_string(),
            consumer_name: self.consumer.to_string(),
            r#type: self.kind.map(encode_type),
            start: self.start.map(to_stream_position),
            create_as: encode_delivery(self.create_as).into(),
            keeps_type: self.kind.is_none(),
            key_filters: self.key_filters.clone(),
            reports_starts: self.reports_starts,
            concurrency: self.worker.map_or(0, |worker| worker.concurrency.get()),
            has_default_concurrency: self.worker.is_some_and(|own| own.has_default_concurrency),
            retry: self.retry.map(encode_retry),
            isolates_suspects: self.isolates_suspects,
            is_default_subscription: self
                .worker
                .is_some_and(|worker| worker.is_default_subscription),
            runs_workflows: self.worker.is_some_and(|worker| worker.runs_workflows),
            is_refresh: self.is_refresh,
            splits_pattern: self.splits_pattern,
            has_other_topics: self.has_other_topics,
        })
    }
}

pub(super) fn encode_attached(attached: Attached) -> proto::AttachResponse {
    match attached {
        Attached::Consumer { handle, kind, warning, knows_starts } => {
            let r#type = kind.map(encode_type);
            proto::AttachResponse { handle, topics: Vec::new(), warning, knows_starts, r#type }
        }
        Attached::Topics { topics, warning } => {
            let topics = topics.iter().map(ToString::to_string).collect();
            proto::AttachResponse { topics, warning, ..proto::AttachResponse::default() }
        }
    }
}

pub(super) fn decode_attached(response: Response<Bytes>) -> Result<Attached, Fault> {
    let response: proto::AttachResponse = decode_message(response)?;
    if !response.handle.is_empty() {
        let kind = parse_type(response.r#type)?;
        let proto::AttachResponse { handle, warning, knows_starts, .. } = response;
        return Ok(Attached::Consumer { handle, kind, warning, knows_starts });
    }
    let topics = response.topics.iter().map(|name| TopicName::parse(name));
    let topics = topics.collect::<Result<_, Fault>>()?;
    Ok(Attached::Topics { topics, warning: response.warning })
}

pub(super) fn parse_receive(request: proto::ReceiveRequest) -> Result<Receive, Fault> {
    let proto::ReceiveRequest { topic, handle, received, max, wait_ms, close } = request;
    Ok(Receive { topic: TopicName::parse(&topic)?, handle, received, max, wait_ms, close })
}

impl RoutedRequest for Receive {
    fn to_wire(&self) -> Box<dyn Outgoing> {
        let Receive { topic, handle, received, max, wait_ms, close } = self.clone();
        let topic = topic.to_string();
        Box::new(proto::ReceiveRequest { topic, handle, received, max, wait_ms, close })
    }
}

pub(super) fn encode_received(reply: ReceiveReply) -> proto::ReceiveResponse {
    let encode =
        |Received { id, receipt, attempt, lease_ms, terms, message, key_seed }| proto::Leased {
            id: Some(encode_id(id)),
            receipt: receipt.map(|receipt| receipt.to_string()).unwrap_or_default(),
            attempt,
            lease_ms,
            message: Some(message),
            key_seed: Option::map(key_seed, KeySeed::to_vec).unwrap_or_default(),
            is_last_attempt: terms.is_last_attempt,
            runs_alone: terms.runs_alone,
            awaits_start: terms.awaits_start,
            is_awaited: terms.is_awaited,
        };
    let messages = reply.messages.into_iter().map(encode).collect();
    proto::ReceiveResponse { messages, recalled: reply.recalled }
}

pub(super) fn decode_received(response: Response<Bytes>) -> Result<ReceiveReply, Fault> {
    let response: proto::ReceiveResponse = decode_message(response)?;
    let decode = |leased: proto::Leased| {
        Ok(Received {
            terms: terms_of(&leased),
            key_seed: KeySeed::parse(&leased.key_seed),
            id: parse_id(leased.id.unwrap_or_default())?,
            receipt: unless_default(leased.receipt).map(|receipt| receipt.parse()).transpose()?,
            attempt: leased.attempt,
            lease_ms: leased.lease_ms,
            message: leased.message.unwrap_or_default(),
        })
    };
    let messages = response.messages.into_iter().map(decode).collect::<Result<_, Fault>>()?;
    Ok(ReceiveReply { messages, recalled: response.recalled })
}

pub(super) fn parse_count(request: proto::CountRequest) -> Result<Count, Fault> {
    Ok(Count {
        topic: TopicName::parse(&request.topic)?,
        subscription: SubscriptionName::parse(&request.subscription)?,
    })
}

impl RoutedRequest for Count {
    fn to_wire(&self) -> Box<dyn Outgoing> {
        Box::new(proto::CountRequest {
            topic: self.topic.to_string(),
            subscription: self.subscription.to_string(),
        })
    }
}

pub(super) fn encode_counts(depth: Depth) -> proto::CountResponse {
    proto::CountResponse {
        waiting: depth.ready,
        running: depth.running,
        delayed: depth.delayed,
        paused: depth.paused,
    }
}

pub(super) fn decode_counts(response: Response<Bytes>) -> Result<Depth, Fault> {
    let proto::CountResponse { waiting, running, delayed, paused } = decode_message(response)?;
    Ok(Depth { ready: waiting, running, delayed, paused, ..Depth::default() })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::queues::{Ack, Message};
    use danube_core::WallMs;
    use danube_wire::unary::decode;

    const RECEIPT: &str = "r1-3-4-17-2-0000002a";

    fn topic() -> TopicName {
        TopicName::parse("/default/jobs").unwrap()
    }

    fn message() -> Message {
        Message { payload: "x".into(), routing_key: Some("key".into()), ..Message::default() }
    }

    fn response(message: impl Outgoing) -> Response<Bytes> {
        Response::new(message.encoded())
    }

    #[test]
    fn a_forwarded_count_keeps_the_paused_messages() {
        let depth = Depth { ready: 1, running: 2, delayed: 3, paused: 4, ..Depth::default() };
        assert_eq!(decode_counts(response(encode_counts(depth))).unwrap(), depth);
    }

    #[test]
    fn a_forwarded_publish_and_its_results_arrive_unchanged() {
        let non_reliable = MissingTopic::CreateAs(Delivery::NonReliable);
        for if_missing in [MissingTopic::Fail, MissingTopic::CreateQueue, non_reliable] {
            let publish = Publish {
                schema_subject: Some("orders".into()),
                if_missing,
                must_store: true,
                must_sync: true,
                compares_by_number: true,
                is_retry: true,
                replays: vec![ReplayOrigin { topic: 3, offset: 17, ..ReplayOrigin::default() }],
                sequence: ProducerSequence::parse("producer".into(), 7).unwrap(),
                ..Publish::new(topic(), vec![message()])
            };
            assert_eq!(parse_publish(decode(publish.to_wire().encoded()).unwrap()), Ok(publish));
        }
        let id = MessageId { topic: topic(), topic_id: TopicId(3), offset: Offset(17) };
        let results =
            vec![Ok(id), Err(Fault::exhausted("full").because(danube_core::Reason::RateLimited))];
        assert_eq!(decode_published(response(encode_published(results.clone()))), Ok(results));
    }

    #[test]
    fn a_publish_is_idempotent_only_with_a_sequence_number() {
        let plain = Publish::new(topic(), vec![message()]);
        assert!(!plain.is_idempotent(""));
        let sequence = ProducerSequence::parse("producer".into(), 1).unwrap();
        assert!(Publish { sequence, ..plain }.is_idempotent(""));
    }

    #[test]
    fn a_forwarded_pull_and_its_leases_arrive_unchanged() {
        use PullCreates::{Nothing, Subscription, TopicAndSubscription};
        for creates in [Nothing, Subscription, TopicAndSubscription] {
            let pull = Pull {
                max: 5,
                bytes_max: Some(100),
                wait_ms: 20,
                lease_ms: Some(30),
                retry: Some(RetryPolicy { retries: Some(0), backoff_ms: None }),
                worker: Some(ConsumerName::parse("host-1").unwrap()),
                creates,
                leave: true,
                peek: true,
                interrupt: true,
                leases_max: Some(20_000),
                batches_keys: true,
                allows_overlap: true,
                isolates_suspects: true,
                options: SubscriptionOptions {
                    kind: Some(SubscriptionType::Shared),
                    start: Some(Position::Latest),
                    runs_workflows: true,
                    is_default_subscription: true,
                    splits_pattern: true,
                },
                ..Pull::new(PullSource::Topic(topic()), SubscriptionName::parse("w").unwrap())
            };
            assert_eq!(parse_pull(decode(pull.to_wire().encoded()).unwrap()), Ok(pull));
        }
        let receipt = RECEIPT.parse().unwrap();
        let key_seed = KeySeed::parse(&[7; 12]);
        let terms = AttemptTerms {
            is_last_attempt: true,
            runs_alone: true,
            awaits_start: false,
            is_awaited: true,
        };
        let lease =
            Lease { topic: topic(), receipt, lease_ms: 30, terms, message: message(), key_seed };
        let pulled = Pulled {
            kind: Some(SubscriptionType::Failover),
            leases: vec![lease],
            warning: Some("overridden".into()),
            is_ready: true,
            left_out: vec!["held".into()],
        };
        assert_eq!(decode_pulled(response(encode_pulled(pulled.clone()))), Ok(pulled));
    }

    #[test]
    fn a_settlement_has_exactly_one_action() {
        for given in 0..8_u8 {
            let settlement = proto::Settlement {
                receipt: RECEIPT.to_owned(),
                action: (given & 1 > 0).then(|| settlement::Action::Ack(Ack::default())),
                record: (given & 2 > 0).then(Box::default),
                emit: (given & 4 > 0).then(Box::default),
            };
            assert_eq!(parse_settlement(settlement).is_ok(), given.is_power_of_two(), "{given}");
        }
    }

    #[test]
    fn forwarded_settlements_and_reads_arrive_unchanged() {
        let actions = [
            Action::Ack(Ack { result: None, may_be_late: true, may_be_superseded: true }),
            Action::Record(Box::default()),
            Action::Emit(Box::default()),
        ];
        let receipt = RECEIPT.parse().unwrap();
        let settle = Settle(actions.map(|action| Settlement { receipt, action }).into());
        assert_eq!(parse_settle(decode(settle.to_wire().encoded()).unwrap()), Ok(settle));
        let refusal = stream::AppendRefusal { r#type: "Busy".into(), ..Default::default() };
        let refused = Settled { refusal: Some(Box::new(refusal)), ..Settled::default() };
        let outcomes = vec![Settled { is_stale: true, lease_ms: 3, refusal: None }, refused];
        assert_eq!(decode_settled(response(encode_settled(outcomes.clone()))), Ok(outcomes));
        for from in [Position::Earliest, Position::Offset(Offset(4)), Position::Time(WallMs(9))] {
            let read = Read { topic: topic(), from, max: Some(3), wait_ms: 5 };
            assert_eq!(parse_read(decode(read.to_wire().encoded()).unwrap()), Ok(read));
        }
        let messages = vec![Stored { offset: Offset(4), message: message() }];
        let page = Page { messages, next: Offset(5), topic_id: TopicId(3) };
        assert_eq!(decode_page(response(encode_page(page.clone()))), Ok(page));
    }

    #[test]
    fn the_forwarded_calls_of_an_attached_consumer_arrive_unchanged() {
        let attach = Attach {
            source: PullSource::Topic(topic()),
            subscription: SubscriptionName::parse("w").unwrap(),
            consumer: ConsumerName::parse("host-1").unwrap(),
            kind: Some(SubscriptionType::KeyShared),
            start: Some(Position::Earliest),
            create_as: Some(Delivery::NonReliable),
            isolates_suspects: true,
            key_filters: vec!["eu-*".into()],
            reports_starts: true,
            worker: Some(AttachedWorker {
                concurrency: NonZeroU32::MIN,
                is_default_subscription: true,
                has_default_concurrency: true,
                runs_workflows: true,
            }),
            retry: Some(RetryPolicy { retries: Some(0), backoff_ms: None }),
            is_refresh: true,
            splits_pattern: true,
            has_other_topics: true,
        };
        assert_eq!(parse_attach(decode(attach.to_wire().encoded()).unwrap()), Ok(attach));
        let warning = Some("changed".into());
        let kind = Some(SubscriptionType::Failover);
        let consumer =
            Attached::Consumer { handle: "1f".into(), kind, warning, knows_starts: true };
        let listed = Attached::Topics { topics: vec![topic()], warning: Some("left out".into()) };
        for attached in [consumer, listed] {
            assert_eq!(decode_attached(response(encode_attached(attached.clone()))), Ok(attached));
        }
        let handle = "1f".into();
        let receive =
            Receive { topic: topic(), handle, received: 4, max: 3, wait_ms: 2, close: true };
        assert_eq!(parse_receive(decode(receive.to_wire().encoded()).unwrap()), Ok(receive));
        for receipt in [None, Some(RECEIPT.parse().unwrap())] {
            let id = MessageId { topic: topic(), topic_id: TopicId(3), offset: Offset(17) };
            let terms = AttemptTerms {
                is_last_attempt: true,
                runs_alone: true,
                awaits_start: true,
                is_awaited: true,
            };
            let key_seed = KeySeed::parse(&[7; 12]);
            let received = Received {
                id,
                receipt,
                attempt: 2,
                lease_ms: 30,
                terms,
                message: message(),
                key_seed,
            };
            let sent = ReceiveReply { messages: vec![received], recalled: 3 };
            assert_eq!(decode_received(response(encode_received(sent.clone()))), Ok(sent));
        }
    }
}
