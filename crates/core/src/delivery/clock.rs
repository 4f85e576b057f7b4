//! The engine's knowledge of the time, which comes only from its driver.

use crate::clock::FollowedJumps;
use crate::ids::{Offset, Tick, WallMs};
use std::num::NonZeroU64;

/// The jumps that the broker's time has followed.
#[derive(Debug, Clone)]
pub(super) struct SeenJumps {
    pub jumps: FollowedJumps,
    /// The first task whose deduplication window this engine has opened since the last jump.
    pub first_window: Option<Offset>,
    /// Whether the next step must move the parks that began before the jump was followed.
    pub has_parks_to_move: bool,
}

/// The latest pair of monotonic and wall-clock times that the driver has reported.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct EngineClock {
    read_at: Tick,
    wall: WallMs,
    /// One more than the tick of the first step, which keeps the engine within its size limit.
    after_start: Option<NonZeroU64>,
}

impl EngineClock {
    pub fn set(&mut self, now: Tick, wall: WallMs) {
        self.read_at = now;
        self.wall = wall;
    }

    pub fn read_at(&self) -> Tick {
        self.read_at
    }

    pub fn wall(&self) -> WallMs {
        self.wall
    }

    /// Converts a monotonic time to wall-clock time.
    pub fn wall_at(&self, at: Tick) -> WallMs {
        WallMs(self.wall.0.saturating_add(at.0).saturating_sub(self.read_at.0))
    }

    /// Records when the delivery engine first handles events. Returns false if that time is already
    /// recorded.
    pub fn start(&mut self, now: Tick) -> bool {
        let is_first = self.after_start.is_none();
        self.after_start.get_or_insert(NonZeroU64::MIN.saturating_add(now.0));
        is_first
    }

    /// Returns the time of the engine's first step. Redelivery delays that were restored from the
    /// journal count from there.
    pub fn started_at(&self) -> Option<Tick> {
        self.after_start.map(|after| Tick(after.get() - 1))
    }
}
