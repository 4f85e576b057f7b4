//! The send window of one producer: the batches that the cluster has neither acknowledged nor
//! refused yet.
//!
//! The send window starts at one batch and grows by one with each response. It starts small because
//! after refusing a message, the cluster discards all later ones in flight.

use std::collections::VecDeque;
use std::ops::Range;

/// Maximum number of unacknowledged batches for one producer. This limit and `BYTES_MAX` are half
/// of what a broker allows a producer.
pub(crate) const BATCHES_MAX: usize = 32;
const BYTES_MAX: usize = 8 << 20;

#[derive(Debug)]
struct SentBatch {
    offsets: Range<u64>,
    bytes: usize,
    unanswered: u64,
    /// Whether the batch has skip markers, which stand in for dead-lettered messages. The cluster
    /// splits the batch at each marker and counts every part against its limit on batches in
    /// flight, so no further batch is sent until this one is answered.
    has_skips: bool,
}

#[derive(Debug)]
pub(crate) struct Window {
    next: u64,
    batches: VecDeque<SentBatch>,
    batches_max: usize,
}

impl Window {
    pub(crate) fn new(next: u64) -> Window {
        Window { next, batches: VecDeque::new(), batches_max: 1 }
    }

    /// Returns the first offset of the next batch.
    pub(crate) fn next(&self) -> u64 {
        self.next
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.batches.is_empty()
    }

    pub(crate) fn has_capacity(&self) -> bool {
        self.batches.len() < self.batches_max
            && self.batches.iter().map(|batch| batch.bytes).sum::<usize>() < BYTES_MAX
            && self.batches.back().is_none_or(|batch| !batch.has_skips)
    }

    pub(crate) fn push(&mut self, count: u64, bytes: usize, has_skips: bool) {
        let offsets = self.next..self.next + count;
        self.next = offsets.end;
        self.batches.push_back(SentBatch { offsets, bytes, unanswered: count, has_skips });
    }

    /// Records an ack or a refusal for `offsets`. Returns false if any of them was not in flight.
    pub(crate) fn answer(&mut self, offsets: &Range<u64>) -> bool {
        let mut matched = 0;
        for batch in &mut self.batches {
            let start = batch.offsets.start;
            let end = batch.offsets.end;
            let overlap = offsets.end.min(end).saturating_sub(offsets.start.max(start));
            matched += overlap.min(batch.unanswered);
            batch.unanswered = batch.unanswered.saturating_sub(overlap);
        }
        while self.batches.front().is_some_and(|batch| batch.unanswered == 0) {
            self.batches.pop_front();
            self.batches_max = BATCHES_MAX.min(self.batches_max + 1);
        }
        matched > 0 && matched == offsets.end - offsets.start
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    proptest! {
        #[test]
        fn the_window_is_bounded_and_empty_exactly_when_all_is_answered(
            steps in prop::collection::vec((1..4_u64, 0..1_usize << 20, any::<usize>()), 0..400),
        ) {
            let mut window = Window::new(10);
            let mut unanswered = Vec::new();
            for (count, bytes, pick) in steps {
                if window.has_capacity() {
                    unanswered.extend(window.next()..window.next() + count);
                    window.push(count, bytes, pick % 9 == 0);
                } else {
                    let offset = unanswered.swap_remove(pick % unanswered.len());
                    prop_assert!(window.answer(&(offset..offset + 1)));
                }
                prop_assert!(!window.answer(&(window.next()..window.next() + 1)));
                prop_assert_eq!(window.is_empty(), unanswered.is_empty());
                prop_assert!(window.batches.len() <= BATCHES_MAX);
            }
        }
    }
}
