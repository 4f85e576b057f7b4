//! `Queues/Publish` on one topic or partition, at its owner.
//!
//! Invalid messages are refused one by one. The others are stored in one append, so they get
//! consecutive offsets or fail together, unless the request has a [`Sequence`].
//!
//! Invariant: a request whose messages are all malformed creates no topic and assigns no schema.

use super::QueueService;
use super::attach::delivery_of;
use super::deps::QueueDeps;
use super::sequenced::Sequence;
use crate::dispatch::routed;
use bytes::Bytes;
use danube_broker_access::guard::Caller;
use danube_broker_cluster::gateway::ResponseFuture;
use danube_broker_registry::{self as schema, RequestedSchemaVersion, TaggedPayload};
use danube_broker_telemetry::Clock;
use danube_broker_telemetry::traces::SampledTraceContext;
use danube_broker_topics::topic::{ANONYMOUS_NAME, TopicHandle, parse_task};
use danube_catalog::settings::Limit;
use danube_core::{Delivery, Fault, Offset, ProducerId, TopicName, WalSyncMode};
use danube_wire::limit::{MESSAGE_LEN_MAX, check_message_len};
use danube_wire::proto::danube::StreamMessage;
use danube_wire::proto::queue::{MessageId, PublishRequest, PublishResponse, Published};
use danube_wire::proto::stream::Message;
use danube_wire::record;
use danube_wire::status::to_status;
use danube_wire::trace_context::{TRACEPARENT, TRACESTATE};
use tonic::Request;
use tonic::metadata::MetadataMap;

/// Maximum number of messages of one publish.
pub(super) const PUBLISHED_MAX: usize = 1_000;
/// The longest trace header that is copied to messages. W3C Trace Context asks for this much.
const TRACE_HEADER_LEN_MAX: usize = 512;

pub(super) fn call(
    this: &QueueService,
    request: Request<PublishRequest>,
) -> ResponseFuture<'_, PublishResponse> {
    routed!(this, "Queues", publish, request, |admitted, request| {
        let caller = Caller::of(&request, admitted.claims.clone());
        at_owner(&this.deps, caller, request)
    })
}

pub(super) fn refused(fault: &Fault) -> Published {
    Published { id: None, code: to_status(fault).code() as i32, error: fault.message.clone() }
}

async fn at_owner(
    deps: &QueueDeps,
    caller: Caller,
    request: Request<PublishRequest>,
) -> Result<PublishResponse, Fault> {
    let (metadata, _, request) = request.into_parts();
    let create_as = delivery_of(request.create_as());
    let name = TopicName::parse(&request.topic)?;
    let count = request.messages.len();
    if !(1..=PUBLISHED_MAX).contains(&count) {
        return Err(Fault::invalid(format!(
            "the request has {count} messages; give 1 to {PUBLISHED_MAX}"
        )));
    }
    let principal = caller.token().map(|claims| claims.principal.to_string());
    let sequence = Sequence::of(&request, &principal.unwrap_or_default())?;
    let choice = match request.schema_subject.as_str() {
        "" => None,
        subject => Some(schema::choose(
            &deps.schemas,
            caller.token(),
            &name,
            subject,
            RequestedSchemaVersion::Latest,
        )?),
    };
    if let Some(claims) = caller.token() {
        deps.access.quotas().publish(&claims.principal, deps.clock.now(), count as u64)?;
    }
    let now = Clock::wall().0;
    let mut messages: Vec<_> =
        request.messages.into_iter().map(|message| to_stored(message, now)).collect();
    if deps.traces.is_enabled() {
        inherit_trace(&metadata, &mut messages);
    }
    let has_subject = deps.catalog.view().topic(&name).map(|topic| topic.schema_subject.is_some());
    let creates = has_subject.is_none() && !request.must_exist;
    let adopts = choice.is_some() && has_subject != Some(true);
    if (creates || adopts)
        && let Some(results) = refuse_all(&name, &messages)
    {
        return Ok(PublishResponse { results });
    }
    // The rare steps are boxed to keep the future of every publish small.
    let topic = if creates {
        Box::pin(deps.create_topic(&name, create_as)).await?
    } else {
        deps.topics.get(&name).await?
    };
    if request.must_store && topic.identity().delivery == Delivery::NonReliable {
        return Err(Fault::precondition(format!(
            "topic `{name}` stores no messages, because it is NonReliable; use a task_queue"
        )));
    }
    if request.must_sync && topic.identity().wal_sync_mode() != WalSyncMode::FsyncBatch {
        return Err(Fault::precondition(format!(
            "topic `{name}` does not sync before it acknowledges; set its wal_sync_mode to fsync_batch"
        )));
    }
    if let Some(choice) = choice.as_ref().filter(|_| adopts) {
        Box::pin(schema::adopt(&deps.schemas, &name, &ANONYMOUS_NAME, choice)).await?;
    }
    // The validator's version wins, because the catalog may have one that it does not know yet.
    let chosen = choice.map(|choice| (choice.schema_id, choice.version));
    if let Some((id, version)) = topic.schema_validator().enforced_version().or(chosen) {
        for message in messages.iter_mut().filter(|message| message.schema_id.is_none()) {
            message.schema_id = Some(id);
            message.schema_version.get_or_insert(version);
        }
    }
    store(deps, &topic, sequence, &messages).await
}

