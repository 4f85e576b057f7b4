//! Appends to a task's logs in the same stages as the broker: it checks the entries (a draft),
//! writes their records, and commits them some time later.

use super::bug::{ENTRIES, INDEXES, LEASES, LIMITS, LogBug, SPAWNS};
use super::model::{Entry, Pending, Version};
use super::{History, Verdict, check};
use danube_core::Offset;
use danube_core::delivery::task_log::{
    EntryRole, LogDraft, LogHead, LogKind, RefusalKind, SpawnId,
};
use danube_core::delivery::{AttemptId, EngineEvent, EventOutcome};

const ENTRY_BYTES: u32 = 10;
/// One in this many entries just reaches a limit, or just exceeds it.
const LIMIT_ODDS: u64 = 40;

/// A record in the steps topic or the output topic, whether or not any task's log refers to it.
pub(super) struct StoredRecord {
    pub previous: Option<Offset>,
    pub entries: Vec<Entry>,
}

/// An append to a task's step log or output whose records are written but not committed yet.
pub(super) struct Staged {
    draft: LogDraft,
    author: Option<AttemptId>,
    /// The versions of the task's step log and output when the append began.
    base: [Version; 2],
    added: [Vec<Entry>; 2],
}

impl History {
    /// Prepares a worker's random request to append steps, spawns and output. The request may have
    /// a stale lease, repeat or skip entries, or be too large.
    pub(super) fn stage_request(&mut self, offset: Offset) -> Verdict {
        let mut task = self.task(offset).clone();
        let base = task.versions();
        let Some(&last) = task.deliveries.last() else { return Ok(()) };
        let author = if self.rng.one_in(6) { *self.rng.pick(&task.deliveries) } else { last };
        let claimed = match self.bug {
            Some(LogBug::AnyLeaseRecords) => task.holder.or(Some(author)),
            Some(LogBug::StepHasNoAuthor) if task.holder == Some(author) => None,
            _ => Some(author),
        };
        let draft = self.driver.engine.draft_log(offset, claimed);
        check(draft.is_ok() == (task.holder == Some(author)), LEASES, || {
            format!("{author:?} has got {draft:?}, and the holder is {:?}", task.holder)
        })?;
        let Ok(mut draft) = draft else { return Ok(()) };
        let mut added = [Vec::new(), Vec::new()];
        for _ in 0..=self.rng.below(3) {
            let is_output = claimed.is_some() && self.rng.one_in(2);
            let (kind, next) = if is_output {
                (LogKind::Output, task.emitted)
            } else {
                (LogKind::Steps, task.next_index())
            };
            let index =
                if self.rng.one_in(4) { self.rng.below(u64::from(next) + 2) as u32 } else { next };
            let sent = if self.bug == Some(LogBug::RepeatIsNew) { next } else { index };
            let mut entry = self.new_entry(EntryRole::Step);
            entry.bytes = self.near_limit(task.free_bytes(kind), ENTRY_BYTES);
            if !is_output && self.rng.one_in(3) {
                let id = SpawnId { producer: 1, first_sequence: entry.id };
                let few = 1 + self.rng.below(3) as u32;
                let children = self.near_limit(task.free_entries().saturating_sub(2), few);
                entry.role = EntryRole::Spawn { id, children };
            }
            let bytes =
                if self.bug == Some(LogBug::SizesAreIgnored) { ENTRY_BYTES } else { entry.bytes };
            let (is_new, too_large) = match kind {
                LogKind::Steps => {
                    (draft.add_step(sent, entry.role, bytes), RefusalKind::StepLogFull)
                }
                LogKind::Output => (draft.add_output(sent, bytes), RefusalKind::OutputTooLarge),
            };
            let is_new = is_new.map_err(|refusal| refusal.kind);
            let expected = if index > next {
                Err(RefusalKind::IndexGap)
            } else if index == next && !task.has_room(kind, entry) {
                Err(too_large)
            } else {
                Ok(index == next)
            };
            check(is_new == expected, if index == next { LIMITS } else { INDEXES }, || {
                format!("{entry:?} at index {index} of the {kind:?} gave {is_new:?} for {task:?}")
            })?;
            match is_new {
                Ok(true) => {
                    added[kind as usize].push(entry);
                    task.logs[kind as usize].push(entry);
                    task.emitted += u32::from(is_output);
                }
                Ok(false) => {}
                Err(_) => return Ok(()),
            }
        }
        self.write(Staged { draft, author: Some(author), base, added });
        Ok(())
    }

    /// Returns `usual`, or sometimes `free` or `free + 1`, to test both sides of a limit.
    fn near_limit(&mut self, free: u32, usual: u32) -> u32 {
        if self.rng.one_in(LIMIT_ODDS) { (free + self.rng.below(2) as u32).max(1) } else { usual }
    }

