//! Cross-origin resource sharing: the web pages that may call the HTTP and SQS APIs.

use axum::extract::Request;
use axum::http::{HeaderMap, HeaderValue, Method, StatusCode, header};
use axum::response::{IntoResponse as _, Response};
use danube_core::{Fault, FaultKind};

/// Checks the request's `Origin` header against `allowed`, and returns it if there is one.
///
/// # Errors
/// `Denied` if the origin is not in `allowed`. The listener's own origin is no exception, because a
/// page can obtain it by DNS rebinding.
pub(crate) fn check_origin(
    headers: &HeaderMap,
    allowed: &[String],
) -> Result<Option<HeaderValue>, Fault> {
    match headers.get(header::ORIGIN) {
        Some(origin) if !allowed.iter().any(|allowed| allowed == origin) => Err(Fault::new(
            FaultKind::Denied,
            "this request was sent by a web page whose origin is not in `http.allowed_origins`",
        )),
        origin => Ok(origin.cloned()),
    }
}

pub(crate) fn is_preflight(request: &Request) -> bool {
    request.method() == Method::OPTIONS
        && request.headers().contains_key(header::ACCESS_CONTROL_REQUEST_METHOD)
}

/// Answers a CORS preflight request. It allows all requested headers, because the headers for
/// message attributes can have any name.
pub(crate) fn preflight_response(request: &HeaderMap) -> Response {
    let mut response = StatusCode::NO_CONTENT.into_response();
    let headers = response.headers_mut();
    headers.insert(header::ACCESS_CONTROL_ALLOW_METHODS, HeaderValue::from_static("GET, POST"));
    headers.insert(header::ACCESS_CONTROL_MAX_AGE, HeaderValue::from_static("600"));
    for names in request.get_all(header::ACCESS_CONTROL_REQUEST_HEADERS) {
        headers.append(header::ACCESS_CONTROL_ALLOW_HEADERS, names.clone());
    }
    response
}

/// Adds the CORS headers that let a page from `origin` read a response.
pub(crate) fn share(response: &mut HeaderMap, origin: HeaderValue) {
    response.insert(header::ACCESS_CONTROL_ALLOW_ORIGIN, origin);
    response.insert(header::ACCESS_CONTROL_EXPOSE_HEADERS, HeaderValue::from_static("*"));
    response.append(header::VARY, HeaderValue::from_static("Origin"));
}
