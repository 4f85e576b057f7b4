//! Routes a unary call to the broker that owns its topic, and retries it while the owner changes.

use super::call::{CallError, LocalCall, forwarded};
use super::{
    Gateway, TopicRoute, add_user_agent, hold, is_client_method, is_retryable, owner_changed,
    owners, repeat, routing_entry, wait_for_retry,
};
use bytes::Bytes;
use danube_broker_access::budget::ForwardBudget;
use danube_broker_access::guard::{self, CallContext};
use danube_broker_telemetry::Clock;
use danube_broker_topics::in_doubt;
use danube_catalog::Catalog;
use danube_catalog::access::{Access, Resource};
use danube_core::{Fault, FaultKind, NodeId, Reason, TopicName};
use danube_wire::status::from_status;
use futures::future::BoxFuture;
use std::sync::Arc;
use tokio::time::Instant;
use tonic::Response;

/// Methods that only need the catalog, so any broker handles them without forwarding.
const CATALOG_METHODS: [&str; 4] = [
    "/danube.Discovery/TopicPartitions",
    "/danube_admin.TopicAdmin/CreateTopic",
    "/danube_admin.TopicAdmin/CreatePartitionedTopic",
    "/danube.control.v1.Control/CreateTopic",
];
/// Methods that only read the catalog if their topic is partitioned. The first partition's owner
/// has the latest settings, but any broker responds while that partition is not served.
const WHOLE_TOPIC_METHODS: [&str; 4] = [
    "/danube.stream.v1.Schemas/GetTopicSchema",
    "/danube_schema.SchemaRegistry/GetTopicSchemaConfig",
    "/danube.task.v1.Tasks/CreateQueue",
    "/danube.queue.v1.Queues/Attach",
];
/// Methods whose handler records its caller as a worker.
pub(super) const WORKER_METHODS: [&str; 3] = [
    "/danube.queue.v1.Queues/Pull",
    "/danube.queue.v1.Queues/Settle",
    "/danube.queue.v1.Queues/Attach",
];
/// The call that moves its topic to another broker.
const UNLOAD_TOPIC: &str = "/danube_admin.TopicAdmin/UnloadTopic";
const PUBLISH: &str = "/danube.queue.v1.Queues/Publish";

/// The encoded response of another broker, or `None` if this one has handled the call.
type Routed = Option<Response<Bytes>>;

/// Returns whether calls with the rule `access` must go through [`route`].
pub fn is_routed(gateway: &Gateway, access: &Access) -> bool {
    gateway.catalog.in_cluster()
        && access.resource == Resource::Topic
        && !CATALOG_METHODS.contains(&access.call)
}

/// Handles a call on the broker that owns its topic: runs it if that is this broker, and forwards
/// it otherwise. Returns the other broker's response, or `None` if the call ran here.
///
/// # Errors
/// The call's own error, or `Retry` if the topic has no reachable owner in time, or if the outcome
/// of a call that is not idempotent is unknown.
pub fn route<'a>(
    gateway: &'a Gateway,
    access: &'static Access,
    context: &'a CallContext,
    call: &'a mut dyn LocalCall,
) -> BoxFuture<'a, Result<Routed, CallError>> {
    let is_idempotent = call.request().is_idempotent(access.call);
    let mut routing = Routing { gateway, access, context, call, is_idempotent, is_in_doubt: false };
    Box::pin(async move {
        let routed = routing.run().await;
        if context.is_forwarded() && context.is_background_work() {
            gateway.peers.pause.until_calls_resume().await;
        }
        match routed {
            Err(error) if routing.is_in_doubt => Err(after_doubtful_attempt(access.call, error)),
            routed => routed,
        }
    })
}

/// Turns a publish's `Exhausted` error into `Retry` when an earlier attempt may have stored the
/// messages. A publisher takes `Exhausted` to mean that nothing was stored, and would resend them
/// with new sequence numbers.
fn after_doubtful_attempt(method: &str, mut error: CallError) -> CallError {
    if method == PUBLISH && error.fault.kind == FaultKind::Exhausted {
        error.fault.kind = FaultKind::Retry;
    }
    error
}

