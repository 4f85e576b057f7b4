//! `HealthCheck/HealthCheck`: reports whether a producer or consumer is still attached.
//!
//! After its topic is deleted or unloaded, a client receives `Close` once, which makes it look the
//! topic up and attach again. Later checks of an unknown ID return `NOT_FOUND`, which stops the
//! client's checks.

use crate::rpc::deps::RpcDeps;
use danube_broker_access::guard::Caller;
use danube_core::{ConsumerId, Fault, ProducerId, TopicId};
use danube_wire::proto::danube as proto;
use danube_wire::proto::danube::health_check_request::ClientType;
use danube_wire::proto::danube::health_check_response::ClientStatus;
use std::sync::Arc;

pub(super) async fn call(
    deps: &Arc<RpcDeps>,
    caller: Caller,
    request: proto::HealthCheckRequest,
) -> Result<proto::HealthCheckResponse, Fault> {
    let client = ClientType::try_from(request.client)
        .map_err(|_| Fault::invalid(format!("unknown client type `{}`", request.client)))?;
    if deps.topics.take_closing(request.id) {
        return Ok(proto::HealthCheckResponse { status: ClientStatus::Close.into() });
    }
    match client {
        ClientType::Consumer => {
            let consumer = ConsumerId(request.id);
            topic(deps, consumer.topic(), request.id).await?.consumer_health(consumer).await?;
        }
        ClientType::Producer => {
            let producer = ProducerId(request.id);
            topic(deps, producer.topic(), request.id).await?.producer_health(producer).await?;
            // The producer may have reconnected on a different connection.
            caller.peer.iter().for_each(|peer| peer.add_producer(producer));
        }
    }
    Ok(proto::HealthCheckResponse { status: ClientStatus::Ok.into() })
}

async fn topic(
    deps: &Arc<RpcDeps>,
    topic: Option<TopicId>,
    id: u64,
) -> Result<danube_broker_topics::topic::TopicHandle, Fault> {
    let unknown =
        || Fault::not_found(format!("producer or consumer {id} not found on this broker"));
    let topic = topic.ok_or_else(unknown)?;
    deps.topics.get_by_id(topic).await?.ok_or_else(unknown)
}
