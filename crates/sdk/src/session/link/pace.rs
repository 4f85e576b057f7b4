//! Decides when a session sends a frame, in the manner of Nagle's algorithm.
//!
//! A frame costs both sides more than ten small messages, and a client with many topics would
//! otherwise send very small frames. While many responses are outstanding, small writes wait until
//! the number of ready senders reaches half the number of outstanding responses, which takes at
//! most half a round trip.
//!
//! Invariant: nothing is delayed while fewer than four responses are outstanding, and no delay
//! extends past [`WAIT_MAX`] after the last frame, plus one timer tick.

use std::time::{Duration, Instant};

/// Number of ready senders that always triggers a frame, however many responses are outstanding.
const SPEAKERS_ENOUGH: usize = 100;
/// Maximum delay after the last frame. A response that takes longer comes from a slow topic, which
/// must not hold up the others.
const WAIT_MAX: Duration = Duration::from_millis(1);

/// Whether a producer's or consumer's pending data may be delayed to share a frame with others.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Haste {
    /// May be delayed: a partial batch, or acks.
    Patient,
    /// Must be sent immediately: full batches, credit and control requests.
    Urgent,
}

/// Delays small frames while many responses are outstanding.
#[derive(Debug, Default)]
pub(super) struct Pace {
    /// Lower bound on the number of responses that are expected soon.
    awaited: usize,
    is_urgent: bool,
    last_frame: Option<Instant>,
}

impl Pace {
    /// Records that a sender became ready with the given urgency.
    pub(super) fn asked(&mut self, haste: Haste) {
        self.is_urgent |= haste == Haste::Urgent;
    }

    /// Returns whether a frame should be sent now, given the number of ready senders.
    pub(super) fn is_due(&self, speakers: usize) -> bool {
        speakers >= if self.is_urgent { 1 } else { self.enough() }
    }

    fn enough(&self) -> usize {
        (self.awaited / 2).clamp(1, SPEAKERS_ENOUGH)
    }

    /// Resets the urgency after the ready senders have been taken for a frame.
    pub(super) fn taken(&mut self) {
        self.is_urgent = false;
    }

    /// Records a sent frame and the number of responses that it will cause.
    pub(super) fn sent(&mut self, answers: usize, now: Instant) {
        self.awaited += answers;
        self.last_frame = Some(now);
    }

    pub(super) fn answered(&mut self, answers: usize) {
        self.awaited = self.awaited.saturating_sub(answers);
    }

    /// Returns the time until which senders may be delayed. Once it has passed, the outstanding
    /// responses no longer count.
    pub(super) fn deadline(&mut self, now: Instant) -> Option<Instant> {
        let deadline = self.last_frame.filter(|_| self.enough() > 1)? + WAIT_MAX;
        if deadline <= now {
            self.awaited = 0;
        }
        (deadline > now).then_some(deadline)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the smallest number of ready senders that triggers a frame.
    fn least(pace: &Pace) -> Option<usize> {
        (0..1_000).find(|speakers| pace.is_due(*speakers))
    }

    #[test]
    fn a_frame_is_half_of_what_is_under_way_unless_somebody_is_in_a_hurry() {
        let (mut pace, now) = (Pace::default(), Instant::now());
        pace.sent(3, now);
        assert_eq!((least(&pace), pace.deadline(now)), (Some(1), None), "and no timer");
        pace.sent(37, now);
        pace.asked(Haste::Patient);
        assert_eq!(least(&pace), Some(20));
        pace.asked(Haste::Urgent);
        pace.asked(Haste::Patient);
        assert_eq!(least(&pace), Some(1));
        pace.taken();
        pace.sent(10_000, now);
        assert_eq!(least(&pace), Some(SPEAKERS_ENOUGH));
        pace.answered(10_030);
        assert_eq!(least(&pace), Some(5));
        pace.answered(11);
        assert_eq!(least(&pace), Some(1));
    }

    #[test]
    fn answers_that_do_not_come_are_waited_for_once() {
        let (mut pace, now) = (Pace::default(), Instant::now());
        pace.sent(40, now);
        assert_eq!(pace.deadline(now), Some(now + WAIT_MAX));
        assert_eq!((pace.deadline(now + WAIT_MAX), least(&pace)), (None, Some(1)));
        pace.sent(1, now + WAIT_MAX);
        assert_eq!(least(&pace), Some(1));
    }
}
