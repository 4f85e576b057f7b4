//! A read buffer over one file. It hands out slices without copying and reuses its allocation once
//! they are dropped.

use crate::disk::{DiskFile, read_available, read_new_available};
use bytes::Bytes;
use std::io;

/// A buffered byte range of a file.
#[derive(Default)]
pub(super) struct ReadBuffer {
    at: u64,
    bytes: Bytes,
    /// The size of the allocation behind `bytes`.
    capacity: usize,
}

/// Identifies an allocation for as long as a slice of it exists.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) struct Allocation {
    address: usize,
    pub len: usize,
}

impl ReadBuffer {
    /// Returns `want` bytes of `file` at offset `at`; fewer only at the end of the file. On a
    /// buffer miss, reads ahead up to offset `until`.
    pub fn get(
        &mut self,
        file: &dyn DiskFile,
        at: u64,
        want: usize,
        until: u64,
    ) -> io::Result<Bytes> {
        let skip = match self.skip(at, want) {
            Some(skip) => skip,
            None => {
                let ahead = usize::try_from(until.saturating_sub(at)).unwrap_or(0);
                self.fill(file, at, want.max(ahead))?;
                0
            }
        };
        let end = (skip + want).min(self.bytes.len());
        Ok(self.bytes.slice(skip..end))
    }

    /// Returns the allocation that the last result of [`get`](Self::get) keeps in memory.
    pub fn allocation(&self) -> Allocation {
        Allocation { address: self.bytes.as_ptr().addr(), len: self.capacity }
    }

    /// Returns the buffered bytes from offset `at` on, without reading.
    pub fn buffered(&self, at: u64) -> &[u8] {
        self.skip(at, 0).map_or(&[], |skip| &self.bytes[skip..])
    }

    fn skip(&self, at: u64, want: usize) -> Option<usize> {
        let skip = usize::try_from(at.checked_sub(self.at)?).ok()?;
        (skip.checked_add(want)? <= self.bytes.len()).then_some(skip)
    }

    fn fill(&mut self, file: &dyn DiskFile, at: u64, len: usize) -> io::Result<()> {
        let former = std::mem::take(&mut self.bytes).try_into_mut();
        self.bytes = match former {
            Ok(mut bytes) if bytes.capacity() >= len => {
                bytes.resize(len, 0);
                let filled = read_available(file, at, &mut bytes)?;
                bytes.truncate(filled);
                bytes.freeze()
            }
            _ => {
                self.capacity = len;
                read_new_available(file, at, len)?.into()
            }
        };
        self.at = at;
        Ok(())
    }
}
