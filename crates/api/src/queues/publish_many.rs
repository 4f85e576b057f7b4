//! `Queues/Publish` on a partitioned topic, at the broker that receives it.
//!
//! Invariant: each partition gets its messages in one call, in the order of the request.

use super::publish::{self, PUBLISHED_MAX, refused};
use super::{QueueService, part_of};
use danube_broker_access::guard::may_forward;
use danube_broker_cluster::gateway::ResponseFuture;
use danube_catalog::access::Permission;
use danube_core::TopicName;
use danube_core::ids::partition_of;
use danube_core::task::attribute::DEDUP_KEY;
use danube_wire::proto::queue::{PublishRequest, PublishResponse, Published};
use danube_wire::status::from_status;
use futures::future::join_all;
use std::collections::BTreeMap;
use tonic::{Request, Response, Status};

pub(super) fn call(
    this: &QueueService,
    request: Request<PublishRequest>,
) -> ResponseFuture<'_, PublishResponse> {
    let (view, credentials) =
        (this.deps.catalog.view(), (request.metadata(), request.extensions()));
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

/// Fails only if all partitions do. Otherwise a partition's error is the result of its messages.
async fn split(
    this: &QueueService,
    name: TopicName,
    mut request: Request<PublishRequest>,
) -> Result<Response<PublishResponse>, Status> {
    this.deps.catalog.catch_up_if_missing(&name).await;
    let Some(groups) = group(this, &name, request.get_ref()) else {
        return publish::call(this, request).await;
    };
    let mut messages = std::mem::take(&mut request.get_mut().messages);
    let mut calls = Vec::with_capacity(groups.len());
    for (partition, positions) in &groups {
        let part = PublishRequest {
            topic: partition.to_string(),
            messages: positions.iter().map(|at| std::mem::take(&mut messages[*at])).collect(),
            must_exist: true,
            ..request.get_ref().clone()
        };
        calls.push(publish::call(this, part_of(&request, part)));
    }
    let mut responses = join_all(calls).await;
    if responses.iter().all(Result::is_err) {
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

/// Returns the positions of the request's messages by partition, or `None` if the topic is missing.
/// Messages without a key avoid the partitions of dead brokers, unless there are no others.
fn group(
    this: &QueueService,
    name: &TopicName,
    request: &PublishRequest,
) -> Option<BTreeMap<TopicName, Vec<usize>>> {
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
    let mut groups = BTreeMap::<_, Vec<_>>::new();
    for (position, message) in request.messages.iter().enumerate() {
        // Duplicates are recognised only within a partition.
        let key = message.routing_key.as_ref().or_else(|| message.attributes.get(DEDUP_KEY));
        let partition = match key {
            Some(key) => &partitions[partition_of(key, partitions.len())],
            None => served[this.deps.round_robin.next(first) % served.len()],
        };
        groups.entry(partition.clone()).or_default().push(position);
    }
    Some(groups)
}
