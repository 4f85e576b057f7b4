//! Appends in the broker's stages: a draft, its records, and some time later its commit.

use super::bug::{ENTRIES, INDEXES, LEASES, LogBug, SPAWNS};
use super::model::Entry;
use super::{History, Verdict, check};
use danube_core::Offset;
use danube_core::delivery::task_log::{EntryRole, LogDraft, LogKind, RefusalKind, SpawnId};
use danube_core::delivery::{AttemptId, EngineEvent, EventOutcome};

const ENTRY_BYTES: u32 = 10;

/// A record in the topic of steps or of output, whether or not a head leads to it.
pub(super) struct StoredRecord {
    previous: Option<Offset>,
    entries: Vec<Entry>,
}

/// An append whose records are written, and that is not committed.
pub(super) struct Staged {
    draft: LogDraft,
    author: Option<AttemptId>,
    /// The lengths of the task's logs when the draft began.
    base: [usize; 2],
    added: [Vec<Entry>; 2],
}

impl History {
    /// Stages the steps, spawns and output of a request. It may be stale, repeated or have a gap.
    pub(super) fn stage_request(&mut self, offset: Offset) -> Verdict {
        let task = self.task(offset).clone();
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
            let (kind, before) = if is_output {
                (LogKind::Output, task.emitted)
            } else {
                (LogKind::Steps, task.next_index())
            };
            let next = before + added[kind as usize].len() as u32;
            let index =
                if self.rng.one_in(4) { self.rng.below(u64::from(next) + 2) as u32 } else { next };
            let sent = if self.bug == Some(LogBug::RepeatIsNew) { next } else { index };
            let mut entry = self.new_entry(EntryRole::Step);
            if !is_output && self.rng.one_in(3) {
                let id = SpawnId { producer: 1, first_sequence: entry.id };
                entry.role = EntryRole::Spawn { id, children: 1 + self.rng.below(3) as u32 };
            }
            let is_new = match kind {
                LogKind::Steps => draft.add_step(sent, entry.role, ENTRY_BYTES),
                LogKind::Output => draft.add_output(sent, ENTRY_BYTES),
            };
            let is_new = is_new.map_err(|refusal| refusal.kind);
            let expected =
                if index > next { Err(RefusalKind::IndexGap) } else { Ok(index == next) };
            check(is_new == expected, INDEXES, || {
                format!("index {index} of the {kind:?} of {offset} gave {is_new:?}, next is {next}")
            })?;
            match is_new {
                Ok(true) => added[kind as usize].push(entry),
                Ok(false) => {}
                Err(_) => return Ok(()),
            }
        }
        self.write(Staged { draft, author: Some(author), base: task.lens(), added });
        Ok(())
    }

    /// Stages a signal, the confirmation of a spawn, or an outcome.
    pub(super) fn stage_from_outside(&mut self, offset: Offset) -> Verdict {
        let task = self.task(offset).clone();
        let draft = self.driver.engine.draft_log(offset, None);
        check(draft.is_err() == task.is_finished, ENTRIES, || {
            format!("a client has got {draft:?} for {task:?}")
        })?;
        let Ok(mut draft) = draft else { return Ok(()) };
        let role = if self.rng.one_in(4) {
            let result = draft.add_signal("go", "", ENTRY_BYTES);
            check(result.is_ok(), ENTRIES, || format!("a signal gave {result:?}"))?;
            EntryRole::Signal
        } else if let Some((index, id)) = task.unconfirmed().next() {
            draft.add_spawned(id, index, ENTRY_BYTES);
            EntryRole::Spawned { index }
        } else {
            let result = draft.add_outcome(ENTRY_BYTES);
            check(result.is_ok() == task.has_open_child(), SPAWNS, || {
                format!("an outcome gave {result:?} for {task:?}")
            })?;
            if result.is_err() {
                return Ok(());
            }
            EntryRole::Outcome
        };
        let added = [vec![self.new_entry(role)], Vec::new()];
        self.write(Staged { draft, author: None, base: task.lens(), added });
        Ok(())
    }

    fn new_entry(&mut self, role: EntryRole) -> Entry {
        self.entries += 1;
        Entry { id: self.entries, role }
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

    /// Commits one of the staged appends. Unless `is_kept`, a crash will take the commit back.
    pub(super) fn commit(&mut self, is_kept: bool) -> Verdict {
        if self.staged.is_empty() {
            return Ok(());
        }
        let chosen = self.rng.below(self.staged.len() as u64) as usize;
        let Staged { draft, author, base, added } = self.staged.remove(chosen);
        let offset = draft.task();
        let outcome = self.driver.send([EngineEvent::Logged(Box::new(draft))]);
        let task = &mut self.tasks[offset.0 as usize];
        let is_stale = task.is_finished || (author.is_some() && author != task.holder);
        check(is_stale == (outcome == EventOutcome::Stale), LEASES, || {
            format!("the commit of {author:?} was {outcome:?} for {task:?}")
        })?;
        let applies = !is_stale && base == task.lens();
        check(applies == (outcome == EventOutcome::Applied), INDEXES, || {
            format!("a commit at the lengths {base:?} was {outcome:?} for {task:?}")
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
        Ok(())
    }

    /// Compares what the journal leads to with the model.
    pub(super) fn check_logs(&self, offset: Offset) -> Verdict {
        let task = self.task(offset);
        let journaled = &self.driver.env.progress.tasks().logs;
        let heads = journaled.get(offset).map(|log| log.heads()).unwrap_or_default();
        for (kind, head) in [(LogKind::Steps, heads.steps), (LogKind::Output, heads.output)] {
            let topic = &self.topics[kind as usize];
            let read = |record: Offset| &topic[record.0 as usize];
            let last = head.map(|head| read(head.last));
            let records = std::iter::successors(last, |record| record.previous.map(read));
            let found = records.flat_map(|record| record.entries.iter().rev());
            let expected: &[Entry] = if task.is_finished { &[] } else { &task.logs[kind as usize] };
            let has_len = head.map_or(0, |head| head.len as usize) == expected.len();
            check(has_len && found.eq(expected.iter().rev()), ENTRIES, || {
                format!("{head:?} of the {kind:?} of {offset} does not lead to {expected:?}")
            })?;
        }
        let pending = journaled.spawns().filter(|(_, spawn)| spawn.task == offset);
        let pending: Vec<_> = pending.map(|(id, spawn)| (spawn.index, id)).collect();
        check(task.unconfirmed().eq(pending.iter().copied()), SPAWNS, || {
            format!("{pending:?} are pending for {task:?}")
        })
    }
}
