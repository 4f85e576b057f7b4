//! After a topic is loaded, rereads the messages of the tasks that have started, because the
//! journaled progress lacks their ancestors and their [summaries](super::summaries).
//!
//! Rereading cannot wait until a consumer makes the subscription read its log: before that, a
//! worker can settle a started task, or a client can cancel its parent. If very many tasks are
//! waiting, their messages are reread in the background.

use super::{ReliableSubscription, Turn, summaries};
use crate::topic::FeatureMark;
use crate::topic::reliable::Completion;
use danube_core::Offset;
use danube_core::delivery::Progress;
use danube_store::{ReadBatch, ReadError, ReadLimit};
use danube_wire::record::Record;
use std::collections::BTreeSet;
use std::ops::Range;
use std::sync::Arc;

/// The range of offsets that one read covers, and its size.
const READ_SPAN: u64 = 256;
const READ_BYTES: usize = 256 << 10;
/// How many tasks to reread are listed at a time from the subscription's journaled progress.
const LISTED_TASKS: usize = 1_024;
/// If more tasks than this must be read after a load, requests wait only until the leased tasks are
/// read.
const AWAITED_TASKS: usize = 65_536;

/// The started tasks whose messages are still to be read.
#[derive(Default)]
pub(super) struct Reload {
    /// The leased tasks. They are read first, because their workers are about to settle them.
    leased: BTreeSet<Offset>,
    others: BTreeSet<Offset>,
    /// The tasks that were added since the current read began.
    added: BTreeSet<Offset>,
    /// The offsets that have not been scanned yet for tasks to reread. Those found go to `others`.
    unlisted: Range<Offset>,
    /// Whether to also read the delayed tasks that the engine skips, to learn their ancestors.
    lists_delayed: bool,
    is_in_background: bool,
    is_reading: bool,
}

impl Reload {
    fn current(&mut self) -> &mut BTreeSet<Offset> {
        if self.leased.is_empty() { &mut self.others } else { &mut self.leased }
    }

    /// Lists the next batch of tasks whose messages must be reread, once the previous batch is
    /// done.
    fn refill(&mut self, progress: &Progress) {
        while self.others.is_empty() && !self.unlisted.is_empty() {
            self.others.extend(progress.interrupted_in(self.unlisted.clone(), LISTED_TASKS));
            if self.lists_delayed {
                let delayed = progress.tasks().due_times.range(self.unlisted.clone());
                self.others.extend(delayed.map(|(task, _)| *task).take(LISTED_TASKS));
            }
            let last = self.others.iter().nth(LISTED_TASKS - 1);
            self.unlisted.start = last.map_or(self.unlisted.end, |last| last.next());
            self.others.retain(|task| *task < self.unlisted.start && !self.leased.contains(task));
        }
        self.others.extend(std::mem::take(&mut self.added));
    }

    fn holds_requests(&self) -> bool {
        self.is_reading && (!self.is_in_background || !self.leased.is_empty())
    }
}

impl ReliableSubscription {
    /// Determines which started tasks must be read again. Call this for a new engine, before it
    /// gets its queue policy.
    pub(in crate::topic::reliable) fn begin_reload(&mut self, turn: &Turn<'_>) {
        let progress = self.engine.progress();
        let tasks = progress.tasks();
        let has_trees = turn.signals.has(FeatureMark::Trees);
        let mut others = tasks.saved.len().max(tasks.logs.task_count());
        if others > 0 || self.engine.has_had_workers() || has_trees {
            others = others.max(progress.failure_totals().messages);
        }
        if has_trees {
            others += tasks.due_times.len();
        }
        if others == 0 && tasks.leases.is_empty() {
            return;
        }
        // Keep any existing reload state, because a read that began before the engine was replaced
        // may still be in progress.
        let reload = self.reload.get_or_insert_with(|| {
            let leased = tasks.leases.keys().copied().collect();
            Box::new(Reload { leased, ..Reload::default() })
        });
        if others > 0 {
            reload.unlisted = progress.cursor()..self.engine.tail();
        }
        reload.lists_delayed = has_trees;
        reload.is_in_background = others > AWAITED_TASKS;
    }

    /// Reads the message of an unfinished task that is not in memory, as the next load of the topic
    /// would. This is needed when a delayed or unread task is parked or signalled.
    pub(super) fn read_if_unknown(&mut self, turn: &mut Turn<'_>, offset: Offset) {
        let is_known = self.engine.is_tracked(offset)
            || self.bodies.get(offset).is_some()
            || self.summaries.contains(offset);
        if !is_known && !self.engine.progress().is_finished(offset) {
            self.reload.get_or_insert_default().added.insert(offset);
            self.continue_reload(turn);
        }
    }