async fn store(
    deps: &QueueDeps,
    topic: &TopicHandle,
    sequence: Option<Sequence>,
    messages: &[StreamMessage],
) -> Result<PublishResponse, Fault> {
    let identity = topic.identity();
    let arrived = deps.clock.elapsed();
    let producer = ProducerId::derive(identity.id, "");
    let mut records = Vec::with_capacity(messages.len());
    // For each message, its index in `records` or the reason of its refusal.
    let mut indexes = Vec::with_capacity(messages.len());
    for message in messages {
        indexes.push(encode(topic, producer, message).map(|record| {
            records.push(record);
            records.len() - 1
        }));
    }
    let offsets: Vec<Result<Offset, Fault>> = match sequence {
        _ if records.is_empty() => Vec::new(),
        Some(sequence) if identity.delivery == Delivery::Reliable => {
            let positions: Vec<u64> =
                (0..indexes.len() as u64).filter(|at| indexes[*at as usize].is_ok()).collect();
            Box::pin(sequence.store(topic, &positions, &records)).await
        }
        _ => {
            let first = topic.publish_anonymously(&records).await;
            let offset = |index| first.clone().map(|first| first.plus(index));
            (0..records.len() as u64).map(offset).collect()
        }
    };
    let mut results = Vec::with_capacity(messages.len());
    for (message, index) in messages.iter().zip(indexes) {
        let stored = index.and_then(|index| offsets[index].clone());
        if deps.traces.is_enabled()
            && let Some(parent) = trace_parent(message)
        {
            let took = deps.clock.elapsed().saturating_sub(arrived);
            deps.traces.published(
                &identity.name,
                &parent,
                took,
                stored.as_ref().copied().map_err(|fault| fault.kind),
            );
        }
        results.push(match stored {
            Ok(offset) => {
                let id = MessageId {
                    topic: identity.name.as_str().to_owned(),
                    topic_id: identity.id.0,
                    offset: offset.0,
                };
                Published { id: Some(id), ..Published::default() }
            }
            Err(fault) => {
                topic.metrics().refused(fault.kind, 1);
                refused(&fault)
            }
        });
    }
    match offsets.first() {
        Some(Err(fault)) if offsets.iter().all(Result::is_err) => Err(fault.clone()),
        _ => Ok(PublishResponse { results }),
    }
}

fn encode(
    topic: &TopicHandle,
    producer: ProducerId,
    message: &StreamMessage,
) -> Result<Bytes, Fault> {
    check_message_len(&topic.identity().name, message, topic.limit(Limit::MaxMessageSize))?;
    let schema_id = message.schema_id;
    let schema_version = message.schema_version;
    topic.check_schema(TaggedPayload { schema_id, schema_version, payload: &message.payload })?;
    topic.admit_task(attributes(message))?;
    Ok(record::encode(producer, message))
}

/// Returns the refusals of `messages`, if no topic would accept any of them.
fn refuse_all(name: &TopicName, messages: &[StreamMessage]) -> Option<Vec<Published>> {
    let check = |message: &StreamMessage| {
        check_message_len(name, message, MESSAGE_LEN_MAX)?;
        parse_task(name, attributes(message))
    };
    messages.iter().map(|message| check(message).err().map(|fault| refused(&fault))).collect()
}

fn attributes(message: &StreamMessage) -> impl Iterator<Item = (&str, &str)> {
    message.attributes.iter().map(|(name, value)| (name.as_str(), value.as_str()))
}

/// Converts a message, leaving out any producer name.
fn to_stored(message: Message, now: u64) -> StreamMessage {
    StreamMessage {
        payload: message.payload,
        publish_time: if message.publish_time == 0 { now } else { message.publish_time },
        attributes: message.attributes,
        schema_id: message.schema_id,
        schema_version: message.schema_version,
        routing_key: message.routing_key,
        ..StreamMessage::default()
    }
}

fn trace_parent(message: &StreamMessage) -> Option<SampledTraceContext> {
    let attribute = |name: &str| message.attributes.get(name).map(String::as_str);
    SampledTraceContext::read(attribute(TRACEPARENT)?, attribute(TRACESTATE))
}

/// Copies the request's sampled trace context to the messages that have none.
fn inherit_trace(metadata: &MetadataMap, messages: &mut [StreamMessage]) {
    let header = |name: &'static str| metadata.get(name)?.to_str().ok();
    if header(TRACEPARENT).and_then(|parent| SampledTraceContext::read(parent, None)).is_none() {
        return;
    }
    for message in
        messages.iter_mut().filter(|message| !message.attributes.contains_key(TRACEPARENT))
    {
        for name in [TRACEPARENT, TRACESTATE] {
            let value = header(name).filter(|value| value.len() <= TRACE_HEADER_LEN_MAX);
            message.attributes.extend(value.map(|value| (name.to_owned(), value.to_owned())));
        }
    }
}
