//! Evaluates which offsets of a topic retention keeps at one point in time.
//!
//! Invariant: nothing is deleted until the topic's retention policy and its subscriptions are
//! known.

use super::trim::{AckedOffsets, RetentionSpan, is_fully_acked, is_sparse, keep_from};
use crate::format::extent::{BatchLocation, Extent};
use crate::topic::{Topic, TopicState};
use danube_core::delivery::Progress;
use danube_core::small_map::SmallMap;
use danube_core::{Retention, WallMs};

/// The offsets of one topic that retention keeps at one point in time.
pub(super) struct RetainedOffsets {
    /// All offsets below this one may be deleted, because of the age limit, the size limit or a
    /// purge.
    keep_from: u64,
    retention: Retention,
    finished: AckedOffsets,
    /// Whether retention may delete any message of the topic. False until its policy and
    /// subscriptions are known, and for a damaged topic.
    may_delete: bool,
}

impl RetainedOffsets {
    /// Evaluates the topic's retention policy at time `now`.
    pub(super) fn of(state: &TopicState, now: WallMs) -> RetainedOffsets {
        let may_delete =
            state.retention.is_some() && state.subscriptions.is_some() && state.damage.is_none();
        let retention = state.retention.filter(|_| may_delete).unwrap_or(Retention::FOREVER);
        let finished = AckedOffsets::new(if may_delete { progress(state) } else { Vec::new() });
        let by_policy = || keep_from(&retention, &spans(state), &finished, now);
        let keep_from = if may_delete { by_policy().max(state.purged()) } else { 0 };
        RetainedOffsets { keep_from, retention, finished, may_delete }
    }

    /// Returns whether all messages of `extent` can be dropped.
    pub(super) fn can_drop(&self, extent: &Extent) -> bool {
        let is_done =
            || is_fully_acked(&self.retention, &RetentionSpan::of(extent), &self.finished);
        extent.end <= self.keep_from || (self.may_delete && is_done())
    }

    /// Returns whether so few messages of `extent` are retained that rewriting it is worthwhile.
    pub(super) fn is_sparse(&self, extent: &Extent) -> bool {
        self.may_delete
            && is_sparse(
                &self.retention,
                &RetentionSpan::of(extent),
                extent.records,
                &self.finished,
            )
    }

    /// Returns the first retained offset at or after `offset`.
    pub(super) fn next(&self, offset: u64) -> u64 {
        let offset = offset.max(self.keep_from);
        if self.drops_finished() { self.finished.next_unfinished(offset) } else { offset }
    }

    /// Returns the end of the run of retained offsets that starts at `offset`, capped at `end`.
    pub(super) fn until(&self, offset: u64, end: u64) -> u64 {
        if !self.drops_finished() {
            return end;
        }
        (offset..end).find(|candidate| self.next(*candidate) != *candidate).unwrap_or(end)
    }

    fn drops_finished(&self) -> bool {
        self.may_delete && self.retention.drop_finished
    }
}

fn progress(state: &TopicState) -> Vec<Progress> {
    let subscriptions = state.subscriptions.iter().flat_map(SmallMap::iter);
    subscriptions.map(|(id, start)| state.subscription(*id, *start)).collect()
}

/// Returns the ranges of the topic's messages that retention can delete as a unit, oldest first:
/// one for each extent in a sealed segment, then one for each unsealed journal file.
fn spans(state: &TopicState) -> Vec<RetentionSpan> {
    let mut spans: Vec<RetentionSpan> = state.extents.iter().map(RetentionSpan::of).collect();
    let mut file = None;
    for batch in &state.index {
        let BatchLocation { first: base, time: last_time, .. } = *batch;
        let end = batch.end();
        let bytes = u64::from(batch.payload_len);
        match spans.last_mut() {
            Some(last) if file == Some(batch.file) => {
                last.end = end;
                last.last_time = last_time;
                last.bytes += bytes;
            }
            _ => spans.push(RetentionSpan { base, end, bytes, last_time }),
        }
        file = Some(batch.file);
    }
    spans
}

/// Returns the size of the batches of `topic` in journal file `file` that retention keeps at `now`.
pub(super) fn retained_bytes(topic: &Topic, file: u64, now: WallMs) -> u64 {
    let state = topic.state.lock();
    if state.index.back().is_none_or(|batch| batch.file < file) {
        return 0;
    }
    let retained = RetainedOffsets::of(&state, now);
    let batches = state.index.iter().rev().take_while(|batch| batch.file >= file);
    let kept = batches.filter(|batch| retained.next(batch.first) < batch.end());
    kept.map(|batch| u64::from(batch.payload_len)).sum()
}

/// Returns two byte counts for the messages of `topic` in journal file `file`: their total, and the
/// part that is acknowledged and can be deleted once the file is sealed.
pub(super) fn reclaimable_bytes(topic: &Topic, file: u64) -> (u64, u64) {
    let state = topic.state.lock();
    let drops = state.retention.is_some_and(|retention| retention.drop_finished)
        && state.subscriptions.as_ref().is_some_and(|subscriptions| !subscriptions.is_empty())
        && state.damage.is_none();
    let acked = AckedOffsets::new(if drops { progress(&state) } else { Vec::new() });
    let batches = state.index.iter().rev().take_while(|batch| batch.file >= file);
    batches.fold((0, 0), |(total, reclaimable), batch| {
        let bytes = u64::from(batch.payload_len);
        let is_reclaimable = drops && acked.next_unfinished(batch.first) >= batch.end();
        (total + bytes, reclaimable + if is_reclaimable { bytes } else { 0 })
    })
}
