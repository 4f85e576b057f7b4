//! Derives a broker's time from a system clock that may jump. `docs/design/clocks.md` lists what
//! depends on it.
//!
//! A [`GuardedClock`] ignores a jump until it has lasted for [`HOLD_MS`]. Its [`Horizon`] says what
//! is old enough to be deleted.
//!
//! Invariant: a jump that the clock has followed does not count towards the age of anything.

mod followed;
mod ignored;

use crate::ids::{Tick, WallMs};
pub use followed::{Deadline, FollowedJumps};
pub use ignored::{IgnoredJump, TimeBase};

/// How long the system clock must disagree with the broker's time before the broker follows it.
pub const HOLD_MS: u64 = 10 * 60_000;
/// How long after a start the downtime does not count towards the age of stored data. A clock that
/// is ahead at the start looks the same as a long downtime.
pub const DOUBT_MS: u64 = 60 * 60_000;
/// The largest step of the system clock that is followed at once.
const STEP_MS_MAX: u64 = 5_000;
/// Small steps may add up to one part in this many of the time that passes.
const DRIFT_DIVISOR: u64 = 100;
/// Two times that are closer than this can both be right. It covers the skew between brokers and a
/// quick restart.
const MARGIN_MS: u64 = 60_000;
/// How many followed jumps are remembered separately. Older ones are merged.
const JUMPS_MAX: usize = 8;

/// Returns whether `stamp` is so far ahead of `now` that one of the two clocks was wrong.
pub fn is_in_future(stamp: WallMs, now: WallMs) -> bool {
    stamp.0 > now.0.saturating_add(MARGIN_MS)
}

/// Simultaneous readings of the machine's clocks.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Reading {
    /// The system's wall clock.
    pub system: WallMs,
    /// A clock that cannot be set, and that runs while the machine sleeps.
    pub steady: Tick,
}

impl Reading {
    fn offset(self) -> i64 {
        self.system.0.wrapping_sub(self.steady.0).cast_signed()
    }
}

/// A change in the relation between the system clock and the broker's time.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ClockEvent {
    /// The system clock has jumped, ahead if positive. The broker's time has not.
    Ignored { by_ms: i64 },
    /// The system clock agrees with the broker's time again.
    Returned,
    /// The broker's time has jumped to that of the system clock.
    Followed { by_ms: i64 },
}

/// The broker's time and the jumps that it has followed, if any. They are read together, because a
/// time that is ahead must not be combined with the jumps after its correction.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct BrokerTime {
    pub wall: WallMs,
    pub jumps: Option<FollowedJumps>,
    /// For how long the machine has slept so far. The monotonic clock lacks that time.
    pub slept_ms: u64,
}

/// A jump of the broker's time, ahead if positive.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
struct Jump {
    at: Tick,
    by_ms: i64,
}

/// A broker's time. An *offset* is a wall-clock time minus the steady time, so only a jump or drift
/// changes it.
#[derive(Debug, Clone)]
pub struct GuardedClock {
    steady: Tick,
    /// The offset of the broker's time.
    offset: i64,
    /// The offset from which a step is measured. It trails `offset`, so that many small steps
    /// count as one jump.
    anchor: i64,
    anchor_moved_at: Tick,
    /// The offset of the system clock at the last reading.
    system_offset: i64,
    ignored_since: Option<Tick>,
    /// Whether the time continues from that of the previous run, because the system clock is behind
    /// it. That time lacks the downtime, so any later one is better.
    is_lower_bound: bool,
    /// The offset before the last followed jump, or that of the broker's previous run.
    earlier_offset: Option<i64>,
    /// The followed jumps, newest first.
    jumps: [Jump; JUMPS_MAX],
    downtime: Jump,
    /// The broker's time at the end of `downtime`.
    started: WallMs,
    followed: Option<FollowedJumps>,
}

impl GuardedClock {
    /// Creates a clock that shows the system's time.
    pub fn new(reading: Reading) -> GuardedClock {
        GuardedClock {
            steady: reading.steady,
            offset: reading.offset(),
            anchor: reading.offset(),
            anchor_moved_at: reading.steady,
            system_offset: reading.offset(),
            ignored_since: None,
            is_lower_bound: false,
            earlier_offset: None,
            jumps: [Jump::default(); JUMPS_MAX],
            downtime: Jump::default(),
            started: reading.system,
            followed: None,
        }
    }

