//! Passes a stream's settlements (acks, nacks, extensions, steps and output) to their topics.
//!
//! Invariant: an ack applies only to the delivery attempt that it names, and is confirmed only once
//! it would survive a restart.

use super::deps::StreamDeps;
use super::outbox::{Outbox, PendingSettlement};
use crate::entries::{AdmittedEntries, Entry, EntryAdmission};
use danube_broker_access::guard::StreamAuthorization;
use danube_broker_topics::Few;
use danube_broker_topics::topic::{
    ClientDisposition, ClientSettlement, SettlementOutcome, park, shared_reason,
};
use danube_core::delivery::{AttemptId, Extension, TaskHeartbeat};
use danube_core::{ConsumerId, Fault, Offset};
use danube_wire::limit::truncate_reason;
use danube_wire::proto::queue::Park;
use danube_wire::proto::stream as proto;
use danube_wire::task_event::{check_result, shorten};
use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

/// Passes a client's acks, nacks and lease extensions to their topic. The response goes to the
/// outbox.
pub(super) async fn settle(
    deps: &StreamDeps,
    auth: &StreamAuthorization,
    outbox: &Arc<Outbox>,
    mut request: proto::Settle,
) {
    let queue = request.queue;
    let id = request.id;
    let (entry_ranges, entries) = take_entries(&mut request);
    let Some((consumer, attachment)) = outbox.attachment(queue) else {
        // The consumer is dormant or has left the topic, which the client may not know yet.
        let mut stale = entry_ranges;
        stale.extend(parse_settlements(request, Vec::new(), ConsumerId(0), auth).0);
        let has_left = !outbox.has_queue(queue);
        return outbox.settled(proto::Settled { queue, id, stale, has_left, ..Default::default() });
    };
    let AdmittedEntries { dispositions, memory } = if entries.is_empty() {
        AdmittedEntries::default()
    } else {
        Box::pin(admit(deps, auth, entries)).await
    };
    let entries = entry_ranges.into_iter().zip(dispositions).collect();
    let (ranges, settlements) = parse_settlements(request, entries, attachment.id, auth);
    if settlements.is_empty() {
        return outbox.settled(proto::Settled { queue, id, ..Default::default() });
    }
    let pending = PendingSettlement::register(outbox, consumer, queue, id);
    let done = move |outcomes: Result<Few<SettlementOutcome>, Fault>| {
        drop(memory);
        let mut settled = proto::Settled { queue, id, ..Default::default() };
        let mut refused = Vec::new();
        match outcomes {
            Ok(outcomes) => {
                for (range, mut outcome) in ranges.into_iter().zip(outcomes) {
                    refused.extend(outcome.refusal.take().map(|refusal| *refusal));
                    add_outcome(&mut settled, range, outcome);
                }
                refused.sort_by_key(|refusal| refusal.offset);
                refused.dedup_by_key(|refusal| refusal.offset);
            }
            Err(fault) => return pending.fail(fault),
        }
        pending.complete(settled, refused);
    };
    let settled =
        attachment.topic.settle_then(attachment.subscription.clone(), settlements, Box::new(done));
    // If the topic has stopped, the dropped guard has already queued a failure response.
    let _ = settled.await;
}

/// Removes the output and step entries from a `Settle` request, and returns them with the offset
/// range of each entry's task.
fn take_entries(request: &mut proto::Settle) -> (Vec<proto::Range>, Vec<Entry>) {
    if request.emits.is_empty() && request.records.is_empty() {
        return Default::default();
    }
    let emits = request.emits.drain(..);
    let emits = emits.map(|emit| (emit.range, Entry::Output(emit.output.unwrap_or_default())));
    let records = request.records.drain(..);
    let records =
        records.map(|record| (record.range, Entry::Step(record.step.unwrap_or_default())));
    let of_one_message = |(range, entry): (Option<proto::Range>, Entry)| {
        Some((proto::Range { count: 1, ..range? }, entry))
    };
    emits.chain(records).filter_map(of_one_message).unzip()
}

async fn admit(
    deps: &StreamDeps,
    auth: &StreamAuthorization,
    entries: Vec<Entry>,
) -> AdmittedEntries {
    let admission = EntryAdmission {
        catalog: &deps.catalog,
        topics: &deps.topics,
        access: &deps.access,
        schemas: &deps.schemas,
        auth,
    };
    admission.admit(entries).await
}

