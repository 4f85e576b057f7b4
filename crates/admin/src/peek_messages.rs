//! Reads messages directly from the log, bypassing the topic actor, so that no subscription,
//! consumer or counter is affected.
//!
//! A response is limited in messages and bytes, and is flagged if the byte limit truncated it.

use crate::deps::AdminDeps;
use bytes::Bytes;
use danube_broker_access::guard::Caller;
use danube_broker_access::shares::{MEMORY_TIMEOUT, Permit, Resource};
use danube_broker_cluster::Partitions;
use danube_broker_registry as schema;
use danube_core::{Fault, Offset, Position, SubscriptionName, TopicName};
use danube_wire::peer::ReadPartition;
use danube_wire::peer::read_partition::Start;
use danube_wire::proto::{control, danube_admin as proto};
use danube_wire::record::Record;
use futures::TryStreamExt;
use std::collections::VecDeque;
use std::sync::Arc;

/// Maximum number of messages in one response.
const MESSAGES_MAX: u32 = 1_000;
/// Maximum total size of the messages in one response. The first message may exceed it.
const BYTES_MAX: usize = 8 << 20;
/// Once a peek has collected this many bytes from several partitions, it drops the messages that it
/// will not return.
const WORKING_BYTES: usize = 2 * BYTES_MAX;

/// Waits until the caller's share of memory has capacity for one peek at topic `name`. Smaller
/// reads may exceed the share, but a peek is too large for that.
pub(super) async fn reserve_memory(
    deps: &AdminDeps,
    caller: &Caller,
    name: &TopicName,
) -> Result<Permit, Fault> {
    let concurrent = deps.catalog.partitions(name)?.len().clamp(1, Partitions::CONCURRENT_READS);
    let len = WORKING_BYTES + (concurrent - 1) * BYTES_MAX;
    let account = deps.access.shares().pool(Resource::ResponseBytes).account(&caller.holder());
    account.take_within(len as u64, MEMORY_TIMEOUT).await
}

pub(super) async fn call(
    deps: &Arc<AdminDeps>,
    caller: Caller,
    request: control::PeekMessagesRequest,
) -> Result<control::PeekMessagesResponse, Fault> {
    let name = TopicName::parse(&request.name)?;
    if request.limit == 0 || request.limit > MESSAGES_MAX {
        return Err(Fault::invalid(format!(
            "cannot peek at `{}` messages of topic `{name}`; give 1 to {MESSAGES_MAX}",
            request.limit
        )));
    }
    let from = parse_start(&request)?;
    if let Start::Position(position) = &from {
        deps.catalog.view().check_position(&name, Position::parse(position)?)?;
    }
    let _memory = reserve_memory(deps, &caller, &name).await?;
    let reads = read_partitions(deps, &name, &from, request.limit).await?;
    match &from {
        Start::Subscription(subscription) if reads.is_empty() => Err(Fault::not_found(format!(
            "topic `{name}` has no subscription `{subscription}`; `danube ctl topics \
             subscriptions {name}` lists its subscriptions"
        ))),
        _ => {
            schema::control::decode(&deps.schemas, &caller, merge(reads, request.limit as usize))
                .await
        }
    }
}

pub(super) async fn compatible(
    deps: &Arc<AdminDeps>,
    caller: Caller,
    request: proto::PeekMessagesRequest,
) -> Result<proto::PeekMessagesResponse, Fault> {
    // This API cannot tell the offset 0 from none.
    let start =
        (request.start_offset > 0).then_some(Position::Offset(Offset(request.start_offset)));
    let native = control::PeekMessagesRequest {
        name: request.topic.clone(),
        position: start.map(|position| position.to_string()),
        limit: request.count,
        ..control::PeekMessagesRequest::default()
    };
    let messages = call(deps, caller, native).await?.messages.into_iter();
    let messages = messages.map(|message| proto::PeekedMessage {
        offset: message.offset,
        publish_time: message.publish_time,
        producer_name: message.producer_name,
        payload: message.payload,
        attributes: message.attributes,
        routing_key: message.key.unwrap_or_default(),
    });
    Ok(proto::PeekMessagesResponse { topic: request.topic, messages: messages.collect() })
}

