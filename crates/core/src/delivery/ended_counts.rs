//! Counts the tasks that [`DeliveryEngine::latest_in`] would list without a limit, by arithmetic on
//! ranges of offsets.

use super::DeliveryEngine;
use super::progress::Progress;
use super::records::EndReason;
use crate::ids::Offset;
use crate::task::{DiscardReason, TaskState};
use std::ops::Range;

impl DeliveryEngine {
    /// Returns the number of tasks that the subscription remembers in `state`, which is `blocked`
    /// or a finished state. The arguments are those of [`latest_in`](Self::latest_in).
    pub fn count_in(&self, state: TaskState, start: Offset, gaps: &[Range<Offset>]) -> u64 {
        match state {
            TaskState::Blocked => {
                self.progress.failures().filter(|(offset, _)| self.is_stuck(*offset)).count() as u64
            }
            TaskState::Done => count_done(&self.progress, start, gaps),
            _ => count_unacked(&self.progress, state),
        }
    }
}

/// Returns whether a listing of `state` has the tasks that ended for `reason`.
pub(super) fn is_listed(reason: EndReason, state: TaskState) -> bool {
    reason.state() == state && ![EndReason::Replayed, DiscardReason::Lost.into()].contains(&reason)
}

fn count_unacked(progress: &Progress, state: TaskState) -> u64 {
    let tasks = progress.tasks();
    let singles = tasks.end_reasons.values().filter(|reason| is_listed(**reason, state)).count();
    let ranges = tasks.outcomes.ranges().filter(|range| is_listed(range.reason, state));
    singles as u64 + ranges.map(|range| range.end.0 - range.first.0).sum::<u64>()
}

fn count_done(progress: &Progress, start: Offset, gaps: &[Range<Offset>]) -> u64 {
    let tasks = progress.tasks();
    let start = start.max(tasks.outcome_scope().known_from);
    let singles = tasks.end_reasons.keys().map(|offset| *offset..offset.next());
    let ranges = tasks.outcomes.ranges().map(|range| range.first..range.end);
    let mut holes: Vec<_> = singles.chain(ranges).chain(gaps.iter().cloned()).collect();
    holes.sort_by_key(|hole| hole.start);
    let mut holes = holes.into_iter().peekable();
    let mut count = 0;
    // The offsets below `next` have been counted, or were skipped because they ended without an ack
    // or lie in a gap of the log.
    let mut next = start;
    let finished = [(start, progress.cursor())].into_iter().chain(progress.finished_above_cursor());
    for (first, end) in finished {
        next = next.max(first);
        while let Some(hole) = holes.next_if(|hole| hole.start < end) {
            count += hole.start.0.saturating_sub(next.0);
            next = next.max(hole.end);
        }
        count += end.0.saturating_sub(next.0);
        next = next.max(end);
    }
    count
}

#[cfg(test)]
mod tests {
    use super::super::ProgressStep;
    use super::super::records::{EndedRange, TaskStep};
    use super::*;
    use proptest::prelude::*;

    fn ranges() -> impl Strategy<Value = Vec<Range<Offset>>> {
        let range = (0..60_u64, 1..12_u64).prop_map(|(at, len)| Offset(at)..Offset(at + len));
        prop::collection::vec(range, 0..6)
    }

    proptest! {
        #[test]
        fn done_tasks_are_the_finished_ones_without_a_reason(
            start in 0..20_u64,
            finished in ranges(),
            purged in ranges(),
            gaps in ranges(),
            dropped in prop::collection::vec(0..70_u64, 0..8),
        ) {
            let mut progress = Progress::at(Offset(start));
            for Range { start: first, end } in purged {
                let range = EndedRange { first, end, reason: DiscardReason::Purged.into() };
                progress.apply(&TaskStep::EndedRange(range).into());
            }
            for offset in dropped {
                progress.apply(&TaskStep::Ended(Offset(offset), EndReason::Dropped).into());
            }
            for Range { start: first, end } in finished {
                progress.apply(&ProgressStep::Finished { first, end });
            }
            let done = (start..80).map(Offset).filter(|offset| {
                progress.is_finished(*offset)
                    && progress.tasks().end_reason(*offset).is_none()
                    && !gaps.iter().any(|gap| gap.contains(offset))
            });
            prop_assert_eq!(count_done(&progress, Offset(start), &gaps), done.count() as u64);
        }
    }
}
