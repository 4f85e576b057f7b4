//! Decides how many requests a webhook's endpoint gets, from the outcomes of earlier ones. It does
//! no I/O and reads no clock.
//!
//! Messages wait without a lease while the endpoint gets no requests, so they use no attempts.
//!
//! Invariant: the failures of a single message never start a backoff, unless the endpoint asks for
//! one or cannot be reached.

use super::jitter::Jitter;
use danube_core::Tick;

/// The number of failures in a row from which an endpoint counts as down.
const OUTAGE_FAILURES: u32 = 3;
/// The number of server errors in a row, such as status 500, from which an endpoint counts as down.
/// It is high because particular messages are as likely a cause as the endpoint.
const ERROR_FAILURES: u32 = 20;
/// The number of probes (trial requests) between two backoffs after errors such as 500. Good
/// messages may wait behind a long run of bad ones, and single probes would take hours to reach
/// them.
const ERROR_PROBES: usize = 16;
/// The delay before the first probe. It doubles with each one that finds the endpoint down.
const FIRST_PROBE_DELAY_MS: u64 = 1_000;
/// Longest delay between probes, before jitter, unless the endpoint asks for more.
const PROBE_DELAY_MS_MAX: u64 = 60_000;
/// Longest time for which a `Retry-After` holds back a whole endpoint.
const RETRY_AFTER_MS_MAX: u64 = 3_600_000;
/// The number of concurrent requests after a successful probe. Each response allows one more.
const RECOVERY_WINDOW: usize = 2;

/// What a request shows about the endpoint.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Signal {
    /// The endpoint accepted the message, or refused just this one.
    Up,
    /// A server error that may be specific to the message.
    Error,
    /// A timeout, a broken connection, or a status that stands for overload.
    Unavailable,
    /// No connection could be made.
    Unreachable,
    /// The endpoint asks for fewer requests.
    Throttled {
        retry_after_ms: Option<u64>,
    },
    Gone,
}

/// The outcome of a webhook request that was sent.
#[derive(Debug, Clone, Copy)]
pub(super) struct Observation {
    pub signal: Signal,
    /// Whether the message has failed before.
    pub is_retry: bool,
    pub jitter: Jitter,
}

/// A *round*: the number of the period between two changes of an endpoint's state. A request
/// belongs to the round in which it was admitted.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Round(u64);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum State {
    /// `failures` is the number of failures since the endpoint was last up.
    Healthy { window: usize, failures: u32 },
    /// From `probe_at` on, `probes` more requests may test the endpoint.
    BackingOff { probe_at: Tick, delay_ms: u64, probes: usize },
    /// The endpoint is gone, and gets no requests until the webhook is set again.
    Paused,
}

const FULLY_HEALTHY: State = State::Healthy { window: usize::MAX, failures: 0 };

/// The state of one webhook's endpoint, as one broker sees it.
#[derive(Debug)]
pub(super) struct Health {
    state: State,
    round: Round,
    /// The value of `round` when the webhook was last configured. Requests that were admitted
    /// earlier may have gone to another URL.
    first_round: Round,
    /// The number of unfinished requests that were admitted since the last change of state.
    in_progress: usize,
}

impl Default for Health {
    fn default() -> Health {
        Health { state: FULLY_HEALTHY, round: Round(0), first_round: Round(0), in_progress: 0 }
    }
}

impl Health {
    pub(super) fn state(&self) -> State {
        self.state
    }

    pub(super) fn round(&self) -> Round {
        self.round
    }

    /// Returns how many more requests may start now.
    pub(super) fn allowance(&self, now: Tick) -> usize {
        let window = match self.state {
            State::Healthy { window, .. } => window,
            State::BackingOff { probe_at, probes, .. } if now >= probe_at => probes,
            State::BackingOff { .. } | State::Paused => 0,
        };
        window.saturating_sub(self.in_progress)
    }

    /// Returns when the current backoff ends, so that a probe request may start.
    pub(super) fn next_probe(&self, now: Tick) -> Option<Tick> {
        match self.state {
            State::BackingOff { probe_at, .. } if probe_at > now => Some(probe_at),
            _ => None,
        }
    }

    /// Counts the start of a request that `allowance` permits. The caller must [`end`](Self::end)
    /// it.
    pub(super) fn begin(&mut self) -> Round {
        self.in_progress += 1;
        self.round
    }

    /// Ends a request, whether or not it was sent.
    pub(super) fn end(&mut self, round: Round) {
        if round == self.round {
            self.in_progress -= 1;
        }
    }

