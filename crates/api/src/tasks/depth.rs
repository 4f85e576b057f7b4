//! `Tasks/GetDepth`: adds up the depth of a topic or a pattern. Each broker counts the partitions
//! that it owns.

use super::scope::is_queue;
use crate::tasks::deps::TaskDeps;
use danube_broker_access::guard::Caller;
use danube_catalog::access::Permission::Lookup;
use danube_catalog::{Catalog, TopicRole};
use danube_core::delivery::Depth;
use danube_core::{Fault, SubscriptionName, TopicName, TopicPattern};
use danube_wire::proto::task::{GetDepthRequest, GetDepthResponse};

pub(super) async fn call(
    deps: &TaskDeps,
    caller: Caller,
    request: GetDepthRequest,
) -> Result<GetDepthResponse, Fault> {
    let subscription = match request.subscription.as_str() {
        "" => None,
        name => Some(SubscriptionName::parse(name)?),
    };
    let pattern = match request.topic.as_str() {
        "" => None,
        text => Some(TopicPattern::parse(text)?),
    };
    let named = match pattern.as_ref().and_then(TopicPattern::as_literal) {
        Some(name) => Some(partitions_of(deps, &caller, &name).await?),
        None => None,
    };
    let view = deps.catalog.view();
    let selected: Vec<&TopicName> = match &named {
        Some(partitions) => partitions.iter().collect(),
        None => matching(deps, &caller, &view, pattern.as_ref()),
    };
    let partitions = selected.len() as u64;
    let mut own = Vec::new();
    let mut unknown_partitions = partitions;
    let mut unavailable_partitions = 0;
    for name in selected {
        let Some(topic) = view.topic(name) else { continue };
        if topic.owner != deps.catalog.node() {
            if view.is_declared_dead(topic.owner) && !view.is_failing_over(topic) {
                unavailable_partitions += 1;
            }
            continue;
        }
        // Only a topic's owner knows whether the topic is a task queue.
        let is_counted = pattern.is_some()
            || deps
                .topics
                .log_of(name, topic)
                .is_ok_and(|log| is_queue(view.topic_role(name), topic, &log));
        if is_counted {
            own.push(name);
            if deps.topics.log_of(name, topic).is_ok_and(|log| log.damage().is_some()) {
                unavailable_partitions += 1;
            }
        } else {
            unknown_partitions -= 1;
        }
    }
    let _memory = deps.access.shares().read_budget(caller.holder()).reserve().await?;
    let mut depth = Depth::default();
    for counted in deps.topics.depths(&view, &own, subscription.as_ref()).await.iter().flatten() {
        unknown_partitions -= 1;
        depth = depth + counted.iter().map(|one| one.depth).sum();
    }
    let depth = Some(depth.into());
    Ok(GetDepthResponse { depth, partitions, unknown_partitions, unavailable_partitions })
}

/// Returns the partitions of a topic. A queue that a template would create has none yet.
async fn partitions_of(
    deps: &TaskDeps,
    caller: &Caller,
    name: &TopicName,
) -> Result<Vec<TopicName>, Fault> {
    caller.check(&deps.access, Lookup, name)?;
    match deps.catalog.partitions(name) {
        Ok(partitions) => Ok(partitions),
        Err(_) if deps.catalog.view().template_for(name).is_some() => Ok(Vec::new()),
        Err(_) => {
            deps.catalog.catch_up().await;
            deps.catalog.partitions(name)
        }
    }
}

/// Returns the partitions that match `pattern` as they would for a worker, and that the caller is
/// allowed to see.
fn matching<'a>(
    deps: &TaskDeps,
    caller: &Caller,
    view: &'a Catalog,
    pattern: Option<&TopicPattern>,
) -> Vec<&'a TopicName> {
    let is_selected = |name: &&TopicName| {
        let is_matched = match pattern {
            Some(pattern) => view.pattern_selects(pattern, name),
            None => view.topic_role(name) == TopicRole::Queue,
        };
        is_matched && caller.check(&deps.access, Lookup, name).is_ok()
    };
    view.topics().map(|(name, _)| name).filter(is_selected).collect()
}

/// Adds up the brokers' responses. The first one decides how many partitions there are.
pub(super) fn merge(_: &GetDepthRequest, responses: Vec<GetDepthResponse>) -> GetDepthResponse {
    let partitions = responses.first().map_or(0, |first| first.partitions);
    // Take the maximum. Only its owner counts a damaged partition, but a sum would count the
    // partitions of dead brokers once per response.
    let unavailable = responses.iter().map(|one| one.unavailable_partitions).max().unwrap_or(0);
    let mut depth = Depth::default();
    let mut unknown_partitions = partitions;
    for response in responses {
        let counted = response.partitions.saturating_sub(response.unknown_partitions);
        unknown_partitions = unknown_partitions.saturating_sub(counted);
        depth = depth + response.depth.map(Depth::from).unwrap_or_default();
    }
    // A broker may have been declared dead after it has responded.
    let unavailable_partitions = unavailable.min(unknown_partitions);
    let depth = Some(depth.into());
    GetDepthResponse { depth, partitions, unknown_partitions, unavailable_partitions }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_damaged_partition_of_another_broker_is_unavailable() {
        let first = GetDepthResponse { partitions: 2, unknown_partitions: 1, ..Default::default() };
        let owner = GetDepthResponse { unknown_partitions: 2, unavailable_partitions: 1, ..first };
        let merged = merge(&GetDepthRequest::default(), vec![first, owner]);
        assert_eq!((merged.unknown_partitions, merged.unavailable_partitions), (1, 1));
    }
}
