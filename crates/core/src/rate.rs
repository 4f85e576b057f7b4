//! A token bucket rate limiter that takes the current time as an argument.

use crate::ids::Tick;

/// A token bucket that holds at most one second's worth of tokens. A large request may overdraw the
/// bucket, and the next request then waits longer.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RateLimit {
    /// Tokens added per second; 0 means unlimited.
    per_second: u32,
    /// Available tokens, in thousandths. Negative after an overdraft.
    credit: i64,
    /// When the token bucket was last refilled.
    refilled_at: Option<Tick>,
}

impl RateLimit {
    /// Creates a full bucket with a rate of `per_second`; 0 means unlimited.
    pub const fn new(per_second: u32) -> RateLimit {
        RateLimit { per_second, credit: per_second as i64 * 1000, refilled_at: None }
    }

    /// Sets the rate in tokens per second. If the token balance is negative, it stays so until it
    /// has been refilled.
    pub fn set(&mut self, per_second: u32) {
        if self.per_second == 0 {
            *self = RateLimit::new(per_second);
        }
        self.per_second = per_second;
        self.credit = self.credit.min(i64::from(per_second) * 1000);
    }

    pub fn is_limited(&self) -> bool {
        self.per_second > 0
    }

    /// Returns whether the bucket is full at `now`, so that a new one would behave the same.
    pub fn is_full(&self, now: Tick) -> bool {
        self.per_second == 0 || self.credit_at(now) == i64::from(self.per_second) * 1000
    }

    fn credit_at(&self, now: Tick) -> i64 {
        let rate = i64::from(self.per_second);
        let elapsed_ms = self.refilled_at.map_or(0, |at| now.0.saturating_sub(at.0));
        let earned = i64::try_from(elapsed_ms).unwrap_or(i64::MAX).saturating_mul(rate);
        self.credit.saturating_add(earned).min(rate * 1000)
    }

    /// Refills the bucket and returns the milliseconds until a request is allowed, or 0 if it is
    /// allowed now.
    pub fn wait_ms(&mut self, now: Tick) -> u64 {
        if self.per_second == 0 {
            return 0;
        }
        self.credit = self.credit_at(now);
        // Concurrent callers bring their times out of order. No interval may earn tokens twice.
        self.refilled_at = self.refilled_at.max(Some(now));
        if self.credit > 0 {
            return 0;
        }
        // The time until the credit is positive again.
        u64::try_from((-self.credit) / i64::from(self.per_second) + 1).unwrap_or(1)
    }

    /// Consumes `count` tokens, overdrawing the bucket if necessary.
    pub fn take(&mut self, count: u64) {
        if self.per_second > 0 {
            let cost = i64::try_from(count).unwrap_or(i64::MAX).saturating_mul(1000);
            self.credit = self.credit.saturating_sub(cost);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_burst_is_one_second_of_tokens() {
        let mut limit = RateLimit::new(10);
        for _ in 0..10 {
            assert_eq!(limit.wait_ms(Tick(5)), 0);
            limit.take(1);
        }
        assert_eq!(limit.wait_ms(Tick(5)), 1);
        limit.take(0);
        assert_eq!(limit.wait_ms(Tick(6)), 0);
        limit.take(1);
        assert_eq!(limit.wait_ms(Tick(6)), 100, "the next credit takes a tenth of a second");
        assert_eq!(limit.wait_ms(Tick(10_000)), 0);
        limit.take(25);
        assert_eq!(limit.wait_ms(Tick(10_000)), 1_501, "an overdraft is paid back first");
    }

    #[test]
    fn no_limit_never_waits() {
        let mut limit = RateLimit::new(0);
        limit.take(u64::MAX);
        assert_eq!(limit.wait_ms(Tick(0)), 0);
        limit.set(1);
        assert_eq!(limit.wait_ms(Tick(0)), 0);
        limit.take(1);
        assert!(limit.wait_ms(Tick(0)) > 0);
        limit.set(0);
        assert_eq!(limit.wait_ms(Tick(0)), 0);
    }

    #[test]
    fn a_bucket_is_full_once_its_overdraft_and_burst_are_earned_back() {
        let mut limit = RateLimit::new(10);
        assert!(limit.is_full(Tick(0)));
        assert_eq!(limit.wait_ms(Tick(0)), 0);
        limit.take(25);
        assert!(!limit.is_full(Tick(2_499)));
        assert!(limit.is_full(Tick(2_500)));
        limit.set(0);
        assert!(limit.is_full(Tick(0)), "an overdraft ends with its limit");
    }

    #[test]
    fn times_out_of_order_earn_nothing_twice() {
        let mut limit = RateLimit::new(10);
        assert_eq!(limit.wait_ms(Tick(1_000)), 0);
        limit.take(11);
        for now in [500, 1_000, 0, 1_000] {
            assert_eq!(limit.wait_ms(Tick(now)), 101, "at {now}");
        }
    }

    #[test]
    fn throughput_never_exceeds_the_rate() {
        let mut limit = RateLimit::new(7);
        let mut allowed = 0_u64;
        for ms in 0..60_000 {
            while limit.wait_ms(Tick(ms)) == 0 {
                limit.take(1);
                allowed += 1;
            }
        }
        assert!((7 * 60..=7 * 61 + 1).contains(&allowed), "{allowed}");
    }
}
