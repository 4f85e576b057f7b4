//! Handles the HTTP route `:pull`, which leases messages.

use super::call::Call;
use super::json::messages::{
    LeasedMessage, Message, PullRequest, PullResponse, StoredType, SubscriptionType,
};
use super::response::json_response;
use super::url::flag;
use axum::http::HeaderMap;
use axum::http::HeaderValue;
use axum::response::Response;
use danube_broker_api::queues::{
    Lease, Operation, Pull, PullCreates, PullSource, SubscriptionOptions,
};
use danube_catalog::Catalog;
use danube_catalog::change::RetryPolicy;
use danube_core::name::ConsumerName;
use danube_core::{Delivery, Fault, FaultKind, Position, Reason, SubscriptionName, TopicName};

// With this header, a worker says that it runs suspects (tasks that may be killing their workers)
// alone.
pub(super) const ISOLATES_SUSPECTS: &str = "X-Danube-Isolates-Suspects";
/// With this header, a worker says that its handler is a workflow.
pub(super) const RUNS_WORKFLOWS: &str = "X-Danube-Runs-Workflows";
/// With this header, a worker says that its application has not named the subscription.
pub(super) const DEFAULT_SUBSCRIPTION: &str = "X-Danube-Default-Subscription";
/// With this header, a worker says that it attaches to the topics of its pattern that pulls cannot
/// serve.
pub(super) const SPLITS_PATTERN: &str = "X-Danube-Splits-Pattern";
/// With this header, a consumer says that its application also reads other topics.
pub(super) const HAS_OTHER_TOPICS: &str = "X-Danube-Has-Other-Topics";
/// Marks a `concurrency` that the worker's user has not chosen.
pub(super) const DEFAULT_CONCURRENCY: &str = "X-Danube-Default-Concurrency";

/// The response header that advertises the pull options. The libraries of 0.4.0 read it.
const PULL_OPTIONS: &str = "x-danube-pull-options";
/// The response header that says that every broker accepts the recorded steps and the streamed
/// output of tasks.
const KNOWS_STEPS: &str = "x-danube-steps";
/// The response header that says that every broker supports workflows, deferred tasks, and putting
/// a task on hold when its code has changed.
const KNOWS_WORKFLOWS: &str = "x-danube-knows-workflows";

/// Handles the HTTP route `:pull`. The pull RPC must run in this future, which the server drops
/// when the caller disconnects. In a spawned task, the RPC would lease messages to a caller that
/// has left.
pub(super) async fn pull(call: Call) -> Result<Response, Fault> {
    let body: PullRequest = call.body.json()?;
    drop(call.body);
    if body.max == Some(0) {
        return Err(Fault::invalid("`max` is 0; give at least 1"));
    }
    let request = parse_pull(&call.name, &call.headers, body);
    let request =
        call.backend.well_formed(Operation::Pull, &call.name, &call.credentials, request).await?;
    let is_peek = request.peek;
    let pulled = call.backend.queues.pull(&call.credentials, request).await;
    let pulled = match pulled.map_err(Fault::from) {
        Err(fault)
            if fault.kind == FaultKind::Precondition
                && is_non_reliable(&call.backend.catalog.view(), &call.name) =>
        {
            return Err(fault.because(Reason::NonReliable));
        }
        pulled => pulled?,
    };
    let messages = pulled.leases.into_iter().map(leased_message).collect();
    let ready = is_peek.then_some(pulled.is_ready);
    let body = PullResponse {
        messages,
        warning: pulled.warning,
        ready,
        left_out: pulled.left_out,
        r#type: pulled
            .kind
            .filter(|kind| *kind != danube_core::SubscriptionType::Shared)
            .map(StoredType::from),
    };
    let mut response = json_response(&body);
    let headers = response.headers_mut();
    headers.insert(PULL_OPTIONS, HeaderValue::from_static("peek, interrupt"));
    headers.insert(KNOWS_STEPS, HeaderValue::from_static("true"));
    headers.insert(KNOWS_WORKFLOWS, HeaderValue::from_static("true"));
    Ok(response)
}

fn parse_pull(source: &str, headers: &HeaderMap, body: PullRequest) -> Result<Pull, Fault> {
    let PullRequest { retries, backoff_ms, .. } = body;
    let creates = if body.must_exist == Some(true) {
        PullCreates::Subscription
    } else {
        PullCreates::TopicAndSubscription
    };
    let worker = body.worker.as_deref().filter(|name| !name.is_empty());
    Ok(Pull {
        source: PullSource::parse(source)?,
        worker: worker.map(ConsumerName::parse).transpose()?,
        subscription: SubscriptionName::parse(&body.subscription)?,
        max: body.max.unwrap_or(1),
        bytes_max: None,
        wait_ms: body.wait_ms.unwrap_or(0),
        lease_ms: body.lease_ms,
        retry: (retries.is_some() || backoff_ms.is_some())
            .then_some(RetryPolicy { retries, backoff_ms }),
        creates,
        leave: body.leave.unwrap_or(false),
        peek: body.peek.unwrap_or(false),
        interrupt: body.interrupt.unwrap_or(false),
        leases_max: None,
        batches_keys: false,
        allows_overlap: false,
        isolates_suspects: flag(headers, ISOLATES_SUSPECTS)?,
        part_of: None,
        options: SubscriptionOptions {
            kind: body.r#type.and_then(SubscriptionType::kind),
            start: body.position.as_deref().map(Position::parse).transpose()?,
            runs_workflows: flag(headers, RUNS_WORKFLOWS)?,
            is_default_subscription: flag(headers, DEFAULT_SUBSCRIPTION)?,
            splits_pattern: flag(headers, SPLITS_PATTERN)?,
        },
    })
}

fn is_non_reliable(view: &Catalog, topic: &str) -> bool {
    let partitions = TopicName::parse(topic).map(|name| view.partitions(&name)).unwrap_or_default();
    partitions
        .iter()
        .filter_map(|name| view.topic(name))
        .any(|topic| topic.delivery == Delivery::NonReliable)
}

fn leased_message(lease: Lease) -> LeasedMessage {
    let idempotency_key = lease.idempotency_key();
    let Lease { topic, receipt, lease_ms, terms, message, .. } = lease;
    let message = Message::new(topic.as_str(), receipt.offset.0, message);
    let leased = LeasedMessage::new(message, receipt.to_string(), receipt.attempt, lease_ms);
    leased.with_terms(terms, idempotency_key)
}
