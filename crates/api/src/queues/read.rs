//! `Queues/Read`: follows the log of one partition without a subscription.
//!
//! Invariant: a read from the `next` of a response repeats no message and skips no retained one.

use super::deps::{QueueDeps, deadline};
use super::{QueueService, part_of};
use crate::dispatch::routed;
use danube_broker_access::guard::Caller;
use danube_broker_cluster::gateway::ResponseFuture;
use danube_broker_topics::topic::{FollowedBatch, TopicHandle};
use danube_catalog::access::Permission;
use danube_core::{Fault, Position, TopicName};
use danube_store::ReadLimit;
use danube_wire::convert::stream_position;
use danube_wire::proto::queue::{ReadRequest, ReadResponse, Stored};
use danube_wire::proto::stream::{self, position::At};
use danube_wire::record::Record;
use danube_wire::status::to_status;
use tokio::time::Instant;
use tonic::{Request, Response, Status};

/// Maximum number of messages of one read.
const READ_MAX: u32 = 1_000;
const READ_DEFAULT: u32 = 100;
/// Maximum size of the messages of one read. The first message may exceed it.
const READ_BYTES_MAX: usize = 2 << 20;

pub(super) async fn call(
    this: &QueueService,
    mut request: Request<ReadRequest>,
) -> Result<Response<ReadResponse>, Status> {
    let wait_ms = request.get_ref().wait_ms;
    let _permit = this.deps.waiting.enter(wait_ms).map_err(|fault| to_status(&fault))?;
    if wait_ms > 0 && this.deps.catalog.in_cluster() && start(request.get_ref()) == Position::Latest
    {
        // If the topic moves, the call is sent again, and `latest` would then be a later offset.
        let probe = ReadRequest { wait_ms: 0, ..request.get_ref().clone() };
        let found = route(this, part_of(&request, probe)).await?.into_inner();
        let end = found.messages.first().map_or(found.next, |first| first.offset);
        request.get_mut().from = Some(stream::Position { at: Some(At::Offset(end)) });
    }
    route(this, request).await
}

fn start(request: &ReadRequest) -> Position {
    stream_position(request.from).unwrap_or(Position::Latest)
}

fn route(this: &QueueService, request: Request<ReadRequest>) -> ResponseFuture<'_, ReadResponse> {
    routed!(this, "Queues", read, request, |admitted, request| {
        let caller = Caller::of(&request, admitted.claims.clone());
        at_owner(&this.deps, caller, request.into_inner())
    })
}

async fn at_owner(
    deps: &QueueDeps,
    caller: Caller,
    request: ReadRequest,
) -> Result<ReadResponse, Fault> {
    let name = TopicName::parse(&request.topic)?;
    let deadline = deadline(request.wait_ms)?;
    let limit = limit(request.max)?;
    let partitions = deps.catalog.partitions(&name)?;
    if let Some(first) = partitions.first().filter(|first| **first != name) {
        return Err(Fault::invalid(format!(
            "topic `{name}` has {} partitions, but a read follows only one; name a partition, such as `{first}`",
            partitions.len()
        )));
    }
    let topic = deps.topics.get(&name).await?;
    let topic_id = topic.identity().id.0;
    let mut batch = topic.read_available(start(&request), limit).await?;
    if batch.records.is_empty() && Instant::now() < deadline {
        let auth = caller.into_stream_authorization();
        auth.allow(&deps.access, Permission::ReadPayload, &name)?;
        let from = match start(&request) {
            // A time in the future has no offset yet.
            time @ Position::Time(_) => time,
            _ => Position::Offset(batch.next),
        };
        batch =
            deps.wait(&auth, deadline, follow(deps, topic, from, limit)).await?.unwrap_or(batch);
    }
    Ok(ReadResponse { next: batch.next.0, messages: messages(&name, batch)?, topic_id })
}

pub(super) fn limit(max: u32) -> Result<ReadLimit, Fault> {
    let records_max = match max {
        0 => READ_DEFAULT,
        max @ 1..=READ_MAX => max,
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
        messages.push(Stored { offset: offset.0, message: Some(record.to_native()) });
    }
    Ok(messages)
}

/// Waits for messages, and loads the topic again whenever it is unloaded.
async fn follow(
    deps: &QueueDeps,
    mut topic: TopicHandle,
    from: Position,
    limit: ReadLimit,
) -> Result<Option<FollowedBatch>, Fault> {
    loop {
        if let Some(batch) = topic.read_next(from, limit).await? {
            return Ok(Some(batch));
        }
        tokio::task::yield_now().await;
        let next = deps.topics.get_by_id(topic.identity().id).await?;
        topic = next.ok_or_else(|| {
            Fault::not_found(format!("topic `{}` was deleted", topic.identity().name))
        })?;
    }
}
