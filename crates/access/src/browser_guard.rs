//! The rule by which every listener refuses requests that a foreign web page makes a browser send.
//!
//! A page can post to any address, which the `Origin` header reveals. It can also point its own
//! DNS name at a loopback address and read the responses (DNS rebinding), which `Host` reveals.
//! Listeners on other addresses accept every name, since proxies and scrapers use their own.

use axum::Router;
use axum::extract::Request;
use axum::http::uri::Authority;
use axum::http::{HeaderMap, StatusCode, Version, header};
use axum::middleware::{Next, from_fn};
use axum::response::IntoResponse;
use std::net::{IpAddr, SocketAddr, SocketAddrV4};
use std::sync::Arc;

const FOREIGN_ORIGIN: &str = "refused: this request was sent by a web page of another origin; a \
    proxy must pass on the Host header that the browser sent\n";
const FOREIGN_HOST: &str = "refused: the name in the Host header is not allowed on a loopback \
                            listener; use localhost or an IP address\n";

/// Checks `Host` and `Origin` for one listener.
#[derive(Debug, Clone)]
pub struct BrowserGuard {
    is_loopback: bool,
    /// Host names that a loopback listener accepts in addition to `localhost` and IP addresses.
    names: Arc<[String]>,
}

impl BrowserGuard {
    /// Makes the guard of a listener that is bound to `address`.
    pub fn new(address: SocketAddr) -> BrowserGuard {
        let hostname = rustix::system::uname().nodename().to_string_lossy().into_owned();
        BrowserGuard {
            is_loopback: address.ip().to_canonical().is_loopback(),
            names: [hostname].into(),
        }
    }

    /// Makes a guard that also accepts the names that the broker advertises.
    pub fn allowing(self, urls: &[String]) -> BrowserGuard {
        let advertised =
            urls.iter().filter_map(|url| host_of(url.rsplit("://").next()?.trim_end_matches('/')));
        BrowserGuard { names: self.names.iter().cloned().chain(advertised).collect(), ..self }
    }

    /// Makes all routes of `router` respond with 403 to a foreign request.
    pub fn protect(self, router: Router) -> Router {
        self.protect_unless(router, |_| false)
    }

    /// Protects a gRPC port. Its services would execute a well-framed HTTP/1 POST from a page.
    /// HTTP/2 passes: browsers speak it only over TLS, where calls need credentials, and gRPC
    /// clients and proxies may send any name and origin.
    pub fn protect_grpc(self, router: Router) -> Router {
        self.protect_unless(router, |request| request.version() == Version::HTTP_2)
    }

    fn protect_unless(self, router: Router, is_exempt: fn(&Request) -> bool) -> Router {
        router.layer(from_fn(move |request: Request, next: Next| {
            let result = if is_exempt(&request) { Ok(()) } else { self.check(&request) };
            async move {
                match result {
                    Ok(()) => next.run(request).await,
                    Err(reason) => (StatusCode::FORBIDDEN, reason).into_response(),
                }
            }
        }))
    }

