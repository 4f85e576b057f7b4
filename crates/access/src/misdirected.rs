//! Error responses for requests that reach the wrong port or lack TLS.
//!
//! Clients and administrators share one gRPC port unless a separate admin port is configured; the
//! console, probes and metrics use an HTTP port. A misdirected request receives the correct port in
//! its own protocol.

use crate::peer::Peer;
use axum::Router;
use axum::body::Body;
use axum::extract::Request;
use axum::http::{HeaderMap, StatusCode, header};
use axum::middleware::{Next, from_fn};
use axum::response::{IntoResponse, Response};
use danube_broker_node::Addresses;
use std::net::SocketAddr;
use std::path::Path;
use std::sync::Arc;
use tonic::Status;
use tonic::service::Routes;

/// HTTP paths of the health probes, which need neither TLS nor a token.
pub(crate) const PROBES: [&str; 2] = ["/healthz", "/readyz"];
/// HTTP path of the metrics. It needs neither TLS nor a token if
/// [`open_metrics`](crate::SecurityOptions::open_metrics) is set.
pub const METRICS: &str = "/metrics";

/// Protobuf packages of the services on the admin port.
const ADMIN_PACKAGES: [&str; 2] = ["danube_admin", "danube.control.v1"];
/// Protobuf packages of the services on the client port.
const CLIENT_PACKAGES: [&str; 4] =
    ["danube", "danube.task.v1", "danube_schema", "danube.stream.v1"];

/// Adds a fallback to the gRPC `routes` served at `local` that names the correct port for unmatched
/// requests.
pub fn with_wrong_port_fallback(routes: Routes, local: SocketAddr, addresses: Addresses) -> Router {
    let fallback_handler = move |request: Request| async move {
        if is_grpc(request.headers()) {
            return wrong_port_response(request.uri().path(), local, addresses);
        }
        let port = addresses.http.port();
        let message = format!(
            "This port serves gRPC, for clients and `danube ctl`. The HTTP and SQS APIs, the \
             console, /readyz and /metrics are at port {port}.\n"
        );
        (StatusCode::NOT_FOUND, message).into_response()
    };
    routes.into_axum_router().fallback(fallback_handler)
}

/// Makes the HTTP `router` reject gRPC requests with an error that names the correct port.
pub fn reject_grpc(router: Router, addresses: Addresses) -> Router {
    router.layer(from_fn(move |request: Request, next: Next| async move {
        if is_grpc(request.headers()) {
            wrong_port_response(request.uri().path(), addresses.http, addresses)
        } else {
            next.run(request).await
        }
    }))
}

/// Returns a predicate for the plaintext requests that a TLS-enabled HTTP listener still serves:
/// loopback clients, probes, and metrics if `open_metrics` is set.
pub fn plaintext_exemptions(open_metrics: bool) -> impl Fn(&Peer, &str) -> bool + Clone {
    move |peer, path| {
        peer.address().ip().to_canonical().is_loopback()
            || PROBES.contains(&path)
            || (open_metrics && path == METRICS)
    }
}

/// Makes `router` reject plaintext requests on a TLS listener unless `allows_plaintext` accepts
/// them. The error names `authority`, the CA certificate file that clients need.
pub fn reject_plaintext(
    router: Router,
    authority: Option<&Path>,
    allows_plaintext: impl Fn(&Peer, &str) -> bool + Clone + Send + Sync + 'static,
) -> Router {
    let certificate_hint = authority.map_or_else(String::new, |file| {
        format!(", with the certificate in {} on the broker's machine", file.display())
    });
    let message: Arc<str> = format!(
        "this address requires TLS: connect to https:// instead of http://{certificate_hint}"
    )
    .into();
    router.layer(from_fn(move |request: Request, next: Next| {
        let message = Arc::clone(&message);
        let allows_plaintext = allows_plaintext.clone();
        async move {
            let peer = request.extensions().get::<Peer>();
            match peer {
                Some(peer)
                    if !peer.is_unexpected_plaintext()
                        || allows_plaintext(peer, request.uri().path()) =>
                {
                    next.run(request).await
                }
                _ if is_grpc(request.headers()) => refused(Status::unauthenticated(&*message)),
                _ => (StatusCode::BAD_REQUEST, format!("{message}\n")).into_response(),
            }
        }
    }))
}

fn is_grpc(headers: &HeaderMap) -> bool {
    let kind = headers.get(header::CONTENT_TYPE).map(|kind| kind.as_bytes());
    kind.is_some_and(|kind| kind.starts_with(b"application/grpc"))
}

fn wrong_port_response(path: &str, local: SocketAddr, addresses: Addresses) -> Response {
    refused(Status::unimplemented(wrong_port_message(path, local, addresses)))
}

fn refused(status: Status) -> Response {
    let (parts, ()) = status.into_http::<()>().into_parts();
    Response::from_parts(parts, Body::empty())
}

/// Builds the error message for a gRPC call that this port does not serve. `path` is
/// `/package.Service/Method`.
fn wrong_port_message(path: &str, local: SocketAddr, addresses: Addresses) -> String {
    let service = path.trim_start_matches('/').split('/').next().unwrap_or_default();
    let package = service.rsplit_once('.').map_or("", |(package, _)| package);
    let expected = match package {
        _ if ADMIN_PACKAGES.contains(&package) => addresses.admin,
        _ if CLIENT_PACKAGES.contains(&package) => addresses.broker,
        _ => local,
    };
    let service = service.escape_debug();
    if expected == local {
        return format!("this version of the broker has no service `{service}`");
    }
    format!("`{service}` is served at port {}, not at port {}", expected.port(), local.port())
}
