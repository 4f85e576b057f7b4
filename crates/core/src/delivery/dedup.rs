//! The same job, submitted twice: which of the messages with one de-duplication key runs.
//!
//! It is decided where a subscription reads them, so a publish passes nothing more than before, and windows are measured
//! between publish times: a backlog does not change what is a duplicate.
//!
//! Law: of one key at most one message has begun, and at most one more waits for it. Judging a message again, after a restart
//! or a recall, gives the same.

use super::records::{Ending, Keyed, TaskStep};
use super::{Effect, Subscription};
use crate::ids::{Offset, WallMs};
use crate::task::{Keep, KeyHash, Task};

/// Keys that a subscription remembers; beyond that, those are forgotten whose windows end first.
pub const DEDUP_KEYS_MAX: usize = 100_000;

impl Subscription {
    /// Whether a message that was just read is kept from going by another of its key: for good, or until that is finished.
    pub(super) fn gives_way(&mut self, offset: Offset, task: &Task, out: &mut Vec<Effect>) -> bool {
        let Some(key) = task.dedup_key else { return false };
        let after = match self.progress.tasks().keys.get(&key).copied() {
            Some(known) if offset < known.offset => None,
            Some(known) if offset == known.offset => known.after,
            known => {
                let Some(keyed) = self.succeed(known, offset, task, out) else {
                    self.end(offset, Ending::Duplicate, out);
                    return true;
                };
                self.record(TaskStep::Keyed(key, Some(keyed)).into(), out);
                if known.is_none() {
                    self.forget_keys(self.published(task), out);
                    self.key_ends.insert((keyed.until, key));
                }
                keyed.after
            }
        };
        let after = after.filter(|after| !self.progress.is_finished(*after));
        self.deferred.followers.extend(after.map(|after| (after, offset)));
        after.is_some()
    }

    /// What stands for the key if the message at `offset` is to run.
    fn succeed(
        &mut self,
        known: Option<Keyed>,
        offset: Offset,
        task: &Task,
        out: &mut Vec<Effect>,
    ) -> Option<Keyed> {
        let (policy, published) = (&self.config.queue, self.published(task));
        let window_ms = task.dedup_window_ms.unwrap_or(policy.dedup_window_ms);
        let mut keyed =
            Keyed { offset, after: None, until: WallMs(published.0.saturating_add(window_ms)) };
        let Some(known) = known else { return Some(keyed) };
        let is_finished = self.progress.is_finished(known.offset);
        // A job that failed for good, or was cancelled, may be submitted again at once.
        let is_done = !self.progress.tasks().endings.contains_key(&known.offset);
        keyed.after = known.after.filter(|after| !self.progress.is_finished(*after));
        match task.keep.unwrap_or(policy.dedup_keep) {
            Keep::First if !is_finished || (is_done && published < known.until) => return None,
            _ if is_finished => {}
            _ if keyed.after.is_none() && self.has_begun(known.offset) => {
                keyed.after = Some(known.offset)
            }
            Keep::Latest => self.end(known.offset, Ending::Duplicate, out),
            Keep::First | Keep::OnceMore => return None,
        }
        Some(keyed)
    }

    /// No producer's clock can end the windows of others.
    fn published(&self, task: &Task) -> WallMs {
        Some(task.published).filter(|at| at.0 > 0).map_or(self.clock.1, |at| at.min(self.clock.1))
    }

    fn has_begun(&self, offset: Offset) -> bool {
        self.slots.find(offset).is_some_and(|id| self.slots.get(id).state().is_out())
            || self.progress.attempts(offset).is_some()
            || self.progress.tasks().saved.contains_key(&offset)
    }

    /// Looks at two keys for each that is new, so that they go faster than they come.
    fn forget_keys(&mut self, now: WallMs, out: &mut Vec<Effect>) {
        for _ in 0..2 {
            let is_full = self.key_ends.len() >= DEDUP_KEYS_MAX;
            let Some(&(at, key)) = self.key_ends.first().filter(|(at, _)| is_full || *at <= now)
            else {
                return;
            };
            self.key_ends.remove(&(at, key));
            match self.needed_until(key, now).filter(|_| !is_full) {
                Some(until) => drop(self.key_ends.insert((until, key))),
                None => self.record(TaskStep::Keyed(key, None).into(), out),
            }
        }
    }

    fn needed_until(&self, key: KeyHash, now: WallMs) -> Option<WallMs> {
        let known = self.progress.tasks().keys.get(&key)?;
        match known.after.into_iter().chain([known.offset]).all(|it| self.progress.is_finished(it))
        {
            true => Some(known.until).filter(|until| now < *until),
            false => Some(WallMs(now.0.saturating_add(self.config.queue.dedup_window_ms))),
        }
    }
}
