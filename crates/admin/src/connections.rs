//! Lists this broker's client connections with their producers and consumers. The connections that
//! use one topic are collected from all brokers.
//!
//! A topic actor is queried only if its gauges show messages in flight.

use crate::deps::AdminDeps;
use danube_broker_access::guard::Caller;
use danube_broker_access::peer::{Peer, Role};
use danube_catalog::Catalog;
use danube_core::{ConsumerId, Fault, ProducerId, TopicId, TopicName};
use danube_wire::proto::control::{self, Connection, Consumed};
use futures::{StreamExt, stream};
use std::cmp::Reverse;
use std::collections::{BTreeSet, HashMap, HashSet};
use std::sync::Arc;

/// Maximum number of connections in one response.
const CONNECTIONS_MAX: u32 = 1_000;
/// Maximum number of topics, and of subscriptions, listed per connection.
const NAMES_PER_CONNECTION_MAX: usize = 5;
/// Maximum number of topic actors queried concurrently.
const CONCURRENT_QUERIES_MAX: usize = 64;

pub(super) async fn list(
    deps: &Arc<AdminDeps>,
    _: Caller,
    request: control::ListConnectionsRequest,
) -> Result<control::ListConnectionsResponse, Fault> {
    if !(1..=CONNECTIONS_MAX).contains(&request.limit) {
        return Err(Fault::invalid(format!(
            "cannot list `{}` connections in one request; specify 1 to {CONNECTIONS_MAX}",
            request.limit
        )));
    }
    let view = deps.catalog.view();
    let topic_filter = match &request.topic {
        Some(name) => {
            let partitions = deps.catalog.partitions(&TopicName::parse(name)?)?;
            let ids = partitions.iter().filter_map(|name| view.topic(name).map(|topic| topic.id));
            Some(ids.collect::<HashSet<TopicId>>())
        }
        None => None,
    };
    let is_alive = |id: ProducerId| {
        let topic = id.topic().and_then(|topic| deps.topics.if_loaded(topic));
        topic.is_some_and(|topic| topic.has_producer(id))
    };
    let mut found: Vec<(u64, Peer, Vec<Role>)> = Vec::new();
    for peer in deps.connections.peers() {
        let mut roles = peer.roles(is_alive);
        if let Some(topic_filter) = &topic_filter {
            roles.retain(|role| topic_filter.contains(&role.topic()));
            if roles.is_empty() {
                continue;
            }
        }
        found.push((0, peer, roles));
    }
    let in_flight_counts =
        in_flight_by_consumer(deps, found.iter().flat_map(|(_, _, roles)| roles)).await;
    for (in_flight, _, roles) in &mut found {
        *in_flight = roles.iter().filter_map(|role| in_flight_counts.get(&role.consumer()?)).sum();
    }
    found.sort_by_key(|(in_flight, peer, _)| (Reverse(*in_flight), peer.since()));
    let total = found.len() as u64;
    let page = found.iter().take(request.limit as usize);
    let connections =
        page.map(|(in_flight, peer, roles)| to_connection(&view, *in_flight, peer, roles));
    Ok(control::ListConnectionsResponse { connections: connections.collect(), total })
}

pub(super) fn names_no_topic(request: &control::ListConnectionsRequest) -> bool {
    request.topic.is_none()
}

pub(super) fn merge(
    request: &control::ListConnectionsRequest,
    responses: Vec<control::ListConnectionsResponse>,
) -> control::ListConnectionsResponse {
    let total = responses.iter().map(|response| response.total).sum();
    let mut connections: Vec<_> =
        responses.into_iter().flat_map(|response| response.connections).collect();
    connections.sort_by_key(|connection| (Reverse(connection.in_flight), connection.since));
    connections.truncate(request.limit as usize);
    control::ListConnectionsResponse { connections, total }
}

/// Returns the number of in-flight messages per consumer, for topics that have any.
async fn in_flight_by_consumer(
    deps: &Arc<AdminDeps>,
    roles: impl Iterator<Item = &Role>,
) -> HashMap<ConsumerId, u64> {
    let now = deps.clock.now();
    let topics: HashSet<TopicId> =
        roles.filter_map(Role::consumer).filter_map(ConsumerId::topic).collect();
    let busy_topics = topics.into_iter().filter_map(|topic| {
        let handle = deps.topics.if_loaded(topic)?;
        (handle.gauges().read(now).sums.in_flight > 0).then_some(handle)
    });
    let queries = stream::iter(busy_topics).map(async |topic| topic.describe().await);
    let descriptions = queries.buffer_unordered(CONCURRENT_QUERIES_MAX).collect::<Vec<_>>().await;
    // A topic that does not respond is unloading, and its in-flight messages will be redelivered.
    let subscriptions = descriptions.into_iter().flatten().flat_map(|topic| topic.subscriptions);
    let consumers = subscriptions.flat_map(|subscription| subscription.consumers);
    consumers.map(|consumer| (consumer.id, consumer.in_flight)).collect()
}

fn to_connection(view: &Catalog, in_flight: u64, peer: &Peer, roles: &[Role]) -> Connection {
    let mut publishes = BTreeSet::new();
    let mut consumes = BTreeSet::new();
    for role in roles {
        // Skip a topic that has just been deleted.
        let Some((name, _)) = view.topic_by_id(role.topic()) else { continue };
        let name = name.partition().map_or_else(|| name.clone(), |(base, _)| base);
        match role {
            Role::Producer(_) => drop(publishes.insert(name)),
            Role::Consumer { subscription, .. } => drop(consumes.insert((name, subscription))),
        }
    }
    Connection {
        address: peer.address().to_string(),
        client: peer.client().to_owned(),
        wire: peer.wire().to_owned(),
        since: peer.since().0,
        principal: peer.principal().to_owned(),
        in_flight,
        publishes_total: publishes.len() as u64,
        consumes_total: consumes.len() as u64,
        publishes: publishes
            .iter()
            .take(NAMES_PER_CONNECTION_MAX)
            .map(TopicName::to_string)
            .collect(),
        consumes: consumes
            .iter()
            .take(NAMES_PER_CONNECTION_MAX)
            .map(|(topic, subscription)| Consumed {
                topic: topic.to_string(),
                subscription: subscription.to_string(),
            })
            .collect(),
    }
}
