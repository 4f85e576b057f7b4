//! Assembles one vectored write. Small pieces are copied into a contiguous buffer; large ones are
//! referenced without copying.

use bytes::Bytes;
use std::io::IoSlice;
use std::ops::Range;

/// Size in bytes from which data is passed to the vectored write as its own slice instead of being
/// copied. Below it, an extra slice costs the kernel more than the copy.
const SHARE_MIN: usize = 2 << 10;
/// Buffer capacity in bytes that is retained while the writer is idle.
const KEEP_MAX: usize = 256 << 10;

/// An ordered list of byte slices for one vectored write.
#[derive(Debug, Default)]
pub(crate) struct GatherBuffer {
    arena: Vec<u8>,
    parts: Vec<GatherPiece>,
    len: u64,
}

#[derive(Debug)]
enum GatherPiece {
    Copied(Range<usize>),
    Shared(Bytes),
}

impl GatherBuffer {
    pub(crate) fn len(&self) -> u64 {
        self.len
    }

    /// Appends a copy of `bytes`.
    pub(crate) fn copy(&mut self, bytes: &[u8]) {
        let begin = self.arena.len();
        self.arena.extend_from_slice(bytes);
        let end = self.arena.len();
        match self.parts.last_mut() {
            Some(GatherPiece::Copied(range)) => range.end = end,
            _ => self.parts.push(GatherPiece::Copied(begin..end)),
        }
        self.len += bytes.len() as u64;
    }

    /// Appends `bytes` by reference if they are large, and by copy otherwise.
    pub(crate) fn share(&mut self, bytes: &Bytes) {
        if bytes.len() < SHARE_MIN {
            self.copy(bytes);
        } else {
            self.len += bytes.len() as u64;
            self.parts.push(GatherPiece::Shared(bytes.clone()));
        }
    }

    /// Returns the contents as slices for one vectored write.
    pub(crate) fn slices(&self) -> Vec<IoSlice<'_>> {
        self.parts
            .iter()
            .map(|part| match part {
                GatherPiece::Copied(range) => IoSlice::new(&self.arena[range.clone()]),
                GatherPiece::Shared(bytes) => IoSlice::new(bytes),
            })
            .collect()
    }

    /// Empties the buffer. Frees excess capacity unless `due` says that another write is already
    /// queued.
    pub(crate) fn clear(&mut self, due: bool) {
        self.arena.clear();
        self.parts.clear();
        self.len = 0;
        if !due {
            self.arena.shrink_to(KEEP_MAX);
            self.parts.shrink_to(64);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn slices_preserve_order_and_small_pieces_are_coalesced() {
        let large = Bytes::from(vec![7; SHARE_MIN]);
        let mut gather = GatherBuffer::default();
        gather.copy(b"ab");
        gather.copy(b"cd");
        gather.share(&Bytes::from_static(b"e"));
        gather.share(&large);
        gather.copy(b"f");
        let slices = gather.slices();
        assert_eq!(slices.len(), 3);
        let all: Vec<u8> = slices.iter().flat_map(|slice| slice.to_vec()).collect();
        assert_eq!(all, [&b"abcde"[..], &large, b"f"].concat());
        assert_eq!(gather.len(), all.len() as u64);
        gather.clear(false);
        assert_eq!((gather.len(), gather.slices().len()), (0, 0));
    }
}
