//! Sends a cluster-wide query to every broker and merges the responses.

use super::{Gateway, ResponseFuture, SavedRequest};
use danube_broker_access::guard::{self, UnresponsiveBrokers};
use danube_catalog::access::Access;
use danube_wire::peer::was_forwarded;
use danube_wire::unary::{Message, Outgoing, decode};
use std::time::Duration;
use tokio::time::{Instant, timeout_at};
use tonic::{Request, Response, Status};

/// Timeout for each broker's response when a call is sent to all brokers.
const GATHER_TIMEOUT: Duration = Duration::from_secs(3);

/// Sends a call that covers all topics to every broker, and combines the responses with `merge`,
/// the local one first.
///
/// The local handler also reports on the topics of brokers that do not respond.
///
/// # Errors
/// The local handler's error.
pub async fn gather<'a, R, T>(
    gateway: &'a Gateway,
    (access, widen, merge): (&'static Access, impl FnOnce(&mut R), impl FnOnce(&R, Vec<T>) -> T),
    request: Request<R>,
    handler: impl FnOnce(Request<R>) -> ResponseFuture<'a, T> + Send,
) -> Result<Response<T>, Status>
where
    R: Outgoing + Clone + 'static,
    T: Message + Default,
{
    let should_fan_out = || {
        !was_forwarded(request.metadata())
            && guard::is_authenticated(&gateway.access, request.metadata(), request.extensions())
    };
    if !gateway.catalog.in_cluster() || !should_fan_out() {
        return handler(request).await;
    }
    let (metadata, extensions, original) = request.into_parts();
    let mut message = original.clone();
    widen(&mut message);
    let saved = SavedRequest { metadata, extensions, message };
    let view = gateway.catalog.view();
    let others = view.brokers().filter(|(broker, _)| *broker != gateway.catalog.node());
    let (reachable, unreachable): (Vec<_>, Vec<_>) = others
        .map(|(broker, entry)| (broker, entry.at.admin.clone(), entry.unreachable_since))
        .partition(|(.., since)| since.is_none());
    drop(view);
    let shared = &saved;
    let path = access.call;
    let results = reachable.into_iter().map(|(broker, url, _)| async move {
        let response = async {
            decode::<T>(gateway.peers.forward(&url, path, shared.forwarded()).await?.into_inner())
        };
        let why = match timeout_at(Instant::now() + GATHER_TIMEOUT, response).await {
            Ok(Ok(response)) => return Ok(response),
            Ok(Err(status)) => status.message().to_owned(),
            Err(_) => "timed out".to_owned(),
        };
        tracing::warn!(%broker, why, "cannot query a broker; its results are omitted");
        Err(broker)
    });
    let results = futures::future::join_all(results).await;
    let unresponsive = results.iter().filter_map(|response| response.as_ref().err().copied());
    let unresponsive = UnresponsiveBrokers(
        unresponsive.chain(unreachable.into_iter().map(|(broker, ..)| broker)).collect(),
    );
    let mut request = saved.to_request();
    request.extensions_mut().insert(unresponsive);
    let (metadata, local, extensions) = handler(request).await?.into_parts();
    let responses = std::iter::once(local).chain(results.into_iter().flatten()).collect();
    Ok(Response::from_parts(metadata, merge(&original, responses), extensions))
}