/// Returns the latest `count` messages of a topic across all its partitions.
pub(super) async fn latest(
    deps: &Arc<AdminDeps>,
    name: &TopicName,
    count: u32,
) -> Result<control::PeekMessagesResponse, Fault> {
    let reads = read_partitions(deps, name, &Start::Last(count), count).await?;
    let mut response = merge(reads, usize::MAX);
    let excess = response.messages.len().saturating_sub(count as usize);
    response.messages.drain(..excess);
    Ok(response)
}

/// Reads up to `limit` messages from each partition, starting at `from`. Skips partitions that lack
/// the subscription named by `from`.
async fn read_partitions(
    deps: &Arc<AdminDeps>,
    name: &TopicName,
    from: &Start,
    limit: u32,
) -> Result<Vec<PeekedPartition>, Fault> {
    let read = ReadPartition {
        start: Some(from.clone()),
        records_max: limit,
        bytes_max: BYTES_MAX as u64,
    };
    let mut reads = Vec::new();
    let mut bytes = 0;
    let mut partitions = deps.partitions.read_each(name, read)?;
    while let Some((partition, found)) = partitions.try_next().await? {
        if bytes > WORKING_BYTES {
            drop_unreachable(&mut reads)?;
            bytes = BYTES_MAX;
        }
        if !found.lacks_subscription {
            bytes += found.records.values().map(Bytes::len).sum::<usize>();
            let parse = |(offset, stored)| parse_record(&partition, offset, stored);
            let messages = found.records.into_iter().map(parse).collect::<Result<_, _>>()?;
            reads.push(PeekedPartition { partition, messages, truncated: found.is_truncated });
        }
    }
    Ok(reads)
}

pub(super) fn parse_record(
    partition: &TopicName,
    offset: u64,
    stored: Bytes,
) -> Result<(Offset, Record), Fault> {
    let record = Record::parse(stored).map_err(|error| {
        Fault::internal(format!("cannot read offset {offset} of topic `{partition}`: {error}"))
    })?;
    Ok((Offset(offset), record))
}

/// Returns the position at which a peek starts reading.
fn parse_start(request: &control::PeekMessagesRequest) -> Result<Start, Fault> {
    match (&request.position, &request.subscription) {
        (Some(_), Some(_)) => {
            Err(Fault::invalid("specify either a start position or a subscription, not both"))
        }
        (Some(position), None) => {
            Position::parse(position).map(|_| Start::Position(position.clone()))
        }
        (None, Some(name)) => {
            SubscriptionName::parse(name).map(|_| Start::Subscription(name.clone()))
        }
        (None, None) => Ok(Start::Position(Position::Earliest.to_string())),
    }
}

/// The messages that a peek has read from one partition.
struct PeekedPartition {
    partition: TopicName,
    messages: VecDeque<(Offset, Record)>,
    /// Whether the byte limit stopped the read before the message limit was reached.
    truncated: bool,
}

impl PeekedPartition {
    fn published(&self) -> Option<u64> {
        self.messages.front().map(|(_, record)| record.publish_time().0)
    }
}

/// Drops the peeked messages that lie beyond the byte limit of [`merge`], whatever partitions are
/// read later. Copies the others, because each keeps its partition's whole response in memory.
fn drop_unreachable(reads: &mut [PeekedPartition]) -> Result<(), Fault> {
    let mut kept = vec![VecDeque::new(); reads.len()];
    let mut bytes = 0;
    let mut count = 0;
    // Keep the first message beyond the limit, so that the merge reports the truncation.
    while bytes <= BYTES_MAX || count < 2 {
        let unread = reads.iter_mut().zip(&mut kept).filter(|(read, _)| !read.messages.is_empty());
        let Some((read, kept)) = unread.min_by_key(|(read, _)| read.published()) else { break };
        let Some((offset, record)) = read.messages.pop_front() else { break };
        bytes += record.bytes().len();
        count += 1;
        let copy = Bytes::copy_from_slice(record.bytes());
        kept.push_back(parse_record(&read.partition, offset.0, copy)?);
    }
    for (read, kept) in reads.iter_mut().zip(kept) {
        read.messages = kept;
    }
    Ok(())
}

