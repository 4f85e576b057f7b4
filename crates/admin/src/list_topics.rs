//! Lists the topics of a namespace or a broker.

use crate::deps::AdminDeps;
use danube_catalog as catalog;
use danube_core::{Fault, NodeId, TopicName};
use danube_wire::proto::danube_admin as proto;

pub(super) async fn of_namespace(
    deps: &AdminDeps,
    request: proto::NamespaceRequest,
) -> Result<proto::TopicInfoListResponse, Fault> {
    let namespace = super::existing_namespace(deps, &request.name)?;
    let topics = deps.catalog.view().topics_in(&namespace).map(info).collect();
    Ok(proto::TopicInfoListResponse { topics })
}

pub(super) async fn of_broker(
    deps: &AdminDeps,
    request: proto::BrokerRequest,
) -> Result<proto::TopicInfoListResponse, Fault> {
    let broker = check_broker(deps, &request.broker_id)?;
    let view = deps.catalog.view();
    let topics = view.topics().filter(|(_, topic)| topic.owner == broker).map(info).collect();
    Ok(proto::TopicInfoListResponse { topics })
}

/// Resolves a broker ID, and fails with a not-found error if no such broker exists.
pub(super) fn check_broker(deps: &AdminDeps, id: &str) -> Result<NodeId, Fault> {
    let node = deps.catalog.node();
    let view = deps.catalog.view();
    let candidate = view.brokers().map(|(candidate, _)| candidate).chain([node]);
    candidate.into_iter().find(|candidate| candidate.to_string() == id).ok_or_else(|| {
        let id = id.escape_debug();
        Fault::not_found(format!(
            "broker `{id}` not found; `danube ctl brokers list` shows the broker IDs, such \
             as {node}"
        ))
    })
}

fn info((name, topic): (&TopicName, &catalog::Topic)) -> proto::TopicInfo {
    proto::TopicInfo {
        name: name.to_string(),
        broker_id: topic.owner.to_string(),
        delivery: topic.delivery.as_str().to_owned(),
    }
}
