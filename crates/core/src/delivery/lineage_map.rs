//! The ids that tie a subscription's pending tasks to their trees, with the memory that they take.

use super::records::take_range;
use crate::ids::Offset;
use crate::lazy_box::SharedDefault;
use std::collections::BTreeMap;
use std::ops::Deref;
use std::sync::Arc;

/// The estimated memory of an entry, without its text.
const ENTRY_BYTES: usize = 64;

/// Maps tasks to a root id or to a list of ancestors.
#[derive(Debug, Clone, Default)]
pub(super) struct LineageMap {
    entries: BTreeMap<Offset, Arc<str>>,
    text_bytes: usize,
}

impl LineageMap {
    pub fn insert(&mut self, offset: Offset, ids: Arc<str>) {
        self.text_bytes += ids.len();
        self.text_bytes -= self.entries.insert(offset, ids).map_or(0, |replaced| replaced.len());
    }

    pub fn remove_range(&mut self, first: Offset, end: Offset) {
        take_range(&mut self.entries, first, end, |ids| self.text_bytes -= ids.len());
    }

    /// Returns the estimated memory. A text that siblings share counts for each of them.
    pub fn bytes(&self) -> usize {
        self.entries.len() * ENTRY_BYTES + self.text_bytes
    }
}

impl Deref for LineageMap {
    type Target = BTreeMap<Offset, Arc<str>>;

    fn deref(&self) -> &Self::Target {
        &self.entries
    }
}

impl SharedDefault for LineageMap {
    fn shared_default() -> &'static LineageMap {
        static EMPTY: LineageMap = LineageMap { entries: BTreeMap::new(), text_bytes: 0 };
        &EMPTY
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_entry_counts_until_it_is_replaced_or_removed() {
        let mut map = LineageMap::default();
        map.insert(Offset(1), "replaced".into());
        map.insert(Offset(1), "root".into());
        map.insert(Offset(2), "other root".into());
        assert_eq!(map.bytes(), 2 * ENTRY_BYTES + 14);
        map.remove_range(Offset(2), Offset(9));
        assert_eq!(map.bytes(), ENTRY_BYTES + 4);
    }
}
