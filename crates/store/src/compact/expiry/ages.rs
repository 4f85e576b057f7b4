//! Tracks which messages of one topic have passed its age limit, as pure logic.
//!
//! Invariant: a message passes only with all earlier ones, so one that was stamped too early takes
//! no younger message along.

use danube_core::WallMs;
use danube_core::clock::is_in_future;
use std::collections::VecDeque;

/// Maximum number of upcoming stamps that are remembered for a topic.
const STAMPS_MAX: usize = 16;
/// No further stamp is wanted after one that passes the age limit this much later.
const LOOKAHEAD_MS: u64 = 600_000;

/// Says that the messages from the previous stamp up to offset `end` were stored by `time`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Stamp {
    pub end: u64,
    pub time: u64,
}

#[derive(Debug, Default)]
pub(super) struct Ages {
    /// Messages that were stored before this time have passed the age limit.
    before: u64,
    passed: u64,
    /// The stamps that follow `passed`. They save reading the disk at each check.
    upcoming: VecDeque<Stamp>,
}

impl Ages {
    /// Moves the age limit to the messages that were stored `before` a time.
    pub(super) fn advance(&mut self, before: u64) {
        if before < self.before {
            *self = Ages::default();
        }
        self.before = before;
        while let Some(stamp) = self.upcoming.pop_front_if(|stamp| stamp.time < before) {
            self.passed = stamp.end;
        }
    }

    /// Returns the offset below which all messages have passed the age limit.
    pub(super) fn passed(&self) -> u64 {
        self.passed
    }

    /// Returns when the next message to pass the age limit was stored, if that is known.
    pub(super) fn next_time(&self) -> Option<u64> {
        self.upcoming.front().map(|stamp| stamp.time)
    }

    /// Adds the topic's next stamp. Stamps within `resolution_ms` of each other may be merged.
    pub(super) fn push(&mut self, stamp: Stamp, resolution_ms: u64) {
        let period = |time: u64| time / resolution_ms.max(1);
        match self.upcoming.back_mut() {
            None if stamp.time < self.before => self.passed = self.passed.max(stamp.end),
            Some(last) if period(stamp.time) <= period(last.time) => {
                *last = Stamp { end: stamp.end, time: last.time.max(stamp.time) };
            }
            _ => self.upcoming.push_back(stamp),
        }
    }

    pub(super) fn wants_more(&self) -> bool {
        let far = self.before.saturating_add(LOOKAHEAD_MS);
        self.upcoming.len() < STAMPS_MAX && self.upcoming.back().is_none_or(|last| last.time < far)
    }

    /// If the next stamp is in the future, counts the age of all messages below `end` from `now`.
    /// Waiting for that stamp would keep the later messages too. Returns whether it did so.
    pub(super) fn replace_future(&mut self, now: WallMs, end: u64) -> bool {
        let is_future = self.next_time().is_some_and(|time| is_in_future(WallMs(time), now));
        if is_future {
            self.upcoming = VecDeque::from([Stamp { end, time: now.0 }]);
        }
        is_future
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ages(before: u64, times: &[u64]) -> Ages {
        let mut ages = Ages::default();
        ages.advance(before);
        for (end, time) in (1..).zip(times) {
            ages.push(Stamp { end, time: *time }, 10);
        }
        ages
    }

    #[test]
    fn messages_pass_in_order_and_never_early() {
        let mut ages = ages(100, &[50, 99, 100, 105, 20, 130]);
        assert_eq!((ages.passed(), ages.next_time()), (2, Some(105)));
        ages.advance(105);
        assert_eq!(ages.passed(), 2, "the message that was stamped too early waits");
        ages.advance(106);
        assert_eq!((ages.passed(), ages.next_time()), (5, Some(130)));
    }

    #[test]
    fn a_longer_age_limit_starts_again() {
        let mut ages = ages(100, &[50, 120]);
        ages.advance(40);
        assert_eq!((ages.passed(), ages.next_time()), (0, None));
    }

    #[test]
    fn a_stamp_in_the_future_counts_from_when_it_is_seen() {
        let mut ages = ages(100, &[50, 90_000_000]);
        assert!(ages.replace_future(WallMs(200), 7));
        assert!(!ages.replace_future(WallMs(300), 9));
        ages.advance(201);
        assert_eq!(ages.passed(), 7);
    }

    #[test]
    fn the_lookahead_is_bounded() {
        assert!(ages(0, &[100, 200]).wants_more());
        assert!(!ages(0, &[LOOKAHEAD_MS]).wants_more());
        assert!(!ages(0, &Vec::from_iter((0..STAMPS_MAX as u64).map(|at| at * 10))).wants_more());
    }
}
