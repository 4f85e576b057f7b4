//! The *survey*: a cache of the task attributes that a count of the [depth](super::depth) needs and
//! that only the messages contain. These are the delivery time, the expiry time and the task tree,
//! and whether the subscription's filter excludes the message.
//!
//! This cache is separate from the delivery engine, which reads the log only while it has a
//! consumer, and only part of a long backlog. The cache exists only while a client asks for the
//! queue's depth. It reads each unfinished message once, and stores nothing for one without a
//! delivery time, an expiry time or a task tree.

use super::Progress;
use crate::ids::{FNV_OFFSET_BASIS, Offset, WallMs, fnv1a_64};
use crate::task::TaskOptions;
use std::collections::BTreeSet;
use std::ops::Range;
use std::sync::Arc;

/// Maximum number of tasks whose attributes one subscription caches for counting its depth. Later
/// tasks count as ready.
const SURVEYED_MAX: usize = 4_000_000;
/// The [`SurveyedTask::expires_at`] of a cancelled task.
const CANCELLED: WallMs = WallMs(0);

/// An unfinished task that may not count as ready, because it is delayed, can expire or can be
/// cancelled with its tree.
#[derive(Debug, Clone)]
pub(super) struct SurveyedTask {
    pub offset: Offset,
    /// The task's delivery time or the time when it was stored, whichever is later.
    pub ready_at: WallMs,
    /// When the task expires, unless it has started by then.
    pub expires_at: WallMs,
    /// The hashes of the task's [root and ancestors](TaskOptions::lineage). Consecutive siblings
    /// share the allocation.
    lineage: Arc<[u64]>,
}

impl SurveyedTask {
    pub fn is_cancelled(&self) -> bool {
        self.expires_at == CANCELLED
    }
}

/// The delayed, expiring and cancellable tasks in the backlog of one subscription.
#[derive(Debug, Clone, Default)]
pub struct Survey {
    /// The cached tasks, in offset order. Some may have finished.
    tasks: Vec<SurveyedTask>,
    /// The runs of messages that the subscription will finish without a delivery, in offset order.
    excluded: Vec<Range<Offset>>,
    /// The unfinished messages below this offset have been read.
    end: Offset,
    /// How many messages had finished at the last check. Only a seek lowers that number.
    finished: u64,
    /// The memory of the tasks' lineages.
    lineage_bytes: usize,
}

impl Survey {
    /// Returns the offset from which the log must be read next, or `None` if the survey covers the
    /// backlog below `end`. Starts over if the cursor was moved back.
    pub fn next_unread(&mut self, progress: &Progress, end: Offset) -> Option<Offset> {
        let finished = progress.finished_count();
        if finished < self.finished {
            *self = Survey::default();
        }
        self.finished = finished;
        self.end = progress.first_unfinished(self.end);
        Some(self.end).filter(|next| *next < end)
    }

    /// Returns whether the cache covers the backlog below `offset`, so that a read from there
    /// leaves nothing out. That can become false when the cache starts over after a seek.
    pub fn has_reached(&self, offset: Offset) -> bool {
        offset <= self.end
    }

    pub fn is_full(&self) -> bool {
        self.tasks.len() + self.excluded.len() >= SURVEYED_MAX
    }

    /// Returns the memory that the tasks take.
    pub fn bytes(&self) -> u64 {
        let lists = size_of_val(self.tasks.as_slice()) + size_of_val(self.excluded.as_slice());
        (lists + self.lineage_bytes) as u64
    }

    /// Returns whether counting the queue's depth would visit more than `limit` tasks.
    pub fn visits_more_than(&self, progress: &Progress, limit: usize) -> bool {
        let tasks = progress.tasks();
        let delayed = self.tasks.len().max(tasks.due_times.len());
        let started = tasks.leases.len() + tasks.saved.len() + progress.failure_totals().messages;
        delayed + started + self.excluded.len() > limit
    }

