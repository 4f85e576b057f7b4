//! A byte buffer that consists of the chunks received from a connection. A read that lies within
//! one chunk does not copy.

use crate::protobuf::{self, FIELD_HEADER_LEN_MAX, FieldHeader, MalformedProtobuf};
use bytes::{Buf, Bytes, BytesMut};
use std::collections::VecDeque;

/// A queue of byte chunks that is read as one buffer. The common case of a single chunk does not
/// allocate.
#[derive(Debug, Default)]
pub(super) struct Chunks {
    /// The first chunk. It is empty only if the whole buffer is empty.
    first: Bytes,
    rest: VecDeque<Bytes>,
    len: usize,
}

impl Chunks {
    /// Appends a chunk.
    pub fn push(&mut self, chunk: Bytes) {
        self.len += chunk.len();
        if self.first.is_empty() {
            self.first = chunk;
        } else if !chunk.is_empty() {
            self.rest.push_back(chunk);
        }
    }

    /// Copies the first bytes into `out` without consuming them, and returns how many were copied.
    pub fn copy_front(&self, out: &mut [u8]) -> usize {
        let mut filled = 0;
        for chunk in std::iter::once(&self.first).chain(&self.rest) {
            let count = chunk.len().min(out.len() - filled);
            out[filled..filled + count].copy_from_slice(&chunk[..count]);
            filled += count;
        }
        filled
    }

    /// Parses the number and header of the next protobuf field without consuming them. Also returns
    /// their encoded length.
    pub fn peek_field_header(&self) -> Result<(u32, FieldHeader, usize), MalformedProtobuf> {
        if self.first.len() >= FIELD_HEADER_LEN_MAX {
            return protobuf::parse_field_header(&self.first[..FIELD_HEADER_LEN_MAX]);
        }
        let mut bytes = [0; FIELD_HEADER_LEN_MAX];
        let len = self.copy_front(&mut bytes);
        protobuf::parse_field_header(&bytes[..len])
    }

    /// Removes and returns the first `len` bytes without copying. The buffer must hold at least
    /// `len` bytes.
    pub fn split_to(&mut self, len: usize) -> Chunks {
        let mut taken = Chunks::default();
        while taken.len < len && !self.first.is_empty() {
            taken.push(self.take(len - taken.len));
        }
        taken
    }

    /// Removes and returns up to `len_max` bytes from the first chunk.
    fn take(&mut self, len_max: usize) -> Bytes {
        let taken = self.first.split_to(len_max.min(self.first.len()));
        self.len -= taken.len();
        if self.first.is_empty() {
            self.first = self.rest.pop_front().unwrap_or_default();
        }
        taken
    }
}

impl From<Bytes> for Chunks {
    fn from(chunk: Bytes) -> Chunks {
        Chunks { len: chunk.len(), first: chunk, rest: VecDeque::new() }
    }
}

impl Buf for Chunks {
    fn remaining(&self) -> usize {
        self.len
    }

    fn chunk(&self) -> &[u8] {
        &self.first
    }

    fn advance(&mut self, count: usize) {
        assert!(count <= self.len, "advanced beyond the end");
        if count < self.first.len() {
            // Advance in place to avoid the reference count update of a new slice.
            self.len -= count;
            return self.first.advance(count);
        }
        let mut passed = 0;
        while passed < count {
            passed += self.take(count - passed).len();
        }
    }

    fn copy_to_bytes(&mut self, len: usize) -> Bytes {
        assert!(len <= self.len, "read beyond the end of the buffer");
        if len <= self.first.len() {
            return self.take(len);
        }
        let mut all = BytesMut::with_capacity(len);
        while all.len() < len {
            all.extend_from_slice(&self.take(len - all.len()));
        }
        all.freeze()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reads_copy_only_across_chunk_boundaries() {
        let pieces = [Bytes::from(vec![1; 10]), Bytes::new(), Bytes::from(vec![2; 10])];
        let mut chunks = Chunks::default();
        pieces.iter().for_each(|chunk| chunks.push(chunk.clone()));
        assert_eq!(chunks.remaining(), 20);
        chunks.advance(1);
        let shared = chunks.copy_to_bytes(5);
        assert_eq!(shared.as_ptr(), pieces[0][1..].as_ptr());
        assert_eq!(chunks.copy_to_bytes(8), [[1_u8; 4], [2; 4]].concat());
        assert_eq!((chunks.get_u8(), chunks.remaining()), (2, 5));
        let rest = chunks.copy_to_bytes(5);
        assert_eq!(rest.as_ptr(), pieces[2][5..].as_ptr());
        assert!(!chunks.has_remaining() && chunks.chunk().is_empty());
        assert_eq!(chunks.copy_to_bytes(0), Bytes::new());
    }
}
