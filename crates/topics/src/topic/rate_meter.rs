//! Measures a rate over a window that grows as events get rarer, so that a busy topic's rate is
//! current within seconds and a slow queue's rate is not rounded to whole events a second.
//!
//! The window is two consecutive buckets of events. It begins and ends with an event, so a steady
//! rate is exact at any time.

use danube_core::Tick;

/// A bucket is full once it has this many events.
const BUSY_EVENTS: u32 = 64;
/// A bucket is also full once it has this many events and is [`SLOW_BUCKET_MS`] old.
const SLOW_EVENTS: u32 = 4;
const SLOW_BUCKET_MS: u64 = 30_000;
/// After a pause of this length, the events before it are forgotten.
const FORGOTTEN_AFTER_MS: u64 = 900_000;
/// Once a rate is known, past events are forgotten after a pause of this many windows, but not
/// before [`SHORTEST_PAUSE_MS`]. The pause would otherwise dilute the rate that follows it.
const PAUSE_WINDOWS: u64 = 4;
const SHORTEST_PAUSE_MS: u64 = 60_000;
/// How long a rate stays valid without an event, beyond the length of its window.
const VALID_MS: u64 = 2_500;

/// A measured rate.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Rate {
    pub(super) per_1000_s: u64,
    /// When the rate expires and reads as 0, unless another event occurs. It must expire, because
    /// an idle topic does not update its rates.
    pub(super) valid_until: Tick,
}

#[derive(Debug, Clone, Copy, Default)]
struct Bucket {
    start: Tick,
    events: u32,
}

#[derive(Debug, Default)]
pub(super) struct RateMeter {
    previous: Bucket,
    current: Bucket,
    /// When the events so far will be forgotten.
    forgets_at: Tick,
}

impl RateMeter {
    /// Adds the events of the last `span_ms`. Returns the new rate, or `None` if there were none.
    pub(super) fn add(&mut self, now: Tick, events: u32, span_ms: u64) -> Option<Rate> {
        if events == 0 {
            return None;
        }
        let is_first = now >= self.forgets_at;
        self.forgets_at = now.after_ms(FORGOTTEN_AFTER_MS);
        if is_first {
            self.previous = Bucket { start: now, events: 0 };
            self.current = self.previous;
            // The first event only starts the window, so it is not counted.
            return Some(rate(now, u64::from(events - 1), span_ms));
        }
        self.current.events = self.current.events.saturating_add(events);
        let total = u64::from(self.previous.events) + u64::from(self.current.events);
        let window_ms = now.0.saturating_sub(self.previous.start.0);
        let measured = rate(now, total, window_ms);
        if total >= u64::from(SLOW_EVENTS) {
            let pause_ms = (PAUSE_WINDOWS * window_ms).clamp(SHORTEST_PAUSE_MS, FORGOTTEN_AFTER_MS);
            self.forgets_at = now.after_ms(pause_ms);
        }
        let is_old = now >= self.current.start.after_ms(SLOW_BUCKET_MS);
        if self.current.events >= if is_old { SLOW_EVENTS } else { BUSY_EVENTS } {
            self.previous = self.current;
            self.current = Bucket { start: now, events: 0 };
        }
        Some(measured)
    }
}

fn rate(now: Tick, events: u64, window_ms: u64) -> Rate {
    let window_ms = window_ms.max(1);
    let per_1000_s = (events * 1_000_000 + window_ms / 2) / window_ms;
    Rate { per_1000_s, valid_until: now.after_ms(window_ms + VALID_MS) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_slow_rate_is_exact_and_lasts_until_the_next_event() {
        for (events, gap_ms, expected) in [(1, 4_000, 250), (4, 16_000, 250), (1, 500_000, 2)] {
            let mut meter = RateMeter::default();
            meter.add(Tick(0), events, 1_000);
            for step in 1..100 {
                let now = Tick(step * gap_ms);
                assert_eq!(meter.add(Tick(now.0 - 1_000), 0, 1_000), None);
                let rate = meter.add(now, events, 1_000).expect("there are events");
                assert_eq!(rate.per_1000_s, expected, "{events} in {gap_ms} ms");
                assert!(rate.valid_until > now.after_ms(gap_ms));
            }
        }
    }

    #[test]
    fn a_pause_does_not_dilute_a_slow_rate() {
        let mut meter = RateMeter::default();
        for step in 0..50 {
            meter.add(Tick(step * 4_000), 1, 1_000);
        }
        meter.add(Tick(800_000), 1, 1_000);
        assert_eq!(meter.add(Tick(804_000), 1, 1_000).map(|rate| rate.per_1000_s), Some(250));
    }

    #[test]
    fn a_busy_rate_forgets_a_pause_and_ends_within_seconds() {
        let mut meter = RateMeter::default();
        assert_eq!(meter.add(Tick(0), 1, 1_000).map(|rate| rate.per_1000_s), Some(0));
        meter.add(Tick(300_000), 500, 1_000);
        meter.add(Tick(301_000), 500, 1_000);
        let expected = Rate { per_1000_s: 500_000, valid_until: Tick(306_500) };
        assert_eq!(meter.add(Tick(302_000), 500, 1_000), Some(expected));
    }
}
