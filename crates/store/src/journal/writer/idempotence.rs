//! Sequence number checks for idempotent producers. They run on the writer thread, which knows the
//! final order of writes.
//!
//! Invariant: a producer's batch is never stored after an earlier batch of that producer was
//! rejected.

use super::{RemoteWait, acknowledge};
use crate::error::AppendError;
use crate::format::frame::JournalTip;
use crate::shared::Appended;
use crate::shared::deferred::DeferredAcks;
use crate::shared::{OpenProducerRequest, WritePayload, WriteRequest, complete};
use danube_core::sequence::{BatchOrigin, SequenceAdmission};

/// Starts a new epoch for an idempotent producer and completes the request.
pub(super) fn open_producer(open: OpenProducerRequest) {
    let mut state = open.topic.state.lock();
    let opened = match &state.damage {
        _ if state.deleted => Err(AppendError::TopicDeleted(open.topic.id)),
        Some(damage) => Err(AppendError::Damaged(damage.clone())),
        None => Ok(state.sequences.open(open.producer)),
    };
    drop(state);
    complete(Some(open.done), opened);
}

/// Checks the sequence number of an append from an idempotent producer, and returns `write` if it
/// should be stored. A duplicate batch is acknowledged with its original offsets, and an
/// out-of-sequence batch is rejected; both return `None`.
pub(super) fn check_sequence(
    mut write: WriteRequest,
    waits: &DeferredAcks,
    tip: JournalTip,
) -> Option<WriteRequest> {
    let Some(origin) = origin_of(&write.work) else { return Some(write) };
    let WritePayload::Append { batch, done, .. } = &mut write.work else { return Some(write) };
    // The queue's limits keep the count far below 2^32.
    let count = batch.len() as u32;
    let mut state = write.topic.state.lock();
    let admission = state.sequences.admit(&origin, count);
    // The original of a duplicate may not be stored remotely yet, so its ack must wait too.
    let queue = waits.queue_for(state.persistence);
    let (lsn, topic, epoch) = (tip.lsn.saturating_sub(1), &write.topic, write.epoch);
    let waits = queue.map(|queue| RemoteWait { queue, lsn, topic, epoch });
    drop(state);
    match admission {
        SequenceAdmission::Append => Some(write),
        SequenceAdmission::Duplicate(first) => {
            acknowledge(done.take(), waits, Appended { first, count });
            None
        }
        SequenceAdmission::Refused(why) => {
            write.work.fail(AppendError::Sequence { topic: write.topic.id, why });
            None
        }
    }
}

/// Returns the producer id and sequence number of an append from an idempotent producer.
pub(super) fn origin_of(work: &WritePayload) -> Option<BatchOrigin> {
    match work {
        WritePayload::Append { batch, .. } => batch.origin().copied(),
        WritePayload::Record { .. } | WritePayload::Branch { .. } | WritePayload::State { .. } => {
            None
        }
    }
}
