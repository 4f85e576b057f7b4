//! Searches a topic's timestamps, which decrease where a clock has been set back.

use danube_core::WallMs;
use danube_core::clock::is_in_future;

/// A search for the first message that was stored at a given time or later.
#[derive(Debug, Clone, Copy)]
pub(crate) struct TimeSearch {
    time: u64,
    now: WallMs,
}

impl TimeSearch {
    pub(crate) fn new(time: u64, now: WallMs) -> TimeSearch {
        TimeSearch { time, now }
    }

    /// Returns whether a message with the timestamp `stamp` precedes the time.
    pub(crate) fn passes(self, stamp: u64) -> bool {
        stamp < self.time
    }

    /// Returns whether no later message needs to be examined. A timestamp in the future proves
    /// nothing: its message is passed too if a later one is.
    pub(crate) fn ends_at(self, stamp: u64) -> bool {
        !self.passes(stamp)
            && (!is_in_future(WallMs(stamp), self.now) || is_in_future(WallMs(self.time), self.now))
    }

    /// Returns how many of `stamps`, which are in offset order, precede the time.
    pub(crate) fn count_passed(self, stamps: impl Iterator<Item = u64>) -> usize {
        let examined = stamps.take_while(|stamp| !self.ends_at(*stamp)).enumerate();
        examined.filter(|(_, stamp)| self.passes(*stamp)).last().map_or(0, |(at, _)| at + 1)
    }
}