    /// Checks only `Host` and returns it, for routes that have their own rule for `Origin`.
    ///
    /// # Errors
    /// The reason of the refusal.
    pub fn check_host<'a>(&self, request: &'a Request) -> Result<Option<&'a str>, &'static str> {
        // HTTP/2 has the host in the URI. Health checks in HTTP/1.0 send none; browsers always do.
        let host =
            request.uri().authority().map(Authority::as_str).or(header_text(request, header::HOST));
        if self.is_loopback
            && host.is_some_and(|host| !host.is_empty() && !self.is_allowed_host(host))
        {
            return Err(FOREIGN_HOST);
        }
        Ok(host)
    }

    /// Returns whether a browser may have sent a request with these headers. A page's GET has no
    /// `Origin`, and over plain HTTP it often has no `Sec-Fetch-Site`. But without a preflight, a
    /// page cannot change the `User-Agent`, which all browsers begin with `Mozilla/`.
    pub fn is_from_browser(headers: &HeaderMap) -> bool {
        let agent = headers.get(header::USER_AGENT);
        headers.contains_key(header::ORIGIN)
            || headers.contains_key("sec-fetch-site")
            || agent.is_some_and(|agent| agent.as_bytes().starts_with(b"Mozilla/"))
    }

    fn check(&self, request: &Request) -> Result<(), &'static str> {
        let host = self.check_host(request)?;
        let Some(origin) = header_text(request, header::ORIGIN) else { return Ok(()) };
        match (origin.split_once("://"), host) {
            (Some(("http" | "https", origin)), Some(host)) if origin.eq_ignore_ascii_case(host) => {
                Ok(())
            }
            _ => Err(FOREIGN_ORIGIN),
        }
    }

    fn is_allowed_host(&self, authority: &str) -> bool {
        // An IPv4 address with a port is the usual host, and checking it needs no allocation.
        if authority.parse::<SocketAddrV4>().is_ok() {
            return true;
        }
        host_of(authority).is_some_and(|name| {
            name.parse::<IpAddr>().is_ok()
                || name == "localhost"
                || name.ends_with(".localhost")
                || self.names.iter().any(|allowed| allowed.eq_ignore_ascii_case(&name))
        })
    }
}

fn header_text(request: &Request, name: header::HeaderName) -> Option<&str> {
    request.headers().get(name).map(|value| value.to_str().unwrap_or("?"))
}

/// Returns the host of `host:port` in lower case, without the brackets of an IPv6 address.
fn host_of(authority: &str) -> Option<String> {
    let authority: Authority = authority.parse().ok()?;
    Some(authority.host().trim_matches(['[', ']']).to_ascii_lowercase())
}

#[cfg(test)]
mod tests {
    use super::*;
    use axum::body::Body;

    fn check(listener: &str, host: &str, origin: Option<&str>) -> Result<(), &'static str> {
        let guard = BrowserGuard::new(listener.parse().expect("an address"));
        let http1 = Request::get("/").header(header::HOST, host);
        let http2 = Request::get(format!("https://{host}/"));
        let [http1, http2] = [http1, http2].map(|request| {
            let request =
                origin.iter().fold(request, |request, origin| request.header("origin", *origin));
            guard.check(&request.body(Body::empty()).expect("a request"))
        });
        assert_eq!(http1, http2, "{host}");
        http1
    }

    #[test]
    fn only_a_loopback_listener_refuses_foreign_names() {
        for host in
            ["127.0.0.1:1", "LocalHost:8080", "[::1]:8080", "[::1]", "a.localhost", "10.0.0.7"]
        {
            assert_eq!(check("127.0.0.1:1", host, None), Ok(()), "{host}");
        }
        for host in ["page.example", "127.0.0.1.page.example:1", "localhost.page.example"] {
            for listener in ["127.0.0.1:1", "[::1]:1", "[::ffff:127.0.0.1]:1"] {
                assert_eq!(check(listener, host, None), Err(FOREIGN_HOST), "{host}");
            }
            for listener in ["0.0.0.0:1", "10.0.0.7:1"] {
                assert_eq!(check(listener, host, None), Ok(()), "{host}");
            }
        }
    }

    #[test]
    fn every_listener_refuses_foreign_origins() {
        for listener in ["127.0.0.1:1", "0.0.0.0:1"] {
            for origin in
                ["http://page.example", "http://localhost:2", "null", "", "x://localhost:1"]
            {
                assert_eq!(check(listener, "localhost:1", Some(origin)), Err(FOREIGN_ORIGIN));
            }
            assert_eq!(check(listener, "localhost:1", Some("http://localhost:1")), Ok(()));
        }
        assert_eq!(check("0.0.0.0:1", "queue.example", Some("https://queue.example")), Ok(()));
    }
}
