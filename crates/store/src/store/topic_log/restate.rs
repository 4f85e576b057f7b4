//! Brings the stored progress of a topic up to date after a failed write, whatever its size.
//!
//! A snapshot of a subscription's progress first erases the old progress, so a crash midway through
//! a snapshot of several journal frames would lose state. If the snapshots do not fit into one
//! frame, only the differences from the stored progress are written.

use super::TopicLog;
use crate::format::frame::FRAME_PAYLOAD_MAX;
use crate::format::step;
use danube_core::delivery::records::{Suspicion, TaskStep};
use danube_core::delivery::{Progress, ProgressRecord, ProgressStep};
use danube_core::{Offset, RetryPolicy, SubscriptionId};
use std::collections::{BTreeSet, HashSet};
use std::hash::BuildHasher;

/// Maximum size of the progress records in one write. It leaves space in the journal frame for the
/// results of tasks.
const RESTATED_BYTES: usize = FRAME_PAYLOAD_MAX / 2;

/// One of the writes that bring a topic's stored subscription progress up to date.
#[derive(Debug)]
pub struct Restatement {
    pub records: Vec<ProgressRecord>,
    /// Whether this write completes the update. If not, plan the next write once this one has
    /// completed.
    pub is_last: bool,
}

impl TopicLog {
    /// Plans the next journal write towards storing the subscription progress `wanted`. The records
    /// `others` are written after that progress.
    pub fn restate(
        &self,
        wanted: &[(SubscriptionId, Progress)],
        others: Vec<ProgressRecord>,
    ) -> Restatement {
        let snapshots = wanted.iter().flat_map(|(id, progress)| records_of(*id, progress.steps()));
        let records = step::take_beyond(snapshots.chain(others.iter().cloned()), RESTATED_BYTES);
        if step::count_fitting(&records, RESTATED_BYTES) == records.len() {
            return Restatement { records, is_last: true };
        }
        drop(records);
        let missing = wanted.iter().flat_map(|(id, progress)| self.missing_records(*id, progress));
        let mut records = step::take_beyond(missing.chain(others), RESTATED_BYTES);
        let fitting = step::count_fitting(&records, RESTATED_BYTES);
        let Some(cut) = records.get(fitting).map(|record| record.subscription) else {
            return Restatement { records, is_last: true };
        };
        // Keep a subscription's progress records in one write, unless they alone exceed its size
        // limit.
        let whole = records[..fitting].iter().rposition(|record| record.subscription != cut);
        records
            .truncate(whole.map_or_else(|| cut_between_tasks(&records, fitting), |last| last + 1));
        Restatement { records, is_last: false }
    }

    /// Returns the records that bring a subscription's stored progress up to `wanted`. Stops once
    /// they exceed the size limit of one write.
    fn missing_records(
        &self,
        subscription: SubscriptionId,
        wanted: &Progress,
    ) -> Vec<ProgressRecord> {
        let state = self.topic.state.lock();
        let start = state.subscriptions.as_ref().and_then(|all| all.get(&subscription).copied());
        let stored = state.subscription(subscription, start.unwrap_or_default());
        drop(state);
        match difference(stored, wanted) {
            Some(steps) => step::take_beyond(records_of(subscription, steps), RESTATED_BYTES),
            None => step::take_beyond(records_of(subscription, wanted.steps()), RESTATED_BYTES),
        }
    }
}

/// Returns the task whose completion the progress record `step` belongs to: the record finishes
/// that task, or concerns its successor, signals or deferred tasks.
fn ended_task(step: &ProgressStep) -> Option<Offset> {
    match step {
        ProgressStep::Finished { first, .. } => Some(*first),
        ProgressStep::Task(step) => match &**step {
            TaskStep::HandingOver(task, _) => Some(*task),
            TaskStep::Deferring(id, _) => Some(id.task),
            _ => None,
        },
        _ => None,
    }
}

