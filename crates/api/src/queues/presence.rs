//! Describes the worker that sent a pull request or a lease renewal, for the broker's record of
//! live workers.

use super::deps::QueueDeps;
use super::{Pull, PullSource};
use danube_broker_access::guard::{CallContext, Caller};
use danube_broker_access::token_ref::TokenRef;
use danube_broker_access::workers::{Client, Protocol, PullingClient};
use danube_core::SubscriptionName;
use danube_core::name::ConsumerName;

/// Identifies the worker that sent a pull request. Returns `None` for the broker's own pulls.
pub(super) fn of_pull(
    deps: &QueueDeps,
    context: &CallContext,
    caller: &Caller,
    request: &Pull,
) -> Option<PullingClient> {
    let source = whole_source(request).unwrap_or(&request.source).clone();
    of(deps, context, caller, source, request.subscription.clone(), request.worker.as_ref())
}

/// Returns the pattern or partitioned topic of the pull request from which `request` was split. It
/// is validated, because a client could set `part_of` to pose as a worker of a topic that it may
/// not consume.
pub(super) fn whole_source(request: &Pull) -> Option<&PullSource> {
    request.part_of.as_ref().filter(|whole| match (whole, &request.source) {
        (PullSource::Topic(base), PullSource::Topic(part)) => part.base() == *base,
        // The caller's permission is checked for each topic that a pattern matches.
        (PullSource::Pattern(_), PullSource::Topic(_)) => true,
        (_, PullSource::Pattern(_)) => false,
    })
}

/// Identifies the worker that made a call about the topic or pattern `source`. Returns `None` for
/// the broker's own calls.
pub(super) fn of(
    deps: &QueueDeps,
    context: &CallContext,
    caller: &Caller,
    source: PullSource,
    subscription: SubscriptionName,
    name: Option<&ConsumerName>,
) -> Option<PullingClient> {
    let is_sqs = subscription.as_str() == SubscriptionName::SQS;
    let protocol = if is_sqs { Protocol::Sqs } else { Protocol::Http };
    let client = Client::of(protocol, caller.holder(), &context.headers, context.peer.as_ref())?;
    let principal = caller.restricted_principal(&deps.access);
    let token = caller.token().map(TokenRef::new);
    Some(PullingClient::new(client, token, principal, source, subscription, name))
}
