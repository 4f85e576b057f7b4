//! When a frame is worth sending.
//!
//! A frame costs both sides more than ten small messages do, and a client with many topics would send a frame for each few of
//! them. So while many answers are awaited, what is small waits for company, as in Nagle's algorithm: until the frame is half as
//! large as what is under way, which takes no longer than half a round trip.
//!
//! Law: with fewer than four answers awaited nothing waits, and nothing waits longer than [`WAIT_MAX`] after the last frame, and the
//! tick of the runtime's timer.

use std::time::{Duration, Instant};

/// So many speakers are worth a frame, however much is under way.
const SPEAKERS_ENOUGH: usize = 100;
/// An answer that takes longer is that of a slow topic, which others must not wait for.
const WAIT_MAX: Duration = Duration::from_millis(1);

/// Whether what a producer or a consumer has to say may wait for others.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Haste {
    /// A batch that is not full, or acks.
    Patient,
    /// Anything else.
    Urgent,
}

/// See the module documentation.
#[derive(Debug, Default)]
pub(super) struct Pace {
    /// Answers that are soon to come, at least.
    awaited: usize,
    is_urgent: bool,
    last_frame: Option<Instant>,
}

impl Pace {
    /// Somebody has something to say.
    pub(super) fn asked(&mut self, haste: Haste) {
        self.is_urgent |= haste == Haste::Urgent;
    }

    /// Whether what so many have to say is to be sent now.
    pub(super) fn is_due(&self, speakers: usize) -> bool {
        speakers >= if self.is_urgent { 1 } else { self.enough() }
    }

    fn enough(&self) -> usize {
        (self.awaited / 2).clamp(1, SPEAKERS_ENOUGH)
    }

    /// All who had something to say are about to.
    pub(super) fn taken(&mut self) {
        self.is_urgent = false;
    }

    /// A frame has left that brings so many answers.
    pub(super) fn sent(&mut self, answers: usize, now: Instant) {
        self.awaited += answers;
        self.last_frame = Some(now);
    }

    pub(super) fn answered(&mut self, answers: usize) {
        self.awaited = self.awaited.saturating_sub(answers);
    }

    /// Until when anybody may be kept waiting; from then on the answers are not counted on.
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

    /// How many patient speakers it takes for a frame.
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