/// Returns the index, at or before `at`, at which to split `records` into two writes, so that the
/// records of one task's completion stay together.
fn cut_between_tasks(records: &[ProgressRecord], at: usize) -> usize {
    let Some(task) = ended_task(&records[at].step) else { return at };
    let other = records[..at].iter().rposition(|record| ended_task(&record.step) != Some(task));
    other.map_or(at, |last| last + 1)
}

/// Adds the record that marks each task as finished, right after the records for its successor and
/// its deferred tasks. If they went into separate writes, a crash could let a deferred task run
/// while its parent is unfinished.
fn with_ends(
    mut steps: Vec<ProgressStep>,
    stored: &Progress,
    wanted: &Progress,
) -> Vec<ProgressStep> {
    let ending = |step: &ProgressStep| {
        ended_task(step).filter(|task| wanted.is_finished(*task) && !stored.is_finished(*task))
    };
    let tasks: BTreeSet<Offset> = steps.iter().filter_map(ending).collect();
    steps
        .extend(tasks.into_iter().map(|first| ProgressStep::Finished { first, end: first.next() }));
    // Group the records by the task that they finish. The stable sort keeps all other records in
    // front, in their order.
    steps.sort_by_cached_key(ending);
    steps
}

fn records_of(
    subscription: SubscriptionId,
    steps: impl IntoIterator<Item = ProgressStep>,
) -> impl Iterator<Item = ProgressRecord> {
    steps.into_iter().map(move |step| ProgressRecord { subscription, step })
}

/// Returns the changes that turn the subscription progress `stored` into `wanted`, or `None` if
/// that needs a seek.
fn difference(mut stored: Progress, wanted: &Progress) -> Option<Vec<ProgressStep>> {
    let mut steps = Vec::new();
    // The order matters. Recording a failure ends a lease, so leases follow failures. The reason
    // why a message ended precedes the record that finishes it.
    for stage in [changed_attempts, changed_tasks, newly_finished, changed_handovers] {
        if stored == *wanted {
            return Some(steps);
        }
        for step in stage(&stored, wanted) {
            stored.apply(&step);
            steps.push(step);
        }
    }
    (stored == *wanted).then_some(steps)
}

fn changed_attempts(stored: &Progress, wanted: &Progress) -> Vec<ProgressStep> {
    let old = stored.tasks();
    let new = wanted.tasks();
    let failed = stored.failures().chain(wanted.failures()).map(|(offset, _)| offset);
    let mut offsets: Vec<Offset> = failed.chain(old.leases.keys().copied()).collect();
    offsets.sort_unstable();
    offsets.dedup();
    let mut steps = Vec::new();
    for offset in offsets.into_iter().filter(|offset| !wanted.is_finished(*offset)) {
        let has_ended = |before: bool, after: bool| before && !after;
        let is_changed = stored.attempts(offset) != wanted.attempts(offset)
            || has_ended(old.leases.contains_key(&offset), new.leases.contains_key(&offset))
            || has_ended(
                old.lease_tokens.contains_key(&offset),
                new.lease_tokens.contains_key(&offset),
            );
        if !is_changed {
            continue;
        }
        steps.push(ProgressStep::Delivered { offset, attempt: 0 });
        if let Some(attempts) = wanted.attempts(offset) {
            steps.push(ProgressStep::Failed {
                offset,
                attempt: attempts.count,
                blocked: attempts.blocked,
                reason: attempts.reason.clone(),
            });
            steps.push(ProgressStep::Delayed { offset, delay_ms: attempts.delay_ms });
        }
    }
    steps
}

