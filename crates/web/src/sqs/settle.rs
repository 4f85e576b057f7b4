//! Implements SQS `DeleteMessage`, `ChangeMessageVisibility` and their batch forms as acks, nacks
//! and lease extensions.

use super::address::is_fifo;
use super::batch::{self, BatchResponse, Outcome};
use super::call::Call;
use super::error::{ErrorCode, SqsError, missing};
use super::params::Params;
use super::queue::Queue;
use super::queue_attributes::{SHORTEST_LEASE_MS, VISIBILITY_SECONDS_MAX};
use danube_broker_api::queues::{Ack, Action, Extend, Nack, Settle, Settled, Settlement};
use danube_catalog::access::{Access, of_method};
use danube_core::delivery::LeaseReceipt;
use serde::Serialize;

const SETTLE: &Access = &of_method("Queues", "settle");

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Operation {
    Delete,
    ChangeVisibility,
}

/// The response to a deletion or a visibility change, which is an empty object.
#[derive(Serialize)]
pub(super) struct Done {}

pub(super) async fn one(
    call: &Call<'_>,
    mut params: Params,
    operation: Operation,
) -> Result<Done, SqsError> {
    let queue = call.queue(SETTLE, &mut params).await?;
    settle(call, &queue, vec![params], operation).await?.remove(0)
}

pub(super) async fn batch(
    call: &Call<'_>,
    mut params: Params,
    operation: Operation,
) -> Result<BatchResponse<Done>, SqsError> {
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
) -> Result<Vec<Outcome<Done>>, SqsError> {
    let mut settlements = Vec::with_capacity(entries.len());
    let mut outcomes = Vec::with_capacity(entries.len());
    for entry in entries {
        let previous = settlements.last().map(|settlement: &Settlement| settlement.receipt);
        outcomes.push(parse(queue, entry, operation, previous).map(|settlement| {
            settlements.push(settlement);
            Done {}
        }));
    }
    if settlements.is_empty() {
        return Ok(outcomes);
    }
    let settled = apply(call, settlements).await?;
    for (outcome, settled) in outcomes.iter_mut().filter(|outcome| outcome.is_ok()).zip(settled) {
        if settled.is_stale && operation == Operation::ChangeVisibility {
            *outcome = Err(ErrorCode::MessageNotInflight.because(
                "the message was deleted or dead-lettered, or its receipt is outdated; receive the \
                 message again",
            ));
        }
    }
    Ok(outcomes)
}

/// Applies the acks, nacks and lease extensions. If a nack fails because the visibility timeout has
/// passed, renews the lease for the shortest possible time and repeats the nack. If a standard
/// queue has redelivered the message meanwhile, only the renewal may succeed, and the message
/// becomes visible when that short lease expires.
async fn apply(call: &Call<'_>, settlements: Vec<Settlement>) -> Result<Vec<Settled>, SqsError> {
    let queues = &call.backend.queues;
    let nacks: Vec<_> = settlements
        .iter()
        .enumerate()
        .filter(|(_, settlement)| matches!(settlement.action, Action::Nack(_)))
        .map(|(position, settlement)| (position, settlement.receipt))
        .collect();
    let mut settled = queues.settle(&call.credentials, Settle(settlements)).await?;
    for (position, receipt) in nacks {
        if let Some(outcome) = settled.get_mut(position).filter(|outcome| outcome.is_stale) {
            let actions = [late_extension(SHORTEST_LEASE_MS), visibility(0)];
            let both = actions.map(|action| Settlement { receipt, action });
            let repeated = queues.settle(&call.credentials, Settle(both.into())).await?;
            outcome.is_stale = repeated.first().is_none_or(|extension| extension.is_stale);
        }
    }
    Ok(settled)
}

/// Parses an entry. `previous` is a receipt that `queue` is known to have issued, which saves the
/// catalog lookup for another receipt of the same subscription.
fn parse(
    queue: &Queue,
    mut entry: Params,
    operation: Operation,
    previous: Option<LeaseReceipt>,
) -> Result<Settlement, SqsError> {
    let handle = entry.required("ReceiptHandle")?;
    let issuer = |receipt: LeaseReceipt| (receipt.topic, receipt.subscription);
    let is_of_queue = |receipt: &LeaseReceipt| {
        previous.map(issuer) == Some(issuer(*receipt)) || queue.has_issued(*receipt)
    };
    let Some(receipt) = handle.parse().ok().filter(is_of_queue) else {
        return Err(ErrorCode::ReceiptHandleIsInvalid.because(format!(
            "`{handle}` is not a receipt handle of queue `{}`",
            queue.topic.topic()
        )));
    };
    let action = match operation {
        Operation::Delete => Action::Ack(Ack {
            result: None,
            may_be_late: true,
            // A FIFO queue does not accept the receipt of an earlier delivery, because the group's
            // next message must wait for the client that has this message now.
            may_be_superseded: !is_fifo(&queue.topic),
        }),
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
        _ => late_extension(seconds * 1_000),
    }
}

fn late_extension(lease_ms: u64) -> Action {
    Action::Extend(Extend { lease_ms: Some(lease_ms), may_be_late: true, ..Default::default() })
}
