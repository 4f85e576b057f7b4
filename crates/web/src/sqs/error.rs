//! Defines the SQS errors, and encodes both errors and successful results as HTTP responses.

use axum::body::Body;
use axum::http::header::CONTENT_TYPE;
use axum::http::{HeaderValue, StatusCode};
use axum::response::Response;
use danube_broker_api::CallError;
use danube_core::{Fault, FaultKind, text};
use serde::Serialize;
use serde_json::{Value, json};
use std::hash::{BuildHasher, RandomState};

/// The SQS error codes. A variant's name is sent as the error's `__type`, so it must not be
/// changed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum ErrorCode {
    AccessDenied,
    BatchEntryIdsNotDistinct,
    BatchRequestTooLong,
    EmptyBatchRequest,
    InternalFailure,
    InvalidAttributeName,
    InvalidAttributeValue,
    InvalidBatchEntryId,
    InvalidClientTokenId,
    InvalidMessageContents,
    InvalidParameterValue,
    MessageNotInflight,
    MissingParameter,
    QueueDoesNotExist,
    QueueNameExists,
    ReceiptHandleIsInvalid,
    RequestThrottled,
    ServiceUnavailable,
    TooManyEntriesInBatchRequest,
    UnsupportedOperation,
}

impl ErrorCode {
    pub(super) fn because(self, message: impl AsRef<str>) -> SqsError {
        SqsError { code: self, message: text::message(message.as_ref()) }
    }

    /// Returns this error's code in SQS's older query protocol, which is the code that the AWS SDKs
    /// show to applications.
    fn query_code(self) -> String {
        match self {
            Self::QueueDoesNotExist => "AWS.SimpleQueueService.NonExistentQueue".to_owned(),
            Self::QueueNameExists => "QueueAlreadyExists".to_owned(),
            Self::BatchEntryIdsNotDistinct
            | Self::BatchRequestTooLong
            | Self::EmptyBatchRequest
            | Self::InvalidBatchEntryId
            | Self::MessageNotInflight
            | Self::TooManyEntriesInBatchRequest
            | Self::UnsupportedOperation => format!("AWS.SimpleQueueService.{self:?}"),
            _ => format!("{self:?}"),
        }
    }

    fn status(self) -> StatusCode {
        match self {
            Self::AccessDenied | Self::InvalidClientTokenId | Self::RequestThrottled => {
                StatusCode::FORBIDDEN
            }
            Self::ReceiptHandleIsInvalid => StatusCode::NOT_FOUND,
            Self::InternalFailure => StatusCode::INTERNAL_SERVER_ERROR,
            Self::ServiceUnavailable => StatusCode::SERVICE_UNAVAILABLE,
            _ => StatusCode::BAD_REQUEST,
        }
    }
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct SqsError {
    pub code: ErrorCode,
    pub message: String,
}

pub(super) fn invalid(message: impl AsRef<str>) -> SqsError {
    ErrorCode::InvalidParameterValue.because(message)
}

pub(super) fn missing(parameter: &str) -> SqsError {
    ErrorCode::MissingParameter.because(format!("the request needs `{parameter}`"))
}

impl From<CallError> for SqsError {
    fn from(error: CallError) -> SqsError {
        error.fault.into()
    }
}

impl From<Fault> for SqsError {
    fn from(fault: Fault) -> SqsError {
        let code = match fault.kind {
            FaultKind::Retry => ErrorCode::ServiceUnavailable,
            FaultKind::Exhausted => ErrorCode::RequestThrottled,
            FaultKind::Invalid | FaultKind::Precondition => ErrorCode::InvalidParameterValue,
            FaultKind::NotFound => ErrorCode::QueueDoesNotExist,
            FaultKind::AlreadyExists => ErrorCode::QueueNameExists,
            FaultKind::Unauthenticated => ErrorCode::InvalidClientTokenId,
            FaultKind::Denied => ErrorCode::AccessDenied,
            FaultKind::Unsupported => ErrorCode::UnsupportedOperation,
            FaultKind::Internal => ErrorCode::InternalFailure,
        };
        if code == ErrorCode::InvalidClientTokenId {
            return code.because(format!(
                "{}; an SQS client sends its Danube token as the session token or the access key \
                 id",
                fault.message
            ));
        }
        code.because(fault.message)
    }
}

impl SqsError {
    pub(super) fn into_response(self) -> Response {
        let SqsError { code, message } = self;
        let kind = format!("com.amazonaws.sqs#{code:?}");
        let mut response = json_response(&json!({ "__type": kind, "message": message }));
        *response.status_mut() = code.status();
        let party = if code.status().is_server_error() { "Receiver" } else { "Sender" };
        if let Ok(value) = HeaderValue::try_from(format!("{};{party}", code.query_code())) {
            response.headers_mut().insert("x-amzn-query-error", value);
        }
        response
    }

    /// Converts the error to an entry of a batch response's `Failed` list. Applications retry the
    /// entries whose `SenderFault` is false.
    pub(super) fn into_batch_entry(self, id: &str) -> Value {
        let SqsError { code, message } = self;
        let is_final = code.status().is_client_error() && code != ErrorCode::RequestThrottled;
        json!({ "Id": id, "SenderFault": is_final, "Code": code.query_code(), "Message": message })
    }
}

pub(super) fn json_response(body: &impl Serialize) -> Response {
    let body = serde_json::to_vec(body).expect("all keys are strings");
    let mut response = Response::new(Body::from(body));
    let headers = response.headers_mut();
    headers.insert(CONTENT_TYPE, HeaderValue::from_static("application/x-amz-json-1.0"));
    // Applications expect a request id in each response's metadata.
    headers.insert("x-amzn-requestid", RandomState::new().hash_one(0_u8).into());
    response
}
