//! The notes of an unfinished task: who has parked, answered or unblocked it. Clients see them as
//! the task's events.
//!
//! Notes are journaled with the subscription's progress, so they are as durable as the change that
//! they describe, and last as long as the task. When the task ends, they move into its last history
//! event.
//!
//! When a task is parked, its timeout event is recorded in advance, so no write is needed when the
//! timeout expires. An event that comes sooner removes it.
//!
//! Invariant: only a task's oldest notes are ever evicted, so a parked task that got an answer
//! never looks as if it had timed out.

use super::history::Ending;
use super::records::{EndReason, TaskStep};
use super::{DeliveryEngine, EngineEffect};
use crate::chunk_map::ChunkMap;
use crate::ids::{Offset, WallMs};
use std::sync::Arc;

/// Maximum number of notes of one task. The oldest are forgotten first.
const NOTES_MAX: usize = 32;
/// Maximum size of the notes of a topic's unfinished tasks, in bytes. They must fit into the
/// journal frame that moves the topic.
const NOTE_BYTES_MAX: usize = 8 << 20;
/// The part of [`NOTE_BYTES_MAX`] that is reserved for recording answers to parked tasks. Recording
/// that a task was parked may not use it.
const ANSWER_RESERVE_BYTES: usize = 2 << 20;

/// The kind of task event that a note records. The order of the variants defines the stored codes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum NoteKind {
    #[default]
    Parked,
    Answered,
    TimedOut,
    Unblocked,
}

impl NoteKind {
    pub const ALL: [NoteKind; 4] =
        [NoteKind::Parked, NoteKind::Answered, NoteKind::TimedOut, NoteKind::Unblocked];

    /// Returns the kind of the event that clients see.
    pub fn as_str(self) -> &'static str {
        match self {
            NoteKind::Parked => "parked",
            NoteKind::Answered => "answered",
            NoteKind::TimedOut => "timed_out",
            NoteKind::Unblocked => "unblocked",
        }
    }
}

/// One thing that has happened to a task.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct TaskNote {
    pub kind: NoteKind,
    pub at: WallMs,
    /// The principal that caused the event. Empty for a timeout, and if it is not known.
    pub principal: Arc<str>,
    /// Depending on the kind of event: what the parked task asked, the answer that it got, or the
    /// failure that had blocked it.
    pub detail: Arc<str>,
    /// The worker that was running the task when it was parked.
    pub worker: Arc<str>,
    /// The start time of the run during which the task was parked, or 0 if it was not running.
    pub started: WallMs,
}

impl TaskNote {
    /// Returns whether the event has happened by `now`. Only a timeout, which is recorded in
    /// advance, can be in the future.
    pub fn has_happened(&self, now: WallMs) -> bool {
        self.kind != NoteKind::TimedOut || self.at <= now
    }
}

/// Returns the size of the journal record with `notes`, or 0 if none is needed.
pub fn bytes_of(notes: &[TaskNote]) -> usize {
    let of = |note: &TaskNote| 29 + note.principal.len() + note.detail.len() + note.worker.len();
    if notes.is_empty() { 0 } else { 17 + notes.iter().map(of).sum::<usize>() }
}

/// Appends an event to a task's notes. Removes a park timeout that was recorded in advance, if the
/// new event is an answer or precedes it.
pub fn append(notes: &mut Vec<TaskNote>, note: TaskNote) {
    notes.pop_if(|last| {
        last.kind == NoteKind::TimedOut && (note.kind == NoteKind::Answered || note.at < last.at)
    });
    notes.push(note);
}

/// Returns as many of a task's newest notes as fit the limits, given that other tasks' notes take
/// `used_bytes`.
fn newest_that_fit(notes: &[TaskNote], used_bytes: usize) -> &[TaskNote] {
    let is_waiting =
        notes.last().is_some_and(|last| matches!(last.kind, NoteKind::Parked | NoteKind::TimedOut));
    let reserve = if is_waiting { ANSWER_RESERVE_BYTES } else { 0 };
    let free_bytes = NOTE_BYTES_MAX.saturating_sub(used_bytes + reserve);
    let mut kept = &notes[notes.len().saturating_sub(NOTES_MAX)..];
    // Also drop a leading `TimedOut` note, which is meaningless without the `Parked` note before
    // it.
    while let Some((first, rest)) = kept.split_first()
        && (bytes_of(kept) > free_bytes || first.kind == NoteKind::TimedOut)
    {
        kept = rest;
    }
    kept
}

/// The notes of a subscription's unfinished tasks.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct TaskNotes {
    by_task: ChunkMap<Offset, Arc<[TaskNote]>>,
    bytes: usize,
}

impl TaskNotes {
    pub(super) const fn new() -> TaskNotes {
        TaskNotes { by_task: ChunkMap::new(), bytes: 0 }
    }

    /// Returns the journal size of all tasks' notes, in bytes.
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    pub(super) fn of(&self, offset: Offset) -> &[TaskNote] {
        self.by_task.get(&offset).map_or(&[], |notes| notes)
    }

