//! A reusable, fixed-size buffer backed by one huge page, for direct reads.
//!
//! The device needs one descriptor per physical page, 256 per MiB with small pages; on a virtual
//! machine such a read takes twice as long as one into a huge page. The process otherwise disables
//! huge pages because zeroing them is slow, but this buffer is zeroed only once.

use memmap2::MmapMut;
use std::io;

/// Size of one huge page in bytes.
pub(crate) const HUGE_PAGE_BYTES: usize = 2 << 20;

/// A 2 MiB buffer, backed by a transparent huge page if the kernel provides one.
pub(crate) struct HugePageBuffer {
    memory: MmapMut,
    /// Index in `memory` of the first address aligned to a huge page.
    start: usize,
}

impl HugePageBuffer {
    /// Allocates the buffer and faults it in.
    ///
    /// # Errors
    /// Fails if the memory cannot be mapped.
    pub(crate) fn new() -> io::Result<HugePageBuffer> {
        let mut memory = MmapMut::map_anon(2 * HUGE_PAGE_BYTES)?;
        let start = memory.as_ptr().addr().wrapping_neg() % HUGE_PAGE_BYTES;
        #[cfg(target_os = "linux")]
        {
            // A failure only makes reads slower.
            let _ = memory.advise_range(memmap2::Advice::HugePage, start, HUGE_PAGE_BYTES);
        }
        with_huge_pages(|| memory[start..start + HUGE_PAGE_BYTES].fill(0));
        Ok(HugePageBuffer { memory, start })
    }

    /// Returns the first `len` bytes of the buffer.
    pub(crate) fn bytes(&self, len: usize) -> &[u8] {
        &self.memory[self.start..self.start + len.min(HUGE_PAGE_BYTES)]
    }

    pub(crate) fn bytes_mut(&mut self, len: usize) -> &mut [u8] {
        &mut self.memory[self.start..self.start + len.min(HUGE_PAGE_BYTES)]
    }
}

/// Runs `touch` with transparent huge pages temporarily enabled for the process.
#[cfg(target_os = "linux")]
fn with_huge_pages(touch: impl FnOnce()) {
    use rustix::thread::{disable_transparent_huge_pages, transparent_huge_pages_are_disabled};
    let disabled = transparent_huge_pages_are_disabled().unwrap_or(false);
    let enabled = disabled && disable_transparent_huge_pages(false).is_ok();
    touch();
    if enabled {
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
    fn buffer_is_aligned_to_a_huge_page_and_keeps_its_contents() {
        let mut large = HugePageBuffer::new().expect("memory");
        large.bytes_mut(HUGE_PAGE_BYTES).fill(7);
        assert_eq!(large.bytes(HUGE_PAGE_BYTES).as_ptr().addr() % HUGE_PAGE_BYTES, 0);
        assert!(HUGE_PAGE_BYTES.is_multiple_of(DIRECT_ALIGN));
        assert!(large.bytes(usize::MAX).iter().all(|byte| *byte == 7));
    }
}
