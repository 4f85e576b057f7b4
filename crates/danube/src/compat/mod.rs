//! A minimal client of the compatible API, for `--wire compatible`.
//!
//! `danube-sdk` cannot replace it: the SDK speaks only the native protocol, which upstream brokers
//! do not serve. New commands use the SDK.
//!
//! Like the upstream clients, this one looks a topic up and attaches one producer or consumer per
//! partition. After `UNAVAILABLE` or a broken connection it reattaches with backoff, up to
//! [`RETRIES_MAX`] times.

mod consumer;
mod producer;
mod route;

pub use consumer::{Consumer, ConsumerSpec, Received, SubscriptionType};
pub use producer::{Producer, ProducerSpec};
pub use route::Cluster;

use crate::retries::RetryBudget;
use danube_commands::channel;
use std::future::Future;
use std::time::Duration;
use tonic::Status;

/// Maximum consecutive retries. With the backoff this is about 30 seconds, enough for a broker
/// restart.
pub const RETRIES_MAX: u32 = 20;
/// Interval between checks for partitions that were added to a partitioned topic.
pub const GROWTH_CHECK_INTERVAL: Duration = Duration::from_secs(2);
/// Backoff added for each consecutive failure.
const BACKOFF_STEP: Duration = Duration::from_millis(200);
/// Upper limit of the retry backoff.
const BACKOFF_MAX: Duration = Duration::from_secs(2);

/// Returns the backoff after `failures` consecutive failures.
fn backoff(failures: u32) -> Duration {
    BACKOFF_STEP.saturating_mul(failures).min(BACKOFF_MAX)
}

/// Prints the reason if a running broker has responded that the topic is unavailable.
fn warn_if_unavailable(status: &Status) {
    if status.code() == tonic::Code::Unavailable && std::error::Error::source(status).is_none() {
        channel::warn_unavailable(status.message());
    }
}

/// Runs `attempt`, retrying transient errors with backoff up to [`RETRIES_MAX`] times.
async fn with_retries<T, F: Future<Output = Result<T, Status>>>(
    mut attempt: impl FnMut() -> F,
) -> Result<T, Status> {
    let mut budget = RetryBudget::new(RETRIES_MAX);
    loop {
        match attempt().await {
            Err(status) if channel::is_retryable(&status) && budget.try_spend() => {
                warn_if_unavailable(&status);
                tokio::time::sleep(backoff(budget.failures())).await;
            }
            ended => return ended,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::cell::Cell;

    #[test]
    fn backoff_grows_to_its_limit() {
        let pauses: Vec<u128> = [1, 2, 9, 10, 11, u32::MAX].map(|n| backoff(n).as_millis()).into();
        assert_eq!(pauses, [200, 400, 1_800, 2_000, 2_000, 2_000]);
    }

    #[tokio::test]
    async fn permanent_error_is_not_retried() {
        let attempts = Cell::new(0);
        let ended: Result<(), Status> = with_retries(|| {
            attempts.set(attempts.get() + 1);
            async { Err(Status::invalid_argument("no")) }
        })
        .await;
        assert_eq!((ended.is_err(), attempts.get()), (true, 1));
    }
}
