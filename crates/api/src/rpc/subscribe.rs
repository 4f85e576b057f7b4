//! `ConsumerService/Subscribe`: attaches a consumer to a subscription, creating the subscription if
//! needed.
//!
//! A new subscription skips earlier messages, unless they are still waiting to be consumed.
//! Upstream clients expect that; all other interfaces start at the earliest message.

use crate::rpc::deps::RpcDeps;
use danube_broker_access::guard::Caller;
use danube_broker_access::token_ref::TokenRef;
use danube_broker_topics::topic::Subscribe;
use danube_core::{Fault, SubscriptionName, TopicName};
use danube_wire::convert;
use danube_wire::proto::danube as proto;
use std::sync::Arc;

pub(super) async fn call(
    deps: &Arc<RpcDeps>,
    caller: Caller,
    request: proto::ConsumerRequest,
) -> Result<proto::ConsumerResponse, Fault> {
    let topic = TopicName::parse(&request.topic_name)?;
    let subscribe = Subscribe {
        subscription: SubscriptionName::parse(&request.subscription)?,
        kind: convert::subscription_type(request.subscription_type)?,
        consumer: super::consumer_name(&request.consumer_name)?,
        key_filters: danube_broker_topics::key_filters(request.key_filters)?,
        reconnects_by_id: true,
        pattern: None,
        holder: caller.holder(),
        token: caller.token().map(TokenRef::new),
    };
    let name = subscribe.consumer.clone();
    let (_, consumer) = deps.topics.attach_compatible(&topic, subscribe).await?;
    Ok(proto::ConsumerResponse {
        request_id: request.request_id,
        consumer_id: consumer.0,
        consumer_name: name.to_string(),
    })
}
