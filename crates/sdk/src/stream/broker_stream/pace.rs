//! Decides when a stream sends a frame, in the manner of Nagle's algorithm.
//!
//! Sending a frame costs client and broker more than processing ten small messages, and a client
//! with many topics would otherwise send very small frames. While many responses are outstanding,
//! small writes wait until the number of producers and consumers with pending data reaches half the
//! number of outstanding responses, which takes at most half a round trip.
//!
//! Invariant: nothing is delayed while fewer than four responses are outstanding, and no delay
//! extends past [`WAIT_MAX`] after the last frame, plus one timer tick.

use std::time::{Duration, Instant};

/// A frame is sent without further delay once this many producers and consumers have pending data,
/// however many responses are outstanding.
const SENDERS_PER_FRAME_TARGET: usize = 100;
/// Maximum time after the previous frame for which small writes are delayed while responses are
/// outstanding. The limit keeps a topic that responds slowly from delaying the other topics.
const WAIT_MAX: Duration = Duration::from_millis(1);

/// Whether a producer's or consumer's pending data may be delayed to share a frame with others.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum SendUrgency {
    /// The data may wait briefly to share a frame with other data. Used for partial batches and
    /// acks.
    Deferrable,
    /// The data must be sent at once. Used for full batches, flow-control credit, and open,
    /// subscribe and close requests.
    Urgent,
}

/// Delays small outgoing frames while many broker responses are outstanding, so that they merge
/// into larger frames, as in Nagle's algorithm.
#[derive(Debug, Default)]
pub(super) struct FramePacer {
    /// Number of sent requests for which the broker's response is expected soon. It may undercount.
    outstanding: usize,
    is_urgent: bool,
    last_frame: Option<Instant>,
}

impl FramePacer {
    /// Records that a producer or consumer has data to send. Urgent data makes the next frame due
    /// at once.
    pub(super) fn sender_ready(&mut self, urgency: SendUrgency) {
        self.is_urgent |= urgency == SendUrgency::Urgent;
    }

    /// Returns whether a frame should be sent now, given that `senders` producers and consumers
    /// have pending data.
    pub(super) fn is_due(&self, senders: usize) -> bool {
        senders >= if self.is_urgent { 1 } else { self.threshold() }
    }

    fn threshold(&self) -> usize {
        (self.outstanding / 2).clamp(1, SENDERS_PER_FRAME_TARGET)
    }

    /// Clears the urgent flag, after the pending data has been taken to build a frame.
    pub(super) fn taken(&mut self) {
        self.is_urgent = false;
    }

    /// Records a sent frame and the number of responses that it will cause.
    pub(super) fn sent(&mut self, responses: usize, now: Instant) {
        self.outstanding += responses;
        self.last_frame = Some(now);
    }

    pub(super) fn responses_received(&mut self, responses: usize) {
        self.outstanding = self.outstanding.saturating_sub(responses);
    }

    /// Returns the time until which small writes may be delayed, or `None` if they need not wait.
    /// Once that time has passed, resets the count of outstanding responses to zero so that slow
    /// responses delay nothing further.
    pub(super) fn deadline(&mut self, now: Instant) -> Option<Instant> {
        let deadline = self.last_frame.filter(|_| self.threshold() > 1)? + WAIT_MAX;
        if deadline <= now {
            self.outstanding = 0;
        }
        (deadline > now).then_some(deadline)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns how many producers and consumers must have pending data before `pace` sends a frame.
    fn senders_needed(pace: &FramePacer) -> Option<usize> {
        (0..1_000).find(|senders| pace.is_due(*senders))
    }

    #[test]
    fn threshold_is_half_the_outstanding_responses_unless_urgent() {
        let mut pace = FramePacer::default();
        let now = Instant::now();
        pace.sent(3, now);
        assert_eq!((senders_needed(&pace), pace.deadline(now)), (Some(1), None), "no delay");
        pace.sent(37, now);
        pace.sender_ready(SendUrgency::Deferrable);
        assert_eq!(senders_needed(&pace), Some(20));
        pace.sender_ready(SendUrgency::Urgent);
        pace.sender_ready(SendUrgency::Deferrable);
        assert_eq!(senders_needed(&pace), Some(1));
        pace.taken();
        pace.sent(10_000, now);
        assert_eq!(senders_needed(&pace), Some(SENDERS_PER_FRAME_TARGET));
        pace.responses_received(10_030);
        assert_eq!(senders_needed(&pace), Some(5));
        pace.responses_received(11);
        assert_eq!(senders_needed(&pace), Some(1));
    }

    #[test]
    fn late_responses_delay_only_one_frame() {
        let mut pace = FramePacer::default();
        let now = Instant::now();
        pace.sent(40, now);
        assert_eq!(pace.deadline(now), Some(now + WAIT_MAX));
        assert_eq!((pace.deadline(now + WAIT_MAX), senders_needed(&pace)), (None, Some(1)));
        pace.sent(1, now + WAIT_MAX);
        assert_eq!(senders_needed(&pace), Some(1));
    }
}
