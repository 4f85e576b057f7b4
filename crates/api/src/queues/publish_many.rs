//! `Queues/Publish` on a partitioned topic, at the broker that receives it.
//!
//! Invariant: each partition gets its messages in one call, in the order of the request. A repeat
//! of a request with a sequence number is split in the same way by every broker.

use super::publish::{self, PUBLISHED_MAX, refused};
use super::sequenced::rename_for_split;
use super::{QueueService, part_of};
use danube_broker_access::guard::may_forward;
use danube_broker_cluster::gateway::ResponseFuture;
use danube_catalog::access::Permission;
use danube_core::ids::partition_of;
use danube_core::task::attribute::DEDUP_KEY;
use danube_core::{Fault, TopicName};
use danube_wire::proto::queue::{PublishRequest, PublishResponse, Published};
use danube_wire::status::{from_status, to_status};
use futures::future::join_all;
use std::collections::BTreeMap;
use tonic::{Request, Response, Status};

pub(super) fn call(
    this: &QueueService,
    request: Request<PublishRequest>,
) -> ResponseFuture<'_, PublishResponse> {
    let view = this.deps.catalog.view();
    let credentials = (request.metadata(), request.extensions());
    // A malformed or unauthorized request goes whole to the handler, which reports that.
    if let Ok(name) = TopicName::parse(&request.get_ref().topic)
        && view.topic(&name).is_none()
        && (1..=PUBLISHED_MAX).contains(&request.get_ref().messages.len())
        && may_forward(&this.deps.access, &view, credentials, Permission::Produce, &name)
    {
        return Box::pin(split(this, name, request));
    }
    publish::call(this, request)
}

/// Fails only if all partitions fail alike. Otherwise a partition's error is the result of its
/// messages.
async fn split(
    this: &QueueService,
    name: TopicName,
    mut request: Request<PublishRequest>,
) -> Result<Response<PublishResponse>, Status> {
    this.deps.catalog.catch_up_if_missing(&name).await;
    let Some((groups, partition_count)) = group(this, &name, request.get_ref()) else {
        return publish::call(this, request).await;
    };
    rename_for_split(request.get_mut(), partition_count).map_err(|fault| to_status(&fault))?;
    let mut messages = std::mem::take(&mut request.get_mut().messages);
    let mut calls = Vec::with_capacity(groups.len());
    for (partition, positions) in &groups {
        let part = PublishRequest {
            topic: partition.to_string(),
            messages: positions.iter().map(|at| std::mem::take(&mut messages[*at])).collect(),
            must_exist: true,
            ..request.get_ref().clone()
        };
        calls.push(call_partition(this, partition, part_of(&request, part)));
    }
    let mut responses = join_all(calls).await;
    let codes: Vec<_> =
        responses.iter().map(|each| each.as_ref().err().map(Status::code)).collect();
    if codes.iter().all(|code| code.is_some() && *code == codes[0]) {
        return responses.swap_remove(0);
    }
    let mut results = vec![Published::default(); messages.len()];
    for (positions, response) in groups.values().zip(responses) {
        let part = match response {
            Ok(response) => response.into_inner().results,
            Err(status) => vec![refused(&from_status(&status)); positions.len()],
        };
        positions.iter().zip(part).for_each(|(at, result)| results[*at] = result);
    }
    Ok(Response::new(PublishResponse { results }))
}

/// A sequence number may select the partition of a dead broker. The refusal tells the client that
/// nothing was stored, so that it can use new numbers instead of waiting for that broker.
fn call_partition<'a>(
    this: &'a QueueService,
    partition: &TopicName,
    request: Request<PublishRequest>,
) -> ResponseFuture<'a, PublishResponse> {
    let view = this.deps.catalog.view();
    if request.get_ref().sequence > 0
        && this.deps.catalog.in_cluster()
        && view.topic(partition).is_some_and(|topic| view.is_declared_dead(topic.owner))
    {
        let fault = Fault::exhausted(format!("the broker of `{partition}` is down; try again"));
        let results = vec![refused(&fault); request.get_ref().messages.len()];
        return Box::pin(std::future::ready(Ok(Response::new(PublishResponse { results }))));
    }
    publish::call(this, request)
}

/// Returns the positions of the request's messages by partition and the number of partitions, or
/// `None` if the topic is missing.
/// Messages without a key or a sequence number avoid the partitions of dead brokers, if they can.
fn group(
    this: &QueueService,
    name: &TopicName,
    request: &PublishRequest,
) -> Option<(BTreeMap<TopicName, Vec<usize>>, usize)> {
    let view = this.deps.catalog.view();
    let partitions = view.partitions(name);
    let first = view.topic(partitions.first()?)?.id;
    let is_served = |name: &&TopicName| {
        view.topic(name).is_some_and(|topic| !view.is_declared_dead(topic.owner))
    };
    let mut served: Vec<_> = partitions.iter().filter(is_served).collect();
    if served.is_empty() {
        served.extend(&partitions);
    }
    let start = partition_of(&request.producer, partitions.len())
        + (request.sequence % partitions.len() as u64) as usize;
    let mut groups = BTreeMap::<_, Vec<_>>::new();
    for (position, message) in request.messages.iter().enumerate() {
        // Duplicates are recognised only within a partition.
        let key = message.routing_key.as_ref().or_else(|| message.attributes.get(DEDUP_KEY));
        let partition = match key {
            Some(key) => &partitions[partition_of(key, partitions.len())],
            None if request.sequence > 0 => &partitions[(start + position) % partitions.len()],
            None => served[this.deps.round_robin.next(first) % served.len()],
        };
        groups.entry(partition.clone()).or_default().push(position);
    }
    Some((groups, partitions.len()))
}
