//! Task deduplication: decides which of the messages with the same deduplication key runs.
//!
//! The decision is made when a subscription reads the messages, so publishing pays nothing for it.
//! Windows are measured between publish times, so a backlog does not change what counts as a
//! duplicate.
//!
//! Invariant: for each deduplication key, at most one message has started running and at most one
//! more waits for it to finish, unless they are [deduplicated by
//! time](TaskOptions::dedups_by_time). Evaluating a message again, after a restart or a refetch,
//! gives the same result.

use super::records::{DedupEntry, TaskStep};
use super::{DeliveryEngine, EngineEffect, Progress};
use crate::ids::{Offset, WallMs};
use crate::lazy_box::LazyBox;
use crate::task::{Keep, KeyHash, TaskOptions};
use std::collections::BTreeSet;

/// The deduplication keys, ordered by the earliest time at which they can expire.
#[derive(Debug, Clone, Default)]
pub(super) struct DedupExpiries(LazyBox<BTreeSet<(WallMs, KeyHash)>>);

impl DedupExpiries {
    pub fn of(progress: &Progress) -> DedupExpiries {
        let keys = progress.tasks().keys.iter();
        DedupExpiries(keys.map(|(key, entry)| (entry.until, *key)).collect::<BTreeSet<_>>().into())
    }

    #[cfg(test)]
    pub fn is_allocated(&self) -> bool {
        self.0.is_allocated()
    }

    fn insert(&mut self, key: KeyHash, until: WallMs) {
        self.0.insert((until, key));
    }

    /// Removes the deduplication key that expires first, if it is due.
    fn pop_due(&mut self, now: WallMs) -> Option<KeyHash> {
        self.0.first().filter(|(at, _)| *at <= now)?;
        self.0.pop_first().map(|(_, key)| key)
    }
}

impl DeliveryEngine {
    /// Checks a task that was just read from the log against earlier tasks with its deduplication
    /// key. Returns `true` if it must not be delivered now, because it was dropped as a duplicate
    /// or must wait for an earlier task.
    pub(super) fn deduplicate(
        &mut self,
        offset: Offset,
        task: &TaskOptions,
        out: &mut Vec<EngineEffect>,
    ) -> bool {
        let Some(key) = self.dedup_key(task) else { return false };
        let predecessor = match self.progress.tasks().keys.get(&key).copied() {
            Some(existing) if offset < existing.offset => None,
            Some(existing) if offset == existing.offset => existing.after,
            existing => {
                let Some(entry) = self.next_dedup_entry(existing, offset, task, out) else {
                    let original = existing.map_or(offset, |existing| existing.offset);
                    self.finish_duplicate(offset, original, out);
                    return true;
                };
                self.record(TaskStep::Dedup(key, Some(entry)).into(), out);
                if let Some(seen) = &mut self.seen_jumps {
                    seen.first_window.get_or_insert(offset);
                }
                if existing.is_none() {
                    self.expire_dedup_keys(self.published(task), out);
                    self.dedup_expiries.insert(key, entry.until);
                }
                entry.after
            }
        };
        let predecessor =
            predecessor.filter(|predecessor| !self.progress.is_finished(*predecessor));
        self.deferred.followers.extend(predecessor.map(|predecessor| (predecessor, offset)));
        predecessor.is_some()
    }

    /// Returns the key under which `task` is deduplicated. A job that began before the queue had
    /// its scope keeps the unscoped key, so that its duplicates are still recognised.
    fn dedup_key(&self, task: &TaskOptions) -> Option<KeyHash> {
        let unscoped = task.dedup_key?;
        let is_new = |_: &KeyHash| self.needed_until(unscoped, self.published(task)).is_none();
        Some(task.scoped_dedup_key.filter(is_new).unwrap_or(unscoped))
    }

