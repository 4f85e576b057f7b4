//! Handles the HTTP routes `:pull`, which leases messages, and `/v1/settle`, which ends or extends
//! those leases.

use super::call::Call;
use super::json::messages::{LeasedMessage, Message, PullRequest, PullResponse};
use super::json::payload::Payload;
use super::json::settle::{
    Ack, AckWithResult, Extend, Extended, Nack, NewResult, Park, SettleRequest, SettleResponse,
};
use super::response::{error_response_with, json_response};
use axum::http::HeaderMap;
use axum::http::HeaderValue;
use axum::response::Response;
use danube_broker_api::queues::{
    self, Action, Lease, Operation, Pull, PullCreates, PullSource, Settle, Settlement,
};
use danube_catalog::Catalog;
use danube_catalog::change::RetryPolicy;
use danube_core::name::ConsumerName;
use danube_core::{Delivery, Fault, FaultKind, SubscriptionName, TopicName};
use danube_wire::proto::stream::{TaskError, TaskResult};

// These options are headers, because a broker of an earlier release refuses an unknown field.
pub(super) const ISOLATES_SUSPECTS: &str = "X-Danube-Isolates-Suspects";
pub(super) const EXACT_DELAYS: &str = "X-Danube-Exact-Delays";

/// Parses a header that is `true`, `false` or absent.
fn flag(headers: &HeaderMap, name: &str) -> Result<bool, Fault> {
    match headers.get(name).map(|value| value.as_bytes()) {
        Some(b"true") => Ok(true),
        Some(b"false") | None => Ok(false),
        Some(_) => Err(Fault::invalid(format!("header `{name}` must be `true` or `false`"))),
    }
}

/// The response header that names the options of a pull which earlier releases refuse.
const PULL_OPTIONS: &str = "x-danube-pull-options";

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
            return Ok(error_response_with(fault, Some("non_reliable")));
        }
        pulled => pulled?,
    };
    let messages = pulled.leases.into_iter().map(leased_message).collect();
    let ready = is_peek.then_some(pulled.is_ready);
    let mut response = json_response(&PullResponse { messages, warning: pulled.warning, ready });
    if call.backend.catalog.view().accepts_level(queues::PULL_OPTIONS_LEVEL) {
        response.headers_mut().insert(PULL_OPTIONS, HeaderValue::from_static("peek, interrupt"));
    }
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
        isolates_suspects: flag(headers, ISOLATES_SUSPECTS)?,
        part_of: None,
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
    LeasedMessage {
        idempotency_key,
        is_last_attempt: terms.is_last_attempt.then_some(true),
        runs_alone: terms.runs_alone.then_some(true),
        ..leased
    }
}

pub(super) async fn settle(call: Call) -> Result<Response, Fault> {
    let request: SettleRequest = call.body.json()?;
    let settlements = settlements(request, flag(&call.headers, EXACT_DELAYS)?)?;
    let (receipts, actions): (Vec<_>, Vec<_>) = settlements.into_iter().unzip();
    let extensions =
        actions.iter().take_while(|action| matches!(action, Action::Extend(_))).count();
    let parse =
        |(receipt, action): (&String, _)| Ok(Settlement { receipt: receipt.parse()?, action });
    let parsed = receipts.iter().zip(actions).map(parse).collect();
    let first = receipts.first().map_or("", String::as_str);
    let parsed =
        call.backend.well_formed(Operation::Settle, first, &call.credentials, parsed).await?;
    let outcomes = call.backend.queues.settle(&call.credentials, Settle(parsed)).await?;
    let mut response = SettleResponse::default();
    for (index, (receipt, outcome)) in receipts.into_iter().zip(outcomes).enumerate() {
        if outcome.is_stale {
            response.stale.push(receipt);
        } else if index < extensions {
            response.extended.push(Extended { receipt, lease_ms: outcome.lease_ms });
        }
    }
    Ok(json_response(&response))
}

/// Flattens a `/v1/settle` request into pairs of a lease receipt and its action, with the lease
/// extensions first.
pub(super) fn settlements(
    request: SettleRequest,
    is_delay_exact: bool,
) -> Result<Vec<(String, Action)>, Fault> {
    let mut all = Vec::new();
    let mut add = |receipt, action| all.push((receipt, action));
    for (receipts, is_standby) in [(request.standby, true), (request.start, false)] {
        for receipt in receipts.unwrap_or_default() {
            let extend = queues::Extend { standby: Some(is_standby), ..queues::Extend::default() };
            add(receipt, Action::Extend(extend));
        }
    }
    for Extend { receipt, lease_ms, status, checkpoint } in request.extend.unwrap_or_default() {
        let checkpoint = checkpoint.map(|bytes| bytes.0);
        add(
            receipt,
            Action::Extend(queues::Extend {
                lease_ms,
                status,
                checkpoint,
                ..queues::Extend::default()
            }),
        );
    }
    for (index, ack) in request.ack.unwrap_or_default().into_iter().enumerate() {
        let (receipt, result) = match ack {
            Ack::Receipt(receipt) => (receipt, None),
            Ack::WithResult(AckWithResult { receipt, result }) => (receipt, result),
        };
        let result = result.map(|result| task_result(result, index)).transpose()?;
        add(receipt, Action::Ack(queues::Ack { result, ..queues::Ack::default() }));
    }
    for Nack { receipt, delay_ms, reason, error } in request.nack.unwrap_or_default() {
        let error = error.map(|error| TaskError {
            r#type: error.r#type.unwrap_or_default(),
            message: error.message.unwrap_or_default(),
            traceback: error.traceback.unwrap_or_default(),
            is_permanent: error.permanent.unwrap_or(false),
        });
        let delay_ms = delay_ms.unwrap_or(0);
        let reason = reason.unwrap_or_default();
        add(receipt, Action::Nack(queues::Nack { delay_ms, reason, error, is_delay_exact }));
    }
    for park in request.park.unwrap_or_default() {
        let Park { receipt, reason, timeout_ms, default_answer, yes_or_no } = park;
        let park = queues::Park {
            reason: reason.unwrap_or_default(),
            timeout_ms: timeout_ms.unwrap_or(0),
            default_answer: default_answer.unwrap_or_default().0,
            yes_or_no: yes_or_no.unwrap_or(false),
            wait: None,
        };
        add(receipt, Action::Park(park));
    }
    Ok(all)
}

fn task_result(result: NewResult, index: usize) -> Result<TaskResult, Fault> {
    let NewResult { text, base64, content_type } = result;
    let payload = Payload { text, base64 }.into_bytes("ack", index)?;
    Ok(TaskResult { payload, content_type: content_type.unwrap_or_default() })
}
