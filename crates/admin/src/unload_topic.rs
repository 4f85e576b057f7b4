//! Unloads a topic: its clients must look it up again, and the next request reloads it. The RPC
//! returns after all pending writes complete. In a cluster, each of its partitions moves with its
//! placement group to another broker, if one is active.

use crate::deps::AdminDeps;
use danube_broker_cluster::drain::{self, Pace};
use danube_broker_node::CALL_TIMEOUT;
use danube_catalog::change::AssignTopic;
use danube_core::ownership::DrainReason;
use danube_core::{Fault, TopicName};
use danube_wire::proto::danube_admin as proto;
use std::sync::Arc;
use tokio::time::timeout;

pub(super) async fn call(
    deps: &Arc<AdminDeps>,
    request: proto::TopicRequest,
) -> Result<proto::TopicResponse, Fault> {
    let name = TopicName::parse(&request.name)?;
    let partitions = deps.catalog.partitions(&name)?;
    let view = deps.catalog.view();
    let moves = view.plan_unload(&name).into_iter().map(|(topic, to)| AssignTopic {
        topic: topic.id,
        epoch: topic.epoch,
        to,
        is_free: false,
    });
    let moves: Vec<_> = moves.collect();
    if deps.catalog.in_cluster()
        && let Some(unmoved) =
            drain::move_topics(&deps.catalog, &moves, Pace::AllAtOnce, CALL_TIMEOUT / 2)
                .await
                .first()
    {
        return Err(Fault::precondition(format!(
            "topic `{unmoved}` has not moved to another broker yet; check progress with danube \
             ctl brokers moves"
        )));
    }
    for partition in partitions {
        let id = view
            .topic(&partition)
            .filter(|topic| topic.owner == deps.catalog.node())
            .map(|topic| topic.id);
        if let Some(id) = id {
            let drained = deps.topics.drain(id, DrainReason::Unload);
            timeout(CALL_TIMEOUT, drained).await.map_err(|_| {
                Fault::retry(format!(
                    "topic `{partition}` is being unloaded, but the log has not confirmed \
                     its last writes after {} s; the unload continues in the background",
                    CALL_TIMEOUT.as_secs()
                ))
            })?;
        }
    }
    tracing::info!(topic = %name, "topic unloaded");
    Ok(proto::TopicResponse { success: true })
}
