//! A reusable, fixed-size buffer backed by one huge page, for direct reads.
//!
//! The device needs one descriptor per physical page, 256 per MiB with small pages; on a virtual
//! machine such a read takes twice as long as one into a huge page. The process otherwise disables
//! huge pages because zeroing them is slow, but this buffer is zeroed only once.

use memmap2::MmapMut;
use std::io;

/// Size of one huge page in bytes.
pub(crate) const LARGE_BYTES: usize = 2 << 20;

/// A 2 MiB buffer, backed by a transparent huge page if the kernel provides one.
pub(crate) struct Large {
    memory: MmapMut,
    /// Index in `memory` of the first address aligned to a huge page.
    start: usize,
}

impl Large {
    /// Allocates the buffer and faults it in.
    ///
    /// # Errors
    /// Fails if the memory cannot be mapped.
    pub(crate) fn new() -> io::Result<Large> {
        let mut memory = MmapMut::map_anon(2 * LARGE_BYTES)?;
        let start = memory.as_ptr().addr().wrapping_neg() % LARGE_BYTES;
        #[cfg(target_os = "linux")]
        {
            // A failure only makes reads slower.
            let _ = memory.advise_range(memmap2::Advice::HugePage, start, LARGE_BYTES);
        }
        with_huge_pages(|| memory[start..start + LARGE_BYTES].fill(0));
        Ok(Large { memory, start })
    }

    /// Returns the first `len` bytes of the buffer.
    pub(crate) fn bytes(&self, len: usize) -> &[u8] {
        &self.memory[self.start..self.start + len.min(LARGE_BYTES)]
    }

    pub(crate) fn bytes_mut(&mut self, len: usize) -> &mut [u8] {
        &mut self.memory[self.start..self.start + len.min(LARGE_BYTES)]
    }
}

/// Runs `touch` with transparent huge pages temporarily enabled for the process.
#[cfg(target_os = "linux")]
fn with_huge_pages(touch: impl FnOnce()) {
    use rustix::thread::{disable_transparent_huge_pages, transparent_huge_pages_are_disabled};
    let without = transparent_huge_pages_are_disabled().unwrap_or(false);
    let lent = without && disable_transparent_huge_pages(false).is_ok();
    touch();
    if lent {
        // If this fails, huge pages stay enabled, which only costs occasional latency.
        let _ = disable_transparent_huge_pages(true);
    }
}

#[cfg(not(target_os = "linux"))]
fn with_huge_pages(touch: impl FnOnce()) {
    touch();
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::disk::DIRECT_ALIGN;

    #[test]
    fn it_begins_where_a_huge_page_does_and_has_what_was_written_to_it() {
        let mut large = Large::new().expect("memory");
        large.bytes_mut(LARGE_BYTES).fill(7);
        assert_eq!(large.bytes(LARGE_BYTES).as_ptr().addr() % LARGE_BYTES, 0);
        assert!(LARGE_BYTES.is_multiple_of(DIRECT_ALIGN));
        assert!(large.bytes(usize::MAX).iter().all(|byte| *byte == 7));
    }
}
