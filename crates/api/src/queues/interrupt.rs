//! Lets a worker end the wait of its own pull, which then responds as usual.
//!
//! A disconnect would also end the wait, but could lose a response with leases, whose tasks would
//! then use an attempt without having run.

use super::deps::QueueDeps;
use super::{Operation, Pull, Pulled, QueueService, presence};
use crate::CallError;
use danube_broker_access::guard::{CallContext, Caller};
use danube_broker_access::workers::PullInProgress;
use danube_broker_cluster::gateway;
use danube_core::Fault;
use std::future::ready;
use std::pin::Pin;

/// Interrupts the pulls from a pattern or a partitioned topic. Those wait at the broker that has
/// received them, which can be any.
pub(super) async fn everywhere(
    this: &QueueService,
    context: &CallContext,
    request: Pull,
) -> Result<Pulled, CallError> {
    let method = Operation::Pull.method();
    let handler = |caller: Caller, request: Pull| {
        here(&this.deps, context, &caller, &request);
        ready(Ok::<_, Fault>(()))
    };
    // Interrupt the local pulls first, so that they do not wait for a broker that is down, and a
    // refused call reaches no other broker.
    this.dispatcher.local(method, context, request.clone(), handler).await?;
    let others = gateway::gather(&this.dispatcher.gateway, method.path(), context, &request);
    if let Some(others) = others {
        others.await;
    }
    Ok(Pulled::default())
}

/// Interrupts the pulls that the worker of an admitted request has in progress at this broker.
pub(super) fn here(deps: &QueueDeps, context: &CallContext, caller: &Caller, request: &Pull) {
    if let Some(worker) = presence::of_pull(deps, context, caller, request) {
        deps.access.workers().interrupt(&worker);
    }
}

/// Returns the output of `wait`, or `None` if the worker interrupts `pull` first.
pub(super) async fn unless_interrupted<F: Future>(
    pull: Option<&PullInProgress<'_>>,
    wait: Pin<&mut F>,
) -> Option<F::Output> {
    let Some(pull) = pull else { return Some(wait.await) };
    tokio::select! {
        biased;
        // Check for the interrupt first. If a topic is at its rate limit, `wait` is always ready
        // and would win every time.
        () = pull.interrupted() => None,
        output = wait => Some(output),
    }
}