    /// Compares the time with the last [recorded](Self::time_to_record) time of the broker's
    /// previous run. Returns how far it is ahead of that, unless the difference is small. A time
    /// that is behind is ignored like a jump, because other brokers would take its stamps for old.
    pub fn resume(&mut self, previous: WallMs) -> Option<i64> {
        let ahead_ms = self.now().0.wrapping_sub(previous.0).cast_signed();
        if ahead_ms.unsigned_abs() <= MARGIN_MS {
            return None;
        }
        if ahead_ms < 0 {
            self.offset = self.offset.saturating_sub(ahead_ms);
            self.anchor = self.offset;
            self.ignored_since = Some(self.steady);
            self.is_lower_bound = true;
            return Some(ahead_ms);
        }
        self.earlier_offset = Some(self.offset.saturating_sub(ahead_ms));
        let by_ms = ahead_ms.saturating_sub_unsigned(MARGIN_MS);
        self.downtime = Jump { at: self.steady, by_ms };
        self.started = self.now();
        Some(ahead_ms)
    }

    /// Advances the clock to `reading`.
    pub fn update(&mut self, reading: Reading) -> Option<ClockEvent> {
        self.steady = reading.steady;
        let offset = reading.offset();
        self.system_offset = offset;
        if !self.is_lower_bound && offset.abs_diff(self.anchor) <= STEP_MS_MAX {
            self.offset = offset;
            self.move_anchor();
            return self.ignored_since.take().map(|_| ClockEvent::Returned);
        }
        let by_ms = offset.saturating_sub(self.offset);
        // A jump that undoes most of the previous one is taken for its correction.
        let is_correction = self
            .earlier_offset
            .is_some_and(|earlier| offset.abs_diff(earlier) < self.offset.abs_diff(earlier) / 2);
        let has_caught_up = self.is_lower_bound && by_ms >= -MARGIN_MS.cast_signed();
        let is_correction = is_correction || has_caught_up;
        let has_lasted = self.ignored_since.is_some_and(|at| at.after_ms(HOLD_MS) <= self.steady);
        if is_correction || has_lasted {
            self.summarize(by_ms, is_correction);
            self.earlier_offset = (!is_correction).then_some(self.offset);
            self.offset = offset;
            self.anchor = offset;
            self.ignored_since = None;
            self.is_lower_bound = false;
            self.remember(Jump { at: self.steady, by_ms });
            return Some(ClockEvent::Followed { by_ms });
        }
        if self.ignored_since.is_some() {
            return None;
        }
        self.ignored_since = Some(self.steady);
        Some(ClockEvent::Ignored { by_ms })
    }

    fn move_anchor(&mut self) {
        let allowed_ms = self.steady.0.saturating_sub(self.anchor_moved_at.0) / DRIFT_DIVISOR;
        if allowed_ms > 0 {
            let allowed_ms = allowed_ms.cast_signed();
            self.anchor += (self.offset - self.anchor).clamp(-allowed_ms, allowed_ms);
            self.anchor_moved_at = self.steady;
        }
    }

    /// Adds a jump to the summary. Call it before the time changes.
    fn summarize(&mut self, by_ms: i64, is_correction: bool) {
        let from = self.now();
        let wrong_since = self.jumps[0].at.max(self.downtime.at);
        let wrong_for_ms = self.steady.0.saturating_sub(wrong_since.0).saturating_add(STEP_MS_MAX);
        let followed = self.followed.get_or_insert_default();
        followed.add(from, by_ms, is_correction.then_some(wrong_for_ms));
        if let Some(since) = self.ignored_since.filter(|_| !is_correction) {
            followed.note_hold(self.steady.0.saturating_sub(since.0), by_ms);
        }
    }

    fn remember(&mut self, jump: Jump) {
        // Merge the two oldest in a way that can only delay expiry.
        let [.., kept, oldest] = &mut self.jumps;
        kept.by_ms = kept.by_ms.saturating_add(oldest.by_ms.max(0));
        *oldest = jump;
        self.jumps.rotate_right(1);
    }