    /// Adds a task that was stored at `stored_at`. Tasks must come in offset order, and one at an
    /// offset that the cache already covers is ignored.
    pub fn add(&mut self, offset: Offset, task: &TaskOptions, stored_at: WallMs) {
        let lineage: Vec<u64> = task.lineage().map(hash).collect();
        let is_plain = task.deliver_at.is_none() && task.expires_at.is_none() && lineage.is_empty();
        if offset < self.end || is_plain {
            return;
        }
        self.end = offset.next();
        let expires_at = task.expires_at.map_or(WallMs(u64::MAX), |at| at.max(WallMs(1)));
        let lineage = match self.tasks.last() {
            Some(last) if *last.lineage == *lineage => Arc::clone(&last.lineage),
            _ => {
                self.lineage_bytes += lineage_bytes(&lineage);
                lineage.into()
            }
        };
        self.tasks.push(SurveyedTask {
            offset,
            ready_at: task.deliver_at.unwrap_or_default().max(stored_at),
            expires_at: if task.is_cancelled { CANCELLED } else { expires_at },
            lineage,
        });
    }

    /// Adds a message that the subscription does not select, in the same order as the tasks.
    pub fn exclude(&mut self, offset: Offset) {
        if offset < self.end {
            return;
        }
        self.end = offset.next();
        match self.excluded.last_mut().filter(|last| last.end == offset) {
            Some(last) => last.end = self.end,
            None => self.excluded.push(offset..self.end),
        }
    }

    /// Records that all tasks below `end` have been added.
    pub fn advance(&mut self, end: Offset) {
        self.end = self.end.max(end);
    }

    /// Marks the tasks as cancelled that have one of `names` as their root or an ancestor.
    pub fn cancel<'a>(&mut self, names: impl IntoIterator<Item = &'a str>) {
        let names: BTreeSet<u64> = names.into_iter().map(hash).collect();
        if names.is_empty() {
            return;
        }
        for task in &mut self.tasks {
            if task.lineage.iter().any(|name| names.contains(name)) {
                task.expires_at = CANCELLED;
            }
        }
    }

    /// Returns the first offset that has not been read for this cache.
    pub(super) fn end(&self) -> Offset {
        self.end
    }

    pub(super) fn tasks(&self) -> &[SurveyedTask] {
        &self.tasks
    }

    pub(super) fn excluded(&self) -> &[Range<Offset>] {
        &self.excluded
    }

    pub(super) fn get(&self, offset: Offset) -> Option<&SurveyedTask> {
        let at = self.tasks.binary_search_by_key(&offset, |task| task.offset).ok()?;
        self.tasks.get(at)
    }

    /// Drops the finished tasks from the cache if they make up more than an eighth of it.
    /// `unfinished` is the number of the others.
    pub(super) fn prune(&mut self, progress: &Progress, unfinished: usize) {
        if !self.excluded.is_empty() {
            self.excluded.retain(|run| progress.first_unfinished(run.start) < run.end);
            self.excluded.shrink_to_fit();
        }
        if self.tasks.len() - unfinished > self.tasks.len() / 8 {
            self.tasks.retain(|task| !progress.is_finished(task.offset));
            self.tasks.shrink_to_fit();
            let siblings = self.tasks.chunk_by(|a, b| Arc::ptr_eq(&a.lineage, &b.lineage));
            self.lineage_bytes = siblings.map(|tasks| lineage_bytes(&tasks[0].lineage)).sum();
        }
    }
}

/// Returns the memory of a task's root and ancestor hashes, including the two counters of their
/// [`Arc`].
fn lineage_bytes(lineage: &[u64]) -> usize {
    size_of_val(lineage) + 2 * size_of::<usize>()
}

