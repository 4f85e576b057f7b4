//! Calls the owners of a topic's partitions, for a client call that this broker has authorized.

use super::{Gateway, TopicRoute, hold, is_retryable, owner_changed, wait_for_retry};
use danube_broker_access::shares::Holder;
use danube_broker_telemetry::Clock;
use danube_catalog::Catalog;
use danube_core::{Fault, FaultKind, NodeId, TopicName};
use danube_wire::peer::{Empty, PartitionCall, PartitionResult, not_here};
use danube_wire::status::{from_status, to_status};
use danube_wire::unary::{Outgoing, decode};
use futures::future::{BoxFuture, join_all};
use std::collections::BTreeSet;
use std::time::Duration;
use tokio::time::{Instant, timeout};
use tonic::{Request, Status};

const PARTITION_RPC: &str = "/danube.peer.v1.Peer/Partition";
/// Timeout of one attempt to call a partition's owner.
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(30);
/// How long a change to a topic waits for other brokers to apply it.
const APPLY_TIMEOUT: Duration = Duration::from_secs(2);

/// Sends `call` to the owner of `partition`, or runs `local` if that is this broker. Waits and
/// retries while the partition moves or fails over.
pub(crate) async fn call<'a>(
    gateway: &Gateway,
    partition: &TopicName,
    call: &PartitionCall,
    local: impl Fn() -> BoxFuture<'a, Result<PartitionResult, Fault>>,
) -> Result<PartitionResult, Fault> {
    if !gateway.catalog.in_cluster() {
        return local().await;
    }
    let arrived = Instant::now();
    loop {
        let view = gateway.catalog.view();
        let why = match TopicRoute::resolve(gateway, &view, partition, PARTITION_RPC) {
            TopicRoute::Local => match local().await {
                Err(fault) if is_for_next_owner(gateway, partition, &fault) => fault.message,
                result => return result,
            },
            TopicRoute::Remote(owner, url) => {
                let request = Request::new(Box::new(call.clone()) as Box<dyn Outgoing>);
                // No memory budget is needed here: the caller that combines the partitions' results
                // has reserved their memory.
                let attempt = gateway.peers.forward(&url, PARTITION_RPC, request, || None);
                let response = tokio::select! {
                    response = timeout(ATTEMPT_TIMEOUT, attempt) => response,
                    () = owner_changed(gateway, partition, owner) => continue,
                };
                match response.map(|response| decode(response?.into_inner())) {
                    Ok(Ok(result)) => return Ok(result),
                    Ok(Err(status)) if !is_retryable(&status) => return Err(from_status(&status)),
                    Ok(Err(status)) => format!(
                        "cannot call broker {owner}, which owns `{partition}`: {}",
                        status.message()
                    ),
                    Err(_) => format!("broker {owner}, which owns `{partition}`, does not respond"),
                }
            }
            TopicRoute::Unavailable(why) => format!("topic `{partition}` is not served: {why}"),
        };
        let stranded_for =
            view.topic(partition).and_then(|topic| hold::stranded_for(&view, topic, Clock::wall()));
        let deadline = arrived + hold::limit(arrived.elapsed(), stranded_for, false);
        let holder = Holder::Namespace(partition.namespace());
        wait_for_retry(gateway, &holder, deadline, 0, &why).await?;
    }
}

/// Runs `local` for another broker's [`call`], unless this broker does not serve `partition`.
pub(crate) async fn serve(
    gateway: &Gateway,
    partition: &TopicName,
    local: impl Future<Output = Result<PartitionResult, Fault>>,
) -> Result<PartitionResult, Status> {
    gateway.catalog.catch_up_if_missing(partition).await;
    let (fault, should_retry) = if is_served_here(gateway, partition) {
        match local.await {
            Ok(result) => return Ok(result),
            Err(fault) => (fault.clone(), is_for_next_owner(gateway, partition, &fault)),
        }
    } else {
        (Fault::retry(format!("this broker does not serve `{partition}`")), true)
    };
    let mut status = to_status(&fault);
    if should_retry {
        not_here(status.metadata_mut());
    }
    Err(status)
}

