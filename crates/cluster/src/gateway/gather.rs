//! Sends a cluster-wide query to every other broker.

use super::call::{RoutedRequest, forwarded};
use super::unary::WORKER_METHODS;
use super::{Gateway, add_user_agent};
use bytes::Bytes;
use danube_broker_access::budget::ForwardBudget;
use danube_broker_access::guard::{self, CallContext};
use danube_core::NodeId;
use futures::future::{BoxFuture, join_all};
use std::time::Duration;
use tokio::time::timeout;

/// Timeout for each broker's response when a call is sent to all brokers.
const GATHER_TIMEOUT: Duration = Duration::from_secs(3);

/// The encoded response of each other broker, or `None` for one that gave none.
type Responses = Vec<(NodeId, Option<Bytes>)>;

/// Sends `request` to the RPC `path` of every other broker. Returns `None`, and sends nothing, if
/// this broker must answer alone: it is standalone, or the call is forwarded or not authenticated.
pub fn gather<'a>(
    gateway: &'a Gateway,
    path: &'static str,
    context: &CallContext,
    request: &dyn RoutedRequest,
) -> Option<BoxFuture<'a, Responses>> {
    if !gateway.catalog.in_cluster()
        || context.is_forwarded()
        || !guard::is_authenticated(&gateway.access, context)
    {
        return None;
    }
    let is_of_worker = WORKER_METHODS.contains(&path);
    let view = gateway.catalog.view();
    let others = view.brokers().filter(|(broker, _)| *broker != gateway.catalog.node());
    let queries = others.map(|(broker, entry)| {
        let url = if is_of_worker { &entry.at.broker } else { &entry.at.admin };
        let url = entry.unreachable_since.is_none().then(|| url.clone());
        let mut request = forwarded(context, request.to_wire());
        if is_of_worker {
            add_user_agent(context, request.metadata_mut());
        }
        let budget = ForwardBudget::of(&gateway.access, context);
        async move {
            let Some(url) = url else { return (broker, None) };
            let response = gateway.peers.forward_unpaused(&url, path, request, || budget);
            let why = match timeout(GATHER_TIMEOUT, response).await {
                Ok(Ok(response)) => return (broker, Some(response.into_inner())),
                Ok(Err(status)) => status.message().to_owned(),
                Err(_) => "timed out".to_owned(),
            };
            tracing::warn!(%broker, why, "cannot query a broker; its results are omitted");
            (broker, None)
        }
    });
    Some(Box::pin(join_all(queries)))
}
