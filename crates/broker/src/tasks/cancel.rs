//! Cancel a tree of tasks on a topic.
//!
//! Law: it returns when the catalog has the tombstone and each partition works by it. A later owner gets the topic by a later
//! change of the catalog, so it has the tombstone before it delivers anything.

use super::list::check_exists;
use crate::clock::Clock;
use crate::context::Context;
use danube_catalog::change::CancelTree;
use danube_core::task::TaskId;
use danube_core::{Fault, TopicName};
use danube_wire::proto::task as proto;

/// Bytes of a reason that the catalog keeps.
const REASON_LEN_MAX: usize = 256;

pub(crate) async fn call(
    context: &Context,
    request: proto::CancelTasksRequest,
) -> Result<proto::CancelTasksResponse, Fault> {
    let proto::CancelTasksRequest { topic, root, mut reason } = request;
    let topic = TopicName::parse(&topic)?;
    let partitions = context.partitions(&topic)?;
    // Otherwise whatever gets that offset one day would be cancelled.
    if let Some(id) = root.parse::<TaskId>().ok().filter(|id| id.topic.base() == topic.base()) {
        check_exists(context, &id)?;
    }
    reason.truncate(reason.floor_char_boundary(REASON_LEN_MAX));
    let change = CancelTree { topic, root: root.clone(), reason };
    change.check()?;
    context.meta.propose(change, Clock::wall()).await?;
    let mut interrupted = 0;
    for partition in partitions {
        interrupted += context.topics.get(&partition).await?.interrupted(root.clone()).await?;
    }
    Ok(proto::CancelTasksResponse { interrupted })
}
