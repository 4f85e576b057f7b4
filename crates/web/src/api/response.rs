//! Builds the responses of the HTTP API.

use super::json::error::{ErrorResponse, status_of};
use axum::body::Body;
use axum::http::{HeaderValue, header};
use axum::response::Response;
use danube_core::{Fault, FaultKind};
use serde::Serialize;

pub(super) const JSON: &str = "application/json";
pub(super) const EVENT_STREAM: &str = "text/event-stream";

pub(super) fn response(content_type: &'static str, body: Body) -> Response {
    let mut response = Response::new(body);
    let headers = response.headers_mut();
    headers.insert(header::CONTENT_TYPE, HeaderValue::from_static(content_type));
    headers.insert(header::CACHE_CONTROL, HeaderValue::from_static("no-store"));
    // Forbid MIME sniffing: message payloads are served from the same origin as the web console, so
    // a browser must never treat one as a page or a script.
    headers.insert(header::X_CONTENT_TYPE_OPTIONS, HeaderValue::from_static("nosniff"));
    response
}

/// Serializes `value` as one line of JSON, followed by a line break.
pub(super) fn json_line(value: &impl Serialize) -> String {
    serde_json::to_string(value).expect("all map keys are strings") + "\n"
}

pub(super) fn json_response(value: &impl Serialize) -> Response {
    response(JSON, json_line(value).into())
}

pub(super) fn is_transient(fault: &Fault) -> bool {
    matches!(fault.kind, FaultKind::Retry | FaultKind::Exhausted)
}

pub(crate) fn error_response(fault: Fault) -> Response {
    let advice = match fault.kind {
        FaultKind::Unauthenticated => Some((header::WWW_AUTHENTICATE, "Bearer")),
        _ => fault.advises_retry().then_some((header::RETRY_AFTER, "1")),
    };
    let status = status_of(fault.kind);
    let body = ErrorResponse { error: fault.into() };
    let mut response = json_response(&body);
    *response.status_mut() = status;
    if let Some((name, value)) = advice {
        response.headers_mut().insert(name, HeaderValue::from_static(value));
    }
    response
}