fn changed_tasks(stored: &Progress, wanted: &Progress) -> Vec<ProgressStep> {
    // Progress records are compared by hash. A collision would omit a changed record, which the
    // final check in `difference` detects.
    let hasher = foldhash::quality::RandomState::default();
    let mut encoded = Vec::new();
    let mut hash = |step: &ProgressStep| {
        encoded.clear();
        step::encode_step(step, &mut encoded);
        hasher.hash_one(&encoded)
    };
    let known: HashSet<u64, foldhash::fast::RandomState> =
        stored.steps().map(|step| hash(&step)).collect();
    let is_new =
        |step: &ProgressStep| matches!(step, ProgressStep::Task(_)) && !known.contains(&hash(step));
    let mut steps: Vec<_> = wanted.steps().filter(is_new).collect();

    let old = stored.tasks();
    let new = wanted.tasks();
    for key in old.keys.keys().filter(|key| !new.keys.contains_key(key)) {
        steps.push(TaskStep::Dedup(*key, None).into());
    }
    for offset in old.suspicions.keys().filter(|offset| !new.suspicions.contains_key(offset)) {
        steps.push(TaskStep::Suspected(*offset, Suspicion::default()).into());
    }
    for offset in old.declared_retries.keys() {
        if !new.declared_retries.contains_key(offset) {
            steps.push(TaskStep::Declared(*offset, RetryPolicy::default()).into());
        }
    }
    for (id, _) in old.logs.spawns().filter(|(id, _)| new.logs.spawn(*id).is_none()) {
        steps.push(TaskStep::Spawning(id, None).into());
    }
    for (id, _) in old.logs.deferrals.iter().filter(|(id, _)| new.logs.deferrals.get(*id).is_none())
    {
        steps.push(TaskStep::deferring(id, None).into());
    }
    let pending: HashSet<_> = new.logs.cancellations().map(|(offset, _)| offset).collect();
    for (offset, _) in old.logs.cancellations().filter(|(offset, _)| !pending.contains(offset)) {
        steps.push(TaskStep::Cancelling(offset, None).into());
    }
    with_ends(steps, stored, wanted)
}

fn newly_finished(stored: &Progress, wanted: &Progress) -> Vec<ProgressStep> {
    let ranges = [(Offset(0), wanted.cursor())].into_iter().chain(wanted.finished_above_cursor());
    ranges
        .filter(|(first, end)| stored.first_unfinished(*first) < *end)
        .map(|(first, end)| ProgressStep::Finished { first, end })
        .collect()
}

/// Returns the records that bring the stored handovers up to `wanted`. A handover keeps a finished
/// task's step log until its signals are passed on and its successor is published. Recording a task
/// as finished can create one as a side effect.
fn changed_handovers(stored: &Progress, wanted: &Progress) -> Vec<ProgressStep> {
    let new = &wanted.tasks().logs;
    let all = stored.tasks().logs.handovers();
    all.filter(|(task, old)| new.handover(*task) != Some(*old))
        .map(|(task, _)| TaskStep::HandingOver(task, new.handover(task)).into())
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use danube_core::delivery::task_log::{Handover, HandoverKind, LogHead};

    #[test]
    fn no_cut_leaves_the_handover_of_an_unfinished_task() {
        let handover = Handover {
            oldest: Offset(0),
            head: LogHead { last: Offset(0), len: 1 },
            kind: HandoverKind::Unacked,
            next: None,
        };
        let mut wanted = Progress::default();
        for task in [1, 2, 5].map(Offset) {
            wanted.apply(&TaskStep::HandingOver(task, Some(handover)).into());
        }
        wanted.apply(&ProgressStep::Finished { first: Offset(0), end: Offset(9) });
        let steps = difference(Progress::default(), &wanted).unwrap();
        let records: Vec<_> = records_of(SubscriptionId(1), steps).collect();
        // One write has room for far more than the records of one task.
        for at in 2..records.len() {
            let mut stored = Progress::default();
            for record in &records[..cut_between_tasks(&records, at)] {
                stored.apply(&record.step);
            }
            assert!(stored.tasks().logs.has_handovers());
            assert!(stored.tasks().logs.handovers().all(|(task, _)| stored.is_finished(task)));
        }
    }
}
