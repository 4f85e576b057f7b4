//! Creates a branch: a new topic that starts with the messages of a source topic. The two topics
//! share log files, so no message is copied.
//!
//! Invariant: when the RPC returns, the branch holds all shared messages at the topic's configured
//! durability.

use crate::admin::deps::AdminDeps;
use danube_broker_access::guard::Caller;
use danube_broker_topics::scan;
use danube_catalog::change::BranchTopic;
use danube_core::{Fault, Offset, Position, TopicName, WallMs};
use danube_store::TopicLog;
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
                "topic `{source}` can be branched at an offset or at a time; give one of at_offset and at_timestamp_ns"
            )));
        }
    };
    let view = deps.catalog.view();
    let partitions = deps.catalog.partitions(&source)?;
    if let (BranchPoint::Offset(_), true) = (until, partitions.len() > 1) {
        return Err(Fault::invalid(format!(
            "topic `{source}` has {} partitions, each with its own offsets; branch it at a \
             timestamp or at its current end",
            partitions.len()
        )));
    }
    let mut ends = Vec::with_capacity(partitions.len());
    for partition in partitions {
        let Some(topic) = view.topic(&partition) else { continue };
        let log = deps.topics.log_of(&partition, topic)?;
        ends.push(branch_end(&partition, &log, until).await?);
    }
    let last = ends.iter().map(|end| end.0.saturating_sub(1)).max().unwrap_or(0);
    let change = BranchTopic { source: source.clone(), target: target.clone(), ends };
    deps.access.commit_and_wait_as(change, &caller).await?;
    let mut shared = (0, 0);
    for partition in deps.catalog.partitions(&target)? {
        // Loading completes only after the branch's log has the shared messages.
        deps.topics.get(&partition).await?;
        if let Some(topic) = deps.catalog.view().topic(&partition) {
            let (segments, messages) = deps.topics.log_of(&partition, topic)?.storage_counts();
            shared = (shared.0 + segments, shared.1 + messages);
        }
    }
    tracing::info!(topic = %target, %source, last, "topic branched");
    Ok(proto::BranchTopicResponse {
        success: true,
        source_topic: source.to_string(),
        target_topic: target.to_string(),
        branched_up_to_offset: last,
        copied_segments: u32::try_from(shared.0).unwrap_or(u32::MAX),
        copied_local_messages: shared.1,
    })
}

/// Returns the offset after the last message that the branch shares with its source.
async fn branch_end(name: &TopicName, log: &TopicLog, until: BranchPoint) -> Result<Offset, Fault> {
    let bounds = log.bounds();
    match until {
        BranchPoint::Now => Ok(bounds.next),
        BranchPoint::Offset(offset) if (bounds.start.0..bounds.next.0).contains(&offset) => {
            Ok(Offset(offset + 1))
        }
        BranchPoint::Offset(offset) if bounds.start == bounds.next => Err(Fault::precondition(
            format!("topic `{name}` has no message at offset {offset}; it is empty"),
        )),
        BranchPoint::Offset(offset) => Err(Fault::precondition(format!(
            "topic `{name}` has no message at offset {offset}; its offsets range from {} to {}",
            bounds.start,
            bounds.next.0 - 1
        ))),
        BranchPoint::Time(at) => {
            scan::locate(log, Position::Time(WallMs(at.0.saturating_add(1)))).await
        }
    }
}
