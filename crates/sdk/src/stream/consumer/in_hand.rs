//! Tracks the messages *in hand*: the application has taken them, and has not settled them.
//!
//! If its loop ends, they decide which message is blamed. A *suspect*, a message that was in hand
//! at an earlier failure, is passed on alone, so that the next failure shows the culprit.

use super::ranges::Range;
use std::collections::BTreeMap;
use std::time::{Duration, Instant};

/// Once a message has been in hand for 1/3 of its lease, suspects no longer wait for each other. An
/// application that settles only full batches would otherwise let the leases end.
const ISOLATION_DIVISOR: u32 = 3;
/// The number of runs below which those with an ended lease are not searched for.
const PRUNED_LEN_MIN: usize = 1_024;

/// The messages in hand, each with the queue `Q` that it came from.
#[derive(Debug)]
pub(super) struct InHand<Q> {
    /// By the id of the queue and the last offset, which stays when the first is settled.
    runs: BTreeMap<(usize, u64), Run<Q>>,
    suspects: usize,
    prunes_at_len: usize,
}

/// Consecutive messages of one queue.
#[derive(Debug, Clone)]
struct Run<Q> {
    queue: Q,
    range: Range,
    is_suspect: bool,
    /// When the first message has been in hand for too long to isolate suspects.
    lapses_at: Instant,
    /// When the last of the leases ends.
    expires_at: Instant,
}

/// A message that the application takes.
#[derive(Debug, Clone, Copy)]
pub(super) struct Taken {
    pub(super) queue_id: usize,
    pub(super) range: Range,
    pub(super) is_suspect: bool,
    pub(super) lease: Duration,
}

impl<Q> Default for InHand<Q> {
    fn default() -> InHand<Q> {
        InHand { runs: BTreeMap::new(), suspects: 0, prunes_at_len: PRUNED_LEN_MIN }
    }
}

fn last(range: Range) -> u64 {
    range.first + u64::from(range.count) - 1
}

impl<Q: Clone> InHand<Q> {
    pub(super) fn take(&mut self, taken: Taken, now: Instant, queue: impl FnOnce() -> Q) {
        let Taken { queue_id, range, is_suspect, lease } = taken;
        if range.attempt > 1 || is_suspect {
            // The earlier delivery of this message has ended.
            self.remove(queue_id, range, |_| true);
        }
        let expires_at = now + lease;
        let before = self.runs.remove(&(queue_id, range.first.wrapping_sub(1)));
        let run = match before {
            Some(mut run) if !is_suspect && !run.is_suspect && run.is_delivered_as(range) => {
                run.range.count += 1;
                run.expires_at = run.expires_at.max(expires_at);
                run
            }
            other => {
                if let Some(run) = other {
                    self.runs.insert((queue_id, last(run.range)), run);
                }
                let lapses_at = now + lease / ISOLATION_DIVISOR;
                Run { queue: queue(), range, is_suspect, lapses_at, expires_at }
            }
        };
        self.suspects += usize::from(is_suspect);
        if let Some(replaced) = self.runs.insert((queue_id, range.first), run) {
            self.suspects -= usize::from(replaced.is_suspect);
        }
        if self.runs.len() >= self.prunes_at_len {
            self.prune(now);
        }
    }

    /// Forgets the messages that the application has settled.
    pub(super) fn release(&mut self, queue_id: usize, range: Range) {
        self.remove(queue_id, range, |run| run.is_delivered_as(range));
    }

    /// Notes that the lease of a message lasts until `until`.
    pub(super) fn extend(&mut self, queue_id: usize, range: Range, until: Instant) {
        let mut later = self.runs.range_mut((queue_id, range.first)..=(queue_id, u64::MAX));
        if let Some((_, run)) = later.next().filter(|(_, run)| run.range.first <= range.first) {
            run.expires_at = run.expires_at.max(until);
        }
    }

    /// Returns until when the next message must wait, unless those in hand are settled sooner.
    #[inline]
    pub(super) fn holds_back(&mut self, is_suspect: bool, now: Instant) -> Option<Instant> {
        if !is_suspect && self.suspects == 0 {
            return None;
        }
        if self.runs.values().any(|run| run.lapses_at <= now && now < run.expires_at) {
            return None;
        }
        self.prune(now);
        let is_isolating = is_suspect || self.suspects > 0;
        self.runs.values().map(|run| run.lapses_at).min().filter(|_| is_isolating)
    }

