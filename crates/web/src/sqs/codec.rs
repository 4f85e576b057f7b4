//! Selects between the two protocols of SQS, and encodes results and errors as HTTP responses.

use super::error::SqsError;
use super::query::{self, xml};
use crate::cors;
use axum::body::Body;
use axum::extract::Request;
use axum::http::header::{ACCESS_CONTROL_REQUEST_HEADERS, CONTENT_TYPE};
use axum::http::{HeaderName, HeaderValue};
use axum::response::Response;
use serde::Serialize;
use serde_json::json;
use std::hash::{BuildHasher, RandomState};

pub(super) const AMZ_TARGET: &str = "x-amz-target";
pub(super) const TARGET_PREFIX: &str = "AmazonSQS.";
const REQUEST_ID: HeaderName = HeaderName::from_static("x-amzn-requestid");

/// The encoding of an SQS request and its response.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Codec {
    Json,
    /// Form-encoded requests and XML responses, which the AWS SDKs used until late 2023.
    Query,
}

impl Codec {
    /// Returns the codec of an SQS request, or `None` for any other request.
    pub(crate) fn of(request: &Request) -> Option<Codec> {
        let text = |name: &str| {
            request.headers().get(name).and_then(|value| value.to_str().ok()).unwrap_or_default()
        };
        if text(AMZ_TARGET).starts_with(TARGET_PREFIX) {
            return Some(Codec::Json);
        }
        if cors::is_preflight(request) {
            let names = text(ACCESS_CONTROL_REQUEST_HEADERS.as_str());
            if names.contains(AMZ_TARGET) {
                return Some(Codec::Json);
            }
            return names.contains("x-amz-date").then_some(Codec::Query);
        }
        query::is_query_request(request).then_some(Codec::Query)
    }

    /// Encodes the result of `action`, which must serialize as the JSON protocol's response.
    /// `to_json` must write that same JSON.
    pub(super) fn success<T: Serialize>(
        self,
        action: &str,
        result: &T,
        to_json: fn(&T) -> Vec<u8>,
    ) -> Response {
        let id = request_id();
        let body = match self {
            Codec::Json => to_json(result),
            Codec::Query => {
                let result = serde_json::to_value(result).expect("all keys are strings");
                xml::response(action, &result, id).into_bytes()
            }
        };
        self.response(body, id)
    }

    pub(super) fn failure(self, error: SqsError) -> Response {
        let id = request_id();
        let code = error.code;
        let body = match self {
            Codec::Json => {
                let kind = format!("com.amazonaws.sqs#{code:?}");
                json!({ "__type": kind, "message": error.message }).to_string()
            }
            Codec::Query => xml::error(&error, id),
        };
        let mut response = self.response(body.into_bytes(), id);
        *response.status_mut() = code.status();
        if let Ok(value) = HeaderValue::try_from(format!("{};{}", code.query_code(), code.party()))
        {
            response.headers_mut().insert("x-amzn-query-error", value);
        }
        response
    }

    fn response(self, body: Vec<u8>, request_id: u64) -> Response {
        let content_type = match self {
            Codec::Json => "application/x-amz-json-1.0",
            Codec::Query => "text/xml; charset=utf-8",
        };
        let mut response = Response::new(Body::from(body));
        let headers = response.headers_mut();
        headers.insert(CONTENT_TYPE, HeaderValue::from_static(content_type));
        headers.insert(REQUEST_ID, request_id.into());
        if self == Codec::Query {
            // A GET can receive or delete messages, so a proxy must not answer it from its cache.
            headers.insert("cache-control", HeaderValue::from_static("no-store"));
        }
        response
    }
}

/// Returns a random id, because applications expect one in each response's metadata.
fn request_id() -> u64 {
    RandomState::new().hash_one(0_u8)
}
