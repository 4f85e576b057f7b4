//! Replaces step logs in the same stages as the broker: copies them to the end of their topic,
//! truncates them, and gives them to retries.

use super::appends::StoredRecord;
use super::bug::{LogBug, REWRITES};
use super::model::{Entry, Version};
use super::{History, Verdict, check};
use danube_core::Offset;
use danube_core::delivery::task_log::{LogKind, LogRewrite};
use danube_core::delivery::{EngineEvent, EventOutcome};

/// A new step log whose records are written, and that is not committed.
pub(super) struct StagedRewrite {
    rewrite: LogRewrite,
    /// The version of the step log that is replaced, or `None` if a retry inherits the new log.
    base: Option<Version>,
    entries: Vec<Entry>,
}

impl History {
    /// Returns the latest finished task that has not been retried, and marks it as retried.
    pub(super) fn take_retried(&mut self) -> Option<Offset> {
        let found = self.tasks.iter().rposition(|task| task.is_finished && !task.is_retried)?;
        self.tasks[found].is_retried = true;
        Some(Offset(found as u64))
    }

    /// Prepares a new step log for a task, by copying or truncating its own. A retry may instead
    /// inherit the failed task's log, even late or twice.
    pub(super) fn stage_rewrite(&mut self, offset: Offset) {
        let task = &self.tasks[offset.0 as usize];
        let inherits = task.logs[0].is_empty() || self.rng.one_in(4);
        let failed = task.retry_of.filter(|_| inherits);
        let source = failed.map_or(task, |failed| &self.tasks[failed.0 as usize]);
        let end = if self.rng.one_in(2) {
            u32::MAX
        } else {
            self.rng.below(u64::from(source.next_index()) + 1) as u32
        };
        let entries = source.steps_before(end);
        let base = Some(task.versions()[0]).filter(|base| failed.is_none() && base.len > 0);
        let head = self.driver.engine.task_log(offset).and_then(|log| log.heads().steps);
        let expects_head = base.is_some() || self.bug == Some(LogBug::InheritsAgain);
        let mut rewrite = LogRewrite::new(offset, head.filter(|_| expects_head));
        let topic = &mut self.topics[LogKind::Steps as usize];
        for chunk in entries.chunks(1 + self.rng.below(4) as usize) {
            let previous = rewrite.links().previous.map(|link| link.record);
            let roles = Vec::from_iter(chunk.iter().map(|entry| (entry.role, entry.bytes)));
            rewrite.add_record(Offset(topic.len() as u64), &roles);
            topic.push(StoredRecord { previous, entries: chunk.to_vec() });
        }
        self.staged_rewrite = Some(StagedRewrite { rewrite, base, entries });
    }

    pub(super) fn commit_rewrite(&mut self, staged: StagedRewrite) -> Verdict {
        let StagedRewrite { rewrite, base, entries } = staged;
        let offset = rewrite.task();
        let outcome = self.driver.send([EngineEvent::LogRewritten(Box::new(rewrite))]);
        let task = &mut self.tasks[offset.0 as usize];
        let has_changes = entries.len() != task.logs[0].len();
        let is_allowed = match base {
            Some(base) => base == task.versions()[0] && !(has_changes && task.holder.is_some()),
            None => task.logs[0].is_empty() && task.rewrites == 0,
        };
        let expected = if task.is_finished {
            EventOutcome::Stale
        } else if is_allowed {
            EventOutcome::Applied
        } else {
            EventOutcome::Unchanged
        };
        check(outcome == expected, REWRITES, || {
            format!("a rewrite of {base:?} was {outcome:?} for {task:?}")
        })?;
        if outcome != EventOutcome::Applied {
            return Ok(());
        }
        task.logs[0] = entries;
        task.rewrites += 1;
        if has_changes {
            task.wait = None;
        }
        for spawn in self.pending.values_mut().filter(|spawn| spawn.task == offset) {
            spawn.is_detached = true;
        }
        self.add_pending(offset);
        Ok(())
    }
}
