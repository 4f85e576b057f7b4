//! Asking the processor for memory before it is needed.
//!
//! With many queues each message finds the state of its topic outside the caches, and waits for its parts one after the other.
//! Asked for together, they arrive together.
//!
//! Law: all of this is a hint. No address is ever read, so one that is out of date costs time and nothing else.

use std::collections::VecDeque;
use std::sync::Arc;

/// Bytes that a processor fetches at once.
const LINE: usize = 64;
/// Bytes before what an [`Arc`] has: its counts.
const COUNTS_LEN: usize = 2 * size_of::<usize>();
/// Items at the begin of a list that are worth asking for.
const ITEMS_MAX: usize = 2;

/// Some lines of memory: the address of the first, and in its low bits how many.
#[derive(Debug, Clone, Copy, Default)]
pub struct Lines(usize);

impl Lines {
    fn new(address: usize, len: usize) -> Lines {
        let count = if len == 0 { 0 } else { (address % LINE + len).div_ceil(LINE) };
        Lines(address - address % LINE + count.min(LINE - 1))
    }

    /// Those of `value` itself, without what it points to.
    pub fn of<T: ?Sized>(value: &T) -> Lines {
        Lines::new(std::ptr::from_ref(value).addr(), size_of_val(value))
    }

    /// That of an address.
    pub fn at(address: *const ()) -> Lines {
        Lines::new(address.addr(), 1)
    }

    /// The same with the counts, which a clone changes.
    pub fn shared<T: ?Sized>(value: &Arc<T>) -> Lines {
        let address = Arc::as_ptr(value).addr().wrapping_sub(COUNTS_LEN);
        Lines::new(address, COUNTS_LEN + size_of_val(&**value))
    }

    /// The counts alone.
    pub fn counts<T: ?Sized>(value: &Arc<T>) -> Lines {
        Lines::new(Arc::as_ptr(value).addr().wrapping_sub(COUNTS_LEN), COUNTS_LEN)
    }

    /// Those of the first items of a list, or of the room for them.
    pub fn list<T>(list: &Vec<T>) -> Lines {
        Lines::new(list.as_ptr().addr(), size_of::<T>() * list.capacity().min(ITEMS_MAX))
    }

    /// Those of the last item of a queue, and of the room behind it.
    pub fn end<T>(queue: &VecDeque<T>) -> Lines {
        let last = queue.back().map_or(queue.as_slices().0.as_ptr(), std::ptr::from_ref);
        Lines::new(last.addr(), size_of::<T>() * queue.capacity().min(ITEMS_MAX))
    }

    /// Asks for them, to be written to.
    #[inline]
    pub fn prefetch(self) {
        let first = std::ptr::without_provenance::<u8>(self.0 - self.0 % LINE);
        for line in 0..self.0 % LINE {
            branches::prefetch_write_data::<_, 0>(first.wrapping_add(line * LINE));
        }
    }
}

/// Where some work finds its state: up to `N` places. It is noted once, so that no pointer has to be followed to ask for all of it.
#[derive(Debug, Clone, Copy)]
pub struct Footprint<const N: usize = 6>([Lines; N]);

impl<const N: usize> Default for Footprint<N> {
    fn default() -> Footprint<N> {
        Footprint([Lines::default(); N])
    }
}

impl<const N: usize> FromIterator<Lines> for Footprint<N> {
    fn from_iter<I: IntoIterator<Item = Lines>>(places: I) -> Footprint<N> {
        let mut places = places.into_iter();
        Footprint(std::array::from_fn(|_| places.next().unwrap_or_default()))
    }
}

impl<const N: usize> Footprint<N> {
    /// Asks for all of it.
    #[inline]
    pub fn prefetch(&self) {
        self.0.iter().for_each(|lines| lines.prefetch());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn all_lines_that_a_value_touches_are_named_and_a_huge_one_is_cut() {
        let named = |address, len| Lines::new(address, len).0;
        assert_eq!(
            [named(640, 0), named(640, 64), named(641, 64), named(703, 1)],
            [640, 641, 642, 641]
        );
        assert_eq!(named(640, 1 << 20), 640 + 63);
    }
}