/// Merges the partitions' messages by publish time, preserving the order within each partition.
fn merge(mut reads: Vec<PeekedPartition>, limit: usize) -> control::PeekMessagesResponse {
    let mut response = control::PeekMessagesResponse::default();
    let mut bytes = 0;
    while response.messages.len() < limit {
        let earliest = reads.iter_mut().filter(|peeked| !peeked.messages.is_empty());
        let Some(peeked) = earliest.min_by_key(|peeked| peeked.published()) else {
            response.cut = reads.iter().any(|peeked| peeked.truncated);
            return response;
        };
        let Some((offset, record)) = peeked.messages.pop_front() else { return response };
        bytes += record.bytes().len();
        if bytes > BYTES_MAX && !response.messages.is_empty() {
            response.cut = true;
            return response;
        }
        response.messages.push(message(&peeked.partition, offset, &record));
    }
    response
}

fn message(partition: &TopicName, offset: Offset, record: &Record) -> control::PeekedMessage {
    let decoded_message = record.to_message(partition, "", offset, None);
    control::PeekedMessage {
        topic: partition.to_string(),
        offset: offset.0,
        key: decoded_message.routing_key,
        attributes: decoded_message.attributes.into_iter().collect(),
        payload: decoded_message.payload.into(),
        publish_time: decoded_message.publish_time,
        producer_name: decoded_message.producer_name,
        schema_id: decoded_message.schema_id,
        schema_version: decoded_message.schema_version,
        decoded: None,
        schema_type: None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use danube_core::ProducerId;
    use danube_wire::proto::danube::StreamMessage;
    use danube_wire::record;

    fn peeked(partition: &str, published: &[u64], len: usize) -> PeekedPartition {
        let record = |at: &u64| {
            let payload = vec![b'x'; len].into();
            let message = StreamMessage { publish_time: *at, payload, ..Default::default() };
            Record::parse(record::encode(ProducerId(1), &message)).expect("a valid record")
        };
        let messages = (0..).map(Offset).zip(published.iter().map(record)).collect();
        let partition = TopicName::parse(partition).expect("well formed");
        PeekedPartition { partition, messages, truncated: false }
    }

    fn order(response: &control::PeekMessagesResponse) -> Vec<(char, u64)> {
        let last = |topic: &str| topic.chars().last().expect("not empty");
        response.messages.iter().map(|m| (last(&m.topic), m.offset)).collect()
    }

    #[test]
    fn partitions_are_merged_by_time_and_each_keeps_its_order() {
        // The clock of the second producer ran backwards once.
        let reads = || vec![peeked("/n/a", &[10, 40], 1), peeked("/n/b", &[30, 20, 50], 1)];
        let merged = [('a', 0), ('b', 0), ('b', 1), ('a', 1), ('b', 2)];
        assert_eq!(order(&merge(reads(), 9)), merged);
        assert_eq!(order(&merge(reads(), 3)), merged[..3]);
        assert!(!merge(reads(), 3).cut, "reaching the message limit is not truncation");
        assert!(merge(vec![], 3).messages.is_empty());
    }

    #[test]
    fn dropping_unreachable_messages_does_not_change_the_response() {
        let len = BYTES_MAX / 4;
        let early = || vec![peeked("/n/a", &[10, 40, 60], len), peeked("/n/b", &[30, 20, 50], len)];
        let mut trimmed = early();
        drop_unreachable(&mut trimmed).unwrap();
        assert_eq!(trimmed.iter().map(|read| read.messages.len()).sum::<usize>(), 4);
        let [whole, trimmed] = [early(), trimmed].map(|mut reads| {
            reads.push(peeked("/n/c", &[15, 45], 1));
            merge(reads, 9)
        });
        assert_eq!((order(&trimmed), trimmed.cut), (order(&whole), true));
    }

    #[test]
    fn response_is_truncated_at_the_byte_limit_and_flagged() {
        let reads = vec![peeked("/n/a", &[1, 2, 3], BYTES_MAX / 2)];
        let response = merge(reads, 9);
        assert_eq!((response.messages.len(), response.cut), (1, true));
    }
}
