//! HTTP endpoints for probes and Prometheus: `/healthz`, `/readyz` and `/metrics`.
//!
//! A broker is live if the process responds, and ready if it serves clients and can write its log.
//! Probes need no token; `/metrics` can require one because it reveals topic names. No handler
//! changes stored data or waits for a topic or the disk.

use crate::status::BrokerStatus;
use axum::Router;
use axum::extract::{Request, State};
use axum::http::{StatusCode, header};
use axum::response::{IntoResponse, Response};
use axum::routing::get;
use danube_broker_access::AccessControl;
use danube_broker_access::guard::{AuthRequest, admit};
use danube_broker_access::misdirected::METRICS;
use danube_catalog::access;
use danube_core::FaultKind;
use std::sync::Arc;

/// Content type of the `/metrics` response.
const OPEN_METRICS: &str = "application/openmetrics-text; version=1.0.0; charset=utf-8";

#[derive(Clone)]
struct HttpDeps {
    status: Arc<BrokerStatus>,
    access: Arc<AccessControl>,
}

/// Returns the routes `/healthz`, `/readyz` and `/metrics`.
pub fn router(status: Arc<BrokerStatus>, access: Arc<AccessControl>) -> Router {
    Router::new()
        .route("/healthz", get(|| async { "ok\n" }))
        .route("/readyz", get(ready))
        .route(METRICS, get(metrics))
        .with_state(HttpDeps { status, access })
}

async fn ready(State(deps): State<HttpDeps>) -> impl IntoResponse {
    match deps.status.why_not_ready() {
        Some(why) => (StatusCode::SERVICE_UNAVAILABLE, format!("{why}\n")),
        None => (StatusCode::OK, "ready\n".to_owned()),
    }
}

async fn metrics(State(deps): State<HttpDeps>, request: Request) -> Response {
    if !deps.access.security().open_metrics {
        let (request, _) = request.into_parts();
        let auth_request = AuthRequest::from_http(&deps.access, &request);
        if let Err(fault) = admit(&deps.access, &access::METRICS, auth_request).await {
            let status = match fault.kind {
                FaultKind::Unauthenticated => StatusCode::UNAUTHORIZED,
                FaultKind::Denied => StatusCode::FORBIDDEN,
                _ => StatusCode::SERVICE_UNAVAILABLE,
            };
            let challenge = [(header::WWW_AUTHENTICATE, "Bearer")];
            return (status, challenge, format!("{}\n", fault.message)).into_response();
        }
    }
    // Called for its side effect: it probes a failing disk, so that recovery is detected.
    deps.status.log_failing();
    ([(header::CONTENT_TYPE, OPEN_METRICS)], deps.status.scrape()).into_response()
}
