//! Decides how long the gateway holds a call whose topic has no reachable owner.
//!
//! Holding turns a move, a failover or a restart into latency. If none of them is likely to end the
//! outage, the client is better served by the reason.

use danube_catalog::{Catalog, Topic};
use danube_core::WallMs;
use danube_core::clock::is_in_future;
use std::time::Duration;

/// The longest that a call is held.
const OWNER_WAIT_TIMEOUT: Duration = Duration::from_secs(15);
/// How long after an owner was declared dead producers and consumers still wait for its restart.
const RESTART_WINDOW: Duration = Duration::from_secs(10);
/// The shortest that a call is held. It lets this broker's catalog learn of an owner that has just
/// returned, and paces clients that retry without a backoff.
const SHORTEST_HOLD: Duration = Duration::from_secs(1);

/// Returns how long the topic's owner has been dead with no failover under way, or `None` if the
/// owner is reachable or a successor is taking over.
pub(super) fn stranded_for(view: &Catalog, topic: &Topic, now: WallMs) -> Option<Duration> {
    let since =
        view.broker(topic.owner)?.unreachable_since.filter(|_| !view.is_failing_over(topic))?;
    Some(outage(since, now))
}

/// Returns the length of an outage. One that begins in the future was stamped by another time, and
/// counts as long, or else every call would be held in full until that time.
fn outage(since: WallMs, now: WallMs) -> Duration {
    if is_in_future(since, now) {
        return RESTART_WINDOW;
    }
    Duration::from_millis(now.0.saturating_sub(since.0))
}

/// Returns the total time for which to hold a call that has been held for `held` so far.
pub(super) fn limit(held: Duration, stranded_for: Option<Duration>, is_client: bool) -> Duration {
    match stranded_for {
        None => OWNER_WAIT_TIMEOUT,
        Some(stranded_for) if is_client => {
            let rest = RESTART_WINDOW.saturating_sub(stranded_for);
            (held + rest).clamp(SHORTEST_HOLD, OWNER_WAIT_TIMEOUT)
        }
        Some(_) => SHORTEST_HOLD,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_call_waits_for_a_failover_or_a_restart_but_not_for_a_broker_that_stays_down() {
        let secs = Duration::from_secs;
        let limit = |held, stranded_for: Option<u64>, is_client| {
            limit(secs(held), stranded_for.map(secs), is_client).as_secs()
        };
        assert_eq!([limit(0, None, true), limit(0, None, false)], [15, 15]);
        assert_eq!([limit(0, Some(3), true), limit(7, Some(10), true)], [7, 7]);
        assert_eq!([limit(0, Some(60), true), limit(0, Some(0), false)], [1, 1]);
        // The leader's clock may be ahead, so that the outage never appears to grow.
        assert_eq!(limit(15, Some(0), true), 15);
    }

    #[test]
    fn a_clock_jump_shortens_the_hold_and_never_prolongs_it() {
        const NOW: u64 = 1_800_000_000_000;
        const DAY: u64 = 86_400_000;
        let held_s = |since, now| {
            limit(Duration::ZERO, Some(outage(WallMs(since), WallMs(now))), true).as_secs()
        };
        for wrong in [NOW + DAY, NOW - DAY] {
            assert_eq!(held_s(NOW - 3_000, wrong), 1, "while the time is wrong");
            assert_eq!(held_s(wrong - 3_000, wrong), 7, "declared dead meanwhile");
            assert_eq!(held_s(wrong - 3_000, NOW), 1, "after the correction");
        }
        assert_eq!(held_s(NOW + 2_000, NOW), 10, "the leader's clock is slightly ahead");
    }
}
