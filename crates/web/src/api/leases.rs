//! `:pull` and `/v1/settle`.

use super::call::Call;
use super::json::messages::{LeasedMessage, Message, PullRequest, PullResponse};
use super::json::payload::Payload;
use super::json::settle::{
    Ack, AckWithResult, Extend, Extended, Nack, NewResult, Park, SettleRequest, SettleResponse,
};
use super::response::{error_response_with, json_response};
use crate::backend::reply;
use axum::response::Response;
use danube_catalog::Catalog;
use danube_core::task::attribute::{ANSWER, CHECKPOINT};
use danube_core::{Delivery, Fault, FaultKind, TopicName};
use danube_wire::proto::queue::settlement::Action;
use danube_wire::proto::queue::{self as proto, Settlement};
use danube_wire::proto::stream::{RetryPolicy, TaskError, TaskResult};

/// Handles `:pull`. The RPC must run in this future, which the server drops when the caller
/// disconnects. In a spawned task, it would lease messages to a caller that has left.
pub(super) async fn pull(call: Call) -> Result<Response, Fault> {
    let PullRequest {
        subscription,
        max,
        wait_ms,
        lease_ms,
        retries,
        backoff_ms,
        worker,
        must_exist,
        leave,
    } = call.body.json()?;
    drop(call.body);
    if max == Some(0) {
        return Err(Fault::invalid("`max` is 0; give at least 1"));
    }
    let request = call.credentials.request(proto::PullRequest {
        topic: call.name.clone(),
        subscription,
        max: max.unwrap_or(1),
        wait_ms: wait_ms.unwrap_or(0),
        lease_ms: lease_ms.unwrap_or(0),
        retry: (retries.is_some() || backoff_ms.is_some())
            .then_some(RetryPolicy { retries, backoff_ms }),
        worker: worker.unwrap_or_default(),
        topic_must_exist: must_exist.unwrap_or(false),
        leave: leave.unwrap_or(false),
        ..proto::PullRequest::default()
    });
    let pulled = match reply(call.backend.queues.pull(request).await) {
        Err(fault)
            if fault.kind == FaultKind::Precondition
                && is_non_reliable(&call.backend.catalog.view(), &call.name) =>
        {
            return Ok(error_response_with(fault, Some("non_reliable")));
        }
        pulled => pulled?,
    };
    let messages = pulled.messages.into_iter().map(leased_message).collect();
    Ok(json_response(&PullResponse { messages, warning: pulled.warning }))
}

fn is_non_reliable(view: &Catalog, topic: &str) -> bool {
    let partitions = TopicName::parse(topic).map(|name| view.partitions(&name)).unwrap_or_default();
    partitions
        .iter()
        .filter_map(|name| view.topic(name))
        .any(|topic| topic.delivery == Delivery::NonReliable)
}

pub(super) fn leased_message(leased: proto::Leased) -> LeasedMessage {
    let id = leased.id.unwrap_or_default();
    let mut message = leased.message.unwrap_or_default();
    LeasedMessage {
        receipt: leased.receipt,
        attempt: leased.attempt,
        lease_ms: leased.lease_ms,
        checkpoint: message.attributes.remove(CHECKPOINT),
        answer: message.attributes.remove(ANSWER),
        message: Message::new(&id.topic, id.offset, message),
    }
}

pub(super) async fn settle(call: Call) -> Result<Response, Fault> {
    let request: SettleRequest = call.body.json()?;
    let extensions = request.extend.as_ref().map_or(0, Vec::len);
    let settlements = settlements(request)?;
    let receipts: Vec<_> =
        settlements.iter().map(|settlement| settlement.receipt.clone()).collect();
    let request = call.credentials.request(proto::SettleRequest { settlements });
    let outcomes = reply(call.backend.queues.settle(request).await)?.outcomes;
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

/// Returns the settlements of a request, with the extensions first.
pub(super) fn settlements(request: SettleRequest) -> Result<Vec<Settlement>, Fault> {
    let mut all = Vec::new();
    let mut add = |receipt, action| all.push(Settlement { receipt, action: Some(action) });
    for Extend { receipt, lease_ms, status, checkpoint } in request.extend.unwrap_or_default() {
        let checkpoint = checkpoint.map(|bytes| bytes.0);
        add(receipt, Action::Extend(proto::Extend { lease_ms, status, checkpoint }));
    }
    for (index, ack) in request.ack.unwrap_or_default().into_iter().enumerate() {
        let (receipt, result) = match ack {
            Ack::Receipt(receipt) => (receipt, None),
            Ack::WithResult(AckWithResult { receipt, result }) => (receipt, result),
        };
        let result = result.map(|result| task_result(result, index)).transpose()?;
        add(receipt, Action::Ack(proto::Ack { result, may_be_late: false }));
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
        add(receipt, Action::Nack(proto::Nack { delay_ms, reason, error }));
    }
    for Park { receipt, reason, timeout_ms, default_answer } in request.park.unwrap_or_default() {
        let park = proto::Park {
            reason: reason.unwrap_or_default(),
            timeout_ms: timeout_ms.unwrap_or(0),
            default_answer: default_answer.unwrap_or_default().0,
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
