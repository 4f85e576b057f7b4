//! Chooses the producer ids with which a topic's actor publishes children and deferred tasks.
//!
//! A repeated id would repeat sequence numbers, and the children would be dropped as resent.

use danube_broker_telemetry::Clock;
use danube_core::{Tick, WallMs};
use std::sync::{LazyLock, OnceLock};

/// The bit that gives deferred tasks a different producer id than child tasks. With a shared id,
/// they could be published before children that have already reserved lower sequence numbers.
pub(super) const DEFERRED_PRODUCER: u64 = 1 << 43;
const EPOCH_SHIFT: u32 = 44;

/// Returns a new id for a topic with the ownership epoch `epoch`.
pub(super) fn new_producer_id(epoch: u64) -> u64 {
    static MONOTONIC: LazyLock<Clock> = LazyLock::new(Clock::start);
    static IDS: ProducerIds = ProducerIds { origin: OnceLock::new() };
    IDS.at(epoch, MONOTONIC.now(), Clock::wall())
}

/// The wall-clock time of the first id makes the ids differ from those of the broker's earlier
/// runs. Later ones count on from there by the monotonic clock, so that a jump repeats none.
struct ProducerIds {
    origin: OnceLock<u64>,
}

impl ProducerIds {
    fn at(&self, epoch: u64, now: Tick, wall: WallMs) -> u64 {
        let origin = self.origin.get_or_init(|| wall.0.saturating_sub(now.0));
        (epoch << EPOCH_SHIFT) | (origin.wrapping_add(now.0) % DEFERRED_PRODUCER)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW: u64 = 1_800_000_000_000;

    #[test]
    fn no_clock_jump_repeats_an_id_or_changes_their_order() {
        for wrong in [NOW - 86_400_000, NOW, NOW + 86_400_000] {
            let ids = ProducerIds { origin: OnceLock::new() };
            for (tick, wall) in [(0, NOW), (10, wrong), (20, NOW + 20)] {
                assert_eq!(ids.at(3, Tick(tick), WallMs(wall)), (3 << 44) | (NOW + tick));
            }
        }
    }

    #[test]
    fn a_clock_jump_of_centuries_changes_neither_the_epoch_nor_the_kind_of_an_id() {
        let ids = ProducerIds { origin: OnceLock::new() };
        assert_eq!(ids.at(4, Tick(0), WallMs(NOW + 3 * DEFERRED_PRODUCER)), (4 << 44) | NOW);
    }
}
