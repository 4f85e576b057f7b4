//! Follows the log of one partition without a subscription.
//!
//! Invariant: a read from the `next` of a response repeats no message and skips no retained one.

use super::deps::{QueueDeps, deadline};
use super::{Operation, Page, QueueService, Read, Stored, wire};
use crate::CallError;
use crate::dispatch::CallFuture;
use danube_broker_access::guard::{CallContext, Caller};
use danube_broker_access::shares::ReadBudget;
use danube_broker_topics::topic::{FollowedBatch, TopicHandle};
use danube_catalog::access::Permission;
use danube_core::{Fault, Position, TopicName};
use danube_store::ReadLimit;
use danube_wire::record::Record;
use tokio::time::Instant;

/// Maximum number of messages of one read.
const READ_MAX: u32 = 1_000;
const READ_DEFAULT: u32 = 100;
/// Maximum size of the messages of one read. The first message may exceed it.
const READ_BYTES_MAX: usize = 2 << 20;

/// Where backpressure is applied, so that a caller gets pages no faster than it reads them.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Pacing {
    /// The read waits while its caller has many unread responses.
    ByRead,
    /// The read does not wait, because an event stream or the forwarding broker limits the unread
    /// responses.
    ByCaller,
}

pub(super) async fn call(
    this: &QueueService,
    context: &CallContext,
    mut request: Read,
    pacing: Pacing,
) -> Result<Page, CallError> {
    if request.wait_ms > 0 && this.deps.catalog.in_cluster() && request.from == Position::Latest {
        // If the topic moves, the call is sent again, and `latest` would then be a later offset.
        let found = route(this, context, Read { wait_ms: 0, ..request.clone() }, pacing).await?;
        let end = found.messages.first().map_or(found.next, |first| first.offset);
        request.from = Position::Offset(end);
    }
    route(this, context, request, pacing).await
}

fn route<'a>(
    this: &'a QueueService,
    context: &'a CallContext,
    request: Read,
    pacing: Pacing,
) -> CallFuture<'a, Page> {
    let method = Operation::Read.method();
    let handler = move |caller, request| at_owner(&this.deps, caller, request, pacing);
    Box::pin(this.dispatcher.routed(method, context, request, wire::decode_page, handler))
}

async fn at_owner(
    deps: &QueueDeps,
    caller: Caller,
    request: Read,
    pacing: Pacing,
) -> Result<Page, Fault> {
    let name = request.topic;
    let deadline = deadline(request.wait_ms)?;
    let limit = limit(request.max)?;
    let partitions = deps.catalog.partitions(&name)?;
    if let Some(first) = partitions.first().filter(|first| **first != name) {
        return Err(Fault::invalid(format!(
            "topic `{name}` has {} partitions, but a read follows only one; name a partition, such \
             as `{first}`",
            partitions.len()
        )));
    }
    let topic = deps.topics.get(&name).await?;
    let topic_id = topic.identity().id;
    let mut budget = deps.access.shares().read_budget(caller.holder());
    if pacing == Pacing::ByRead {
        budget = budget.for_large_response();
    }
    let mut batch = topic.read_available(request.from, limit, Some(&budget)).await?;
    if batch.records.is_empty() && Instant::now() < deadline {
        let _permit = deps.admit_waiting(&caller.holder(), 1)?;
        let auth = caller.into_stream_authorization();
        auth.allow(&deps.access, Permission::ReadPayload, &name)?;
        let from = match request.from {
            // A time in the future has no offset yet.
            time @ Position::Time(_) => time,
            _ => Position::Offset(batch.next),
        };
        let following = follow(deps, topic, from, limit, &budget);
        batch = deps.wait(&auth, deadline, following).await?.unwrap_or(batch);
    }
    Ok(Page { next: batch.next, messages: messages(&name, batch)?, topic_id })
}

pub(super) fn limit(max: Option<u32>) -> Result<ReadLimit, Fault> {
    let records_max = match max.unwrap_or(READ_DEFAULT) {
        max @ 0..=READ_MAX => max,
        max => {
            return Err(Fault::invalid(format!("`max` is {max}; at most {READ_MAX} is allowed")));
        }
    };
    Ok(ReadLimit { records_max: records_max as usize, bytes_max: READ_BYTES_MAX })
}

pub(super) fn messages(name: &TopicName, batch: FollowedBatch) -> Result<Vec<Stored>, Fault> {
    let mut messages = Vec::with_capacity(batch.records.len());
    for (offset, stored) in batch.records {
        let record = Record::parse(stored).map_err(|error| {
            Fault::internal(format!("cannot read offset {offset} of topic `{name}`: {error}"))
        })?;
        messages.push(Stored { offset, message: record.to_native() });
    }
    Ok(messages)
}

/// Waits for messages, and loads the topic again whenever it is unloaded.
async fn follow(
    deps: &QueueDeps,
    mut topic: TopicHandle,
    from: Position,
    limit: ReadLimit,
    budget: &ReadBudget,
) -> Result<Option<FollowedBatch>, Fault> {
    loop {
        if let Some(batch) = topic.read_next(from, limit, Some(budget)).await? {
            return Ok(Some(batch));
        }
        tokio::task::yield_now().await;
        let next = deps.topics.get_by_id(topic.identity().id).await?;
        topic = next.ok_or_else(|| {
            Fault::not_found(format!("topic `{}` was deleted", topic.identity().name))
        })?;
    }
}
