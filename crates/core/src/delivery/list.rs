//! An intrusive doubly linked list of messages waiting for dispatch. The links are stored in the
//! messages' slots, so the list does not allocate.
//!
//! Invariant: a slot is in at most one list, and in none while it has a timer, because timers use
//! the same links.

use super::slot::{NIL, SlotId, Slots};

/// An intrusive doubly linked list of messages waiting for dispatch.
#[derive(Debug, Clone, Copy)]
pub(super) struct SlotList {
    pub first: SlotId,
    pub last: SlotId,
}

impl SlotList {
    pub const EMPTY: SlotList = SlotList { first: NIL, last: NIL };

    pub fn is_empty(self) -> bool {
        self.first == NIL
    }

    /// Inserts a slot in offset order. Inserting at either end takes constant time.
    pub fn insert(&mut self, slots: &mut Slots, id: SlotId) {
        let offset = slots.get(id).offset;
        let mut next =
            if self.last != NIL && slots.get(self.last).offset < offset { NIL } else { self.first };
        while next != NIL && slots.get(next).offset < offset {
            next = slots.get(next).next;
        }
        self.insert_before(slots, id, next);
    }

    /// Inserts a slot before `next`, or at the end if `next` is [`NIL`].
    pub fn insert_before(&mut self, slots: &mut Slots, id: SlotId, next: SlotId) {
        let prev = if next == NIL { self.last } else { slots.get(next).prev };
        let slot = slots.get_mut(id);
        slot.prev = prev;
        slot.next = next;
        self.set_next(slots, prev, id);
        self.set_prev(slots, next, id);
    }

    pub fn remove(&mut self, slots: &mut Slots, id: SlotId) {
        let prev = slots.get(id).prev;
        let next = slots.get(id).next;
        self.set_next(slots, prev, next);
        self.set_prev(slots, next, prev);
    }

    fn set_next(&mut self, slots: &mut Slots, prev: SlotId, id: SlotId) {
        if prev == NIL { self.first = id } else { slots.get_mut(prev).next = id }
    }

    fn set_prev(&mut self, slots: &mut Slots, next: SlotId, id: SlotId) {
        if next == NIL { self.last = id } else { slots.get_mut(next).prev = id }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ids::Offset;

    #[test]
    fn lists_stay_in_offset_order() {
        let mut slots = Slots::default();
        let ids: Vec<SlotId> = (0..6).map(|o| slots.insert(Offset(o), 0, 0, 0)).collect();
        let mut list = SlotList::EMPTY;
        let offsets = |slots: &Slots, list: SlotList| {
            let mut offsets = Vec::new();
            let mut id = list.first;
            while id != NIL {
                offsets.push(slots.get(id).offset.0);
                id = slots.get(id).next;
            }
            offsets
        };
        for offset in [3, 5, 0, 4, 1, 2] {
            list.insert(&mut slots, ids[offset]);
        }
        assert_eq!(offsets(&slots, list), [0, 1, 2, 3, 4, 5]);
        for offset in [0, 5, 2] {
            list.remove(&mut slots, ids[offset]);
        }
        assert_eq!(offsets(&slots, list), [1, 3, 4]);
        assert_eq!((list.first, list.last), (ids[1], ids[4]));
        for offset in [1, 4, 3] {
            list.remove(&mut slots, ids[offset]);
        }
        assert!(list.is_empty() && list.last == NIL);
    }
}
