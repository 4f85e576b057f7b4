//! Moves a subscription's cursor to a position in the log, on one topic or on all its partitions.
//!
//! The position is validated in every partition first, so no cursor moves if any partition rejects
//! it.

use crate::deps::AdminDeps;
use danube_core::{Fault, Offset, Position, SubscriptionName, TopicName, WallMs};
use danube_store::TopicBounds;
use danube_wire::proto::{control, danube_admin as proto};
use std::sync::Arc;

pub(super) async fn call(
    deps: &Arc<AdminDeps>,
    request: control::SeekSubscriptionRequest,
) -> Result<control::SeekSubscriptionResponse, Fault> {
    let name = TopicName::parse(&request.name)?;
    let subscription = SubscriptionName::parse(&request.subscription)?;
    let position = Position::parse(&request.position)?;
    deps.catalog.view().check_position(&name, position)?;
    let moves = plan(deps, &name, &subscription, position, request.clamp).await?;
    let mut partitions = Vec::with_capacity(moves.len());
    for CursorMove { partition, old, new } in moves {
        let mut result = control::SoughtPartition {
            topic: partition.to_string(),
            old_offset: old.0,
            new_offset: new.0,
            error: None,
        };
        if !request.dry_run {
            match deps.partitions.seek(&partition, &subscription, new).await {
                Ok(old) => {
                    result.old_offset = old.0;
                    tracing::info!(
                        topic = %partition, %subscription, %old, %new, "subscription cursor moved"
                    );
                }
                Err(fault) => result.error = Some(fault.message),
            }
        }
        partitions.push(result);
    }
    Ok(control::SeekSubscriptionResponse { partitions })
}

pub(super) async fn compatible(
    deps: &Arc<AdminDeps>,
    request: proto::SeekSubscriptionRequest,
) -> Result<proto::SeekSubscriptionResponse, Fault> {
    let position = match (request.to_offset, request.to_timestamp_ns) {
        (Some(offset), None) => Position::Offset(Offset(offset)),
        // The log has millisecond resolution. Round up to exclude earlier messages of the same
        // millisecond.
        (None, Some(ns)) => Position::Time(WallMs(ns.div_ceil(1_000_000))),
        _ => {
            return Err(Fault::invalid(format!(
                "cannot seek in topic `{}`: give one of to_offset and to_timestamp_ns",
                request.topic.escape_debug()
            )));
        }
    };
    let native = control::SeekSubscriptionRequest {
        name: request.topic.clone(),
        subscription: request.subscription.clone(),
        position: position.to_string(),
        ..control::SeekSubscriptionRequest::default()
    };
    let partitions = call(deps, native).await?.partitions;
    if let Some(why) = partitions.iter().find_map(|partition| partition.error.as_ref()) {
        return Err(Fault::retry(format!(
            "the seek failed on some partitions of topic `{}`: {why}; seek again",
            request.topic
        )));
    }
    let positions = partitions.iter().map(|part| format!("{}: {}", part.topic, part.new_offset));
    Ok(proto::SeekSubscriptionResponse {
        success: true,
        topic: request.topic,
        subscription: request.subscription,
        resolved_offset: partitions.first().map_or(0, |partition| partition.new_offset),
        message: format!("delivery resumes at {}", positions.collect::<Vec<_>>().join(", ")),
    })
}

/// A planned cursor move in one partition.
struct CursorMove {
    partition: TopicName,
    old: Offset,
    new: Offset,
}

async fn plan(
    deps: &AdminDeps,
    name: &TopicName,
    subscription: &SubscriptionName,
    position: Position,
    clamp: bool,
) -> Result<Vec<CursorMove>, Fault> {
    let mut moves = Vec::new();
    for (partition, offsets) in deps.partitions.locate(name, position).await? {
        let Some(old) = offsets.cursors.get(subscription.as_str()).copied().map(Offset) else {
            continue;
        };
        let bounds = TopicBounds { start: Offset(offsets.start), next: Offset(offsets.next) };
        let new = check_bounds(&partition, bounds, Offset(offsets.located), clamp)?;
        moves.push(CursorMove { partition, old, new });
    }
    if moves.is_empty() {
        return Err(Fault::not_found(format!(
            "topic `{name}` has no subscription `{subscription}`; `danube ctl topics \
             subscriptions {name}` lists its subscriptions"
        )));
    }
    Ok(moves)
}

/// Checks that `target` is within the log's bounds, including its end. With `clamp`, returns the
/// nearest valid offset instead of an error.
fn check_bounds(
    partition: &TopicName,
    bounds: TopicBounds,
    target: Offset,
    clamp: bool,
) -> Result<Offset, Fault> {
    let nearest = target.clamp(bounds.start, bounds.next);
    if nearest == target || clamp {
        return Ok(nearest);
    }
    let why = if target < bounds.start { "is no longer retained" } else { "does not exist yet" };
    Err(Fault::precondition(format!(
        "offset {target} of topic `{partition}` {why}: valid offsets are {} to {}; choose one of \
         these, or use --clamp for the nearest",
        bounds.start, bounds.next
    )))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn out_of_range_offset_is_rejected_or_clamped() {
        let topic = TopicName::parse("/n/t").expect("well formed");
        let bounds = TopicBounds { start: Offset(10), next: Offset(20) };
        for (target, nearest, refusal) in [
            (0, 10, Some("is no longer retained")),
            (9, 10, Some("is no longer retained")),
            (10, 10, None),
            (19, 19, None),
            (20, 20, None),
            (21, 20, Some("does not exist yet")),
        ] {
            let target = Offset(target);
            assert_eq!(check_bounds(&topic, bounds, target, true), Ok(Offset(nearest)));
            match (check_bounds(&topic, bounds, target, false), refusal) {
                (Ok(offset), None) => assert_eq!(offset, target),
                (Err(fault), Some(why)) => assert!(fault.message.contains(why), "{fault}"),
                (other, _) => panic!("{target}: {other:?}"),
            }
        }
    }
}
