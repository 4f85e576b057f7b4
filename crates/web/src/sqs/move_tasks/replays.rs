//! What a move task shares with `replay-dlq`: the record of the dead letters that have been
//! replayed, and the receipts by which a destination stores each copy once.

use crate::backend::Backend;
use crate::sqs::error::SqsError;
use danube_broker_access::guard::CallContext;
use danube_broker_api::queues::Lease;
use danube_core::ids::{FNV_OFFSET_BASIS, fnv1a_64};
use danube_wire::peer::ReplayOrigin;
use danube_wire::proto::control::ReplayDeadLettersRequest;
use std::collections::BTreeSet;

/// Returns what identifies the copy of each leased message. A message that is recorded as replayed
/// is no repeat of an interrupted move, so it gets another copy.
pub(super) async fn origins_of(
    backend: &Backend,
    credentials: &CallContext,
    leases: &[Lease],
) -> Result<Vec<ReplayOrigin>, SqsError> {
    let mut unrecorded = BTreeSet::new();
    for mut request in discards(leases.iter().collect()) {
        request.dry_run = true;
        while request.from < request.end {
            let found = backend.admin.replay_dead_letters(credentials, request.clone()).await?;
            unrecorded.extend(found.letters.iter().map(|each| (request.name.clone(), each.offset)));
            request.from = Some(found.next);
            request.end = Some(found.end);
        }
    }
    let cursor = leases.iter().map(|lease| lease.receipt.offset.0).min().unwrap_or_default();
    let origin = |lease: &Lease| {
        let published = fnv1a_64(FNV_OFFSET_BASIS, &lease.message.publish_time.to_le_bytes());
        let offset = lease.receipt.offset.0;
        ReplayOrigin {
            topic: lease.receipt.topic.0,
            offset,
            fingerprint: fnv1a_64(published, &lease.message.payload),
            cursor,
            is_forced: !unrecorded.contains(&(lease.topic.to_string(), offset)),
        }
    };
    Ok(leases.iter().map(origin).collect())
}

/// Records the `moved` messages as replayed. A failure is only logged, because they have moved.
pub(super) async fn record_as_replayed(
    backend: &Backend,
    credentials: &CallContext,
    moved: Vec<&Lease>,
) {
    for request in discards(moved) {
        let queue = request.name.clone();
        let offset = request.from;
        if let Err(error) = backend.admin.replay_dead_letters(credentials, request).await {
            tracing::warn!(
                queue, offset, fault = %error.fault,
                "cannot record moved dead letters; a replay would publish them again"
            );
        }
    }
}

/// Returns the requests that record the leased messages as replayed: one for each run of adjacent
/// offsets.
fn discards(mut leases: Vec<&Lease>) -> Vec<ReplayDeadLettersRequest> {
    leases.sort_unstable_by_key(|lease| (lease.receipt.topic, lease.receipt.offset));
    let is_adjacent =
        |a: &&Lease, b: &&Lease| a.topic == b.topic && a.receipt.offset.plus(1) == b.receipt.offset;
    let discard = |run: &[&Lease]| ReplayDeadLettersRequest {
        name: run[0].topic.to_string(),
        dead_letter_topic: Some(run[0].topic.to_string()),
        from: Some(run[0].receipt.offset.0),
        end: Some(run[0].receipt.offset.0 + run.len() as u64),
        limit: run.len() as u32,
        discard: true,
        ..Default::default()
    };
    leases.chunk_by(is_adjacent).map(discard).collect()
}