    /// Forgets the endpoint's failures, because the webhook was reconfigured.
    pub(super) fn reset(&mut self) {
        self.enter(FULLY_HEALTHY);
        self.first_round = self.round;
    }

    /// Turns the endpoint's pause into a backoff with probes, because the catalog could not record
    /// the pause. An operator would have no way to see or end it.
    pub(super) fn cancel_pause(&mut self, now: Tick) {
        if self.state == State::Paused {
            let delay_ms = PROBE_DELAY_MS_MAX;
            self.enter(State::BackingOff { probe_at: now.after_ms(delay_ms), delay_ms, probes: 1 });
        }
    }

    /// Updates the endpoint's health with the outcome of a request that was admitted in `round`.
    pub(super) fn observe(&mut self, now: Tick, round: Round, observation: Observation) {
        if round < self.first_round || self.state == State::Paused {
            return;
        }
        if observation.signal == Signal::Gone {
            return self.enter(State::Paused);
        }
        if round < self.round {
            return self.observe_late(now, observation.signal);
        }
        match self.state {
            State::Healthy { window, failures } => {
                self.observe_healthy(now, window, failures, observation);
            }
            State::BackingOff { delay_ms, .. } => self.observe_probe(now, delay_ms, observation),
            State::Paused => {}
        }
    }

    fn observe_healthy(&mut self, now: Tick, window: usize, failures: u32, seen: Observation) {
        let limit = match seen.signal {
            Signal::Up => {
                self.state = State::Healthy { window: window.saturating_add(1), failures: 0 };
                return;
            }
            // A failed redelivery does not count against the endpoint, because the message may be
            // one that always fails.
            Signal::Error | Signal::Unavailable if seen.is_retry => return,
            Signal::Error => ERROR_FAILURES,
            Signal::Unavailable | Signal::Unreachable => OUTAGE_FAILURES,
            Signal::Throttled { .. } | Signal::Gone => 1,
        };
        if failures + 1 >= limit {
            self.back_off(now, FIRST_PROBE_DELAY_MS, seen);
        } else {
            self.state = State::Healthy { window, failures: failures + 1 };
        }
    }

    fn observe_probe(&mut self, now: Tick, delay_ms: u64, seen: Observation) {
        if let State::BackingOff { probes, .. } = &mut self.state
            && seen.signal == Signal::Error
            && *probes > 1
        {
            *probes -= 1;
            return;
        }
        match seen.signal {
            Signal::Up => self.enter(State::Healthy { window: RECOVERY_WINDOW, failures: 0 }),
            // Do not lengthen the backoff after a server error. The message may be at fault, and
            // good messages may wait behind a run of bad ones.
            Signal::Error => self.back_off(now, FIRST_PROBE_DELAY_MS, seen),
            _ => self.back_off(now, PROBE_DELAY_MS_MAX.min(2 * delay_ms), seen),
        }
    }

    /// Handles the outcome of a request from before the endpoint's last change of state. Only its
    /// `Retry-After` still matters.
    fn observe_late(&mut self, now: Tick, signal: Signal) {
        let Some(requested_ms) = requested_delay_ms(signal) else { return };
        let requested = now.after_ms(requested_ms);
        match &mut self.state {
            State::BackingOff { probe_at, probes, .. } => {
                *probe_at = requested.max(*probe_at);
                *probes = 1;
            }
            _ => {
                let delay_ms = FIRST_PROBE_DELAY_MS;
                self.enter(State::BackingOff { probe_at: requested, delay_ms, probes: 1 });
            }
        }
    }

    fn back_off(&mut self, now: Tick, delay_ms: u64, seen: Observation) {
        let requested_ms = requested_delay_ms(seen.signal).unwrap_or(0);
        let probe_at = now.after_ms(seen.jitter.lengthen(delay_ms).max(requested_ms));
        let probes = if seen.signal == Signal::Error { ERROR_PROBES } else { 1 };
        self.enter(State::BackingOff { probe_at, delay_ms, probes });
    }

    fn enter(&mut self, state: State) {
        self.state = state;
        self.round.0 += 1;
        self.in_progress = 0;
    }
}

