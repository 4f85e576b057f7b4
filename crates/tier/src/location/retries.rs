//! How long the requests to a bucket are retried.

use object_store::client::{HttpError, HttpErrorKind, HttpResponse};
use object_store::{BackoffConfig, RetryConfig};
use reqwest::StatusCode;
use std::sync::OnceLock;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;
use tokio::time::Instant;

/// Maximum retries of an object store request that timed out or failed with a retryable status.
const RETRIES_MAX: usize = 3;
/// Total time after which an object store request is no longer retried.
const RETRY_TIMEOUT: Duration = Duration::from_secs(30);
/// Total time after which a request of a backup or restore is no longer retried. A retry reuses the
/// request's signature, whose credentials may expire after five minutes.
pub const LONG_RETRY_TIMEOUT: Duration = Duration::from_mins(3);
const LONGEST_BACKOFF: Duration = Duration::from_secs(5);
/// How long a command tries an endpoint that has never responded, and so may be mistyped.
const FIRST_RESPONSE_TIMEOUT: Duration = Duration::from_secs(3);

/// The retry policy of an object store client.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Retries {
    /// A few retries, for callers that report a failure and then retry by themselves.
    Few,
    /// Minutes of retries, for work that one failed request would end, such as a backup.
    Long,
    /// Minutes of retries, with a longer wait for the first response of an object store that may be
    /// starting.
    LongAtStartup,
}

impl Retries {
    pub(super) fn config(self) -> RetryConfig {
        let backoff = BackoffConfig { max_backoff: LONGEST_BACKOFF, ..BackoffConfig::default() };
        if self == Retries::Few {
            RetryConfig { max_retries: RETRIES_MAX, retry_timeout: RETRY_TIMEOUT, backoff }
        } else {
            RetryConfig { max_retries: usize::MAX, retry_timeout: LONG_RETRY_TIMEOUT, backoff }
        }
    }
}

/// Turns a response that says that the store lacks a feature into an error that is not retried.
/// `object_store` would take it for an outage, as it does every status from 500.
pub(super) async fn fail_if_unsupported(response: HttpResponse) -> Result<HttpResponse, HttpError> {
    let status = response.status();
    if !matches!(status, StatusCode::NOT_IMPLEMENTED | StatusCode::HTTP_VERSION_NOT_SUPPORTED) {
        return Ok(response);
    }
    let body = response.into_body().bytes().await.unwrap_or_default();
    let why = format!(
        "the object store does not support this request: {status}: {}",
        String::from_utf8_lossy(&body)
    );
    Err(HttpError::new(HttpErrorKind::Unknown, std::io::Error::other(why)))
}

/// Ends long retries early if the endpoint has never responded.
#[derive(Debug)]
pub(super) struct FirstResponse {
    timeout: Duration,
    first_request: OnceLock<Instant>,
    has_arrived: AtomicBool,
}

impl FirstResponse {
    pub(super) fn new(retries: Retries) -> FirstResponse {
        let timeout = match retries {
            Retries::Few => Duration::MAX,
            Retries::Long => FIRST_RESPONSE_TIMEOUT,
            Retries::LongAtStartup => RETRY_TIMEOUT,
        };
        FirstResponse { timeout, first_request: OnceLock::new(), has_arrived: false.into() }
    }

    pub(super) async fn watch<T>(
        &self,
        request: impl Future<Output = Result<T, HttpError>>,
    ) -> Result<T, HttpError> {
        let began = *self.first_request.get_or_init(Instant::now);
        let result = request.await;
        if self.has_arrived.fetch_or(result.is_ok(), Relaxed) || began.elapsed() < self.timeout {
            return result;
        }
        // Report the error as `Unknown`, a kind that `object_store` does not retry.
        result.map_err(|error| HttpError::new(HttpErrorKind::Unknown, error))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn only_an_endpoint_that_has_never_responded_is_given_up_early() {
        let first = FirstResponse::new(Retries::Long);
        let refuse = async || {
            let error = HttpError::new(HttpErrorKind::Connect, std::io::Error::other("refused"));
            first.watch::<()>(async { Err(error) }).await.unwrap_err().kind()
        };
        assert_eq!(refuse().await, HttpErrorKind::Connect);
        tokio::time::advance(FIRST_RESPONSE_TIMEOUT).await;
        assert_eq!(refuse().await, HttpErrorKind::Unknown);
        first.watch(async { Ok(()) }).await.unwrap();
        assert_eq!(refuse().await, HttpErrorKind::Connect);
    }
}
