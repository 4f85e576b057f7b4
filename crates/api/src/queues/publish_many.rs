//! A publish to a partitioned topic, at the broker that receives it.
//!
//! Invariant: each partition gets its messages in one call, in the order of the request. A repeat
//! of a request with a sequence number or with replays is split in the same way by every broker.

use super::{MissingTopic, Publish, Published, QueueService, publish};
use crate::CallError;
use crate::dispatch::CallFuture;
use crate::new_message::{PUBLISHED_MAX, key_of};
use danube_broker_access::guard::{CallContext, may_forward};
use danube_catalog::Catalog;
use danube_catalog::access::Permission;
use danube_core::ids::partition_of;
use danube_core::{Fault, TopicName};
use futures::future::join_all;
use std::collections::BTreeMap;

pub(super) fn call<'a>(
    this: &'a QueueService,
    context: &'a CallContext,
    request: Publish,
) -> CallFuture<'a, Published> {
    let view = this.deps.catalog.view();
    // A malformed or unauthorized request goes whole to the handler, which reports that.
    if view.topic(&request.topic).is_none()
        && (1..=PUBLISHED_MAX).contains(&request.messages.len())
        && may_forward(&this.deps.access, &view, context, Permission::Produce, &request.topic)
    {
        return Box::pin(split(this, context, request));
    }
    publish::call(this, context, request)
}

/// Publishes each partition's part of the request. The call fails only if all partitions fail
/// alike. Otherwise a partition's error becomes the result of its messages.
async fn split(
    this: &QueueService,
    context: &CallContext,
    mut request: Publish,
) -> Result<Published, CallError> {
    this.deps.catalog.catch_up_if_missing(&request.topic).await;
    let Some((groups, partition_count)) = group(this, &request) else {
        return publish::call(this, context, request).await;
    };
    if let Some(sequence) = &mut request.sequence {
        sequence.rename_for_split(partition_count);
    }
    let mut messages = std::mem::take(&mut request.messages);
    let mut calls = Vec::with_capacity(groups.len());
    for (partition, positions) in &groups {
        let part = Publish {
            topic: partition.clone(),
            messages: positions.iter().map(|at| std::mem::take(&mut messages[*at])).collect(),
            replays: positions.iter().filter_map(|at| request.replays.get(*at).copied()).collect(),
            if_missing: MissingTopic::Fail,
            ..request.clone()
        };
        calls.push(call_partition(this, context, part));
    }
    let mut replies = join_all(calls).await;
    let kinds: Vec<_> =
        replies.iter().map(|reply| reply.as_ref().err().map(|error| error.fault.kind)).collect();
    if kinds.iter().all(|kind| kind.is_some() && *kind == kinds[0]) {
        return replies.swap_remove(0);
    }
    let mut results = vec![None; messages.len()];
    for (positions, reply) in groups.values().zip(replies) {
        let part = reply.unwrap_or_else(|error| vec![Err(error.fault); positions.len()]);
        positions.iter().zip(part).for_each(|(at, result)| results[*at] = Some(result));
    }
    let missing = || Err(Fault::internal("a partition has returned too few results"));
    Ok(results.into_iter().map(|result| result.unwrap_or_else(missing)).collect())
}

/// A sequence number may select the partition of a dead broker. The refusal tells the client that
/// nothing was stored, so that it can use new numbers instead of waiting for that broker.
fn call_partition<'a>(
    this: &'a QueueService,
    context: &'a CallContext,
    request: Publish,
) -> CallFuture<'a, Published> {
    let view = this.deps.catalog.view();
    let partition = &request.topic;
    if request.sequence.is_some()
        && this.deps.catalog.in_cluster()
        && view.topic(partition).is_some_and(|topic| view.is_declared_dead(topic.owner))
    {
        let fault = Fault::exhausted(format!("the broker of `{partition}` is down; try again"));
        return Box::pin(std::future::ready(Ok(vec![Err(fault); request.messages.len()])));
    }
    publish::call(this, context, request)
}

/// Returns the partitions of `topic`, or `None` if it is missing or has none.
///
/// An unpartitioned topic may have been created since the request arrived. Its requests must not be
/// split: splitting changes the producer name, so an unsplit resend would not be deduplicated.
fn partitions_of(view: &Catalog, topic: &TopicName) -> Option<Vec<TopicName>> {
    let partitions = view.partitions(topic);
    (partitions.first()? != topic).then_some(partitions)
}

/// Returns the positions of the request's messages by partition and the number of partitions, or
/// `None` if the request is not to be split.
/// Messages without a key, a sequence number or a dead letter avoid the partitions of dead brokers,
/// if they can.
fn group(
    this: &QueueService,
    request: &Publish,
) -> Option<(BTreeMap<TopicName, Vec<usize>>, usize)> {
    let view = this.deps.catalog.view();
    let partitions = partitions_of(&view, &request.topic)?;
    let first = view.topic(partitions.first()?)?.id;
    let is_served = |name: &&TopicName| {
        view.topic(name).is_some_and(|topic| !view.is_declared_dead(topic.owner))
    };
    let mut served: Vec<_> = partitions.iter().filter(is_served).collect();
    if served.is_empty() {
        served.extend(&partitions);
    }
    let start = request.sequence.as_ref().map(|sequence| {
        partition_of(&sequence.producer, partitions.len())
            + (sequence.first % partitions.len() as u64) as usize
    });
    let mut groups = BTreeMap::<_, Vec<_>>::new();
    for (position, message) in request.messages.iter().enumerate() {
        let key = key_of(message);
        let replayed = request.replays.get(position).map(|origin| origin.offset as usize);
        let partition = match (key, start.map(|start| start + position).or(replayed)) {
            (Some(key), _) => &partitions[partition_of(key, partitions.len())],
            (None, Some(number)) => &partitions[number % partitions.len()],
            (None, None) => served[this.deps.round_robin.next(first) % served.len()],
        };
        groups.entry(partition.clone()).or_default().push(position);
    }
    Some((groups, partitions.len()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use danube_catalog::change::{Change, Command, CreateTopic};
    use danube_core::{Delivery, WallMs};

    #[test]
    fn only_a_request_for_the_whole_of_a_partitioned_topic_is_split() {
        let name = |text: &str| TopicName::parse(text).expect("well formed");
        let mut view = Catalog::default();
        for (topic, partitions) in [("plain", None), ("one", Some(1)), ("two", Some(2))] {
            let create = Change::CreateTopic(CreateTopic {
                name: name(&format!("/default/{topic}")),
                partitions,
                intent: None,
                delivery: Delivery::Reliable,
                schema_subject: None,
                dead_letter_topic: None,
                implicit: false,
            });
            view.apply(&Command::new(create, WallMs(1))).expect("created");
        }
        let count = |topic: &str| {
            partitions_of(&view, &name(&format!("/default/{topic}"))).map(|found| found.len())
        };
        let counts = ["missing", "plain", "two-part-0", "one", "two"].map(count);
        assert_eq!(counts, [None, None, None, Some(1), Some(2)]);
    }
}
