//! Limits consecutive retries by their number and by time.

use std::time::{Duration, Instant};

/// Time after the first failure at which retries end. A count alone would allow far longer if a
/// broker is silent, because each attempt then lasts until its timeout.
const RETRY_TIMEOUT: Duration = Duration::from_secs(120);

/// The retries that remain for one request.
#[derive(Debug)]
pub struct RetryBudget {
    retries_max: u32,
    failures: u32,
    first_failure: Option<Instant>,
}

impl RetryBudget {
    pub fn new(retries_max: u32) -> RetryBudget {
        RetryBudget { retries_max, failures: 0, first_failure: None }
    }

    /// Records a failure, and returns whether the request may be retried.
    pub fn try_spend(&mut self) -> bool {
        self.try_spend_at(Instant::now())
    }

    fn try_spend_at(&mut self, now: Instant) -> bool {
        self.failures += 1;
        let first_failure = *self.first_failure.get_or_insert(now);
        self.failures <= self.retries_max && now < first_failure + RETRY_TIMEOUT
    }

    pub fn failures(&self) -> u32 {
        self.failures
    }
}

#[test]
fn retries_end_at_their_count_or_their_deadline() {
    let retries = |attempt: Duration| {
        let start = Instant::now();
        let mut budget = RetryBudget::new(20);
        (0..100_u32).take_while(|&index| budget.try_spend_at(start + attempt * index)).count()
    };
    assert_eq!(retries(Duration::from_secs(1)), 20);
    assert_eq!(retries(Duration::from_secs(20)), 6);
}
