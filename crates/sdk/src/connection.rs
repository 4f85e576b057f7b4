//! How a client connects and how long it waits for what.
//!
//! Law: nothing here waits longer than the limits of [`Options`].

use danube_wire::connect::Connector;
use std::future::Future;
use std::time::Duration;
use tonic::{Response, Status};

/// What a client calls itself, for those who ask a broker who is connected.
const CLIENT: &str = concat!("danube-sdk/", env!("CARGO_PKG_VERSION"));

/// How a client connects, and its time limits.
#[derive(Debug, Clone)]
pub(crate) struct Options {
    /// The way to brokers.
    pub(crate) connector: Connector,
    /// Longest wait for an answer.
    pub(crate) call_timeout: Duration,
    /// The pause after the first failure in a row; it doubles with each further one.
    pub(crate) pause_first: Duration,
    /// The longest pause.
    pub(crate) pause_max: Duration,
}

/// A machine that is silent is left after this and the time for an answer: well before a publish gives up.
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
    /// How long to wait after failure number `failures` in a row, counted from 1.
    pub(crate) fn pause(&self, failures: u32) -> Duration {
        let doubled = 1_u32.checked_shl(failures.saturating_sub(1)).unwrap_or(u32::MAX);
        self.pause_first.saturating_mul(doubled).min(self.pause_max)
    }

    /// Waits for `call`, but not longer than the limit.
    ///
    /// # Errors
    /// The status of the server, or DEADLINE_EXCEEDED.
    pub(crate) async fn call<T>(
        &self,
        call: impl Future<Output = Result<Response<T>, Status>>,
    ) -> Result<T, Status> {
        match tokio::time::timeout(self.call_timeout, call).await {
            Ok(answer) => answer.map(Response::into_inner),
            Err(_) => {
                Err(Status::deadline_exceeded(format!("no answer within {:?}", self.call_timeout)))
            }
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
