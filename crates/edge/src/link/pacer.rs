//! Flow control for one stream: limits the bytes in flight, and distinguishes a slow link from a
//! dead one.
//!
//! The broker confirms each frame when it reads it. The window is the number of bytes that the link
//! has been observed to carry in a few seconds, so a longer silence means a dead link. A frame that
//! exceeds the window gets as much extra time as the slowest supported link would need.

use danube_core::Tick;
use std::collections::VecDeque;

const WINDOW_BYTES_MIN: u64 = 8 << 10;
const WINDOW_BYTES_MAX: u64 = 4 << 20;
const BATCH_BYTES_MAX: u64 = 256 << 10;
/// Target time, in milliseconds, for the link to carry one full flow-control window. The window is
/// sized from this and the measured throughput.
const WINDOW_MS: u64 = 3_000;
/// Throughput, in bytes per second, of the slowest supported link between an edge and its cluster.
const BYTES_PER_SECOND_MIN: u64 = 1_000;
const PING_AFTER_SECONDS: u64 = 5;
const SILENT_SECONDS_MAX: u64 = 7;

/// Returns the maximum size of a batch in bytes. It is a fraction of the window and of the rate
/// limit, so that the topics on a stream take turns.
pub(super) fn batch_bytes(window: u64, bytes_per_second: u64) -> usize {
    let budget = if bytes_per_second == 0 { window } else { window.min(bytes_per_second) };
    (budget / 4).clamp(1, BATCH_BYTES_MAX) as usize
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Liveness {
    Alive,
    /// The stream is idle, and the caller must send an empty frame to test the link.
    Ping,
    Dead,
}

#[derive(Debug)]
struct SentFrame {
    at: Tick,
    bytes: u64,
    /// The bytes in flight when this frame was sent, including the frame itself.
    in_flight: u64,
    silent_seconds_max: u64,
}

#[derive(Debug, Default)]
pub(super) struct Pacer {
    frames: VecDeque<SentFrame>,
    in_flight: u64,
    /// The number of bytes that the link has been measured to carry in [`WINDOW_MS`] milliseconds.
    capacity: u64,
    silent_seconds: u64,
}

impl Pacer {
    /// Returns the flow-control window's size in bytes, or `None` if the bytes in flight already
    /// fill the window.
    pub(super) fn available_window(&self) -> Option<u64> {
        let window = self.capacity.clamp(WINDOW_BYTES_MIN, WINDOW_BYTES_MAX);
        (self.in_flight < window).then_some(window)
    }

    pub(super) fn on_sent(&mut self, at: Tick, bytes: u64) {
        if self.frames.is_empty() {
            self.silent_seconds = 0;
        }
        self.in_flight += bytes;
        let extra = bytes.saturating_sub(self.capacity) / BYTES_PER_SECOND_MIN;
        let in_flight = self.in_flight;
        let silent_seconds_max = SILENT_SECONDS_MAX + extra;
        self.frames.push_back(SentFrame { at, bytes, in_flight, silent_seconds_max });
    }

    /// Records that the broker has read the oldest frame in flight.
    pub(super) fn on_confirmed(&mut self, now: Tick) {
        let Some(frame) = self.frames.pop_front() else { return };
        self.in_flight -= frame.bytes;
        self.silent_seconds = 0;
        let took_ms = now.0.saturating_sub(frame.at.0);
        // A fast confirmation may be due to a traffic shaper's burst allowance, so the estimate of
        // the link's capacity is capped at four times the bytes that were in flight.
        let carried = frame.in_flight * WINDOW_MS / took_ms.max(WINDOW_MS / 4);
        self.capacity = if took_ms <= WINDOW_MS {
            self.capacity.max(carried)
        } else {
            self.capacity.min(carried)
        };
    }

    /// Checks the link's liveness; call it once a second. It counts calls instead of reading a
    /// clock, so that a pause of this process is not mistaken for a silent link.
    pub(super) fn on_second(&mut self) -> Liveness {
        self.silent_seconds += 1;
        match self.frames.front() {
            Some(frame) if self.silent_seconds > frame.silent_seconds_max => Liveness::Dead,
            None if self.silent_seconds >= PING_AFTER_SECONDS => Liveness::Ping,
            _ => Liveness::Alive,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use danube_core::rate::RateLimit;
    use proptest::prelude::*;

    /// Sends for a minute over a link of `speed` bytes a second. Returns the bytes sent.
    fn saturate(pacer: &mut Pacer, speed: u64, delay_ms: u64, message: u64, rate: u32) -> u64 {
        let mut limit = RateLimit::new(rate);
        let mut due = VecDeque::new();
        let mut busy_until = 0;
        let mut sent = 0;
        for now in (0..60_000).step_by(20) {
            while due.front().is_some_and(|due| *due <= now) {
                due.pop_front();
                pacer.on_confirmed(Tick(now));
            }
            while let Some(window) =
                pacer.available_window().filter(|_| limit.wait_ms(Tick(now)) == 0)
            {
                let bytes = message.max(batch_bytes(window, rate.into()) as u64);
                pacer.on_sent(Tick(now), bytes);
                limit.take(bytes);
                busy_until = now.max(busy_until) + bytes * 1_000 / speed;
                due.push_back(busy_until + delay_ms);
                sent += bytes;
            }
            assert!(pacer.in_flight < WINDOW_BYTES_MAX + message.max(BATCH_BYTES_MAX));
            assert!(now % 1_000 != 0 || pacer.on_second() != Liveness::Dead);
        }
        sent
    }

    proptest! {
        #[test]
        fn a_slow_link_is_filled_and_never_taken_for_dead(
            speed in (0..12_u32).prop_map(|shift| BYTES_PER_SECOND_MIN << shift),
            delay_ms in 0..1_000_u64,
            message in (6..22_u32).prop_map(|shift| 1_u64 << shift),
        ) {
            prop_assert!(
                saturate(&mut Pacer::default(), speed, delay_ms, message, 0) >= 40 * speed
            );
        }

        #[test]
        fn the_rate_limit_is_reached_and_kept(rate in 100..1_000_000_u32, message in 1..9_000_u64) {
            let sent = saturate(&mut Pacer::default(), 1 << 30, 0, message, rate);
            let rate = u64::from(rate);
            prop_assert!((59 * rate..=62 * rate + message).contains(&sent));
        }
    }

    #[test]
    fn a_silent_link_is_found_whether_idle_or_busy() {
        let seconds_until = |pacer: &mut Pacer, what| (1..99).find(|_| pacer.on_second() == what);
        let mut idle = Pacer::default();
        let mut busy = Pacer::default();
        assert_eq!(seconds_until(&mut idle, Liveness::Ping), Some(5));
        idle.on_sent(Tick(0), 0);
        assert_eq!(seconds_until(&mut idle, Liveness::Dead), Some(8));
        saturate(&mut busy, 10 << 20, 50, 200, 0);
        assert_eq!(seconds_until(&mut busy, Liveness::Dead), Some(8));
    }
}
