//! The HTTP client of webhooks. It uses no proxy and follows no redirect, so a request reaches only
//! the host that was allowed.

use super::retry_after;
use bytes::Bytes;
use danube_broker_telemetry::Clock;
use danube_core::{Fault, text};
use reqwest::header::{HeaderMap, RETRY_AFTER};
use reqwest::{Client, Response, Url, redirect};
use std::error::Error;
use std::time::Duration;
use tokio::sync::OnceCell;
use tokio::time::timeout;

/// Maximum time to spend reading and discarding the body of a webhook's response, so that the
/// connection can be reused.
const DRAIN_TIMEOUT: Duration = Duration::from_millis(50);
/// How long an idle connection is kept for reuse. It is short because many servers close idle
/// connections after a few seconds, which could fail a request.
const IDLE_TIMEOUT: Duration = Duration::from_secs(1);

/// The HTTP client for webhooks. It is built on first use, because loading the trust store is slow.
#[derive(Default)]
pub(super) struct WebhookClient(OnceCell<Client>);

pub(super) struct Failure {
    /// Why the request failed. It quotes neither the URL nor the response's body, which may hold
    /// secrets.
    pub reason: String,
    pub delay_ms: Option<u64>,
}

impl WebhookClient {
    pub(super) async fn get(&self) -> Result<&Client, Fault> {
        let init = || async {
            let built =
                tokio::task::spawn_blocking(build).await.map_err(|error| error.to_string())?;
            built.map_err(root_cause)
        };
        let client = self.0.get_or_try_init(init).await;
        client.map_err(|why| Fault::internal(format!("cannot set up the HTTP client: {why}")))
    }

    /// Posts `body` to `url`, and succeeds if the endpoint responds with a 2xx status within
    /// `limit`.
    pub(super) async fn post(
        &self,
        url: Url,
        headers: HeaderMap,
        body: Bytes,
        limit: Duration,
    ) -> Result<(), Failure> {
        let failure = |reason| Failure { reason, delay_ms: None };
        let client = self.get().await.map_err(|fault| failure(fault.message))?;
        let mut response = timeout(limit, client.post(url).headers(headers).body(body).send())
            .await
            .map_err(|_| {
                failure(format!("the webhook did not respond within {} ms", limit.as_millis()))
            })?
            .map_err(|error| {
                let event = if error.is_connect() {
                    "cannot connect to the webhook"
                } else {
                    "the request to the webhook failed"
                };
                failure(format!("{event}: {}", root_cause(error)))
            })?;
        let drain = async { while let Ok(Some(_)) = response.chunk().await {} };
        let _ = timeout(DRAIN_TIMEOUT, drain).await;
        if response.status().is_success() { Ok(()) } else { Err(refusal(&response)) }
    }
}

#[expect(deprecated, reason = "aws-lc-rs needs a C build, which deny.toml forbids")]
fn build() -> reqwest::Result<Client> {
    let _ = rustls::crypto::ring::default_provider().install_default();
    let builder = || {
        Client::builder()
            .no_proxy()
            .redirect(redirect::Policy::none())
            .pool_idle_timeout(IDLE_TIMEOUT)
            .user_agent(concat!("danube/", env!("CARGO_PKG_VERSION")))
    };
    builder().build().or_else(|error| {
        tracing::warn!(
            error = root_cause(error),
            "cannot load the system's certificates; https webhooks will fail"
        );
        builder().tls_certs_only([]).build()
    })
}

fn refusal(response: &Response) -> Failure {
    let status = response.status();
    let remark = if status.is_redirection() { "; redirects are not followed" } else { "" };
    let retry_after = response.headers().get(RETRY_AFTER).and_then(|value| value.to_str().ok());
    Failure {
        reason: format!("the webhook responded with {status}{remark}"),
        delay_ms: retry_after.and_then(|value| retry_after::delay_ms(value, Clock::wall())),
    }
}

fn root_cause(error: reqwest::Error) -> String {
    let error = error.without_url();
    let mut cause: &dyn Error = &error;
    while let Some(source) = cause.source() {
        cause = source;
    }
    text::message(&cause.to_string())
}