    /// Returns the broker's time at the last reading.
    pub fn now(&self) -> WallMs {
        WallMs(self.steady.0.saturating_add_signed(self.offset))
    }

    /// Returns the jumps that have led to the broker's time, with a downtime that is in doubt.
    pub fn jumps(&self) -> Option<FollowedJumps> {
        let doubted_ms = self.horizon().doubted_downtime_ms();
        if doubted_ms == 0 {
            return self.followed;
        }
        Some(self.followed.unwrap_or_default().doubting(self.started, doubted_ms))
    }

    /// Returns whether the broker's time differs from the system's.
    pub fn is_ignoring_jump(&self) -> bool {
        self.ignored_since.is_some()
    }

    /// Returns the time to record for the next start. A run that continues from such a record
    /// leaves the system's time instead, so that another restart follows a clock that is right.
    pub fn time_to_record(&self) -> WallMs {
        if self.is_lower_bound {
            WallMs(self.steady.0.saturating_add_signed(self.system_offset))
        } else {
            self.horizon().confirmed()
        }
    }

    /// Returns the horizon at the last reading.
    pub fn horizon(&self) -> Horizon {
        let is_doubted = self.steady < self.downtime.at.after_ms(DOUBT_MS);
        Horizon {
            now: self.now(),
            steady: self.steady,
            jumps: self.jumps,
            downtime: if is_doubted { self.downtime } else { Jump::default() },
            ahead_of_system_ms: self
                .offset
                .saturating_sub(self.system_offset)
                .max(0)
                .cast_unsigned(),
        }
    }
}

/// Decides, at one moment, which timestamps have certainly reached a given age.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Horizon {
    now: WallMs,
    steady: Tick,
    jumps: [Jump; JUMPS_MAX],
    downtime: Jump,
    /// The size of a jump back that is being ignored. It may be the correction of a wrong start.
    ahead_of_system_ms: u64,
}

impl Horizon {
    /// Returns the horizon of a clock that has never jumped.
    pub fn at(now: WallMs) -> Horizon {
        Horizon { now, ..Horizon::default() }
    }

    /// Returns the broker's time.
    pub fn now(&self) -> WallMs {
        self.now
    }

    /// Returns how old a timestamp must look to be at least `age_ms` old. That is `age_ms` plus the
    /// most that the clock has gained by jumps since any moment of that period, plus what it is
    /// ahead of the system clock.
    pub fn apparent_age_ms(&self, age_ms: u64) -> u64 {
        age_ms.saturating_add(self.gained_ms(age_ms)).saturating_add(self.ahead_of_system_ms)
    }

    fn gained_ms(&self, age_ms: u64) -> u64 {
        let mut gained_ms: i64 = 0;
        let mut most_ms = 0;
        for jump in self.jumps.iter().chain([&self.downtime]) {
            if self.steady.0.saturating_sub(jump.at.0) <= age_ms {
                gained_ms = gained_ms.saturating_add(jump.by_ms);
                most_ms = gained_ms.max(most_ms);
            }
        }
        most_ms.cast_unsigned()
    }

    /// Returns the time before which a timestamp is more than `age_ms` old.
    pub fn expired_before(&self, age_ms: u64) -> WallMs {
        WallMs(self.now.0.saturating_sub(self.apparent_age_ms(age_ms)))
    }

    /// Returns a horizon for which the downtime counts at once. Use it for what must not be
    /// delivered once it has expired.
    pub fn trusting_downtime(&self) -> Horizon {
        Horizon { downtime: Jump::default(), ..*self }
    }

    /// Returns how much of the downtime may still turn out to be a clock that is ahead.
    pub fn doubted_downtime_ms(&self) -> u64 {
        self.gained_ms(DOUBT_MS).saturating_sub(self.trusting_downtime().gained_ms(DOUBT_MS))
    }

    /// Returns the broker's time without what it has gained in the last hour by jumps or downtime.
    pub fn confirmed(&self) -> WallMs {
        WallMs(self.now.0.saturating_sub(self.gained_ms(DOUBT_MS)))
    }
}

#[cfg(test)]
mod tests;
