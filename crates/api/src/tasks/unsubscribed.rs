//! Finds the cancelled and discarded tasks of a queue that has no subscription. Nothing records
//! them there, so its latest tasks are checked one by one.

use danube_broker_topics::topic::{FeatureMark, TaskInspection, TaskSelector, TopicHandle};
use danube_catalog::Topic;
use danube_core::delivery::TaskPhase;
use danube_core::delivery::records::EndReason;
use danube_core::task::{DiscardReason, StateFilter, TaskState};
use danube_core::{Fault, Offset};
use danube_store::TopicLog;
use std::collections::BTreeSet;
use std::ops::Range;

/// Number of latest tasks that are checked. A live page of the console repeats the check.
pub(super) const UNSUBSCRIBED_CHECKED_MAX: usize = 200;

/// Returns whether the topic's actor may miss tasks that match `filter`, because the topic has no
/// subscription that records their state.
pub(super) fn may_hide(filter: StateFilter, topic: &Topic, log: &TopicLog) -> bool {
    topic.subscriptions.is_empty()
        && match filter {
            StateFilter::Only(TaskState::Cancelled) => {
                !topic.cancelled.is_empty() || FeatureMark::Trees.is_in(log)
            }
            StateFilter::Only(TaskState::Discarded) => {
                log.bounds().start > topic.ids_from || FeatureMark::Expiry.is_in(log)
            }
            _ => false,
        }
}

/// Inspects the queue's latest tasks, whatever their state, and those already `listed`. The
/// result's `total` is `Some(0)` if no older task was left out, and otherwise `None`.
pub(super) async fn inspect(
    handle: &TopicHandle,
    topic: &Topic,
    log: &TopicLog,
    listed: TaskInspection,
) -> Result<TaskInspection, Fault> {
    // Take one task more than the limit, to learn whether there are older ones.
    let latest =
        latest_offsets(topic.ids_from..log.end(), &log.gaps(), UNSUBSCRIBED_CHECKED_MAX + 1);
    let mut offsets = BTreeSet::from_iter(latest);
    offsets.extend(listed.tasks.iter().map(|task| task.offset));
    let mut inspection =
        handle.inspect_tasks(TaskSelector::At(offsets.into_iter().collect())).await?;
    inspection.tasks.retain(|task| {
        !matches!(
            task.status.phase,
            TaskPhase::Finished(Some(EndReason::Discarded(
                DiscardReason::Lost | DiscardReason::NotSubscribed
            )))
        )
    });
    inspection.total = (inspection.tasks.len() <= UNSUBSCRIBED_CHECKED_MAX).then_some(0);
    Ok(inspection)
}

/// Returns the last `len` of `offsets` that are in none of the ascending `gaps`, latest first.
fn latest_offsets(offsets: Range<Offset>, gaps: &[Range<Offset>], len: usize) -> Vec<Offset> {
    let mut latest = Vec::new();
    let mut end = offsets.end;
    while latest.len() < len {
        for gap in gaps.iter().rev() {
            if gap.start < end && end <= gap.end {
                end = gap.start;
            }
        }
        if end <= offsets.start {
            break;
        }
        end = Offset(end.0 - 1);
        latest.push(end);
    }
    latest
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_latest_offsets_skip_gaps_and_the_ids_of_a_deleted_queue() {
        let gaps = [Offset(4)..Offset(6), Offset(6)..Offset(1 << 40)];
        let offsets = Offset(2)..Offset((1 << 40) + 1);
        assert_eq!(latest_offsets(offsets.clone(), &gaps, 9), [1 << 40, 3, 2].map(Offset));
        assert_eq!(latest_offsets(offsets, &gaps, 2), [1 << 40, 3].map(Offset));
    }
}
