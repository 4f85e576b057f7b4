//! `ConsumerService/ReceiveMessages`: opens a consumer's message stream.
//!
//! Response headers are sent immediately, because one upstream client holds a lock until it
//! receives them. An unknown consumer ID gets `UNAVAILABLE` after a delay and before any headers.
//! That is the only response on which every upstream client resubscribes instead of giving up or
//! spinning.

use crate::rpc::deps::RpcDeps;
use danube_broker_access::guard::{CallContext, Caller};
use danube_broker_access::peer::Role;
use danube_broker_access::shares::Resource;
use danube_broker_access::token_ref::TokenRef;
use danube_broker_access::workers::{Client, Protocol};
use danube_broker_cluster::gateway::relay::STREAM_WEIGHT;
use danube_broker_topics::topic::{ConsumerProtocol, ConsumerStream, OpenedStream};
use danube_catalog::access::Permission;
use danube_core::{ConsumerId, Fault, FaultKind};
use danube_wire::proto::danube as proto;
use futures::FutureExt;
use std::sync::{Arc, Weak};
use std::time::Duration;

/// Delay before rejecting an unknown consumer ID, so that a client that retries in a loop does not
/// spin.
const UNKNOWN_ID_DELAY: Duration = Duration::from_millis(500);

pub(super) async fn call(
    deps: &Arc<RpcDeps>,
    context: &CallContext,
    caller: Caller,
    request: proto::ReceiveRequest,
) -> Result<ConsumerStream, Fault> {
    let consumer = ConsumerId(request.consumer_id);
    match open(deps, context, caller, consumer).await {
        Err(fault) if matches!(fault.kind, FaultKind::NotFound | FaultKind::Retry) => {
            tokio::time::sleep(UNKNOWN_ID_DELAY).await;
            Err(Fault::retry(format!("{}; subscribe again", fault.message)).because(fault.reason))
        }
        other => other,
    }
}

async fn open(
    deps: &Arc<RpcDeps>,
    context: &CallContext,
    caller: Caller,
    consumer: ConsumerId,
) -> Result<ConsumerStream, Fault> {
    let unknown = || Fault::not_found(format!("consumer {consumer} not found on this broker"));
    let topic = consumer.topic().ok_or_else(unknown)?;
    let handle = deps.topics.get_by_id(topic).await?.ok_or_else(unknown)?;
    let peer = caller.peer.clone();
    let protocol = ConsumerProtocol::Compatible(caller.connection);
    let auth = caller.into_stream_authorization();
    auth.allow(&deps.access, Permission::Consume, &handle.identity().name)?;
    let permit =
        deps.access.shares().try_take(Resource::StreamMembers, &auth.holder(), STREAM_WEIGHT)?;
    let OpenedStream { reader, subscription, envelope, .. } =
        handle.open(consumer, protocol, auth.token().map(TokenRef::new)).await?;
    let role = Arc::new(Role::Consumer { topic, subscription, id: Some(consumer), pattern: None });
    let headers = &context.headers;
    if let Some(client) = Client::of(Protocol::Compatible, auth.holder(), headers, peer.as_ref()) {
        let source: Weak<Role> = Arc::downgrade(&role);
        deps.access.workers().add_stream(client, source);
    }
    if let Some(peer) = peer {
        let source: Weak<Role> = Arc::downgrade(&role);
        peer.add_role_source(source);
    }
    let deps = Arc::clone(deps);
    let ended = auth.is_checked().then(|| async move { auth.ended(&deps.access).await }.boxed());
    Ok(ConsumerStream::new(reader, envelope, role, permit, ended))
}
