//! Maps a message's offset to its slot, the entry that holds its in-memory delivery state.
//!
//! Tracked offsets are usually dense, so the index groups them into pages. Consecutive offsets cost
//! a few bytes each, and an isolated offset needs no array of slots. Empty pages are removed.

use super::slot::SlotId;
use crate::ids::Offset;
use crate::small_map::SmallMap;

/// Base-2 logarithm of the number of offsets per index page.
const PAGE_BITS: u32 = 5;
const PAGE_LEN: usize = 1 << PAGE_BITS;

/// A paged map from message offset to slot id.
#[derive(Debug, Clone, Default)]
pub(super) struct SlotIndex {
    pages: SmallMap<u64, IndexPage>,
}

#[derive(Debug, Clone)]
struct IndexPage {
    /// A bitmap in which bit `i` is set if the page has an entry for its `i`-th offset.
    taken: u32,
    /// The slot of the page's only entry, until a second entry allocates `slots`.
    lone: SlotId,
    slots: Option<Box<[SlotId; PAGE_LEN]>>,
}

impl IndexPage {
    fn slot(&self, bit: usize) -> SlotId {
        self.slots.as_ref().map_or(self.lone, |slots| slots[bit])
    }
}

impl SlotIndex {
    pub fn get(&self, offset: Offset) -> Option<SlotId> {
        let (page, bit) = split(offset);
        let page = self.pages.get(&page)?;
        (page.taken & 1 << bit != 0).then(|| page.slot(bit))
    }

    pub fn insert(&mut self, offset: Offset, id: SlotId) {
        let (page, bit) = split(offset);
        let empty = || IndexPage { taken: 0, lone: id, slots: None };
        let page = self.pages.get_or_insert_with(page, empty);
        debug_assert!(page.taken & 1 << bit == 0, "offset {offset} has two slots");
        if page.taken != 0 {
            page.slots.get_or_insert_with(|| Box::new([page.lone; PAGE_LEN]))[bit] = id;
        }
        page.taken |= 1 << bit;
    }

    pub fn remove(&mut self, offset: Offset) {
        let (number, bit) = split(offset);
        if let Some(page) = self.pages.get_mut(&number) {
            page.taken &= !(1 << bit);
            if page.taken == 0 {
                self.pages.remove(&number);
            }
        }
    }

    /// Iterates over the slot ids of all indexed messages, in offset order.
    pub fn iter(&self) -> impl Iterator<Item = SlotId> {
        self.pages.values().flat_map(|page| {
            let bits = (0..PAGE_LEN).filter(|bit| page.taken & 1 << bit != 0);
            bits.map(|bit| page.slot(bit))
        })
    }
}

fn split(offset: Offset) -> (u64, usize) {
    (offset.0 >> PAGE_BITS, offset.0 as usize % PAGE_LEN)
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;
    use std::collections::BTreeMap;

    proptest! {
        #[test]
        fn agrees_with_a_map(steps in prop::collection::vec((0_u64..200, any::<bool>()), 0..300)) {
            let mut index = SlotIndex::default();
            let mut model = BTreeMap::new();
            for (step, (offset, is_in)) in steps.into_iter().enumerate() {
                if is_in && !model.contains_key(&offset) {
                    index.insert(Offset(offset), step as SlotId);
                    model.insert(offset, step as SlotId);
                } else if !is_in {
                    index.remove(Offset(offset));
                    model.remove(&offset);
                }
            }
            for offset in 0..201 {
                prop_assert_eq!(index.get(Offset(offset)), model.get(&offset).copied());
            }
            prop_assert!(index.iter().eq(model.values().copied()));
            prop_assert!(index.pages.values().all(|page| page.taken != 0));
        }
    }
}
