//! Connection settings, call timeouts and retry backoff.

use danube_wire::connect::Connector;
use std::future::Future;
use std::time::Duration;
use tonic::{Response, Status};

/// Client name and version that brokers show in their list of connections.
const CLIENT: &str = concat!("danube-sdk/", env!("CARGO_PKG_VERSION"));

/// Connection settings and timeouts of a client.
#[derive(Debug, Clone)]
pub(crate) struct Options {
    pub(crate) connector: Connector,
    /// Maximum time to wait for a response.
    pub(crate) call_timeout: Duration,
    /// Backoff after the first failure. It doubles with each consecutive failure.
    pub(crate) pause_first: Duration,
    /// Upper bound of the retry backoff.
    pub(crate) pause_max: Duration,
}

/// Keepalive interval. An unresponsive broker is dropped after this interval plus the ping timeout,
/// well before a publish times out.
const KEEP_ALIVE: Duration = Duration::from_secs(2);

impl Default for Options {
    fn default() -> Options {
        Options {
            connector: Connector { client: CLIENT, keep_alive: KEEP_ALIVE, ..Connector::default() },
            call_timeout: Duration::from_secs(30),
            pause_first: Duration::from_millis(50),
            pause_max: Duration::from_secs(2),
        }
    }
}

impl Options {
    /// Returns the backoff after `failures` consecutive failures, counted from 1.
    pub(crate) fn pause(&self, failures: u32) -> Duration {
        let doubled = 1_u32.checked_shl(failures.saturating_sub(1)).unwrap_or(u32::MAX);
        self.pause_first.saturating_mul(doubled).min(self.pause_max)
    }

    /// Awaits an RPC for at most the call timeout.
    ///
    /// # Errors
    /// Returns the server's status, or `DEADLINE_EXCEEDED` on timeout.
    pub(crate) async fn call<T>(
        &self,
        call: impl Future<Output = Result<Response<T>, Status>>,
    ) -> Result<T, Status> {
        match tokio::time::timeout(self.call_timeout, call).await {
            Ok(answer) => answer.map(Response::into_inner),
            Err(_) => Err(Status::deadline_exceeded(format!(
                "no response within {:?}",
                self.call_timeout
            ))),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pauses_double_and_stop_growing() {
        let options = Options::default();
        let pauses: Vec<u128> = [1, 2, 3, 6, 7, 99].map(|n| options.pause(n).as_millis()).into();
        assert_eq!(pauses, [50, 100, 200, 1_600, 2_000, 2_000]);
    }
}
