//! A set of packet ids that takes at most 8 KiB, and no memory while it is empty.

#[derive(Debug, Default)]
pub(crate) struct PacketIds {
    bits: Vec<u64>,
    len: u32,
}

fn position(id: u16) -> (usize, u64) {
    (usize::from(id / 64), 1 << (id % 64))
}

impl PacketIds {
    /// Adds `id` to the set, and returns whether it was absent.
    pub(super) fn insert(&mut self, id: u16) -> bool {
        let (word, bit) = position(id);
        if word >= self.bits.len() {
            self.bits.resize((word + 1).next_power_of_two(), 0);
        }
        let is_new = self.bits[word] & bit == 0;
        self.bits[word] |= bit;
        self.len += u32::from(is_new);
        is_new
    }

    /// Removes `id` from the set, and returns whether it was present.
    pub(super) fn remove(&mut self, id: u16) -> bool {
        let (word, bit) = position(id);
        let Some(word) = self.bits.get_mut(word).filter(|word| **word & bit != 0) else {
            return false;
        };
        *word &= !bit;
        self.len -= 1;
        if self.len == 0 {
            self.bits = Vec::new();
        }
        true
    }
}