/// One call on its way to the owner of its topic.
struct Routing<'a> {
    gateway: &'a Gateway,
    access: &'static Access,
    context: &'a CallContext,
    call: &'a mut dyn LocalCall,
    is_idempotent: bool,
    /// Whether an earlier attempt may have taken effect.
    is_in_doubt: bool,
}

/// The outcome of an attempt that has not failed the call.
enum Attempt {
    Done(Routed),
    /// The topic has another owner, which can be tried at once.
    Superseded,
    /// The RPC must wait until its topic's owner can serve it. The text gives the reason.
    Wait(String),
}

impl Routing<'_> {
    async fn run(&mut self) -> Result<Routed, CallError> {
        let gateway = self.gateway;
        let arrived = Instant::now();
        let mut len = None;
        let mut holder = None;
        if let Some(name) = self.unknown_topic() {
            gateway.catalog.catch_up_if_missing(&name).await;
        }
        loop {
            let view = gateway.catalog.view();
            let destination = self.destination(&view);
            let stranded_for = destination.as_ref().and_then(|(name, _)| {
                hold::stranded_for(&view, routing_entry(&view, name)?, Clock::wall())
            });
            let before_change = self.access.is_administration().then_some(view);
            let attempt = match destination {
                None => self.run_here(None, None).await?,
                Some((name, TopicRoute::Local)) => self.run_here(Some(name), before_change).await?,
                Some((name, route)) if self.context.is_forwarded() => {
                    let fault = Fault::retry(match route {
                        TopicRoute::Unavailable(why) => why,
                        _ => format!("this broker does not serve `{name}`"),
                    });
                    return Err(CallError { fault, is_misrouted: true });
                }
                Some((name, TopicRoute::Remote(owner, url))) => {
                    self.forward(&name, owner, &url).await?
                }
                Some((name, TopicRoute::Unavailable(why))) => {
                    Attempt::Wait(format!("topic `{name}` is not served: {why}"))
                }
            };
            let why = match attempt {
                Attempt::Done(routed) => return Ok(routed),
                Attempt::Superseded => continue,
                Attempt::Wait(why) => why,
            };
            let len = *len.get_or_insert_with(|| self.call.request().to_wire().encoded().len());
            let is_client = is_client_method(self.access.call);
            let limit = hold::limit(arrived.elapsed(), stranded_for, is_client);
            let holder =
                holder.get_or_insert_with(|| guard::holder_of(&gateway.access, self.context));
            wait_for_retry(gateway, holder, arrived + limit, len, &why).await?;
        }
    }

    /// Returns the topic of an authenticated call, if this broker's catalog does not have it.
    fn unknown_topic(&self) -> Option<TopicName> {
        let view = self.gateway.catalog.view();
        guard::topic_of(self.call.request(), &view).filter(|name| {
            view.topic(name).is_none() && guard::has_valid_token(&self.gateway.access, self.context)
        })
    }

    /// Returns the call's topic and where it is served. A call that has no topic or is unauthorized
    /// never waits for an owner. It goes to the local handler, which rejects it as if the topic did
    /// not exist.
    fn destination(&self, view: &Catalog) -> Option<(TopicName, TopicRoute)> {
        let Routing { gateway, access, context, .. } = *self;
        let name = guard::topic_of(self.call.request(), view)?;
        let route = match TopicRoute::resolve(gateway, view, &name, access.call) {
            TopicRoute::Unavailable(_)
                if WHOLE_TOPIC_METHODS.contains(&access.call) && view.topic(&name).is_none() =>
            {
                TopicRoute::Local
            }
            resolved => resolved,
        };
        let is_authorized = || {
            guard::topic_named(self.call.request(), view).is_some_and(|named| {
                let has = |permission| {
                    guard::may_forward(&gateway.access, view, context, permission, &named)
                };
                let request = self.call.request();
                has(access.permission)
                    || guard::alternative_permissions(access).iter().copied().any(has)
                    || guard::has_task_token_for(&gateway.access, view, context, access, request)
            })
        };
        (route == TopicRoute::Local || is_authorized()).then_some((name, route))
    }

    /// Runs the call on this broker. `before_change` is the catalog before an administrative call.
    async fn run_here(
        &mut self,
        topic: Option<TopicName>,
        before_change: Option<Arc<Catalog>>,
    ) -> Result<Attempt, CallError> {
        let gateway = self.gateway;
        let result = tokio::select! {
            biased;
            result = self.call.run() => result,
            why = given_up(gateway, topic.as_ref()), if before_change.is_none() => {
                Err(in_doubt::fault(why))
            }
        };
        let Err(fault) = result else {
            if let (Some(before), Some(name)) = (&before_change, &topic) {
                owners::wait_until_applied(gateway, before, name).await;
            }
            return Ok(Attempt::Done(None));
        };
        let may_repeat = fault.kind == FaultKind::Retry
            && (self.is_idempotent || fault.reason != Reason::OutcomeUnknown);
        let Some(name) = topic.filter(|_| may_repeat) else { return Err(fault.into()) };
        let view = gateway.catalog.view();
        let is_leaving = TopicRoute::resolve(gateway, &view, &name, self.access.call)
            != TopicRoute::Local
            || view.topic(&name).is_some_and(|entry| entry.moving_to.is_some());
        if self.context.is_forwarded() {
            let is_misrouted = is_leaving || gateway.stopping.is_cancelled();
            return Err(CallError { fault, is_misrouted });
        }
        if !is_leaving {
            return Err(fault.into());
        }
        self.is_in_doubt = true;
        Ok(Attempt::Wait(fault.message))
    }

    async fn forward(
        &mut self,
        name: &TopicName,
        owner: NodeId,
        url: &str,
    ) -> Result<Attempt, Fault> {
        let Routing { gateway, access, is_idempotent, .. } = *self;
        let mut request = forwarded(self.context, self.call.request().to_wire());
        if WORKER_METHODS.contains(&access.call) {
            add_user_agent(self.context, request.metadata_mut());
        }
        let context = self.context;
        if context.is_background_work() {
            gateway.peers.pause.until_calls_resume().await;
        }
        let budget = || ForwardBudget::of(&gateway.access, context);
        let response = gateway.peers.forward_unpaused(url, access.call, request, budget);
        let response = tokio::select! {
            biased;
            response = response => Some(response),
            () = superseded(gateway, access, name, owner, is_idempotent) => None,
        };
        let status = match response {
            Some(Ok(response)) => return Ok(Attempt::Done(Some(response))),
            Some(Err(status)) if !is_retryable(&status) => return Err(from_status(&status)),
            Some(Err(status)) => Some(status),
            None => None,
        };
        self.is_in_doubt = true;
        if !is_idempotent && status.as_ref().is_none_or(repeat::may_have_run) {
            let why = format!("broker {owner}, which owns `{name}`, did not respond");
            return Err(in_doubt::fault(why));
        }
        Ok(status.map_or(Attempt::Superseded, |status| {
            Attempt::Wait(format!(
                "cannot forward the call to broker {owner}, which owns `{name}`: {}",
                status.message()
            ))
        }))
    }
}

/// Waits until this broker has stepped aside from `topic`, and returns why. A call that waits for
/// the disk may then never end.
async fn given_up(gateway: &Gateway, topic: Option<&TopicName>) -> &'static str {
    if let Some(name) = topic {
        let why = gateway.availability.until_stepped_aside().await;
        let view = gateway.catalog.view();
        let entry = routing_entry(&view, name);
        if entry.is_some_and(|entry| gateway.availability.may_have_lost(entry).is_some()) {
            return why;
        }
    }
    std::future::pending().await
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
    // Keep waiting even if the topic moves, because only its former owner knows whether the call
    // ran. `UnloadTopic` is idempotent, but resending it to each new owner would move the topic
    // forever.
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
        let kind =
            |method| after_doubtful_attempt(method, Fault::exhausted("full").into()).fault.kind;
        assert_eq!(kind(PUBLISH), FaultKind::Retry);
        assert_eq!(kind(UNLOAD_TOPIC), FaultKind::Exhausted);
    }
}
