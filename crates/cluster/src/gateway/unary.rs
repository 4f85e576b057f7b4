//! Routes a unary call to the broker that owns its topic, and retries it while the owner changes.

use super::{
    Gateway, ResponseFuture, SavedRequest, TopicRoute, hold, is_client_method, is_retryable,
    owner_changed, owners, repeat, routing_entry, wait_for_retry,
};
use bytes::Bytes;
use danube_broker_access::guard::{self, AuthorizableRequest};
use danube_broker_telemetry::Clock;
use danube_broker_topics::in_doubt;
use danube_catalog::Catalog;
use danube_catalog::access::{Access, Resource};
use danube_core::{NodeId, TopicName};
use danube_wire::peer::{not_here, was_forwarded};
use danube_wire::status::to_status;
use danube_wire::unary::{Message, Outgoing, decode};
use futures::future::BoxFuture;
use parking_lot::Mutex;
use std::marker::PhantomData;
use tokio::time::Instant;
use tonic::metadata::MetadataMap;
use tonic::{Code, Extensions, Request, Response, Status};

/// Methods that only need the catalog, so any broker handles them without forwarding.
const CATALOG_METHODS: [&str; 4] = [
    "/danube.Discovery/TopicPartitions",
    "/danube_admin.TopicAdmin/CreateTopic",
    "/danube_admin.TopicAdmin/CreatePartitionedTopic",
    "/danube.control.v1.Control/CreateTopic",
];
/// Methods that only read the catalog if their topic is partitioned. The first partition's owner
/// has the latest settings, but any broker responds while that partition is not served.
const WHOLE_TOPIC_METHODS: [&str; 3] = [
    "/danube_schema.SchemaRegistry/GetTopicSchemaConfig",
    "/danube.task.v1.Tasks/CreateQueue",
    "/danube.queue.v1.Queues/Attach",
];
/// The call that moves its topic to another broker.
const UNLOAD_TOPIC: &str = "/danube_admin.TopicAdmin/UnloadTopic";
const PUBLISH: &str = "/danube.queue.v1.Queues/Publish";

/// What is known about the earlier attempts of a call.
#[derive(Default)]
struct Attempts {
    /// Whether one of them may have taken effect.
    is_in_doubt: bool,
}

impl Attempts {
    /// Returns the error for the client. A publisher takes `ResourceExhausted` to mean that nothing
    /// was stored, and would send its messages again with new sequence numbers.
    fn report(&self, method: &str, status: Status) -> Status {
        if self.is_in_doubt && method == PUBLISH && status.code() == Code::ResourceExhausted {
            return Status::unavailable(status.message());
        }
        status
    }
}

/// A type-erased client call that can be retried, locally or on another broker.
trait RoutableCall: Send + Sync {
    /// Returns the topic whose owner must handle the call.
    fn routing_topic(&self, view: &Catalog) -> Option<TopicName>;
    /// Returns the topic against which the call is authorized.
    fn authorization_topic(&self, view: &Catalog) -> Option<TopicName>;
    /// Returns whether it does no harm if this call of `method` runs twice.
    fn is_idempotent(&self, method: &str) -> bool;
    /// Returns the request's headers and extensions.
    fn request_parts(&self) -> (&MetadataMap, &Extensions);
    /// Builds a copy of the request to send to another broker.
    fn forwarded(&self) -> Request<Box<dyn Outgoing>>;
    /// Runs the local handler and stores its response.
    fn handle_locally(&self) -> BoxFuture<'_, Result<(), Status>>;
}

/// A saved request, its local handler, and a slot for the handler's response.
struct LocalCall<'a, R, H, T> {
    saved: SavedRequest<R>,
    handler: H,
    /// Ties the lifetime of the handler's future to the gateway.
    gateway: PhantomData<&'a Gateway>,
    response: Mutex<Option<Response<T>>>,
}

