//! Settings of the HTTP API, the SQS API and webhooks.

use axum::http::uri::Authority;
use std::net::SocketAddr;

/// The settings in the `http` and `sqs` sections of the broker's configuration.
#[derive(Debug, Clone)]
pub struct WebOptions {
    /// Whether the HTTP and SQS APIs are served.
    pub api: ApiMode,
    /// The origins whose web pages may call the HTTP and SQS APIs (CORS), normalised by
    /// [`parse_origin`].
    pub allowed_origins: Vec<String>,
    /// The hosts that webhooks may call, each `HOST` or `HOST:PORT`.
    pub push_hosts: Vec<String>,
    /// The broker namespace that holds the topics behind SQS queues.
    pub sqs_namespace: String,
}

impl Default for WebOptions {
    fn default() -> WebOptions {
        WebOptions {
            api: ApiMode::Auto,
            allowed_origins: Vec::new(),
            push_hosts: Vec::new(),
            sqs_namespace: "default".to_owned(),
        }
    }
}

/// When the HTTP and SQS APIs are served.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ApiMode {
    /// Serve the HTTP and SQS APIs only on a loopback address, or if the broker requires tokens. A
    /// port that was opened for metrics must not give access to messages.
    Auto,
    On,
    Off,
}

impl ApiMode {
    pub(crate) fn is_on(self, address: SocketAddr, requires_tokens: bool) -> bool {
        match self {
            ApiMode::Auto => requires_tokens || address.ip().to_canonical().is_loopback(),
            ApiMode::On => true,
            ApiMode::Off => false,
        }
    }
}

/// Normalises a web origin to the form that a browser sends: in lower case, without a default port
/// or a final slash.
///
/// # Errors
/// Fails if `text` is not an origin, with a message that describes the expected form.
pub fn parse_origin(text: &str) -> Result<String, String> {
    let normalized = || {
        let lower = text.strip_suffix('/').unwrap_or(text).to_ascii_lowercase();
        let (scheme, rest) = lower.split_once("://").filter(|_| !lower.contains(['*', '@']))?;
        let authority: Authority = rest.parse().ok()?;
        let host = Some(authority.host()).filter(|host| !host.is_empty())?;
        let port = if host == rest { None } else { Some(authority.port_u16()?) };
        match (scheme, port) {
            ("http", None | Some(80)) | ("https", None | Some(443)) => {
                Some(format!("{scheme}://{host}"))
            }
            ("http" | "https", Some(port)) => Some(format!("{scheme}://{host}:{port}")),
            _ => None,
        }
    };
    normalized().ok_or_else(|| {
        format!(
            "`{}` is not an origin; write it like `https://app.example.com`, without a path or \
             wildcard",
            text.escape_debug()
        )
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn auto_does_not_expose_an_open_broker() {
        let is_on = |mode: ApiMode, address: &str, requires_tokens| {
            mode.is_on(address.parse().expect("an address"), requires_tokens)
        };
        assert!(is_on(ApiMode::Auto, "127.0.0.1:1", false));
        assert!(is_on(ApiMode::Auto, "0.0.0.0:1", true));
        assert!(!is_on(ApiMode::Auto, "0.0.0.0:1", false));
        assert!(is_on(ApiMode::On, "0.0.0.0:1", false));
        assert!(!is_on(ApiMode::Off, "127.0.0.1:1", true));
    }

    #[test]
    fn origins_are_normalized_or_refused() {
        assert_eq!(parse_origin("HTTPS://App.example:443/").as_deref(), Ok("https://app.example"));
        assert_eq!(parse_origin("http://[::1]:3000").as_deref(), Ok("http://[::1]:3000"));
        for text in [
            "*",
            "null",
            "a.example",
            "https://*.example",
            "http://a/b",
            "http://a:x",
            "ftp://a",
            "http://",
        ] {
            assert!(parse_origin(text).is_err(), "{text}");
        }
    }
}