    /// Starts the next read unless one is in progress, or ends the reload.
    pub(in crate::topic::reliable) fn continue_reload(&mut self, turn: &mut Turn<'_>) {
        let Some(reload) = self.reload.as_mut().filter(|reload| !reload.is_reading) else { return };
        reload.refill(self.engine.progress());
        let Some(&from) = reload.current().first() else {
            self.reload = None;
            return self.apply_queue_policy(turn);
        };
        let last = *reload.current().range(..from.plus(READ_SPAN)).next_back().unwrap_or(&from);
        let limit =
            ReadLimit { records_max: (last.0 - from.0) as usize + 1, bytes_max: READ_BYTES };
        reload.is_reading = true;
        let completions = turn.completions.clone();
        let subscription = self.id;
        turn.log.read(from, limit, move |result| {
            completions.send(Completion::Reloaded { subscription, result });
        });
    }

    /// Handles a batch of reread task messages. Returns the cancellations that apply to any of
    /// those tasks.
    pub(in crate::topic::reliable) fn reloaded(
        &mut self,
        turn: &mut Turn<'_>,
        result: Result<ReadBatch, ReadError>,
    ) -> BTreeSet<Arc<str>> {
        let mut cancelled = BTreeSet::new();
        let Some(reload) = &mut self.reload else { return cancelled };
        reload.is_reading = false;
        let wanted = reload.current();
        match result {
            // The segment may be in remote storage. The read is retried at the next periodic update
            // of the gauges.
            Err(ReadError::Busy | ReadError::Io { .. }) => return cancelled,
            // Skip these tasks. The delivery path reports a log that cannot be read.
            Err(_) => wanted.clear(),
            Ok(ReadBatch { mut records, next, .. }) => {
                records.retain(|(offset, _)| wanted.contains(offset));
                wanted.pop_first();
                *wanted = wanted.split_off(&next);
                for (offset, stored) in records {
                    if let Ok(record) = Record::parse(stored) {
                        cancelled.extend(self.reload_task(turn, offset, &record));
                    }
                }
            }
        }
        self.continue_reload(turn);
        cancelled
    }

    fn reload_task(
        &mut self,
        turn: &Turn<'_>,
        offset: Offset,
        record: &Record,
    ) -> Option<Arc<str>> {
        if self.engine.progress().is_finished(offset) {
            return None;
        }
        if self.engine.is_tracked(offset) || summaries::has_state(&self.engine, offset) {
            self.summaries.insert(offset, record);
        }
        let mut view = None;
        let task = self.task(offset, record, turn, &mut view)?;
        self.engine.track_lineage(offset, &task);
        let tombstone = view.as_ref()?.cancellation(&turn.topic.name, task.lineage())?;
        Some(Arc::clone(&tombstone.root))
    }

    /// Returns whether a read is in progress that may change the state of a task.
    pub(in crate::topic::reliable) fn is_reloading(&self) -> bool {
        // Ignore the engine's log read if replication or message expiry may postpone it, because it
        // may then not start until a later iteration of the actor.
        let is_held = self.awaits_replication || self.expiry.is_some();
        self.reload.as_ref().is_some_and(|reload| reload.holds_requests())
            || (self.engine.is_reading() && self.engine.reads_unattended() && !is_held)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use danube_core::WallMs;
    use danube_core::delivery::records::{SavedTaskState, TaskStep};

    #[test]
    fn every_task_is_listed_once_in_bounded_parts() {
        let mut progress = Progress::default();
        let all = Vec::from_iter((0..5_000).map(Offset));
        for &task in &all {
            let step = match task.0 % 7 {
                0 => TaskStep::RetriesAt(task, WallMs(1)),
                1 => TaskStep::Logged(task, Box::default()),
                _ => TaskStep::Saved(task, SavedTaskState::default()),
            };
            progress.apply(&step.into());
        }
        let unlisted = Offset(0)..Offset(9_000);
        let mut reload = Reload { unlisted, lists_delayed: true, ..Reload::default() };
        let mut listed = Vec::new();
        while !reload.unlisted.is_empty() {
            reload.refill(&progress);
            assert!(reload.others.len() <= LISTED_TASKS);
            listed.extend(std::mem::take(&mut reload.others));
        }
        assert_eq!(listed, all);
    }
}
