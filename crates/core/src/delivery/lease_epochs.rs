//! Lease epochs, which distinguish leases of one message that have the same attempt number.

use crate::ids::WallMs;

#[derive(Debug, Clone, Copy, Default)]
pub(super) struct LeaseEpochs {
    current: u32,
    /// The lease epoch just after the engine's start or the last seek.
    after_seek: u32,
}

impl LeaseEpochs {
    /// Scrambles the start time, so that an engine started slightly later does not reuse epochs.
    pub fn starting_at(time: WallMs) -> LeaseEpochs {
        let first = (time.0 as u32).wrapping_mul(0x9e37_79b1);
        LeaseEpochs { current: first, after_seek: first }
    }

    /// Returns the epoch of the next lease to be granted.
    pub fn current(self) -> u32 {
        self.current
    }

    /// Starts a new epoch. Call it whenever an attempt number may be used again.
    pub fn advance(&mut self) {
        self.current = self.current.wrapping_add(1);
    }

    pub fn advance_for_seek(&mut self) {
        self.advance();
        self.after_seek = self.current;
    }

    /// Returns whether this engine has used `epoch` since its start or the last seek.
    pub fn is_since_seek(self, epoch: u32) -> bool {
        epoch.wrapping_sub(self.after_seek) <= self.current.wrapping_sub(self.after_seek)
    }
}
