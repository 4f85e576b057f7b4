//! A write buffer whose address and length meet the alignment requirements of direct I/O.

use crate::disk::DIRECT_ALIGN;
use std::io::IoSlice;

/// A growable buffer that is written in whole blocks of [`DIRECT_ALIGN`] bytes.
#[derive(Debug)]
pub(crate) struct AlignedBuffer {
    bytes: Vec<u8>,
    /// Index in `bytes` of the first aligned address.
    start: usize,
}

impl AlignedBuffer {
    pub(crate) fn with_capacity(capacity: usize) -> AlignedBuffer {
        let mut bytes: Vec<u8> = Vec::with_capacity(capacity + DIRECT_ALIGN);
        let start = bytes.as_ptr().addr().wrapping_neg() % DIRECT_ALIGN;
        bytes.resize(start, 0);
        AlignedBuffer { bytes, start }
    }

    pub(crate) fn len(&self) -> usize {
        self.bytes.len() - self.start
    }

    /// Appends the bytes `more` to the buffer. Returns the position at which they start, for use
    /// with [`overwrite`](Self::overwrite).
    pub(crate) fn push(&mut self, more: &[u8]) -> usize {
        if self.bytes.len() + more.len() > self.bytes.capacity() {
            // A plain reallocation could move the data to an unaligned address.
            let mut larger = AlignedBuffer::with_capacity(2 * self.len() + more.len());
            larger.bytes.extend_from_slice(&self.bytes[self.start..]);
            *self = larger;
        }
        let at = self.len();
        self.bytes.extend_from_slice(more);
        at
    }

    /// Overwrites previously pushed data at position `at` with `bytes`.
    pub(crate) fn overwrite(&mut self, at: usize, bytes: &[u8]) {
        let at = self.start + at;
        self.bytes[at..at + bytes.len()].copy_from_slice(bytes);
    }

    /// Pads the buffer with zeros to the next block boundary.
    pub(crate) fn pad(&mut self) {
        let end = self.start + self.len().next_multiple_of(DIRECT_ALIGN);
        // `push` keeps the alignment if the buffer has to grow.
        self.push(&[0; DIRECT_ALIGN][..end - self.bytes.len()]);
    }

    /// Returns the complete blocks at the front of the buffer.
    pub(crate) fn full_blocks(&self) -> IoSlice<'_> {
        let len = self.len() - self.len() % DIRECT_ALIGN;
        IoSlice::new(&self.bytes[self.start..self.start + len])
    }

    /// Removes the complete blocks at the front of the buffer and returns their size in bytes.
    pub(crate) fn clear_full_blocks(&mut self) -> usize {
        let whole = self.len() - self.len() % DIRECT_ALIGN;
        self.bytes.copy_within(self.start + whole.., self.start);
        self.bytes.truncate(self.bytes.len() - whole);
        whole
    }

    pub(crate) fn truncate(&mut self, len: usize) {
        self.bytes.truncate(self.start + len);
    }

    /// Returns the entire contents, including an incomplete last block.
    pub(crate) fn all(&self) -> IoSlice<'_> {
        IoSlice::new(&self.bytes[self.start..])
    }

    pub(crate) fn clear(&mut self) {
        self.bytes.truncate(self.start);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    proptest! {
        #[test]
        fn full_blocks_are_aligned_and_preserve_the_pushed_bytes(
            parts in proptest::collection::vec((0_usize..9000, any::<u8>()), 1..20),
            capacity in 0_usize..10_000,
        ) {
            let mut buffer = AlignedBuffer::with_capacity(capacity);
            let mut written = Vec::new();
            let mut expected = Vec::new();
            for (len, byte) in parts {
                let at = buffer.push(&vec![0; len]);
                buffer.overwrite(at, &vec![byte; len]);
                expected.extend(vec![byte; len]);
                let whole = buffer.full_blocks();
                prop_assert_eq!(whole.as_ptr().addr() % DIRECT_ALIGN, 0);
                prop_assert_eq!(whole.len() % DIRECT_ALIGN, 0);
                written.extend_from_slice(&whole);
                buffer.clear_full_blocks();
                prop_assert!(buffer.len() < DIRECT_ALIGN);
            }
            buffer.pad();
            written.extend_from_slice(&buffer.full_blocks());
            buffer.clear_full_blocks();
            prop_assert_eq!(buffer.len(), 0);
            prop_assert_eq!(written.len(), expected.len().next_multiple_of(DIRECT_ALIGN));
            prop_assert_eq!(&written[..expected.len()], &expected);
            prop_assert!(written[expected.len()..].iter().all(|byte| *byte == 0));
        }
    }
}
