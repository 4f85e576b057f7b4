//! Sequence number checks for idempotent producers. They run on the writer thread, which knows the
//! final order of writes.
//!
//! Invariant: a producer's batch is never stored after an earlier batch of that producer was
//! rejected.

use super::{Wait, tell};
use crate::error::AppendError;
use crate::format::frame::Tip;
use crate::shared::Appended;
use crate::shared::waiting::Waits;
use crate::shared::{Open, Work, Write, answer};
use danube_core::sequence::{Admission, Origin};

/// Starts a new epoch for an idempotent producer and completes the request.
pub(super) fn open_producer(open: Open) {
    let mut state = open.topic.state.lock();
    let opened = match &state.damage {
        _ if state.deleted => Err(AppendError::Forgotten(open.topic.id)),
        Some(damage) => Err(AppendError::Damaged(damage.clone())),
        None => Ok(state.sequences.open(open.producer)),
    };
    drop(state);
    answer(Some(open.done), opened);
}

/// Returns `write` if it should be stored. A duplicate batch is acknowledged with its original
/// offsets, and an out-of-sequence batch is rejected; both return `None`.
pub(super) fn in_sequence(mut write: Write, waits: &Waits, tip: Tip) -> Option<Write> {
    let Some(origin) = origin_of(&write.work) else { return Some(write) };
    let Work::Append { batch, done, .. } = &mut write.work else { return Some(write) };
    // The queue's limits keep the count far below 2^32.
    let count = batch.len() as u32;
    let mut state = write.topic.state.lock();
    let admission = state.sequences.admit(&origin, count);
    // The original of a duplicate may not be stored remotely yet, so its ack must wait too.
    let waiting = waits.of(state.persistence);
    let (lsn, topic, epoch) = (tip.lsn.saturating_sub(1), &write.topic, write.epoch);
    let waits = waiting.map(|waiting| Wait { waiting, lsn, topic, epoch });
    drop(state);
    match admission {
        Admission::Append => Some(write),
        Admission::Duplicate(first) => {
            tell(done.take(), waits, Appended { first, count });
            None
        }
        Admission::Refused(why) => {
            write.work.refuse(AppendError::Sequence { topic: write.topic.id, why });
            None
        }
    }
}

/// Returns the producer id and sequence number of an append from an idempotent producer.
pub(super) fn origin_of(work: &Work) -> Option<Origin> {
    match work {
        Work::Append { batch, .. } => batch.origin().copied(),
        Work::Record { .. } | Work::Branch { .. } | Work::State { .. } => None,
    }
}
