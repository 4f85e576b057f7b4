//! The bodies of a subscription's messages that are fetched and neither finished nor evicted.
//!
//! Each message comes and goes once, so this is a table and no tree.
//!
//! Law: a subscription that holds nothing keeps next to no room.

use crate::Few;
use danube_core::Offset;
use danube_wire::record::Record;
use std::collections::HashMap;
use std::hash::{BuildHasherDefault, Hasher};

/// Bodies for which room is kept while there are none.
const KEEP: usize = 256;

/// Bodies by offset.
#[derive(Default)]
pub(super) struct Bodies {
    /// A queue with few messages needs no table.
    one: Option<(Offset, Record)>,
    others: HashMap<Offset, Record, BuildHasherDefault<OffsetHasher>>,
}

impl Bodies {
    pub(super) fn get(&self, offset: Offset) -> Option<&Record> {
        let one = self.one.as_ref().filter(|(one, _)| *one == offset);
        one.map(|(_, body)| body).or_else(|| self.others.get(&offset))
    }

    pub(super) fn extend(&mut self, mut bodies: Few<(Offset, Record)>) {
        if bodies.len() == 1 && self.one.is_none() && self.others.is_empty() {
            self.one = bodies.pop();
        }
        self.others.extend(bodies);
    }

    pub(super) fn remove(&mut self, offset: Offset) {
        self.one.take_if(|(one, _)| *one == offset);
        if self.others.is_empty() {
            return;
        }
        self.others.remove(&offset);
        if self.others.is_empty() && self.others.capacity() > 2 * KEEP {
            self.others.shrink_to(KEEP);
        }
    }

    pub(super) fn clear(&mut self) {
        *self = Bodies::default();
    }
}

/// Spreads offsets, which follow one another and which nobody outside can choose.
#[derive(Default)]
struct OffsetHasher(u64);

impl Hasher for OffsetHasher {
    fn finish(&self) -> u64 {
        self.0
    }

    fn write(&mut self, bytes: &[u8]) {
        bytes.iter().for_each(|byte| self.write_u64((*byte).into()));
    }

    fn write_u64(&mut self, number: u64) {
        // The golden ratio, so that neighbours are far apart in the upper bits too.
        self.0 = (self.0 ^ number).wrapping_mul(0x9E37_79B9_7F4A_7C15).rotate_left(32);
    }
}
