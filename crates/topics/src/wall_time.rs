//! The time by which this crate decides what has expired. It is the broker's [`Clock`], unless a
//! test has replaced that for its own thread.

#[cfg(test)]
pub(crate) mod test_clock;

use danube_broker_telemetry::Clock;
use danube_core::WallMs;
use danube_core::clock::{BrokerTime, Horizon};

/// Returns [`Clock::wall`].
pub(crate) fn now() -> WallMs {
    #[cfg(test)]
    if let Some(horizon) = test_clock::horizon() {
        return horizon.now();
    }
    Clock::wall()
}

/// Returns [`Clock::time`].
pub(crate) fn time() -> BrokerTime {
    #[cfg(test)]
    if let Some(time) = test_clock::time() {
        return time;
    }
    Clock::time()
}

/// Returns [`Clock::horizon`].
pub(crate) fn horizon() -> Horizon {
    #[cfg(test)]
    if let Some(horizon) = test_clock::horizon() {
        return horizon;
    }
    Clock::horizon()
}
