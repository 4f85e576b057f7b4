//! The checkpoints, status texts and parks of a subscription's unfinished tasks.
//!
//! A task that is parked to wait for its step log usually has no other saved state, and then takes
//! only 48 bytes.

use super::{Hold, ParkState, SavedTaskState};
use crate::chunk_map::{ChunkMap, ChunkSummary};
use crate::ids::Offset;
use std::ops::RangeBounds;
use std::sync::Arc;

#[derive(Debug, Clone, PartialEq, Eq)]
enum Entry {
    /// The compact form of a `SavedTaskState` in which all fields but `parked` have their defaults.
    OnlyPark(Option<ParkState>),
    Full(Arc<SavedTaskState>),
}

const _: () = assert!(size_of::<Entry>() <= 40);

impl Entry {
    fn pack(state: SavedTaskState) -> Entry {
        let SavedTaskState { reported, status, checkpoint, answer, is_yes_or_no, hold, parked: _ } =
            &state;
        let has_report = reported.0 > 0 || !status.is_empty() || !checkpoint.is_empty();
        if has_report || answer.is_some() || *is_yes_or_no || hold.is_some() {
            Entry::Full(Arc::new(state))
        } else {
            Entry::OnlyPark(state.parked)
        }
    }

    fn unpack(&self) -> SavedTaskState {
        match self {
            Entry::OnlyPark(parked) => {
                SavedTaskState { parked: parked.clone(), ..SavedTaskState::default() }
            }
            Entry::Full(state) => SavedTaskState::clone(state),
        }
    }

    fn parked(&self) -> Option<&ParkState> {
        match self {
            Entry::OnlyPark(parked) => parked.as_ref(),
            Entry::Full(state) => state.parked.as_ref(),
        }
    }

    fn step_wait(&self) -> Option<&ParkState> {
        match self {
            // A park that waits for an answer always stores a default answer, which distinguishes
            // it from a wait for the step log.
            Entry::Full(state) if state.answer.is_some() || state.hold.is_some() => None,
            _ => self.parked(),
        }
    }

    fn may_need_answer(&self) -> bool {
        let has_answer = matches!(self, Entry::Full(state) if state.answer.is_some());
        self.parked().is_some_and(|park| has_answer || park.asks_question())
    }

    fn hold(&self) -> Option<&Hold> {
        match self {
            Entry::OnlyPark(_) => None,
            Entry::Full(state) => state.hold.as_deref(),
        }
    }
}

#[derive(Clone)]
struct Summary {
    has_holds: bool,
    may_need_answer: bool,
}

impl ChunkSummary<Offset, Entry> for Summary {
    fn of(entries: &[(Offset, Entry)]) -> Summary {
        Summary {
            has_holds: entries.iter().any(|(_, entry)| entry.hold().is_some()),
            may_need_answer: entries.iter().any(|(_, entry)| entry.may_need_answer()),
        }
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Default)]
struct Sizes {
    all: usize,
    with_values: usize,
}

impl Sizes {
    fn add(&mut self, state: &SavedTaskState) {
        self.all += state.bytes();
        self.with_values += value_bytes(state);
    }

    fn subtract(&mut self, state: &SavedTaskState) {
        self.all -= state.bytes();
        self.with_values -= value_bytes(state);
    }
}

fn value_bytes(state: &SavedTaskState) -> usize {
    let has_answer = state.answer.as_ref().is_some_and(|answer| !answer.is_empty());
    if has_answer || !state.checkpoint.is_empty() { state.bytes() } else { 0 }
}

/// Maps unfinished tasks to their [`SavedTaskState`].
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct SavedTasks {
    entries: ChunkMap<Offset, Entry, Summary>,
    sizes: Sizes,
}

impl SavedTasks {
    pub(super) const EMPTY: SavedTasks =
        SavedTasks { entries: ChunkMap::new(), sizes: Sizes { all: 0, with_values: 0 } };

    pub fn len(&self) -> usize {
        self.entries.len()
    }

    pub fn is_empty(&self) -> bool {
        self.entries.is_empty()
    }