fn is_served_here(gateway: &Gateway, partition: &TopicName) -> bool {
    let view = gateway.catalog.view();
    TopicRoute::resolve(gateway, &view, partition, PARTITION_RPC) == TopicRoute::Local
}

/// Returns whether an operation failed because `partition` is leaving this broker.
fn is_for_next_owner(gateway: &Gateway, partition: &TopicName, fault: &Fault) -> bool {
    let view = gateway.catalog.view();
    let is_moving = view.topic(partition).is_some_and(|topic| topic.moving_to.is_some());
    fault.kind == FaultKind::Retry
        && (is_moving || gateway.stopping.is_cancelled() || !is_served_here(gateway, partition))
}

/// Returns the brokers that act on a change to the partitioned `topic`: the owners of its
/// partitions, and all live brokers if the partition count has changed. Any broker splits a publish
/// by that count, and a retried publish that is split differently is stored twice.
fn affected_brokers(before: &Catalog, after: &Catalog, topic: &TopicName) -> BTreeSet<NodeId> {
    let mut brokers = before.partition_owners(topic);
    brokers.extend(after.partition_owners(topic));
    let count_before = before.partitions(topic).len();
    // A new topic needs no wait for all brokers: a broker that does not know a topic catches up
    // with the catalog by itself.
    if count_before > 0 && count_before != after.partitions(topic).len() {
        let all = after.brokers().map(|(node, _)| node);
        brokers.extend(all.filter(|node| !after.is_declared_dead(*node)));
    }
    brokers
}

/// Waits until the other brokers that act on a change to `topic` have applied the catalog changes
/// that followed `before`. One that does not respond applies them when it catches up.
pub(super) async fn wait_until_applied(gateway: &Gateway, before: &Catalog, topic: &TopicName) {
    if before.topic(topic).is_some() {
        return;
    }
    let mut brokers = affected_brokers(before, &gateway.catalog.view(), topic);
    brokers.remove(&gateway.catalog.node());
    let calls = brokers.into_iter().map(|broker| {
        gateway.peers.call(broker, |mut peer| async move { peer.apply_catalog(Empty {}).await })
    });
    let _ = timeout(APPLY_TIMEOUT, join_all(calls)).await;
}

#[cfg(test)]
mod tests {
    use super::*;
    use danube_catalog::BrokerAddresses;
    use danube_catalog::change::{
        AddPartitions, Change, Command, CreateTopic, LEVEL, RegisterBroker,
    };
    use danube_core::{Delivery, WallMs};

    fn apply(view: &mut Catalog, change: Change, node: u64) {
        view.apply(&Command::new(change, WallMs(1)).from_node(NodeId(node))).expect("applied");
    }

    #[test]
    fn new_partitions_affect_the_brokers_that_own_none() {
        let mut before = Catalog::default();
        for node in 1..=3 {
            let at = BrokerAddresses {
                broker: format!("http://broker{node}:6650"),
                admin: format!("http://broker{node}:6650"),
                http: format!("http://broker{node}:8080"),
                raft: format!("broker{node}:7650"),
                proxy: None,
            };
            apply(&mut before, RegisterBroker { at, level: LEVEL, drained: false }.into(), node);
        }
        let topic = TopicName::parse("/default/t").expect("well formed");
        let create = CreateTopic {
            name: topic.clone(),
            partitions: Some(1),
            intent: None,
            delivery: Delivery::Reliable,
            schema_subject: None,
            dead_letter_topic: None,
            implicit: false,
        };
        apply(&mut before, create.into(), 1);
        let mut after = before.clone();
        apply(&mut after, AddPartitions { topic: topic.clone(), partitions: 2 }.into(), 1);
        assert_eq!(affected_brokers(&before, &before, &topic).len(), 1);
        assert_eq!(affected_brokers(&before, &after, &topic).len(), 3);
    }
}