fn requested_delay_ms(signal: Signal) -> Option<u64> {
    match signal {
        Signal::Throttled { retry_after_ms } => retry_after_ms.map(|ms| ms.min(RETRY_AFTER_MS_MAX)),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn first(signal: Signal) -> Observation {
        Observation { signal, is_retry: false, jitter: Jitter::NONE }
    }

    fn throttled(ms: u64) -> Observation {
        first(Signal::Throttled { retry_after_ms: Some(ms) })
    }

    fn finish(health: &mut Health, now: Tick, round: Round, observation: Observation) {
        health.observe(now, round, observation);
        health.end(round);
    }

    fn request(health: &mut Health, now: Tick, observation: Observation) {
        assert!(health.allowance(now) > 0, "{health:?} at {now:?}");
        let round = health.begin();
        finish(health, now, round, observation);
    }

    /// Sends requests that all end in `signal`, each as early as allowed. Returns their delays.
    fn delays(signal: Signal, count: usize) -> Vec<u64> {
        let mut health = Health::default();
        let mut now = Tick(0);
        let mut delays = Vec::new();
        for _ in 0..count {
            let due = health.next_probe(now).unwrap_or(now);
            delays.push(due.0 - now.0);
            now = due;
            request(&mut health, now, first(signal));
        }
        delays
    }

    #[test]
    fn an_endpoint_that_is_down_is_probed_ever_more_rarely() {
        let expected = [0, 0, 0, 1_000, 2_000, 4_000, 8_000, 16_000, 32_000, 60_000, 60_000];
        assert_eq!(delays(Signal::Unavailable, 11), expected);
        assert_eq!(delays(Signal::Unreachable, 11), expected);
        assert_eq!(delays(Signal::Throttled { retry_after_ms: None }, 9), expected[2..]);
    }

    #[test]
    fn a_run_of_errors_gets_sixteen_probes_a_second() {
        let delayed = delays(Signal::Error, 60).into_iter().enumerate();
        let delayed: Vec<_> = delayed.filter(|(_, delay_ms)| *delay_ms > 0).collect();
        assert_eq!(delayed, [(20, 1_000), (36, 1_000), (52, 1_000)]);
    }

    #[test]
    fn retry_after_holds_back_everything_and_then_one_request_probes() {
        let mut health = Health::default();
        let [one, two, three] = [health.begin(), health.begin(), health.begin()];
        finish(&mut health, Tick(0), one, throttled(60_000));
        finish(&mut health, Tick(5), two, first(Signal::Up));
        assert_eq!(health.allowance(Tick(59_999)), 0, "an earlier request ends no backoff");
        finish(&mut health, Tick(10), three, throttled(60_000));
        assert_eq!(health.next_probe(Tick(10)), Some(Tick(60_010)));

        let now = Tick(60_010);
        let unsent = health.begin();
        assert_eq!(health.allowance(now), 0);
        health.end(unsent);
        assert_eq!(health.allowance(now), 1);
        for window in 2..5 {
            request(&mut health, now, first(Signal::Up));
            assert_eq!(health.allowance(now), window);
        }
    }

    #[test]
    fn retry_after_is_capped() {
        let mut health = Health::default();
        request(&mut health, Tick(7), throttled(u64::MAX));
        assert_eq!(health.next_probe(Tick(7)), Some(Tick(3_600_007)));
    }

    #[test]
    fn messages_that_always_fail_start_no_backoff() {
        for signal in [Signal::Error, Signal::Unavailable] {
            let mut health = Health::default();
            for _ in 0..50 {
                request(&mut health, Tick(0), first(signal));
                for _ in 0..50 {
                    request(&mut health, Tick(0), Observation { is_retry: true, ..first(signal) });
                }
                request(&mut health, Tick(0), first(Signal::Up));
            }
            assert_eq!(health.state(), FULLY_HEALTHY);
        }
    }

    #[test]
    fn gone_pauses_until_the_webhook_is_set_again() {
        let mut health = Health::default();
        let [one, two, three] = [health.begin(), health.begin(), health.begin()];
        finish(&mut health, Tick(0), one, first(Signal::Gone));
        finish(&mut health, Tick(0), two, first(Signal::Up));
        assert_eq!(health.allowance(Tick(u64::MAX)), 0);
        health.reset();
        finish(&mut health, Tick(0), three, first(Signal::Gone));
        health.cancel_pause(Tick(0));
        assert_eq!(health.state(), FULLY_HEALTHY, "the response was from the earlier URL");
    }

    #[test]
    fn a_pause_that_cannot_be_recorded_becomes_a_backoff() {
        let mut health = Health::default();
        request(&mut health, Tick(0), first(Signal::Gone));
        health.cancel_pause(Tick(0));
        assert_eq!(health.next_probe(Tick(0)), Some(Tick(60_000)));
    }
}
