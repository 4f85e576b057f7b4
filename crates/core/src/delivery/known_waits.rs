//! Lets a restarted subscription pass over its waiting tasks without reading their messages.
//!
//! The journal shows which tasks are parked to wait for a time, a signal or children. Once many
//! tasks wait, it also records when further delayed tasks are due. After a restart, the engine
//! marks these tasks as [deferred](super::deferred), and reads each one's message only when its
//! wait ends. The broker [separately reads](super::unattended) the ids of their ancestor tasks.
//!
//! Invariant: a restart skips a waiting task's message only if the task cannot expire, and was
//! already read and checked for duplicates.

use super::deferred::DEFERRED_MAX;
use super::records::TaskStep;
use super::{DeliveryEngine, EngineEffect, Progress};
use crate::ids::{Offset, WallMs};
use crate::task::TaskOptions;

/// The number of waiting tasks from which a restart skips their messages: the default of
/// [`EngineConfig::many_waits`](super::EngineConfig::many_waits).
pub const MANY_WAITS: u32 = 4_096;
/// A delivery time that is nearer than this is not worth a journal record, in milliseconds.
const JOURNALED_DELAY_MS_MIN: u64 = 10_000;

struct KnownWait {
    task: Offset,
    until: Option<WallMs>,
}

impl Progress {
    /// Returns the journaled delivery time of a delayed task.
    pub(super) fn delivery_time(&self, task: Offset) -> Option<WallMs> {
        self.tasks().due_times.get(&task).copied().filter(|_| self.attempts(task).is_none())
    }

    /// Yields the unfinished tasks from `first` on, and stops at the first that the journal does
    /// not show to be waiting at `now`.
    fn known_waits(&self, first: Offset, now: WallMs) -> impl Iterator<Item = KnownWait> {
        let tasks = self.tasks();
        let mut next = self.first_unfinished(first);
        let mut finished = self.finished_from(next).peekable();
        let mut saved = tasks.saved.step_waits(next).peekable();
        let mut due_times = tasks.due_times.range(next..).peekable();
        std::iter::from_fn(move || {
            let task = finished.next_if(|(first, _)| *first == next).map_or(next, |(_, end)| end);
            next = task.next();
            let park = saved.next_if(|(other, _)| *other == task).and_then(|(_, park)| park);
            let until = match (park, due_times.next_if(|(other, _)| **other == task)) {
                (Some(park), _) => park.until,
                (None, Some((_, at))) if self.attempts(task).is_none() => Some(*at),
                (None, _) => return None,
            };
            let waits = until.is_none_or(|until| now < until) && !tasks.leases.contains_key(&task);
            waits.then_some(KnownWait { task, until })
        })
    }
}

impl DeliveryEngine {
    /// Journals when a delayed task is due, so that a restart need not read its message. It does so
    /// only if many tasks are already delayed or parked.
    pub(super) fn record_delivery_time(
        &mut self,
        offset: Offset,
        task: &TaskOptions,
        out: &mut Vec<EngineEffect>,
    ) {
        let needs_message = task.expires_at.is_some() || task.ignored_jump.is_some();
        let Some(at) = task.deliver_at.filter(|_| !needs_message) else { return };
        if self.config.are_many_waits(self.deferred.len())
            && at.0.saturating_sub(self.clock.wall().0) >= JOURNALED_DELAY_MS_MIN
            && !self.is_state_limited()
            && self.progress.attempts(offset).is_none()
            && self.progress.delivery_time(offset).is_none()
        {
            self.record(TaskStep::RetriesAt(offset, at).into(), out);
        }
    }

    /// After a restart, moves the read position past the tasks that the journal shows to be delayed
    /// or parked, and starts their timers.
    #[inline]
    pub(super) fn pass_known_waits(&mut self) {
        if self.first_tail <= self.reader.next() || !self.reader.is_idle() {
            return;
        }
        let tasks = self.progress.tasks();
        if !self.config.are_many_waits(tasks.saved.len() + tasks.due_times.len())
            || !self.members.any_open()
            || self.waits_in_place()
        {
            return;
        }
        for KnownWait { task, until } in
            self.progress.known_waits(self.reader.next(), self.clock.wall())
        {
            if self.first_tail <= task || self.deferred.len() >= DEFERRED_MAX {
                return;
            }
            if let Some(until) = until {
                self.deferred.defer_until(until, task);
            }
            self.reader.pass_to(task.next());
        }
    }
}