    /// Removes and returns the messages whose leases have not ended.
    pub(super) fn drain(&mut self, now: Instant) -> Vec<(Q, Range)> {
        self.prune(now);
        std::mem::take(self).runs.into_values().map(|run| (run.queue, run.range)).collect()
    }

    fn prune(&mut self, now: Instant) {
        self.runs.retain(|_, run| now < run.expires_at);
        self.suspects = self.runs.values().filter(|run| run.is_suspect).count();
        self.prunes_at_len = PRUNED_LEN_MIN.max(2 * self.runs.len());
    }

    /// Removes the offsets of `range` from the runs that `selects` accepts.
    fn remove(&mut self, queue_id: usize, range: Range, selects: impl Fn(&Run<Q>) -> bool) {
        let end = last(range) + 1;
        let mut from = range.first;
        while from < end
            && let Some((&key, run)) =
                self.runs.range_mut((queue_id, from)..=(queue_id, u64::MAX)).next()
            && run.range.first < end
        {
            let run_end = key.1 + 1;
            from = run_end;
            if !selects(run) {
                continue;
            }
            let head = (run.range.first < range.first).then(|| {
                let count = (range.first - run.range.first) as u32;
                Run { range: Range { count, ..run.range }, ..run.clone() }
            });
            if end < run_end {
                run.range = Range { first: end, count: (run_end - end) as u32, ..run.range };
            } else {
                self.suspects -= usize::from(run.is_suspect);
                self.runs.remove(&key);
            }
            self.runs.extend(head.map(|head| ((queue_id, last(head.range)), head)));
        }
    }
}

impl<Q> Run<Q> {
    fn is_delivered_as(&self, range: Range) -> bool {
        (self.range.attempt, self.range.epoch) == (range.attempt, range.epoch)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LEASE: Duration = Duration::from_secs(30);

    fn range(first: u64, count: u32) -> Range {
        Range { first, count, attempt: 1, epoch: 0 }
    }

    fn take(hand: &mut InHand<usize>, queue_id: usize, offset: u64, is_suspect: bool, at: Instant) {
        let taken = Taken { queue_id, range: range(offset, 1), is_suspect, lease: LEASE };
        hand.take(taken, at, || queue_id);
    }

    #[test]
    fn only_the_unsettled_messages_stay_in_hand() {
        let now = Instant::now();
        let mut hand = InHand::default();
        for offset in 0..6 {
            take(&mut hand, 1, offset, false, now);
        }
        take(&mut hand, 2, 2, false, now);
        hand.release(1, range(0, 1));
        hand.release(1, range(2, 2));
        hand.release(1, Range { attempt: 2, ..range(5, 1) });
        assert_eq!(hand.drain(now), [(1, range(1, 1)), (1, range(4, 2)), (2, range(2, 1))]);
    }

    #[test]
    fn a_message_is_in_hand_only_while_its_lease_lasts() {
        let now = Instant::now();
        let mut hand = InHand::default();
        take(&mut hand, 1, 0, false, now);
        take(&mut hand, 1, 5, false, now);
        hand.extend(1, range(5, 1), now + 2 * LEASE);
        assert_eq!(hand.drain(now + LEASE), [(1, range(5, 1))]);
    }

    #[test]
    fn a_suspect_is_alone_in_hand_for_a_third_of_a_lease() {
        let now = Instant::now();
        let lapse = now + LEASE / 3;
        let mut hand = InHand::default();
        take(&mut hand, 1, 0, false, now);
        assert_eq!((hand.holds_back(false, now), hand.holds_back(true, now)), (None, Some(lapse)));
        hand.release(1, range(0, 1));
        assert_eq!(hand.holds_back(true, now), None);
        take(&mut hand, 1, 1, true, now);
        assert_eq!(
            (hand.holds_back(false, now), hand.holds_back(true, lapse)),
            (Some(lapse), None)
        );
        hand.release(1, range(1, 1));
        assert_eq!(hand.holds_back(false, now), None);
    }
}
