//! CPU cache prefetching.
//!
//! With many queues, a topic's state is usually not in the CPU cache when a message arrives.
//! Prefetching all its parts at once overlaps the cache misses.
//!
//! Invariant: addresses are only hints and are never dereferenced, so a stale address costs time
//! but is safe.

use std::collections::VecDeque;
use std::sync::Arc;

/// Size of a CPU cache line, in bytes.
const CACHE_LINE_LEN: usize = 64;
/// Size of the reference counts that precede the value in an [`Arc`] allocation.
const REF_COUNTS_LEN: usize = 2 * size_of::<usize>();
/// Maximum number of items of a vector or queue to prefetch into the CPU cache.
const ITEMS_MAX: usize = 2;

/// A range of CPU cache lines, packed as the address of the first line with the line count in its
/// low bits.
#[derive(Debug, Clone, Copy, Default)]
pub struct CacheLines(usize);

impl CacheLines {
    #[inline]
    fn new(address: usize, len: usize) -> CacheLines {
        let count =
            if len == 0 { 0 } else { (address % CACHE_LINE_LEN + len).div_ceil(CACHE_LINE_LEN) };
        CacheLines(address - address % CACHE_LINE_LEN + count.min(CACHE_LINE_LEN - 1))
    }

    /// Returns the cache lines of `value` itself, excluding any memory that it points to.
    pub fn of<T: ?Sized>(value: &T) -> CacheLines {
        CacheLines::new(std::ptr::from_ref(value).addr(), size_of_val(value))
    }

    /// Returns the cache lines of an `Arc`'s value and of its reference counts, which cloning
    /// writes to.
    pub fn shared<T: ?Sized>(value: &Arc<T>) -> CacheLines {
        let address = Arc::as_ptr(value).addr().wrapping_sub(REF_COUNTS_LEN);
        CacheLines::new(address, REF_COUNTS_LEN + size_of_val(&**value))
    }

    /// Returns the cache lines of an `Arc`'s reference counts only.
    pub fn counts<T: ?Sized>(value: &Arc<T>) -> CacheLines {
        CacheLines::new(Arc::as_ptr(value).addr().wrapping_sub(REF_COUNTS_LEN), REF_COUNTS_LEN)
    }

    /// Returns the cache lines at the start of a vector's buffer.
    pub fn list<T>(list: &Vec<T>) -> CacheLines {
        CacheLines::new(list.as_ptr().addr(), size_of::<T>() * list.capacity().min(ITEMS_MAX))
    }

    /// Returns the CPU cache lines of a queue's last item and of the position that the next push
    /// writes to.
    pub fn end<T>(queue: &VecDeque<T>) -> CacheLines {
        let last = queue.back().map_or(queue.as_slices().0.as_ptr(), std::ptr::from_ref);
        CacheLines::new(last.addr(), size_of::<T>() * queue.capacity().min(ITEMS_MAX))
    }

    /// Prefetches the cache lines for writing.
    #[inline]
    pub fn prefetch(self) {
        let first = std::ptr::without_provenance::<u8>(self.0 - self.0 % CACHE_LINE_LEN);
        for line in 0..self.0 % CACHE_LINE_LEN {
            branches::prefetch_write_data::<_, 0>(first.wrapping_add(line * CACHE_LINE_LEN));
        }
    }
}

/// Up to `N` memory ranges to prefetch into the CPU cache before an operation. The addresses are
/// recorded once, so that prefetching them needs no pointer chasing.
#[derive(Debug, Clone, Copy)]
pub struct Footprint<const N: usize = 6>([CacheLines; N]);

impl<const N: usize> Default for Footprint<N> {
    fn default() -> Footprint<N> {
        Footprint([CacheLines::default(); N])
    }
}

impl<const N: usize> FromIterator<CacheLines> for Footprint<N> {
    fn from_iter<I: IntoIterator<Item = CacheLines>>(ranges: I) -> Footprint<N> {
        let mut ranges = ranges.into_iter();
        Footprint(std::array::from_fn(|_| ranges.next().unwrap_or_default()))
    }
}

impl<const N: usize> Footprint<N> {
    /// Prefetches all recorded memory ranges for writing.
    #[inline]
    pub fn prefetch(&self) {
        self.0.iter().for_each(|lines| lines.prefetch());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_range_covers_every_touched_line_up_to_the_cap() {
        let packed = |address, len| CacheLines::new(address, len).0;
        assert_eq!(
            [packed(640, 0), packed(640, 64), packed(641, 64), packed(703, 1)],
            [640, 641, 642, 641]
        );
        assert_eq!(packed(640, 1 << 20), 640 + 63);
    }
}
