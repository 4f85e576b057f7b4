//! Handles the HTTP route `/v1/settle`, which ends or extends leases, and appends the steps and the
//! output of their tasks.

use super::call::Call;
use super::json::messages::NewMessage;
use super::json::settle::{
    Ack, AckWithResult, Emit, Extend, Extended, Nack, Park, Record, Refused, SettleRequest,
    SettleResponse, Spawn,
};
use super::response::json_response;
use axum::response::Response;
use danube_broker_api::queues::{self, Action, Operation, Settle, Settlement};
use danube_core::Fault;
use danube_wire::proto::stream::{self, Output, Step, StepWait, TaskError};
use std::collections::BTreeSet;

pub(super) async fn settle(call: Call) -> Result<Response, Fault> {
    let request: SettleRequest = call.body.json()?;
    let settlements = settlements(request)?;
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
    let mut refused = BTreeSet::new();
    for (index, (receipt, outcome)) in receipts.into_iter().zip(outcomes).enumerate() {
        if let Some(refusal) = outcome.refusal {
            if refused.insert(receipt.clone()) {
                let stream::AppendRefusal { r#type, message, .. } = *refusal;
                response.refused.push(Refused { receipt, r#type, message });
            }
        } else if outcome.is_stale {
            response.stale.push(receipt);
        } else if index < extensions {
            response.extended.push(Extended { receipt, lease_ms: outcome.lease_ms });
        }
    }
    Ok(json_response(&response))
}

/// Flattens a `/v1/settle` request into pairs of a lease receipt and its action, with the lease
/// extensions first.
pub(super) fn settlements(request: SettleRequest) -> Result<Vec<(String, Action)>, Fault> {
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
    for Emit { receipt, index, part, begin, chunks, is_workflow } in
        request.emit.unwrap_or_default()
    {
        let chunks = chunks.into_iter().flatten().map(|chunk| Box::<str>::from(chunk).into());
        let output = Output {
            index,
            part: part.unwrap_or_default(),
            begin: begin.unwrap_or(false),
            chunks: chunks.collect(),
            is_workflow: is_workflow.unwrap_or(false),
        };
        add(receipt, Action::Emit(Box::new(output)));
    }
    for (position, mut record) in request.record.unwrap_or_default().into_iter().enumerate() {
        let receipt = std::mem::take(&mut record.receipt);
        add(receipt, Action::Record(Box::new(step(record, position)?)));
    }
    for (index, ack) in request.ack.unwrap_or_default().into_iter().enumerate() {
        let (receipt, result) = match ack {
            Ack::Receipt(receipt) => (receipt, None),
            Ack::WithResult(AckWithResult { receipt, result }) => (receipt, result),
        };
        let result = result.map(|result| result.parse(format_args!("ack[{index}]"))).transpose()?;
        add(receipt, Action::Ack(queues::Ack { result, ..queues::Ack::default() }));
    }
    for Nack { receipt, delay_ms, reason, error } in request.nack.unwrap_or_default() {
        let error = error.map(|error| TaskError {
            r#type: error.r#type.unwrap_or_default(),
            message: error.message.unwrap_or_default(),
            traceback: error.traceback.unwrap_or_default(),
            is_permanent: error.permanent.unwrap_or(false),
            step: error.step.unwrap_or_default(),
        });
        let delay_ms = delay_ms.unwrap_or(0);
        let reason = reason.unwrap_or_default();
        add(receipt, Action::Nack(queues::Nack { delay_ms, reason, error, is_delay_exact: true }));
    }
    for park in request.park.unwrap_or_default() {
        let Park {
            receipt,
            reason,
            timeout_ms,
            default_answer,
            yes_or_no,
            seen,
            outcomes,
            is_hold,
        } = park;
        if seen.is_none() && outcomes.is_some() {
            return Err(Fault::invalid("a park with `outcomes` needs `seen`"));
        }
        let park = queues::Park {
            reason: reason.unwrap_or_default(),
            timeout_ms: timeout_ms.unwrap_or(0),
            default_answer: default_answer.unwrap_or_default().0,
            yes_or_no: yes_or_no.unwrap_or(false),
            wait: seen.map(|seen| StepWait { seen, outcomes: outcomes.unwrap_or(0) }),
            is_hold: is_hold.unwrap_or(false),
        };
        add(receipt, Action::Park(park));
    }
    Ok(all)
}

fn step(record: Record, position: usize) -> Result<Step, Fault> {
    let Record { index, name, value, is_failure, tag, ran_ms, spawn, .. } = record;
    let place = format_args!("record[{position}]");
    if value.is_some() && spawn.is_some() {
        return Err(Fault::invalid(format!("`{place}`: give `value` or `spawn`, not both")));
    }
    let value = value.map(|value| value.parse(place)).transpose()?.unwrap_or_default();
    let children = |Spawn { topic, messages, on, is_successor }| {
        // Refuse an empty list of the task outcomes that trigger a deferred task. The broker would
        // take it for an ordinary spawn, and publish the compensation at once.
        if on.as_ref().is_some_and(Vec::is_empty) {
            return Err(Fault::invalid(format!("`{place}.spawn.on` is empty; name an end")));
        }
        let messages = NewMessage::parse_all(messages, format_args!("{place}.spawn.messages"));
        messages.map(|messages| stream::Spawn {
            topic,
            messages,
            on: on.unwrap_or_default(),
            is_successor: is_successor.unwrap_or(false),
        })
    };
    Ok(Step {
        index,
        name,
        value: value.payload,
        content_type: value.content_type,
        allow_large: value.allow_large,
        is_failure: is_failure.unwrap_or(false),
        tag: tag.unwrap_or_default(),
        ran_ms: ran_ms.unwrap_or(0),
        spawn: spawn.map(children).transpose()?,
        fingerprint: record.fingerprint.unwrap_or_default(),
        is_workflow: record.is_workflow.unwrap_or(false),
        is_inserted: record.is_inserted.unwrap_or(false),
        withdraws: record.withdraws.unwrap_or_default(),
    })
}
