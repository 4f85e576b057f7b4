//! Takes the requests of the HTTP and SQS APIs from the HTTP listener, and applies their common
//! checks.

use crate::backend::Backend;
use crate::{api, cors, sqs};
use axum::Router;
use axum::extract::Request;
use axum::http::{HeaderValue, Version, header};
use axum::middleware::{Next, from_fn};
use axum::response::Response;
use danube_broker_access::BrowserGuard;
use danube_broker_access::budget::CallBudget;
use danube_broker_access::guard::bearer_token;
use danube_broker_access::peer::Peer;
use danube_core::{Fault, FaultKind};
use std::net::SocketAddr;
use std::sync::Arc;

const DISABLED: &str = "the HTTP and SQS APIs are off at this broker; set `http.api` to `on`, or \
    leave it at `auto` and enable authentication";

/// The HTTP and SQS APIs of one listener.
pub struct WebServer {
    backend: Arc<Backend>,
    guard: BrowserGuard,
    is_on: bool,
}

#[derive(Clone, Copy)]
enum Protocol {
    Http,
    Sqs(sqs::Codec),
}

impl WebServer {
    /// Creates the APIs of a listener that is bound to `address`.
    pub fn new(backend: Arc<Backend>, address: SocketAddr, guard: BrowserGuard) -> WebServer {
        let is_on = backend.options.api.is_on(address, backend.access.security().tokens.is_some());
        WebServer { backend, guard, is_on }
    }

    /// Returns a router that serves the HTTP and SQS APIs, and passes every other request to the
    /// router `others`.
    pub fn in_front_of(self, others: Router) -> Router {
        let server = Arc::new(self);
        others.layer(from_fn(move |request: Request, next: Next| {
            let server = Arc::clone(&server);
            async move {
                match Protocol::of(&request) {
                    Some(protocol) => server.handle_within_budget(protocol, request).await,
                    None => next.run(request).await,
                }
            }
        }))
    }

    /// Handles a request, and counts its response against the caller's memory budget.
    async fn handle_within_budget(&self, protocol: Protocol, request: Request) -> Response {
        let Some(peer) = request.extensions().get::<Peer>() else {
            return protocol.denial(Fault::internal("the request has no connection"));
        };
        let budget = match protocol {
            Protocol::Http => {
                CallBudget::new(&self.backend.access, peer, bearer_token(request.headers()))
            }
            Protocol::Sqs(_) => sqs::budget_of(&self.backend, peer, &request),
        };
        let response = self.handle(protocol, &budget, request).await;
        let origin = response.headers().get(header::ACCESS_CONTROL_ALLOW_ORIGIN).cloned();
        budget.count_response(response, |fault| {
            let mut refusal = protocol.denial(fault);
            if let Some(origin) = origin {
                cors::share(refusal.headers_mut(), origin);
            }
            refusal
        })
    }

    async fn handle(&self, protocol: Protocol, budget: &CallBudget, request: Request) -> Response {
        let origin = match self.admit(&request) {
            Ok(origin) => origin,
            Err(fault) => return protocol.denial(fault),
        };
        let is_preflight = cors::is_preflight(&request);
        let http1_peer = request
            .extensions()
            .get::<Peer>()
            .filter(|_| request.version() < Version::HTTP_2)
            .cloned();
        // Charge the request's memory only until the response begins, so that a long event stream
        // does not keep that part of the caller's budget from other calls.
        let head_memory = budget.count_head(&request);
        let mut response = match (protocol, &head_memory) {
            _ if is_preflight => cors::preflight_response(request.headers()),
            (_, Err(fault)) => protocol.denial(fault.clone()),
            (Protocol::Http, Ok(_)) => api::handle(&self.backend, request).await,
            (Protocol::Sqs(codec), Ok(_)) => {
                Box::pin(sqs::handle(&self.backend, codec, request)).await
            }
        };
        // Close an HTTP/1 connection that does not count against the client connection limit.
        // Otherwise a refused client that keeps retrying would hold one of the few connection slots
        // that health probes need.
        if !is_preflight && http1_peer.is_some_and(|peer| !peer.is_established()) {
            response.headers_mut().insert(header::CONNECTION, HeaderValue::from_static("close"));
        }
        if let Some(origin) = origin {
            cors::share(response.headers_mut(), origin);
        }
        response
    }

    /// Checks the request's `Host` and `Origin` headers, and that the HTTP and SQS APIs are
    /// enabled. Returns the origin, if there is one.
    fn admit(&self, request: &Request) -> Result<Option<HeaderValue>, Fault> {
        let denied = |reason: &str| Fault::new(FaultKind::Denied, reason.trim_end());
        self.guard.check_host(request).map_err(denied)?;
        if !self.is_on {
            return Err(denied(DISABLED));
        }
        cors::check_origin(request.headers(), &self.backend.options.allowed_origins)
    }
}

impl Protocol {
    fn of(request: &Request) -> Option<Protocol> {
        if api::is_api_path(request.uri().path()) {
            return Some(Protocol::Http);
        }
        sqs::Codec::of(request).map(Protocol::Sqs)
    }

    fn denial(self, fault: Fault) -> Response {
        match self {
            Protocol::Http => api::error_response(fault),
            Protocol::Sqs(codec) => sqs::refusal(codec, fault),
        }
    }
}