    #[inline]
    pub(super) fn has(&self, offset: Offset) -> bool {
        self.bytes > 0 && self.by_task.contains_key(&offset)
    }

    pub(super) fn set(&mut self, offset: Offset, notes: Arc<[TaskNote]>) {
        self.finish(offset, offset.next());
        if !notes.is_empty() {
            self.bytes += bytes_of(&notes);
            self.by_task.insert(offset, notes);
        }
    }

    #[inline]
    pub(super) fn finish(&mut self, first: Offset, end: Offset) {
        self.by_task.remove_range(first, end, |notes| self.bytes -= bytes_of(&notes));
    }

    pub(super) fn snapshot_steps(&self) -> impl Iterator<Item = TaskStep> {
        self.by_task.iter().map(|(offset, notes)| TaskStep::Noted(*offset, Arc::clone(notes)))
    }
}

impl DeliveryEngine {
    /// Returns the recorded events (notes) of an unfinished task, oldest first. If a parked task
    /// has none, as after an upgrade, returns a park event without a principal.
    pub fn notes(&self, offset: Offset) -> Vec<TaskNote> {
        let tasks = self.progress.tasks();
        match tasks.parked(offset) {
            Some(parked) if !tasks.notes.has(offset) => {
                let reason = tasks.hold(offset).map_or(&parked.reason, |hold| &hold.reason);
                let detail = Arc::clone(reason);
                vec![TaskNote { at: parked.since, detail, ..TaskNote::default() }]
            }
            _ => tasks.notes.of(offset).to_vec(),
        }
    }

    /// Reports to the task history that the tasks in `first..end` have ended, if they have notes,
    /// steps or output for it to keep.
    pub(super) fn report_noted(
        &self,
        first: Offset,
        end: Offset,
        reason: EndReason,
        out: &mut Vec<EngineEffect>,
    ) {
        let tasks = self.progress.tasks();
        let noted = tasks.notes.by_task.range(first..end.max(first)).map(|(offset, _)| *offset);
        let logged = tasks.logs.tasks_in(first, end).filter(|offset| !tasks.notes.has(*offset));
        for offset in noted.chain(logged) {
            self.report_ending(offset, Ending::Unacked(reason), out);
        }
    }

    pub(super) fn on_noted(
        &mut self,
        offset: Offset,
        notes: &[TaskNote],
        bytes_elsewhere: usize,
        out: &mut Vec<EngineEffect>,
    ) {
        let stored = &self.progress.tasks().notes;
        let used_bytes = bytes_elsewhere + stored.bytes - bytes_of(stored.of(offset));
        let kept = newest_that_fit(notes, used_bytes);
        if kept != stored.of(offset) && !self.progress.is_finished(offset) {
            self.record(TaskStep::Noted(offset, kept.into()).into(), out);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::NoteKind::{Answered, Parked, TimedOut};
    use super::*;

    fn note(kind: NoteKind, at: u64) -> TaskNote {
        TaskNote { kind, at: WallMs(at), ..TaskNote::default() }
    }

    fn kinds(notes: &[TaskNote]) -> Vec<NoteKind> {
        notes.iter().map(|note| note.kind).collect()
    }

    #[test]
    fn a_timeout_stays_only_if_nothing_came_before_it() {
        let after = |next| {
            let mut notes = vec![note(Parked, 1), note(TimedOut, 10)];
            append(&mut notes, next);
            kinds(&notes)
        };
        assert_eq!(after(note(Parked, 9)), [Parked, Parked]);
        assert_eq!(after(note(Parked, 10)), [Parked, TimedOut, Parked]);
        // The engine has accepted the answer by a clock reading that was a moment older.
        assert_eq!(after(note(Answered, 10)), [Parked, Answered]);
    }

    #[test]
    fn the_newest_notes_are_kept_and_parks_leave_room_for_answers() {
        let many: Vec<_> = (0..40).map(|at| note(Answered, at)).collect();
        assert_eq!(newest_that_fit(&many, 0), &many[8..]);

        let waiting = [note(Parked, 1), note(TimedOut, 10)];
        let room_for_one = NOTE_BYTES_MAX - ANSWER_RESERVE_BYTES - bytes_of(&waiting[1..]);
        assert!(newest_that_fit(&waiting, room_for_one).is_empty());
        let answered = [note(Parked, 1), note(Answered, 2)];
        assert_eq!(newest_that_fit(&answered, room_for_one), answered);
        let nearly_full = NOTE_BYTES_MAX - bytes_of(&answered[1..]);
        assert_eq!(kinds(newest_that_fit(&answered, nearly_full)), [Answered]);
    }

    #[test]
    fn the_size_follows_replaced_and_finished_tasks() {
        let mut notes = TaskNotes::new();
        notes.set(Offset(1), [note(Parked, 1)].into());
        notes.set(Offset(1), [note(Parked, 1), note(Answered, 2)].into());
        notes.set(Offset(2), [note(Parked, 3)].into());
        assert_eq!(notes.bytes(), 75 + 46);
        notes.finish(Offset(0), Offset(2));
        notes.set(Offset(2), [].into());
        assert_eq!(notes, TaskNotes::new());
    }
}
