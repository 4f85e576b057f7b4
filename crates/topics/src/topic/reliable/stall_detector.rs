//! Rate-limits reports of a stalled subscription: one that delivers nothing although it could.
//!
//! The engine decides what counts as a stall. It is reported when it begins, and then at most once
//! per [`REPORT_INTERVAL_MS`].

use danube_core::Tick;
use danube_core::delivery::WaitReason;
use std::fmt;

/// Minimum time between two stall reports for one subscription, in milliseconds.
const REPORT_INTERVAL_MS: u64 = 60_000;

/// Tracks whether one subscription is stalled and when that was last reported.
#[derive(Debug, Default)]
pub(super) struct StallDetector {
    stall: Option<Stall>,
    /// When a stall was last reported. Kept after the stall ends.
    reported_at: Option<Tick>,
}

/// A stall that is still in progress.
#[derive(Debug)]
struct Stall {
    since: Tick,
}

/// A report of a stalled subscription, for the broker's log.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct StallAlarm {
    /// The cause of the stall.
    pub(super) why: WaitReason,
    /// Time since the stall was first observed, in milliseconds.
    pub(super) for_ms: u64,
}

impl fmt::Display for StallAlarm {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "the subscription is stalled although a consumer is free: {}; please report it, \
             and restart the broker to resume delivery",
            self.why
        )
    }
}

impl StallDetector {
    /// Records whether the subscription is stalled now. Returns an alarm if a report is due.
    pub(super) fn observe(&mut self, now: Tick, stall: Option<WaitReason>) -> Option<StallAlarm> {
        let Some(why) = stall else {
            self.stall = None;
            return None;
        };
        let since = self.stall.get_or_insert(Stall { since: now }).since;
        // Rate-limit intermittent stalls too.
        if self.remind_at().is_some_and(|at| now < at) {
            return None;
        }
        self.reported_at = Some(now);
        Some(StallAlarm { why, for_ms: now.0.saturating_sub(since.0) })
    }

    /// Returns when to check for a stall again if no event arrives. `overdue_at` is when the
    /// engine's pending operation times out.
    pub(super) fn next_deadline(&self, overdue_at: Option<Tick>) -> Option<Tick> {
        match self.stall {
            Some(_) => self.remind_at(),
            None => overdue_at,
        }
    }

    fn remind_at(&self) -> Option<Tick> {
        self.reported_at.map(|reported_at| reported_at.after_ms(REPORT_INTERVAL_MS))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use danube_core::Offset;
    use danube_core::delivery::OverdueOperation;
    use expect_test::expect;

    #[test]
    fn an_alarm_states_its_cause() {
        let operation = OverdueOperation::Read { from: Offset(7) };
        let alarm =
            StallAlarm { why: WaitReason::Overdue { operation, for_ms: 12_000 }, for_ms: 0 };
        expect!["the subscription is stalled although a consumer is free: stalled: the read of the log from offset 7 is overdue for 12.0 s, which is a defect of the broker; please report it, and restart the broker to resume delivery"].assert_eq(&alarm.to_string());
    }

    #[test]
    fn a_stall_is_reported_at_once_and_then_every_minute() {
        let mut detector = StallDetector::default();
        assert_eq!(detector.observe(Tick(5), None), None);
        assert_eq!(detector.next_deadline(Some(Tick(7))), Some(Tick(7)));
        let stalled = || Some(WaitReason::Stalled);
        let alarm = |for_ms| Some(StallAlarm { why: WaitReason::Stalled, for_ms });
        assert_eq!(detector.observe(Tick(10), stalled()), alarm(0));
        assert_eq!(detector.next_deadline(Some(Tick(7))), Some(Tick(60_010)), "no busy waiting");
        assert_eq!(detector.observe(Tick(60_009), stalled()), None);
        assert_eq!(detector.observe(Tick(60_010), stalled()), alarm(60_000));
        assert_eq!(detector.observe(Tick(60_020), None), None);
        assert_eq!(detector.next_deadline(None), None);
        assert_eq!(
            detector.observe(Tick(60_030), stalled()),
            None,
            "an intermittent stall is rate-limited too"
        );
        assert_eq!(detector.observe(Tick(120_010), stalled()), alarm(59_980));
    }
}
