//! Lets a worker end the wait of its own pull, which then responds as usual.
//!
//! A worker could also end its long poll by disconnecting, but might then miss a response with
//! leased tasks. Each of those would lose an attempt without having run.

use super::deps::QueueDeps;
use super::{Operation, Pull, Pulled, QueueService, presence};
use crate::CallError;
use danube_broker_access::guard::{CallContext, Caller};
use danube_broker_access::workers::PullInProgress;
use danube_broker_cluster::gateway;
use danube_core::Fault;
use std::future::ready;
use std::pin::Pin;

/// Interrupts a worker's pulls on all brokers. A pull from a topic pattern or a partitioned topic
/// waits on whichever broker received it.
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
    // Interrupt this broker's pulls before calling the other brokers. An unreachable broker then
    // cannot delay the local interrupt, and a refused request is never forwarded.
    this.dispatcher.local(method, context, request.clone(), handler).await?;
    let others = gateway::gather(&this.dispatcher.gateway, method.path(), context, &request);
    if let Some(others) = others {
        others.await;
    }
    Ok(Pulled::default())
}

/// Interrupts the pulls that the requesting worker has in progress on this broker. `request` must
/// already be authorized.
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