/// Converts a `Settle` request and its admitted `entries` into the topic's settlements, with the
/// offset range of each in the same order.
fn parse_settlements(
    request: proto::Settle,
    entries: Vec<(proto::Range, ClientDisposition)>,
    consumer: ConsumerId,
    auth: &StreamAuthorization,
) -> (Few<proto::Range>, Vec<ClientSettlement>) {
    let mut ranges = Few::new();
    let mut settlements = Vec::with_capacity(request.acks.len());
    let mut add = |range: Option<proto::Range>,
                   is_single_message: bool,
                   disposition: ClientDisposition| {
        let Some(mut range) = range else { return };
        if is_single_message {
            range.count = 1;
        }
        let first = Offset(range.first);
        let number = range.attempt;
        let attempt = Some(AttemptId { number, consumer, epoch: range.epoch });
        let end = first.plus(range.count.into());
        ranges.push(range);
        settlements.push(ClientSettlement { first, end, attempt, connection: None, disposition });
    };
    for progress in request.reports {
        let checkpoint = progress.checkpoint.map(Into::into);
        let status = progress.status.as_deref().map(shared_reason);
        let report = TaskHeartbeat { checkpoint, status, ..TaskHeartbeat::default() };
        add(progress.range, true, Extension::Heartbeat(Box::new(report)).into());
    }
    for range in request.standbys {
        add(Some(range), false, Extension::Standby { is_standby: true }.into());
    }
    for range in request.starts {
        add(Some(range), false, Extension::Standby { is_standby: false }.into());
    }
    for (range, disposition) in entries {
        add(Some(range), true, disposition);
    }
    let mut results = by_offset(request.results);
    let mut errors = by_offset(request.errors);
    for range in request.acks {
        split(range, &mut results, |range, result| {
            add(Some(range), false, result.map_or(ClientDisposition::ACK, completion))
        });
    }
    for nack in request.nacks {
        let reason = Some(truncate_reason(&nack.reason).to_owned()).filter(|text| !text.is_empty());
        split(nack.range.unwrap_or_default(), &mut errors, |range, error| {
            let error = error.map(shorten).map(Box::new);
            let disposition = ClientDisposition::nack(nack.delay_ms, reason.clone(), error);
            add(Some(range), false, disposition);
        });
    }
    for proto::Extension { range, by_ms } in request.extensions {
        add(range, false, Extension::By(by_ms).into());
    }
    for parked in request.parks {
        let proto::Park { range, reason, timeout_ms, default_answer, yes_or_no, wait, is_hold } =
            parked;
        let options = Park { reason, timeout_ms, default_answer, yes_or_no, wait, is_hold };
        add(range, true, park(options, &auth.principal()));
    }
    add(
        request.holds_no_other.then(proto::Range::default),
        true,
        ClientDisposition::Reclaim(consumer),
    );
    (ranges, settlements)
}

/// Adds the outcome of settling `range` (stale offsets, an extension) to the response.
fn add_outcome(settled: &mut proto::Settled, range: proto::Range, outcome: SettlementOutcome) {
    for offset in outcome.stale {
        match settled.stale.last_mut() {
            Some(last)
                if last.first + u64::from(last.count) == offset.0
                    && (last.attempt, last.epoch) == (range.attempt, range.epoch) =>
            {
                last.count += 1;
            }
            _ => settled.stale.push(proto::Range { first: offset.0, count: 1, ..range }),
        }
    }
    if let Some(by_ms) = outcome.held_ms {
        settled.extended.push(proto::Extension { range: Some(range), by_ms });
    }
}

/// Sorts a request's results or errors. Most requests have none.
fn by_offset<T>(values: HashMap<u64, T>) -> BTreeMap<u64, T> {
    if values.is_empty() { BTreeMap::new() } else { values.into_iter().collect() }
}

/// Splits `range` so that each offset in `values` is a range of its own, and passes each part to
/// `add`.
fn split<T>(
    mut range: proto::Range,
    values: &mut BTreeMap<u64, T>,
    mut add: impl FnMut(proto::Range, Option<T>),
) {
    let end = range.first.saturating_add(range.count.into());
    while let Some((&offset, _)) = values.range(range.first..end).next() {
        let value = values.remove(&offset);
        if offset > range.first {
            add(proto::Range { count: (offset - range.first) as u32, ..range }, None);
        }
        add(proto::Range { first: offset, count: 1, ..range }, value);
        range.first = offset + 1;
        range.count = (end - offset - 1) as u32;
    }
    if range.count > 0 {
        add(range, None);
    }
}

fn completion(result: proto::TaskResult) -> ClientDisposition {
    match check_result(&result) {
        Ok(()) => ClientDisposition::complete(Box::new(result)),
        Err(error) => {
            let reason = error.message.clone();
            ClientDisposition::nack(0, Some(reason), Some(Box::new(error)))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_result_applies_only_to_its_own_offset_of_a_range() {
        let range = proto::Range { first: 10, count: 6, ..Default::default() };
        let mut parts = Vec::new();
        split(range, &mut [(9, 'a'), (10, 'b'), (13, 'c'), (16, 'd')].into(), |part, value| {
            parts.push((part.first, part.count, value))
        });
        assert_eq!(parts, [(10, 1, Some('b')), (11, 2, None), (13, 1, Some('c')), (14, 2, None)]);
    }
}
