//! HTTP endpoints for probes and Prometheus: `/healthz`, `/readyz` and `/metrics`.
//!
//! A broker is live if the process responds, and ready if it serves clients and can write its log.
//! A ready broker lists the cluster's other problems in the body: failing the probe for a problem
//! that all brokers share would make a load balancer remove them all.
//!
//! Probes need no token; `/metrics` can require one because it reveals topic names. No handler
//! waits for a topic or the disk.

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
    if let Some(why) = deps.status.why_not_ready() {
        return (StatusCode::SERVICE_UNAVAILABLE, format!("{why}\n"));
    }
    deps.status.refresh_health().await;
    let mut body = "ready\n".to_owned();
    for problem in deps.status.health.problems() {
        body += &format!("degraded: {}: {}\n", problem.kind.code(), problem.summary());
    }
    if let Some(failure) = deps.status.recent_io_failure() {
        body += &format!("degraded: log_failed_recently: {failure}\n");
    }
    (StatusCode::OK, body)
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
    deps.status.refresh_health().await;
    ([(header::CONTENT_TYPE, OPEN_METRICS)], deps.status.scrape_with_depth().await).into_response()
}
