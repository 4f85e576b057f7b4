//! HTTP for probes and Prometheus: `/healthz`, `/readyz`, `/metrics`.
//!
//! Alive means that the process answers; ready means that it serves clients and can write its log. Probes have
//! no token; Prometheus can have one, and names of topics are not for everybody.
//!
//! Law: nothing here changes anything that is kept, and nothing here waits for a topic or a disk.

mod browser_guard;

pub use browser_guard::BrowserGuard;

use crate::context::Context;
use crate::guard::{Question, admit};
use axum::Router;
use axum::extract::{Request, State};
use axum::http::{StatusCode, header};
use axum::response::{IntoResponse, Response};
use axum::routing::get;
use danube_catalog::access;
use danube_core::FaultKind;
use std::sync::Arc;

/// What may be asked without TLS, and by anybody.
pub(crate) const PROBES: [&str; 2] = ["/healthz", "/readyz"];
/// The same where [`open_metrics`](crate::SecurityOptions::open_metrics) says so.
pub(crate) const METRICS: &str = "/metrics";
/// Content type of what `/metrics` answers.
const OPEN_METRICS: &str = "application/openmetrics-text; version=1.0.0; charset=utf-8";

pub(crate) fn router(context: Arc<Context>) -> Router {
    Router::new()
        .route("/healthz", get(|| async { "ok\n" }))
        .route("/readyz", get(ready))
        .route(METRICS, get(metrics))
        .with_state(context)
}

/// Returns why the broker is not ready, or `None` if it is.
pub(crate) fn why_not_ready(context: &Arc<Context>) -> Option<String> {
    if context.stopping.is_cancelled() {
        return Some("stopping".to_owned());
    }
    let cut_off = || context.given_up().map(str::to_owned);
    // Alone it serves what there is; in a cluster it would send calls to owners of the past.
    let stale =
        || context.brokers.as_ref().and(context.meta.failure()).map(|it| it.message.clone());
    context.log_failing().or_else(stale).or_else(cut_off)
}

async fn ready(State(context): State<Arc<Context>>) -> impl IntoResponse {
    match why_not_ready(&context) {
        Some(why) => (StatusCode::SERVICE_UNAVAILABLE, format!("{why}\n")),
        None => (StatusCode::OK, "ready\n".to_owned()),
    }
}

async fn metrics(State(context): State<Arc<Context>>, request: Request) -> Response {
    if !context.options.security.open_metrics {
        let (request, _) = request.into_parts();
        let question = Question::of_page(&context, &request);
        if let Err(fault) = admit(&context, &access::METRICS, question).await {
            let status = match fault.kind {
                FaultKind::Unauthenticated => StatusCode::UNAUTHORIZED,
                FaultKind::Denied => StatusCode::FORBIDDEN,
                _ => StatusCode::SERVICE_UNAVAILABLE,
            };
            let ask = [(header::WWW_AUTHENTICATE, "Bearer")];
            return (status, ask, format!("{}\n", fault.message)).into_response();
        }
    }
    // Asked so that a disk that works again is found out.
    context.log_failing();
    ([(header::CONTENT_TYPE, OPEN_METRICS)], context.scrape()).into_response()
}