impl<'a, R, H, T> RoutableCall for LocalCall<'a, R, H, T>
where
    R: AuthorizableRequest + Outgoing + Clone + 'static,
    H: Fn(Request<R>) -> ResponseFuture<'a, T> + Send + Sync,
    T: Send,
{
    fn routing_topic(&self, view: &Catalog) -> Option<TopicName> {
        guard::topic_of(&self.saved.message, view)
    }

    fn authorization_topic(&self, view: &Catalog) -> Option<TopicName> {
        guard::topic_named(&self.saved.message, view)
    }

    fn is_idempotent(&self, method: &str) -> bool {
        repeat::is_idempotent(method, &self.saved.message)
    }

    fn request_parts(&self) -> (&MetadataMap, &Extensions) {
        (&self.saved.metadata, &self.saved.extensions)
    }

    fn forwarded(&self) -> Request<Box<dyn Outgoing>> {
        self.saved.forwarded()
    }

    fn handle_locally(&self) -> BoxFuture<'_, Result<(), Status>> {
        let response = (self.handler)(self.saved.to_request());
        Box::pin(async move {
            *self.response.lock() = Some(response.await?);
            Ok(())
        })
    }
}

/// Handles a call on the broker that owns its topic: runs `handler` if that is this broker, and
/// forwards the call otherwise.
///
/// # Errors
/// The call's own error, or `Unavailable` if the topic has no reachable owner in time, or if the
/// outcome of a call that is not idempotent is unknown.
pub fn serve<'a, R, T>(
    gateway: &'a Gateway,
    access: &'static Access,
    request: Request<R>,
    handler: impl Fn(Request<R>) -> ResponseFuture<'a, T> + Send + Sync + 'a,
) -> ResponseFuture<'a, T>
where
    R: AuthorizableRequest + Outgoing + Clone + 'static,
    T: Message + Default + 'static,
{
    if !gateway.catalog.in_cluster() {
        return handler(request);
    }
    if access.resource != Resource::Topic || CATALOG_METHODS.contains(&access.call) {
        return handler(request);
    }
    let (metadata, extensions, message) = request.into_parts();
    let saved = SavedRequest { metadata, extensions, message };
    let call = LocalCall { saved, handler, gateway: PhantomData, response: Mutex::default() };
    Box::pin(async move {
        let mut attempts = Attempts::default();
        let routed = route(gateway, access, &call, &mut attempts).await;
        if let Some(response) = routed.map_err(|status| attempts.report(access.call, status))? {
            let (metadata, bytes, extensions) = response.into_parts();
            return Ok(Response::from_parts(metadata, decode(bytes)?, extensions));
        }
        call.response
            .into_inner()
            .ok_or_else(|| Status::internal("a forwarded call returned no response"))
    })
}

