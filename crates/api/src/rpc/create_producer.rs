//! `ProducerService/CreateProducer`: attaches a producer, creating the topic if it does not exist.
//!
//! A producer that requests `NonReliable` can publish to a durable topic, because that is the
//! clients' default. One that requests `Reliable` is refused by a topic that stores nothing and has
//! no intent. If the topic has no schema subject, it adopts the producer's.

use super::partitioning;
use crate::rpc::deps::RpcDeps;
use danube_broker_access::guard::Caller;
use danube_broker_access::token_ref::TokenRef;
use danube_broker_registry as schema;
use danube_broker_topics::topic::AccessMode;
use danube_core::{Delivery, Fault, TopicName};
use danube_wire::convert;
use danube_wire::proto::danube as proto;
use std::sync::Arc;

pub(super) async fn call(
    deps: &Arc<RpcDeps>,
    caller: Caller,
    request: proto::ProducerRequest,
) -> Result<proto::ProducerResponse, Fault> {
    let topic = TopicName::parse(&request.topic_name)?;
    let name = super::producer_name(&request.producer_name)?;
    // Resolve the schema first, so that a rejected producer does not create the topic.
    let choice = match &request.schema_ref {
        Some(reference) => Some(schema::choose(
            &deps.schemas,
            caller.token(),
            &topic,
            &reference.subject,
            reference.version_ref.into(),
        )?),
        None => None,
    };
    let delivery = convert::delivery(request.dispatch_strategy)?;
    let mode = match request.producer_access_mode() {
        proto::ProducerAccessMode::Shared => AccessMode::Shared,
        proto::ProducerAccessMode::Exclusive => AccessMode::Exclusive,
    };
    let attached =
        partitioning::attach(&deps.catalog.view(), &topic, mode == AccessMode::Exclusive)?;
    let handle = deps.topics.get_or_create(&attached, delivery).await?;
    if delivery == Delivery::Reliable {
        deps.catalog.view().check_reliable_producer(&attached)?;
    }
    if let Some(choice) = choice {
        schema::adopt(&deps.schemas, &topic, &name, &choice).await?;
    }
    let token = caller.token().map(TokenRef::new);
    let id = handle.create_producer(name.clone(), mode, token).await?;
    caller.peer.iter().for_each(|peer| peer.add_producer(id));
    Ok(proto::ProducerResponse {
        request_id: request.request_id,
        producer_id: id.0,
        producer_name: name.to_string(),
    })
}
