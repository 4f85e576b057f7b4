//! Records the cancelled task trees (a root task and its descendants) of a topic. They are kept in
//! the catalog rather than in the topic's log, because the end of a log can be lost with its
//! machine.
//!
//! Invariant: tombstone numbers only increase, so a reader can process new tombstones
//! incrementally.

use crate::Map;
use danube_core::TopicName;
use danube_core::ids::WallMs;
use danube_core::task::TaskId;
use serde::{Deserialize, Serialize};
use std::sync::Arc;

/// Maximum number of task cancellation tombstones per topic. The oldest is evicted first; the
/// proposer of a new one must check that this is safe.
pub const TOMBSTONES_MAX: usize = 65_536;
/// The estimated memory of a [`Tombstone`] and its entries in the maps, without its texts.
const TOMBSTONE_BYTES: usize = 256;

/// The record that a task tree (a root task and its descendants) was cancelled.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Tombstone {
    /// The tombstone's sequence number within its topic, starting at 1.
    pub number: u64,
    /// The ID of the cancelled tree's root task.
    pub root: Arc<str>,
    /// When the tree was cancelled.
    pub at: WallMs,
    /// A human-readable reason for the cancellation. Empty once it has been erased.
    pub reason: String,
    /// Who cancelled the tree. Empty if that is not known. Needs format level 20.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub by: String,
    /// Whether the cancellation also applies to the task's descendants on the other task queues of
    /// the namespace. Needs format level 20.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub covers_namespace: bool,
}

impl Tombstone {
    fn bytes(&self) -> u64 {
        (TOMBSTONE_BYTES + self.root.len() + self.reason.len() + self.by.len()) as u64
    }
}

/// The cancelled task trees of one topic. Cheap to clone.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
#[serde(from = "Vec<Tombstone>", into = "Vec<Tombstone>")]
pub struct Tombstones {
    by_number: Map<u64, Tombstone>,
    numbers: Map<Arc<str>, u64>,
    bytes: u64,
}

impl Tombstones {
    pub fn is_empty(&self) -> bool {
        self.by_number.is_empty()
    }

    /// Returns the estimated memory of all tombstones.
    pub(crate) fn bytes(&self) -> u64 {
        self.bytes
    }

    /// Returns the tombstone of the task tree `root`, if that tree was cancelled.
    pub fn get(&self, root: &str) -> Option<&Tombstone> {
        self.by_number.get(self.numbers.get(root)?)
    }

    /// Returns the tombstone that would be evicted to make room for one for `root`, if any.
    pub fn displaced_by(&self, root: &str) -> Option<&Tombstone> {
        let is_full = self.by_number.size() >= TOMBSTONES_MAX && self.get(root).is_none();
        self.by_number.first().filter(|_| is_full).map(|(_, oldest)| oldest)
    }

    /// Returns the tombstones that were added since the earlier state `before`.
    pub fn since(&self, before: &Tombstones) -> impl Iterator<Item = &Tombstone> + use<'_> {
        self.by_number.range(before.next_number()..).map(|(_, tombstone)| tombstone)
    }

    fn next_number(&self) -> u64 {
        self.by_number.last().map_or(1, |(number, _)| number.saturating_add(1))
    }

    /// Adds a tombstone for `root` unless one with at least the same scope exists. Then evicts
    /// tombstones that are older than `kept_from` or exceed [`TOMBSTONES_MAX`].
    pub(crate) fn add(
        &mut self,
        root: &str,
        reason: &str,
        by: &str,
        covers_namespace: bool,
        at: WallMs,
        kept_from: WallMs,
    ) {
        let number = self.next_number();
        if let Some(earlier) = self.get(root) {
            if earlier.covers_namespace || !covers_namespace {
                return;
            }
            self.remove(earlier.number);
        }
        self.insert(Tombstone {
            number,
            root: root.into(),
            at,
            reason: reason.to_owned(),
            by: by.to_owned(),
            covers_namespace,
        });
        while let Some((&number, oldest)) = self.by_number.first()
            && (oldest.at < kept_from || self.by_number.size() > TOMBSTONES_MAX)
        {
            self.remove(number);
        }
    }

    /// Adds the namespace-wide tombstones of `other`, and keeps only the latest `len_max`
    /// tombstones.
    pub(crate) fn adopt(&mut self, other: &Tombstones, len_max: usize) {
        for tombstone in other.by_number.values() {
            if tombstone.covers_namespace && self.get(&tombstone.root).is_none() {
                self.insert(Tombstone { number: self.next_number(), ..tombstone.clone() });
            }
            if self.by_number.size() > len_max
                && let Some((&number, _)) = self.by_number.first()
            {
                self.remove(number);
            }
        }
    }

    /// Copies the tombstones of tasks of the partition `former` to their task ids under its new
    /// name `renamed`. The old tombstones stay until they are evicted, because descendants refer to
    /// the old ids.
    pub(crate) fn repeat_under(&mut self, former: &TopicName, renamed: &TopicName) {
        for tombstone in Vec::from(self.clone()) {
            let Tombstone { root, reason, by, covers_namespace, at, .. } = tombstone;
            if let Ok(mut id) = root.parse::<TaskId>()
                && id.topic == *former
            {
                id.topic = renamed.clone();
                self.add(&id.to_string(), &reason, &by, covers_namespace, at, WallMs(0));
            }
        }
    }

    /// Returns the time of the latest cancellation before `end` that still has a reason.
    pub(crate) fn last_reason_before(&self, end: WallMs) -> Option<WallMs> {
        let with_reason = self.by_number.values().filter(|tombstone| !tombstone.reason.is_empty());
        with_reason.map(|tombstone| tombstone.at).filter(|at| *at < end).max()
    }

    /// Empties the reasons of the cancellations up to and including the time `until`.
    pub(crate) fn erase_reasons(&mut self, until: WallMs) {
        for (number, tombstone) in &self.by_number.clone() {
            if tombstone.at <= until && !tombstone.reason.is_empty() {
                self.bytes -= tombstone.reason.len() as u64;
                let erased = Tombstone { reason: String::new(), ..tombstone.clone() };
                self.by_number.insert_mut(*number, erased);
            }
        }
    }

    fn remove(&mut self, number: u64) {
        let Some(tombstone) = self.by_number.get(&number) else { return };
        self.bytes -= tombstone.bytes();
        self.numbers.remove_mut(&tombstone.root);
        self.by_number.remove_mut(&number);
    }

    fn insert(&mut self, tombstone: Tombstone) {
        self.bytes += tombstone.bytes();
        self.numbers.insert_mut(Arc::clone(&tombstone.root), tombstone.number);
        self.by_number.insert_mut(tombstone.number, tombstone);
    }
}

impl From<Vec<Tombstone>> for Tombstones {
    fn from(list: Vec<Tombstone>) -> Tombstones {
        let mut all = Tombstones::default();
        list.into_iter().for_each(|tombstone| all.insert(tombstone));
        all
    }
}

impl From<Tombstones> for Vec<Tombstone> {
    fn from(all: Tombstones) -> Vec<Tombstone> {
        all.by_number.values().cloned().collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn displaced_by_names_the_oldest_tombstone_only_when_full() {
        let mut all = Tombstones::default();
        for root in (0..TOMBSTONES_MAX).map(|n| n.to_string()) {
            assert_eq!(all.displaced_by(&root), None);
            all.add(&root, "", "", false, WallMs(1), WallMs(0));
        }
        assert_eq!(all.displaced_by("7"), None);
        assert_eq!(all.displaced_by("new").map(|tombstone| &*tombstone.root), Some("0"));
    }
}
