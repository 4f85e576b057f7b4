//! Lists topic partitions in name order, one page at a time, with their intent and statistics.

use super::{PartitionSnapshot, depth, merge};
use crate::deps::AdminDeps;
use danube_broker_access::guard::Caller;
use danube_core::{Fault, NamespaceName, TopicName};
use danube_wire::proto::control::{self, ListedTopic};
use std::sync::Arc;

/// Maximum number of topics per page.
const PAGE_MAX: usize = 1_000;

pub(crate) async fn call(
    deps: &Arc<AdminDeps>,
    caller: Caller,
    request: control::ListTopicsRequest,
) -> Result<control::ListTopicsResponse, Fault> {
    let view = deps.catalog.view();
    let namespace = match request.namespace.as_str() {
        "" => None,
        name => Some(NamespaceName::parse(name)?),
    };
    // Another tenant's namespace is empty to this caller, whether or not it exists.
    if namespace.as_ref().is_some_and(|name| caller.may_see_namespace(&deps.access, &view, name)) {
        crate::existing_namespace(deps, &request.namespace)?;
    }
    let broker = match request.broker_id.as_str() {
        "" => None,
        id => Some(crate::list_topics::check_broker(deps, id)?),
    };
    let in_namespace = |of: &NamespaceName| namespace.as_ref().is_none_or(|filter| filter == of);
    let is_reported = |topic| merge::is_reported_here(deps, &caller, topic);
    // A later page seeks to the topic name in `after`. The first page has no such name, and scans
    // from the start.
    let after = TopicName::parse(&request.after).ok();
    let from_start = after.is_none().then(|| view.topics()).into_iter().flatten();
    let from_after = view.topics_with_prefix(String::new(), &request.after);
    let mut topics = from_start.chain(from_after).filter(|(name, topic)| {
        name.as_str() > request.after.as_str()
            && view.topic_role(name) != danube_catalog::TopicRole::Companion
            && broker.is_none_or(|broker| topic.owner == broker)
            && (caller.unresponsive_brokers.is_some() || is_reported(topic))
            && in_namespace(&name.namespace())
            && caller.may_see_topic(&deps.access, &view, name)
    });
    let mut parts = Vec::new();
    for (name, topic) in topics.by_ref().take(PAGE_MAX) {
        parts.push(PartitionSnapshot::capture(deps, &view, name, topic));
    }
    let has_more = topics.next().is_some();
    depth::measure(deps, &view, &mut parts, |topic| !topic.is_subscribed(), |_| true).await;
    let page = parts.into_iter().map(|part| {
        // The merge replaces the row of another broker's topic with that broker's, if it responded.
        let PartitionSnapshot { name, topic, gauges, is_unknown, .. } = part;
        ListedTopic {
            name: name.to_string(),
            broker_id: topic.owner.to_string(),
            delivery: topic.delivery.as_str().to_owned(),
            intent: topic.settings.as_ref().map(|settings| settings.intent.as_str().to_owned()),
            backlog: gauges.sums.backlog,
            consumers: gauges.sums.consumers,
            in_per_s: gauges.published_rate as f64 / 1_000.0,
            is_unknown,
        }
    });
    let page = page.collect();
    Ok(control::ListTopicsResponse { topics: page, has_more })
}
