//! The engine's knowledge of the time, which comes only from its driver.

use crate::ids::{Tick, WallMs};

/// The latest pair of monotonic and wall-clock times that the driver has reported.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct EngineClock {
    read_at: Tick,
    wall: WallMs,
    started_at: Option<Tick>,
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
        let is_first = self.started_at.is_none();
        self.started_at.get_or_insert(now);
        is_first
    }

    /// Returns the time of the engine's first step. Redelivery delays that were restored from the
    /// journal count from there.
    pub fn started_at(&self) -> Option<Tick> {
        self.started_at
    }
}
