//! Finds the keys in memory that a new consumer may take over, without visiting the others.
//!
//! The index is built when a consumer joins, and is dropped once keeping it up to date has cost as
//! much as building it. A subscription whose consumers stay therefore does not pay for it.

use super::glob::{self, Literals};
use super::owners::KeySelection;
use super::ring;
use super::slot::KeyId;
use std::cmp::Ordering;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

#[derive(Debug, Clone, Default)]
pub(super) struct KeyIndex {
    by_start: BTreeMap<Arc<str>, KeyId>,
    /// Built for the first filter whose literal end is longer than its literal start.
    by_end: Option<BTreeMap<Backwards, KeyId>>,
    by_position: BTreeSet<(u32, KeyId)>,
    /// How many more keys may be added before the index is dropped, unless it is used.
    additions_left: usize,
}

/// A key that is ordered by its last byte first.
#[derive(Debug, Clone, PartialEq, Eq)]
struct Backwards(Arc<str>);

impl Ord for Backwards {
    fn cmp(&self, other: &Backwards) -> Ordering {
        self.0.bytes().rev().cmp(other.0.bytes().rev())
    }
}

impl PartialOrd for Backwards {
    fn partial_cmp(&self, other: &Backwards) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl KeyIndex {
    pub fn of(keys: impl Iterator<Item = (Arc<str>, KeyId)>) -> KeyIndex {
        let by_start: BTreeMap<Arc<str>, KeyId> = keys.collect();
        let positions = by_start.iter().map(|(key, id)| (ring::hash(key.as_bytes()), *id));
        KeyIndex { by_position: positions.collect(), by_start, ..KeyIndex::default() }
    }

    /// Adds a key. Returns `false`, and adds nothing, if the index should be dropped instead.
    pub fn add(&mut self, key: &Arc<str>, id: KeyId) -> bool {
        let Some(left) = self.additions_left.checked_sub(1) else { return false };
        self.additions_left = left;
        self.by_start.insert(Arc::clone(key), id);
        self.by_position.insert((ring::hash(key.as_bytes()), id));
        if let Some(by_end) = &mut self.by_end {
            by_end.insert(Backwards(Arc::clone(key)), id);
        }
        true
    }

    pub fn remove(&mut self, key: &Arc<str>, id: KeyId) {
        self.by_start.remove(key);
        self.by_position.remove(&(ring::hash(key.as_bytes()), id));
        if let Some(by_end) = &mut self.by_end {
            by_end.remove(&Backwards(Arc::clone(key)));
        }
    }

    /// Appends the keys of `selection` to `found`. A filter that begins and ends with a wildcard is
    /// tried on every key.
    pub fn select(&mut self, selection: &KeySelection<'_>, found: &mut Vec<KeyId>) {
        self.additions_left = self.by_start.len();
        let filter = match selection {
            KeySelection::Positions(arc) => {
                let keys = self.by_position.range((*arc.start(), 0)..=(*arc.end(), KeyId::MAX));
                return found.extend(keys.map(|(_, id)| *id));
            }
            KeySelection::Matching(filter) => filter,
        };
        let Literals { prefix, suffix, .. } = Literals::of(filter);
        if suffix.len() > prefix.len() {
            let by_end = self.by_end.get_or_insert_with(|| {
                self.by_start.iter().map(|(key, id)| (Backwards(Arc::clone(key)), *id)).collect()
            });
            let keys = by_end.range(Backwards(suffix.into())..);
            let keys = keys.take_while(|(key, _)| key.0.ends_with(suffix));
            found.extend(keys.filter(|(key, _)| glob::matches(filter, &key.0)).map(|(_, id)| *id));
        } else {
            let keys = self.by_start.range(Arc::from(prefix)..);
            let keys = keys.take_while(|(key, _)| key.starts_with(prefix));
            found.extend(keys.filter(|(key, _)| glob::matches(filter, key)).map(|(_, id)| *id));
        }
    }
}
