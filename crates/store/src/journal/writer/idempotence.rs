//! Sequence number checks for idempotent producers. They run on the writer thread, which knows the
//! final order of writes.
//!
//! Invariant: a producer's batch is never stored after an earlier batch of that producer was
//! rejected.

use super::{RemoteWait, acknowledge};
use crate::error::AppendError;
use crate::format::batch::RecordBatch;
use crate::format::frame::JournalTip;
use crate::shared::Appended;
use crate::shared::completion::Completions;
use crate::shared::deferred::DeferredAcks;
use crate::shared::{OpenProducerRequest, WritePayload, WriteRequest};
use crate::topic::TopicState;
use danube_core::Offset;
use danube_core::sequence::{BatchOrigin, SequenceAdmission, SequenceRefusal};

/// Starts a new epoch for an idempotent producer and completes the request.
pub(super) fn open_producer(open: OpenProducerRequest, completions: &mut Completions) {
    let mut state = open.topic.state.lock();
    let opened = match &state.damage {
        _ if state.deleted => Err(AppendError::TopicDeleted(open.topic.id)),
        Some(damage) => Err(AppendError::Damaged(damage.clone())),
        None => Ok(state.sequences.open(open.producer)),
    };
    drop(state);
    completions.add(Some(open.done), opened);
}

/// The reason why a batch of an idempotent producer is not written.
pub(super) enum Skipped {
    Duplicate(Offset),
    Refused(SequenceRefusal),
}

/// Admits `batch` if it is its producer's next one. Changes nothing otherwise.
pub(super) fn check_sequence(state: &mut TopicState, batch: &RecordBatch) -> Result<(), Skipped> {
    // The queue's limits keep the count far below 2^32.
    match batch.origin().map(|origin| state.sequences.admit(origin, batch.len() as u32)) {
        None | Some(SequenceAdmission::Append) => Ok(()),
        Some(SequenceAdmission::Duplicate(first)) => Err(Skipped::Duplicate(first)),
        Some(SequenceAdmission::Refused(why)) => Err(Skipped::Refused(why)),
    }
}

/// Acknowledges a duplicate batch with its original offsets, or rejects one that is out of
/// sequence. `tip` is the journal's tip before the current group.
pub(super) fn complete_skipped(
    write: WriteRequest,
    skipped: Skipped,
    waits: &DeferredAcks,
    tip: JournalTip,
    completions: &mut Completions,
) {
    let WritePayload::Append { batch, done, .. } = write.work else { return };
    let lsn = tip.lsn.saturating_sub(1);
    let topic = &write.topic;
    let epoch = write.epoch;
    match skipped {
        Skipped::Duplicate(first) => {
            // The original may not be stored remotely yet, so this ack must wait too.
            let queue = waits.queue_for(topic.state.lock().persistence);
            let waits = queue.map(|queue| RemoteWait { queue, lsn, topic, epoch });
            acknowledge(done, waits, Appended { first, count: batch.len() as u32 }, completions);
        }
        Skipped::Refused(why) => {
            completions.add(done, Err(AppendError::Sequence { topic: topic.id, why }));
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
