//! Counts the tasks that the journal shows to be waiting. There may be millions, so this takes one
//! pass over its tables, without a lookup in the engine.

use super::Depth;
use crate::delivery::task_log::LogWait;
use crate::delivery::{Progress, Survey};
use crate::ids::{Offset, WallMs};

#[derive(Default)]
pub(super) struct WaitingTasks {
    pub depth: Depth,
    /// The sorted offsets of the tasks that are included in the counts of `depth`.
    pub counted: Vec<Offset>,
    /// The tasks that have saved state but are not included in the counts of `depth`.
    pub uncounted: Vec<Offset>,
}

impl WaitingTasks {
    pub fn count(progress: &Progress, survey: &Survey, now: WallMs) -> WaitingTasks {
        let mut waiting = WaitingTasks::default();
        waiting.add_step_waits(progress, survey, now);
        waiting.add_delayed(progress, survey.end(), now);
        waiting.counted.sort();
        waiting
    }

    fn add_step_waits(&mut self, progress: &Progress, survey: &Survey, now: WallMs) {
        let tasks = progress.tasks();
        let cancelled = survey.tasks().iter().filter(|task| task.is_cancelled());
        let mut cancelled = cancelled.map(|task| task.offset).peekable();
        let mut parents = tasks.logs.parents().map(|(task, log)| (task, log.wait)).peekable();
        for (task, park) in tasks.saved.step_waits(Offset(0)) {
            while cancelled.next_if(|other| *other < task).is_some() {}
            let park = park.filter(|park| park.until.is_none_or(|until| now < until));
            let Some(park) = park.filter(|_| cancelled.peek() != Some(&task)) else {
                self.uncounted.push(task);
                continue;
            };
            while parents.next_if(|(other, _)| *other < task).is_some() {}
            let wait = parents.next_if(|(other, _)| *other == task).and_then(|(_, wait)| wait);
            let awaited = wait.unwrap_or(LogWait { outcomes: 0 }).awaited(park);
            self.depth.parked += 1;
            self.depth.needs_answer += u64::from(park.asks_question());
            self.depth.self_resuming += u64::from(awaited.is_self_resuming());
            self.counted.push(task);
        }
    }

    /// Counts as delayed the tasks from `first` on that are not due yet and have no attempts, lease
    /// or saved state.
    fn add_delayed(&mut self, progress: &Progress, first: Offset, now: WallMs) {
        let tasks = progress.tasks();
        for (task, _) in tasks.due_times.range(first..).filter(|(_, at)| now < **at) {
            let has_other_state = progress.attempts(*task).is_some()
                || tasks.saved.contains_key(task)
                || tasks.leases.contains_key(task);
            if !has_other_state {
                self.depth.delayed += 1;
                self.counted.push(*task);
            }
        }
    }
}
