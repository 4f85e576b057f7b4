//! Protects forwarded messages from retention for a grace period after the cluster has confirmed
//! them. The cluster may acknowledge a message before replicating it, and after a failover the edge
//! must then send it again.

/// Number of consecutive healthy link checks, half a second apart, before retention may delete
/// messages that the cluster has acknowledged. That period is longer than the cluster's replication
/// lag plus the time to detect a dead link.
const HEALTHY_CHECKS: u32 = 40;

#[derive(Debug, Default)]
pub(crate) struct Grace {
    released: u64,
    /// The offset below which retention may delete messages once `checks` has reached
    /// [`HEALTHY_CHECKS`].
    candidate: u64,
    checks: u32,
}

impl Grace {
    /// Records one health check, and returns the offset below which retention may delete messages.
    pub(crate) fn check(&mut self, cursor: u64, is_healthy: bool) -> u64 {
        if !is_healthy || cursor < self.candidate {
            self.candidate = cursor;
            self.checks = 0;
        } else if self.checks == HEALTHY_CHECKS {
            self.release(self.candidate);
            self.candidate = cursor;
            self.checks = 0;
        } else {
            self.checks += 1;
        }
        self.released = self.released.min(cursor);
        self.released
    }

    /// Lets retention delete the messages below offset `to`, without waiting for the grace period.
    pub(crate) fn release(&mut self, to: u64) {
        self.released = self.released.max(to);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn messages_are_released_only_after_an_unbroken_healthy_period() {
        let mut grace = Grace::default();
        let mut after = |checks: u32, cursor, is_healthy| {
            (0..checks).map(|_| grace.check(cursor, is_healthy)).max().unwrap()
        };
        assert_eq!(after(HEALTHY_CHECKS, 10, true), 0);
        assert_eq!(after(1_000, 10, false), 0);
        assert_eq!(after(HEALTHY_CHECKS, 20, true), 0);
        assert_eq!(after(1, 20, true), 10);
        assert_eq!(after(1, 5, true), 5, "the cluster lost its tail");
        assert_eq!(after(2 * HEALTHY_CHECKS + 2, 20, true), 20);
    }
}
