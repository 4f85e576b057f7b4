//! Task deduplication: decides which of the messages with the same deduplication key runs.
//!
//! The decision is made when a subscription reads the messages, so publishing pays nothing for it.
//! Windows are measured between publish times, so a backlog does not change what counts as a
//! duplicate.
//!
//! Invariant: for each key, at most one message has started and at most one more waits for it.
//! Evaluating a message again, after a restart or a refetch, gives the same result.

use super::records::{Ending, Keyed, TaskStep};
use super::{Effect, Subscription};
use crate::ids::{Offset, WallMs};
use crate::task::{Keep, KeyHash, Task};

/// Maximum number of deduplication keys per subscription. Beyond it, the keys whose windows end
/// first are evicted.
pub const DEDUP_KEYS_MAX: usize = 100_000;

impl Subscription {
    /// Applies deduplication to a message that was just read. Returns `true` if the message is
    /// dropped as a duplicate or must wait for an earlier one with the same key.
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

    /// Returns the new deduplication entry if the message at `offset` should run, or `None` if it
    /// is a duplicate. With `Keep::Latest`, ends the message that it replaces.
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
        // A job that failed permanently or was cancelled may be resubmitted immediately.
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

    /// Returns a task's publish time, capped at the broker's clock so that a producer with a fast
    /// clock cannot expire other producers' deduplication windows.
    fn published(&self, task: &Task) -> WallMs {
        Some(task.published).filter(|at| at.0 > 0).map_or(self.clock.1, |at| at.min(self.clock.1))
    }

    fn has_begun(&self, offset: Offset) -> bool {
        self.slots.find(offset).is_some_and(|id| self.slots.get(id).state().is_out())
            || self.progress.attempts(offset).is_some()
            || self.progress.tasks().saved.contains_key(&offset)
    }

    /// Checks up to two deduplication keys for expiry. It runs once per new key, so keys can be
    /// removed faster than they are added.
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
