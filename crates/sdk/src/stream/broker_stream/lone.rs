//! Detects a stream whose client publishes one message at a time.
//!
//! A lone message, the only one in flight, is sent from its caller's thread. Any other is left to
//! the connection's task, so that the messages that follow it join its batch. The previous
//! publishes predict whether the next one will be alone.

/// The number of consecutive lone publishes after which the next is expected to be alone too.
const STREAK_MIN: u32 = 4;

/// Counts consecutive publishes that were the only message in flight: not batched, and sent after
/// the previous one was answered.
#[derive(Debug, Default)]
pub(super) struct LonePublishes {
    streak: u32,
    awaits_response: bool,
}

impl LonePublishes {
    /// Records a frame with this many published messages.
    pub(super) fn sent(&mut self, messages: u32) {
        if messages == 0 {
            return;
        }
        let is_lone = messages == 1 && !self.awaits_response;
        self.streak = if is_lone { self.streak.saturating_add(1) } else { 0 };
        self.awaits_response = true;
    }

    /// Records a frame that acknowledges messages.
    pub(super) fn acked(&mut self) {
        self.awaits_response = false;
    }

    /// Returns whether a message that is published now is expected to be the only one in flight.
    pub(super) fn is_expected(&self) -> bool {
        self.streak >= STREAK_MIN && !self.awaits_response
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_batch_or_a_second_publish_in_flight_ends_the_streak() {
        for (frames, is_expected) in
            [(&[0, 1, 0][..], true), (&[2][..], false), (&[1, 1][..], false)]
        {
            let mut lone = LonePublishes::default();
            for _ in 0..STREAK_MIN {
                assert!(!lone.is_expected());
                lone.sent(1);
                lone.acked();
            }
            assert!(lone.is_expected());
            frames.iter().for_each(|messages| lone.sent(*messages));
            assert!(!lone.is_expected(), "a publish is in flight");
            lone.acked();
            assert_eq!(lone.is_expected(), is_expected, "{frames:?}");
        }
    }
}
