//! Defines the JSON body and the HTTP status code of the HTTP API's error responses.

use axum::http::StatusCode;
use danube_core::{Fault, FaultKind};
use schemars::JsonSchema;
use serde::Serialize;

#[derive(Serialize, JsonSchema)]
pub(crate) struct ErrorResponse {
    pub error: Error,
}

#[derive(Serialize, JsonSchema)]
pub(crate) struct Error {
    /// The kind of error: `invalid`, `unauthenticated`, `denied`, `not_found`, `already_exists`,
    /// `precondition`, `exhausted`, `internal`, `unsupported` or `retry`. Send the request again
    /// after `exhausted` or `retry`, unless the reason is `limit_reached`.
    #[schemars(with = "String")]
    kind: FaultKind,
    message: String,
    /// A stable code for the cause, such as `message_too_large` or `other`. More may be added.
    #[serde(skip_serializing_if = "Option::is_none")]
    reason: Option<String>,
}

impl From<Fault> for Error {
    fn from(Fault { kind, message, reason }: Fault) -> Error {
        Error { kind, message, reason: Some(reason.to_string()) }
    }
}

pub(crate) fn status_of(kind: FaultKind) -> StatusCode {
    match kind {
        FaultKind::Invalid => StatusCode::BAD_REQUEST,
        FaultKind::Unauthenticated => StatusCode::UNAUTHORIZED,
        FaultKind::Denied => StatusCode::FORBIDDEN,
        FaultKind::NotFound => StatusCode::NOT_FOUND,
        FaultKind::AlreadyExists | FaultKind::Precondition => StatusCode::CONFLICT,
        FaultKind::Exhausted => StatusCode::TOO_MANY_REQUESTS,
        FaultKind::Internal => StatusCode::INTERNAL_SERVER_ERROR,
        FaultKind::Unsupported => StatusCode::NOT_IMPLEMENTED,
        FaultKind::Retry => StatusCode::SERVICE_UNAVAILABLE,
    }
}