    /// Prepares a step log entry that does not come from a worker: a signal, the confirmation of a
    /// spawn, or a child task's outcome. Only a signal is subject to the log's limits.
    pub(super) fn stage_from_outside(&mut self, offset: Offset) -> Verdict {
        let task = self.task(offset).clone();
        let draft = self.driver.engine.draft_log(offset, None);
        check(draft.is_err() == task.is_finished, ENTRIES, || {
            format!("a client has got {draft:?} for {task:?}")
        })?;
        let Ok(mut draft) = draft else { return Ok(()) };
        let mut entry = self.new_entry(EntryRole::Signal);
        entry.role = if self.rng.one_in(4) {
            entry.bytes = self.near_limit(task.free_signal_bytes(), ENTRY_BYTES);
            let result = draft.add_signal("go", "", entry.bytes);
            check(result.is_ok() == task.has_room(LogKind::Steps, entry), LIMITS, || {
                format!("{entry:?} gave {result:?} for {task:?}")
            })?;
            if result.is_err() {
                return Ok(());
            }
            EntryRole::Signal
        } else if let Some((index, id)) = task.unconfirmed().next() {
            draft.add_spawned(id, index, ENTRY_BYTES);
            EntryRole::Spawned { index }
        } else {
            let result = draft.add_outcome(ENTRY_BYTES);
            check(result.is_ok() == (task.open_children() > 0), SPAWNS, || {
                format!("an outcome gave {result:?} for {task:?}")
            })?;
            if result.is_err() {
                return Ok(());
            }
            EntryRole::Outcome
        };
        let added = [vec![entry], Vec::new()];
        self.write(Staged { draft, author: None, base: task.versions(), added });
        Ok(())
    }

    fn new_entry(&mut self, role: EntryRole) -> Entry {
        self.entries += 1;
        Entry { id: self.entries, role, bytes: ENTRY_BYTES }
    }

    fn write(&mut self, mut staged: Staged) {
        for kind in LogKind::ALL {
            let entries = staged.added[kind as usize].clone();
            if !entries.is_empty() {
                let topic = &mut self.topics[kind as usize];
                let previous = staged.draft.links(kind).previous.map(|link| link.record);
                staged.draft.place(kind, Offset(topic.len() as u64));
                topic.push(StoredRecord { previous, entries });
            }
        }
        self.staged.push(staged);
    }

    /// Commits a random uncommitted append to a task's logs. `is_kept` is false if a simulated
    /// crash is about to undo the commit.
    pub(super) fn commit(&mut self, is_kept: bool) -> Verdict {
        if self.staged.is_empty() {
            return Ok(());
        }
        let chosen = self.rng.below(self.staged.len() as u64) as usize;
        let Staged { draft, author, base, added } = self.staged.remove(chosen);
        let offset = draft.task();
        let confirmed = draft.confirmed_spawn();
        let outcome = self.driver.send([EngineEvent::Logged(Box::new(draft))]);
        let task = &mut self.tasks[offset.0 as usize];
        let is_stale = task.is_finished || (author.is_some() && author != task.holder);
        check(is_stale == (outcome == EventOutcome::Stale), LEASES, || {
            format!("the commit of {author:?} was {outcome:?} for {task:?}")
        })?;
        let applies = !is_stale && base == task.versions();
        check(applies == (outcome == EventOutcome::Applied), INDEXES, || {
            format!("a commit at {base:?} was {outcome:?} for {task:?}")
        })?;
        if !applies || !is_kept {
            return Ok(());
        }
        let [steps, output] = added;
        if author.is_some() && !steps.is_empty() {
            task.failures_since_step = 0;
        }
        task.emitted += output.len() as u32;
        task.logs[LogKind::Steps as usize].extend(steps);
        task.logs[LogKind::Output as usize].extend(output);
        self.pending.retain(|id, _| Some(*id) != confirmed);
        self.add_pending(offset);
        Ok(())
    }

    /// Adds the unconfirmed spawns of child tasks in a task's step log to the model's pending
    /// spawns.
    pub(super) fn add_pending(&mut self, task: Offset) {
        for (index, id) in self.tasks[task.0 as usize].unconfirmed() {
            self.pending.insert(id, Pending { task, index, is_detached: false });
        }
    }

    /// Returns whether the linked records that end at `head` hold exactly the `expected` entries.
    pub(super) fn leads_to(
        &self,
        kind: LogKind,
        head: Option<LogHead>,
        expected: &[Entry],
    ) -> bool {
        let topic = &self.topics[kind as usize];
        let read = |record: Offset| &topic[record.0 as usize];
        let last = head.map(|head| read(head.last));
        let records = std::iter::successors(last, |record| record.previous.map(read));
        let found = records.flat_map(|record| record.entries.iter().rev());
        head.map_or(0, |head| head.len as usize) == expected.len()
            && found.eq(expected.iter().rev())
    }

    /// Compares a task's step log and output, as reached from its journaled state, with the model.
    pub(super) fn check_logs(&self, offset: Offset) -> Verdict {
        let task = self.task(offset);
        let journaled = &self.driver.env.progress.tasks().logs;
        let heads = journaled.get(offset).map(|log| log.heads()).unwrap_or_default();
        for (kind, head) in [(LogKind::Steps, heads.steps), (LogKind::Output, heads.output)] {
            let expected: &[Entry] = if task.is_finished { &[] } else { &task.logs[kind as usize] };
            check(self.leads_to(kind, head, expected), ENTRIES, || {
                format!("{head:?} of the {kind:?} of {offset} does not lead to {expected:?}")
            })?;
        }
        Ok(())
    }
}
