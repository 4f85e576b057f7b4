//! Implements SQS `DeleteMessage`, `ChangeMessageVisibility` and their batch forms as acks, nacks
//! and lease extensions.

use super::batch::{self, BatchResponse, Outcome};
use super::call::Call;
use super::error::{ErrorCode, SqsError, missing};
use super::params::Params;
use super::queue::Queue;
use super::queue_attributes::VISIBILITY_SECONDS_MAX;
use danube_broker_api::queues::{Ack, Action, Extend, Nack, Settle, Settlement};
use danube_catalog::access::{Access, of_method};
use serde_json::{Value, json};

const SETTLE: &Access = &of_method("Queues", "settle");

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Operation {
    Delete,
    ChangeVisibility,
}

pub(super) async fn one(
    call: &Call<'_>,
    mut params: Params,
    operation: Operation,
) -> Result<Value, SqsError> {
    let queue = call.queue(SETTLE, &mut params).await?;
    settle(call, &queue, vec![params], operation).await?.remove(0)
}

pub(super) async fn batch(
    call: &Call<'_>,
    mut params: Params,
    operation: Operation,
) -> Result<BatchResponse<Value>, SqsError> {
    let queue = call.queue(SETTLE, &mut params).await?;
    let (ids, entries) = batch::entries(&mut params)?;
    Ok(batch::response(ids, settle(call, &queue, entries, operation).await?))
}

/// Deletes, or changes the visibility of, the message that each entry's receipt handle names.
/// Returns one outcome for each entry.
async fn settle(
    call: &Call<'_>,
    queue: &Queue,
    entries: Vec<Params>,
    operation: Operation,
) -> Result<Vec<Outcome<Value>>, SqsError> {
    let mut settlements = Vec::with_capacity(entries.len());
    let mut outcomes = Vec::new();
    for entry in entries {
        outcomes.push(parse(queue, entry, operation).map(|settlement| {
            settlements.push(settlement);
            json!({})
        }));
    }
    if settlements.is_empty() {
        return Ok(outcomes);
    }
    let settled = call.backend.queues.settle(&call.credentials, Settle(settlements)).await?;
    for (outcome, settled) in outcomes.iter_mut().filter(|outcome| outcome.is_ok()).zip(settled) {
        if settled.is_stale && operation == Operation::ChangeVisibility {
            *outcome = Err(ErrorCode::MessageNotInflight.because(
                "the message was deleted, or the visibility timeout of this receipt has ended",
            ));
        }
    }
    Ok(outcomes)
}

fn parse(queue: &Queue, mut entry: Params, operation: Operation) -> Result<Settlement, SqsError> {
    let handle = entry.required("ReceiptHandle")?;
    let Some(receipt) = handle.parse().ok().filter(|receipt| queue.has_issued(*receipt)) else {
        return Err(ErrorCode::ReceiptHandleIsInvalid.because(format!(
            "`{handle}` is not a receipt handle of queue `{}`",
            queue.topic.topic()
        )));
    };
    let action = match operation {
        Operation::Delete => Action::Ack(Ack { result: None, may_be_late: true }),
        Operation::ChangeVisibility => {
            let seconds = entry.number("VisibilityTimeout", 0..=VISIBILITY_SECONDS_MAX)?;
            visibility(seconds.ok_or_else(|| missing("VisibilityTimeout"))?)
        }
    };
    Ok(Settlement { receipt, action })
}

/// Returns the action that makes a received message visible again after `seconds`: a lease
/// extension or, for 0, a nack, so that the delivery still counts as an attempt.
pub(super) fn visibility(seconds: u64) -> Action {
    match seconds {
        0 => Action::Nack(Nack {
            reason: "visibility timeout of 0".to_owned(),
            ..Default::default()
        }),
        _ => Action::Extend(Extend { lease_ms: Some(seconds * 1_000), ..Default::default() }),
    }
}