/// Runs the routing and retry loop of [`serve`]. Returns the remote broker's response, or `None` if
/// the call was handled locally.
fn route<'a>(
    gateway: &'a Gateway,
    access: &'static Access,
    call: &'a dyn RoutableCall,
    attempts: &'a mut Attempts,
) -> BoxFuture<'a, Result<Option<Response<Bytes>>, Status>> {
    Box::pin(async move {
        let is_forwarded = was_forwarded(call.request_parts().0);
        let is_idempotent = call.is_idempotent(access.call);
        let arrived = Instant::now();
        let mut len = None;
        let view = gateway.catalog.view();
        let (metadata, extensions) = call.request_parts();
        if let Some(name) = call.routing_topic(&view).filter(|name| view.topic(name).is_none())
            && guard::is_authenticated(&gateway.access, metadata, extensions)
        {
            gateway.catalog.catch_up_if_missing(&name).await;
        }
        drop(view);
        loop {
            let view = gateway.catalog.view();
            let topic = call.routing_topic(&view);
            let topic_route = match &topic {
                Some(name) => match TopicRoute::resolve(gateway, &view, name, access.call) {
                    TopicRoute::Unavailable(_)
                        if WHOLE_TOPIC_METHODS.contains(&access.call)
                            && view.topic(name).is_none() =>
                    {
                        TopicRoute::Local
                    }
                    resolved => resolved,
                },
                None => TopicRoute::Local,
            };
            // An unauthorized call goes to the local handler, which rejects it as if the topic did
            // not exist. It never waits for an owner.
            let is_authorized = |name: &TopicName| {
                guard::may_forward(
                    &gateway.access,
                    &view,
                    call.request_parts(),
                    access.permission,
                    name,
                )
            };
            let topic = topic.filter(|_| {
                topic_route == TopicRoute::Local
                    || call.authorization_topic(&view).is_some_and(|name| is_authorized(&name))
            });
            let stranded_for = topic.as_ref().and_then(|name| {
                hold::stranded_for(&view, routing_entry(&view, name)?, Clock::wall())
            });
            let before_change = access.is_administration().then_some(view);
            let why = match (topic_route, topic) {
                (TopicRoute::Local, topic) | (_, topic @ None) => {
                    let mut status = match call.handle_locally().await {
                        Ok(()) => {
                            if let (Some(before), Some(name)) = (&before_change, &topic) {
                                owners::wait_until_applied(gateway, before, name).await;
                            }
                            return Ok(None);
                        }
                        Err(status) if status.code() != Code::Unavailable => return Err(status),
                        Err(status) if !is_idempotent && repeat::may_have_run(&status) => {
                            return Err(status);
                        }
                        Err(status) => status,
                    };
                    let Some(name) = topic else { return Err(status) };
                    let view = gateway.catalog.view();
                    let is_local = TopicRoute::resolve(gateway, &view, &name, access.call)
                        == TopicRoute::Local;
                    let is_moving =
                        view.topic(&name).is_some_and(|entry| entry.moving_to.is_some());
                    // Mark the error as retryable, so that the forwarding broker waits for the
                    // topic's next owner.
                    let should_retry = !is_local || is_moving || gateway.stopping.is_cancelled();
                    if is_forwarded && should_retry {
                        not_here(status.metadata_mut());
                    }
                    if is_forwarded || (is_local && !is_moving) {
                        return Err(status);
                    }
                    attempts.is_in_doubt = true;
                    status.message().to_owned()
                }
                (route, Some(name)) if is_forwarded => {
                    let mut status = Status::unavailable(match route {
                        TopicRoute::Unavailable(why) => why,
                        _ => format!("this broker does not serve `{name}`"),
                    });
                    not_here(status.metadata_mut());
                    return Err(status);
                }
                (TopicRoute::Remote(owner, url), Some(name)) => {
                    let response = gateway.peers.forward(&url, access.call, call.forwarded());
                    let response = tokio::select! {
                        biased;
                        response = response => response,
                        () = superseded(gateway, access, &name, owner, is_idempotent) => {
                            if !is_idempotent {
                                return Err(owner_lost(owner, &name));
                            }
                            attempts.is_in_doubt = true;
                            continue;
                        }
                    };
                    attempts.is_in_doubt |= response.as_ref().is_err_and(is_retryable);
                    match response {
                        Ok(response) => return Ok(Some(response)),
                        Err(status)
                            if !is_idempotent
                                && is_retryable(&status)
                                && repeat::may_have_run(&status) =>
                        {
                            return Err(owner_lost(owner, &name));
                        }
                        Err(status) if is_retryable(&status) => format!(
                            "cannot forward the call to broker {owner}, which owns `{name}`: {}",
                            status.message()
                        ),
                        Err(status) => return Err(status),
                    }
                }
                (TopicRoute::Unavailable(why), Some(name)) => {
                    format!("topic `{name}` is not served: {why}")
                }
            };
            let len = *len.get_or_insert_with(|| call.forwarded().get_ref().encoded().len());
            let limit = hold::limit(arrived.elapsed(), stranded_for, is_client_method(access.call));
            wait_for_retry(gateway, (arrived + limit, len), &why).await?;
        }
    })
}

/// Returns the error of a call that `owner` may have received and has not answered.
fn owner_lost(owner: NodeId, name: &TopicName) -> Status {
    to_status(&in_doubt::fault(format!("broker {owner}, which owns `{name}`, did not respond")))
}

/// Waits until the response to a call that was forwarded to `owner` is no longer worth waiting for.
async fn superseded(
    gateway: &Gateway,
    access: &Access,
    name: &TopicName,
    owner: NodeId,
    is_idempotent: bool,
) {
    if is_idempotent && access.call != UNLOAD_TOPIC {
        return owner_changed(gateway, name, owner).await;
    }
    // Only the former owner can tell whether the call ran before the topic moved. `UnloadTopic`
    // moves the topic itself, so resending it to each new owner would move the topic forever.
    gateway
        .catalog
        .until(|view| view.broker(owner).is_none_or(|broker| broker.unreachable_since.is_some()))
        .await;
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_publish_that_may_be_stored_is_not_reported_as_refused() {
        let code = |is_in_doubt, method| {
            Attempts { is_in_doubt }.report(method, Status::resource_exhausted("full")).code()
        };
        assert_eq!(code(true, PUBLISH), Code::Unavailable);
        assert_eq!(code(false, PUBLISH), Code::ResourceExhausted);
        assert_eq!(code(true, UNLOAD_TOPIC), Code::ResourceExhausted);
    }
}