    /// Returns the approximate journal size of all tasks' saved state, in bytes.
    pub fn bytes(&self) -> usize {
        self.sizes.all
    }

    /// Returns the approximate journal size of the saved state of the tasks that have a checkpoint
    /// or an answer.
    pub fn value_bytes(&self) -> usize {
        self.sizes.with_values
    }

    #[inline]
    pub fn contains_key(&self, task: &Offset) -> bool {
        self.entries.contains_key(task)
    }

    #[inline]
    pub fn get(&self, task: &Offset) -> Option<SavedTaskState> {
        self.entries.get(task).map(Entry::unpack)
    }

    pub fn iter(&self) -> impl Iterator<Item = (Offset, SavedTaskState)> {
        self.entries.iter().map(|(task, entry)| (*task, entry.unpack()))
    }

    pub fn tasks_in(&self, range: impl RangeBounds<Offset>) -> impl Iterator<Item = Offset> {
        self.entries.range(range).map(|(task, _)| *task)
    }

    /// Returns the parked tasks, including those whose timeout has passed.
    pub fn parks(&self) -> impl Iterator<Item = (Offset, &ParkState)> {
        self.entries.iter().filter_map(|(task, entry)| Some((*task, entry.parked()?)))
    }

    /// Returns the tasks with saved state from offset `first` on. A task comes with its `ParkState`
    /// only if it is parked for a workflow's timer, signal or children, is not on hold after a code
    /// change, and has never waited for a client's answer.
    pub(in crate::delivery) fn step_waits(
        &self,
        first: Offset,
    ) -> impl Iterator<Item = (Offset, Option<&ParkState>)> {
        self.entries.range(first..).map(|(task, entry)| (*task, entry.step_wait()))
    }

    #[inline]
    pub(super) fn parked(&self, task: Offset) -> Option<&ParkState> {
        self.entries.get(&task)?.parked()
    }

    #[inline]
    pub(in crate::delivery) fn hold(&self, task: Offset) -> Option<&Hold> {
        self.entries.get(&task)?.hold()
    }

    pub(in crate::delivery) fn holds(&self) -> impl Iterator<Item = (Offset, &Hold)> {
        self.entries
            .summarized()
            .filter(|(summary, _)| summary.has_holds)
            .flat_map(|(_, entries)| entries)
            .filter_map(|(task, entry)| Some((*task, entry.hold()?)))
    }

    /// Returns the parked tasks in `range` that have an open question, or have ever been parked for
    /// an answer. It passes over whole chunks of other tasks.
    pub(in crate::delivery) fn may_need_answer(
        &self,
        range: impl RangeBounds<Offset>,
    ) -> impl Iterator<Item = Offset> {
        self.entries
            .summarized()
            .filter(|(summary, _)| summary.may_need_answer)
            .flat_map(|(_, entries)| entries)
            .filter(move |(task, entry)| range.contains(task) && entry.may_need_answer())
            .map(|(task, _)| *task)
    }

    pub(super) fn set(&mut self, task: Offset, mut state: SavedTaskState) {
        if let Some(park) = &mut state.parked {
            self.share_reason(task, park);
        }
        self.sizes.add(&state);
        if let Some(replaced) = self.entries.insert(task, Entry::pack(state)) {
            self.sizes.subtract(&replaced.unpack());
        }
    }

    /// Saves memory by sharing the reason string of `park` with a preceding task that is parked for
    /// the same reason.
    fn share_reason(&self, task: Offset, park: &mut ParkState) {
        const COMPARED_TASKS: usize = 4;
        let preceding = self.entries.range(..task).rev().take(COMPARED_TASKS);
        let mut parks = preceding.filter_map(|(_, entry)| entry.parked());
        if let Some(same) = parks.find(|other| other.reason == park.reason) {
            park.reason = Arc::clone(&same.reason);
        }
    }

    #[inline]
    pub(super) fn finish(&mut self, first: Offset, end: Offset) {
        self.entries.remove_range(first, end, |entry| self.sizes.subtract(&entry.unpack()));
    }
}