    /// Decides whether the task at `offset` runs. Returns the entry to store for its deduplication
    /// key, or `None` if it is dropped as a duplicate. With `Keep::Latest`, also drops the earlier
    /// task that it replaces.
    fn next_dedup_entry(
        &mut self,
        existing: Option<DedupEntry>,
        offset: Offset,
        task: &TaskOptions,
        out: &mut Vec<EngineEffect>,
    ) -> Option<DedupEntry> {
        let policy = &self.config.queue;
        let published = self.published(task);
        let window_ms = task.dedup_window_ms.unwrap_or(policy.dedup_window_ms);
        let mut entry = DedupEntry {
            offset,
            after: None,
            until: WallMs(published.0.saturating_add(window_ms)),
        };
        let Some(mut existing) = existing else { return Some(entry) };
        if let Some(seen) = &self.seen_jumps
            && seen.first_window.is_none_or(|first| existing.offset < first)
        {
            existing.until = seen.jumps.window_end(existing.until, window_ms);
        }
        if task.dedups_by_time {
            // The deduplication window also extends into the past, because a message that is
            // republished after a failover can be much older than the first one seen with its
            // deduplication key.
            let first = existing.until.0.saturating_sub(window_ms);
            return (published.0.abs_diff(first) >= window_ms).then_some(entry);
        }
        let is_finished = self.progress.is_finished(existing.offset);
        // A task that failed permanently, or was cancelled or discarded, frees its deduplication
        // key at once.
        let is_done = self.progress.tasks().end_reason(existing.offset).is_none();
        entry.after = existing.after.filter(|after| !self.progress.is_finished(*after));
        match task.keep.unwrap_or(policy.dedup_keep) {
            Keep::First if !is_finished || (is_done && published < existing.until) => return None,
            _ if is_finished => {}
            _ if entry.after.is_none() && self.has_started(existing.offset) => {
                entry.after = Some(existing.offset)
            }
            // A retry has the highest offset, but must not replace a task with the same
            // deduplication key that was submitted after the original.
            Keep::Latest if task.is_retry && entry.until < existing.until => return None,
            Keep::Latest => self.finish_duplicate(existing.offset, offset, out),
            Keep::First | Keep::OnceMore => return None,
        }
        Some(entry)
    }

    /// Returns a task's publish time, capped at the broker's clock so that a producer with a fast
    /// clock cannot expire other producers' deduplication windows.
    fn published(&self, task: &TaskOptions) -> WallMs {
        let wall = self.clock.wall();
        match &self.seen_jumps {
            _ if task.published.0 == 0 => wall,
            Some(seen) => seen.jumps.producer_time(task.published, wall).min(wall),
            None => task.published.min(wall),
        }
    }

    fn has_started(&self, offset: Offset) -> bool {
        self.slots.find(offset).is_some_and(|id| self.slots.get(id).state().is_out())
            || self.progress.attempts(offset).is_some()
            || self.progress.tasks().saved.contains_key(&offset)
    }

    /// Examines the two deduplication keys that expire first, and removes them if they are no
    /// longer needed. It is called for each new key, so cleanup outpaces insertion.
    fn expire_dedup_keys(&mut self, now: WallMs, out: &mut Vec<EngineEffect>) {
        for _ in 0..2 {
            let Some(key) = self.dedup_expiries.pop_due(now) else { return };
            match self.needed_until(key, now) {
                Some(until) => self.dedup_expiries.insert(key, until),
                None => self.record(TaskStep::Dedup(key, None).into(), out),
            }
        }
    }

    fn needed_until(&self, key: KeyHash, now: WallMs) -> Option<WallMs> {
        let existing = self.progress.tasks().keys.get(&key)?;
        if existing
            .after
            .into_iter()
            .chain([existing.offset])
            .all(|offset| self.progress.is_finished(offset))
        {
            Some(existing.until).filter(|until| now < *until)
        } else {
            Some(WallMs(now.0.saturating_add(self.config.queue.dedup_window_ms)))
        }
    }
}