fn hash(name: &str) -> u64 {
    fnv1a_64(FNV_OFFSET_BASIS, name.as_bytes())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::delivery::Settlement;
    use crate::delivery::{DeliveryEngine, Depth, EngineConfig, EngineEvent, ProgressStep};
    use crate::ids::Tick;
    use crate::policy::{FailurePolicy, SubscriptionType};

    const STORED: WallMs = WallMs(1_000);
    const WEEK_MS: u64 = 604_800_000;

    fn engine(progress: Progress, tail: u64) -> DeliveryEngine {
        let config = EngineConfig::new(SubscriptionType::Shared, FailurePolicy::default(), 1);
        let mut engine = DeliveryEngine::new(config, progress, Offset(tail));
        engine.set_clock(Tick(0), STORED);
        engine.step(Tick(0), EngineEvent::Deadline, &mut Vec::new());
        engine
    }

    fn due_next_week(len: u64) -> Survey {
        let task =
            TaskOptions { deliver_at: Some(WallMs(STORED.0 + WEEK_MS)), ..Default::default() };
        let mut survey = Survey::default();
        (0..len).for_each(|offset| survey.add(Offset(offset), &task, STORED));
        survey
    }

    #[test]
    fn a_task_is_as_old_as_the_time_since_it_became_due_or_was_resumed() {
        let mut engine = engine(Progress::default(), 3);
        let mut survey = due_next_week(2);
        let park = Settlement::Park(Box::default()).event(Offset(2), None);
        engine.step(Tick(0), park, &mut Vec::new());
        let depth = engine.depth(Tick(5), &mut survey, Offset(3)).depth;
        assert_eq!(depth, Depth { delayed: 2, parked: 1, needs_answer: 1, ..Depth::default() });

        engine.set_clock(Tick(WEEK_MS - 30), WallMs(STORED.0 + WEEK_MS - 30));
        let resume = EngineEvent::Resumed { offset: Offset(2), answer: [].into() };
        engine.step(Tick(WEEK_MS - 30), resume, &mut Vec::new());
        let count = engine.depth(Tick(WEEK_MS + 10), &mut survey, Offset(3));
        assert_eq!((count.depth.ready, count.depth.oldest_ready_ms), (3, 40));
        assert_eq!(count.first_ready, None);
    }

    #[test]
    fn a_task_that_arrives_during_a_count_is_not_taken_for_ready() {
        let count = engine(Progress::default(), 5).depth(Tick(0), &mut due_next_week(3), Offset(3));
        assert_eq!(count.depth, Depth { delayed: 3, ..Depth::default() });
    }

    #[test]
    fn messages_that_the_filter_excludes_are_not_ready() {
        let mut survey = Survey::default();
        for offset in (0..3_000).filter(|offset| offset % 1_000 != 500) {
            survey.exclude(Offset(offset));
        }
        let count = engine(Progress::default(), 3_000).depth(Tick(0), &mut survey, Offset(3_000));
        assert_eq!(count.depth, Depth { ready: 3, unattended: 3, ..Depth::default() });
        assert_eq!((count.first_ready, survey.bytes()), (Some(Offset(500)), 4 * 16));

        let mut progress = Progress::at(Offset(700));
        progress.apply(&ProgressStep::Finished { first: Offset(1_400), end: Offset(1_600) });
        let count = engine(progress, 3_000).depth(Tick(0), &mut survey, Offset(3_000));
        assert_eq!((count.depth.total(), count.first_ready), (1, Some(Offset(2_500))));
        assert_eq!(survey.bytes(), 3 * 16);
    }

    #[test]
    fn memory_and_cost_shrink_as_tasks_finish() {
        let mut survey = due_next_week(100);
        let progress = Progress::at(Offset(98));
        assert_eq!(survey.bytes(), 100 * 40 + 16);
        assert!(survey.visits_more_than(&progress, 99));
        engine(progress.clone(), 100).depth(Tick(0), &mut survey, Offset(100));
        assert_eq!(survey.bytes(), 2 * 40 + 16);
        assert!(!survey.visits_more_than(&progress, 2));
    }

    #[test]
    fn finished_tasks_are_dropped_and_are_read_again_after_a_seek() {
        let mut progress = Progress::default();
        progress.apply(&ProgressStep::Finished { first: Offset(1), end: Offset(99) });
        let mut survey = due_next_week(100);
        assert_eq!(survey.next_unread(&progress, Offset(100)), None);
        let count = engine(progress, 100).depth(Tick(0), &mut survey, Offset(100));
        assert_eq!((count.depth.delayed, survey.tasks.len()), (2, 2));

        assert_eq!(survey.next_unread(&Progress::at(Offset(7)), Offset(100)), Some(Offset(7)));
        assert!(survey.tasks.is_empty() && !survey.has_reached(Offset(100)));
    }
}
