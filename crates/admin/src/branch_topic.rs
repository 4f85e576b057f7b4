//! Creates a branch: a new topic that starts with the messages of a source topic. The two topics
//! share log files, so no message is copied.
//!
//! Invariant: when the RPC returns, the branch holds all shared messages at the topic's configured
//! durability.

use crate::deps::AdminDeps;
use danube_broker_access::guard::Caller;
use danube_catalog::change::BranchTopic;
use danube_core::{Fault, Offset, Position, TopicName, WallMs};
use danube_wire::peer::PartitionOffsets;
use danube_wire::proto::danube_admin as proto;
use std::sync::Arc;

/// The last message of the source topic that a branch includes.
#[derive(Clone, Copy)]
enum BranchPoint {
    Now,
    Offset(u64),
    Time(WallMs),
}

pub(super) async fn call(
    deps: &Arc<AdminDeps>,
    caller: Caller,
    request: proto::BranchTopicRequest,
) -> Result<proto::BranchTopicResponse, Fault> {
    let source = TopicName::parse(&request.source_topic)?;
    let target = TopicName::parse(&request.target_topic)?;
    let until = match (request.at_offset, request.at_timestamp_ns) {
        (None, None) => BranchPoint::Now,
        (Some(offset), None) => BranchPoint::Offset(offset),
        // The log has millisecond resolution, so the whole millisecond is included.
        (None, Some(ns)) => BranchPoint::Time(WallMs(ns / 1_000_000)),
        (Some(_), Some(_)) => {
            return Err(Fault::invalid(format!(
                "topic `{source}` can be branched at an offset or at a time; give one of at_offset \
                 and at_timestamp_ns"
            )));
        }
    };
    deps.topics.check_consumable(&source)?;
    let partitions = deps.catalog.partitions(&source)?;
    if let (BranchPoint::Offset(_), true) = (until, partitions.len() > 1) {
        return Err(Fault::invalid(format!(
            "topic `{source}` has {} partitions, each with its own offsets; branch it at a \
             timestamp or at its current end",
            partitions.len()
        )));
    }
    let mut ends = Vec::with_capacity(partitions.len());
    let position = match until {
        BranchPoint::Time(at) => Position::Time(WallMs(at.0.saturating_add(1))),
        BranchPoint::Now | BranchPoint::Offset(_) => Position::Latest,
    };
    for (partition, offsets) in deps.partitions.locate(&source, position).await? {
        ends.push(branch_end(&partition, &offsets, until)?);
    }
    let last = ends.iter().map(|end| end.0.saturating_sub(1)).max().unwrap_or(0);
    let change = BranchTopic { source: source.clone(), target: target.clone(), ends };
    deps.access.commit_and_wait_as(change, &caller).await?;
    let shared = deps.partitions.open_branch(&target).await?;
    let segments: u64 = shared.iter().map(|(_, size)| size.segments).sum();
    tracing::info!(topic = %target, %source, last, "topic branched");
    Ok(proto::BranchTopicResponse {
        success: true,
        source_topic: source.to_string(),
        target_topic: target.to_string(),
        branched_up_to_offset: last,
        copied_segments: u32::try_from(segments).unwrap_or(u32::MAX),
        copied_local_messages: shared.iter().map(|(_, size)| size.messages).sum(),
    })
}

/// Returns the offset after the last message that the branch shares with its source.
fn branch_end(
    name: &TopicName,
    bounds: &PartitionOffsets,
    until: BranchPoint,
) -> Result<Offset, Fault> {
    match until {
        BranchPoint::Now | BranchPoint::Time(_) => Ok(Offset(bounds.located)),
        BranchPoint::Offset(offset) if (bounds.start..bounds.next).contains(&offset) => {
            Ok(Offset(offset + 1))
        }
        BranchPoint::Offset(offset) if bounds.start == bounds.next => Err(Fault::precondition(
            format!("topic `{name}` has no message at offset {offset}; it is empty"),
        )),
        BranchPoint::Offset(offset) => Err(Fault::precondition(format!(
            "topic `{name}` has no message at offset {offset}; its offsets range from {} to {}",
            bounds.start,
            bounds.next - 1
        ))),
    }
}
