//! Converts times that a message carries, and deduplication windows, across the jumps that a
//! running broker has followed.
//!
//! The broker cannot know whether its time was right before a jump or after it. Each conversion
//! therefore errs towards running a task.

use super::DOUBT_MS;
use crate::ids::WallMs;

/// A task's expiry time, with the times that tell which clock it was read from.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Deadline {
    pub at: WallMs,
    /// The publish time by the producer's clock, or 0 if it gave none.
    pub published: WallMs,
    /// When the broker stored the task. It may be 0 if the broker had followed no jump by then.
    pub stored: WallMs,
}

/// A summary of the jumps that a broker has followed since its start.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct FollowedJumps {
    /// The most that the time has gained by jumps since any earlier moment.
    ahead_ms: u64,
    /// The time right after the last jump.
    followed_at: WallMs,
    /// How far the time has gone back, without the jumps that were corrected.
    back_ms: u64,
    /// The first and the last stamp that may be from before a jump back.
    stale_from: WallMs,
    stale_to: WallMs,
    /// The last jump ahead that the broker ignored before it followed it.
    held: HeldJump,
    /// The broker's time at its start, and how much of the downtime before it is in doubt.
    started: WallMs,
    doubted_ms: u64,
}

/// A jump ahead, and the period of the earlier time during which the broker ignored it.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
struct HeldJump {
    from: WallMs,
    to: WallMs,
    by_ms: u64,
}

impl FollowedJumps {
    /// Adds a jump from the time `from`. If it is a correction, `wrong_for_ms` is for how long the
    /// time has been wrong.
    pub(super) fn add(&mut self, from: WallMs, by_ms: i64, wrong_for_ms: Option<u64>) {
        self.ahead_ms = self.ahead_ms.saturating_add_signed(by_ms);
        self.followed_at = WallMs(from.0.saturating_add_signed(by_ms));
        if by_ms < 0 {
            let first = WallMs(wrong_for_ms.map_or(0, |ms| from.0.saturating_sub(ms)));
            self.stale_from = if self.back_ms == 0 { first } else { first.min(self.stale_from) };
            self.stale_to = self.stale_to.max(from);
            self.back_ms = self.back_ms.saturating_add(by_ms.unsigned_abs());
        } else if wrong_for_ms.is_some() {
            self.back_ms = self.back_ms.saturating_sub(by_ms.unsigned_abs());
        }
    }

    /// Notes that the jump that was just added had been ignored for `held_ms`.
    pub(super) fn note_hold(&mut self, held_ms: u64, by_ms: i64) {
        if let Ok(by_ms) = u64::try_from(by_ms) {
            let to = WallMs(self.followed_at.0.saturating_sub(by_ms));
            let from = WallMs(to.0.saturating_sub(held_ms));
            self.held = HeldJump { from, to, by_ms };
        }
    }

    pub(super) fn doubting(self, started: WallMs, doubted_ms: u64) -> FollowedJumps {
        FollowedJumps { started, doubted_ms, ..self }
    }

    /// Returns whether the broker has followed a jump ahead that it ignored at first.
    pub fn has_held_jump(&self) -> bool {
        self.held.by_ms > 0
    }

    /// Returns by how much a wait that began at `since` must be moved to keep its length. That is
    /// the jump, if the broker was ignoring one then.
    pub fn missed_ms(&self, since: WallMs) -> u64 {
        if (self.held.from..=self.held.to).contains(&since) { self.held.by_ms } else { 0 }
    }

    /// Returns the broker's time from which a task may be discarded. That is later than its
    /// [`expiry_time`](Self::expiry_time) while a downtime that it has waited through is in doubt.
    pub fn discard_time(&self, deadline: Deadline) -> WallMs {
        let at = self.expiry_time(deadline);
        if self.started <= deadline.published {
            return at;
        }
        let without_downtime = at.0.saturating_add(self.doubted_ms);
        at.max(WallMs(without_downtime.min(self.started.0.saturating_add(DOUBT_MS))))
    }

    /// Returns the most by which [`expiry_time`](Self::expiry_time) postpones a deadline.
    pub fn ahead_ms(&self) -> u64 {
        self.ahead_ms
    }

    /// Returns the broker's time at which a deadline has certainly passed.
    ///
    /// That is at the latest the deadline plus the jump. It is sooner if the task's whole lifetime
    /// has passed since the jump and since the task was stored. A jump that was right therefore
    /// does not postpone the deadlines of later tasks.
    pub fn expiry_time(&self, deadline: Deadline) -> WallMs {
        let Deadline { at, published, stored } = deadline;
        let published = if published.0 == 0 { stored } else { published };
        let behind_ms = stored.max(self.followed_at).0.saturating_sub(published.0);
        WallMs(at.0.saturating_add(behind_ms.min(self.ahead_ms)))
    }

    /// Converts a producer's time to the broker's, if it is nearer to the time before a jump back.
    pub fn producer_time(&self, published: WallMs, now: WallMs) -> WallMs {
        if published.0.saturating_sub(now.0) > self.back_ms / 2 {
            WallMs(published.0.saturating_sub(self.back_ms))
        } else {
            published
        }
    }

    /// Returns the earliest end of a window that may have begun before a jump back.
    pub fn window_end(&self, until: WallMs, window_ms: u64) -> WallMs {
        let begun = WallMs(until.0.saturating_sub(window_ms));
        if (self.stale_from..=self.stale_to).contains(&begun) {
            WallMs(until.0.saturating_sub(self.back_ms))
        } else {
            until
        }
    }
}
