//! Defines the SQS errors.

use axum::http::StatusCode;
use danube_broker_api::CallError;
use danube_core::{Fault, FaultKind, text};
use serde_json::{Value, json};

/// The SQS error codes. A variant's name is sent as the error's `__type`, so it must not be
/// changed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum ErrorCode {
    AccessDenied,
    BatchEntryIdsNotDistinct,
    BatchRequestTooLong,
    CouldNotDetermineMessageSource,
    EmptyBatchRequest,
    InternalFailure,
    InvalidAction,
    InvalidAttributeName,
    InvalidAttributeValue,
    InvalidBatchEntryId,
    InvalidClientTokenId,
    InvalidMessageContents,
    InvalidParameterValue,
    MalformedQueryString,
    MessageNotInflight,
    /// A move task has failed because the remaining messages could not be received. It is used only
    /// as that task's failure reason, and SQS has no such code.
    MessagesHeldBack,
    MissingAction,
    MissingParameter,
    QueueDoesNotExist,
    QueueNameExists,
    ReceiptHandleIsInvalid,
    RequestThrottled,
    ResourceNotFoundException,
    /// A move task has failed because workflows remain that need `tasks retry`. It is used only as
    /// that task's failure reason.
    RetryNeedsFromStep,
    ServiceUnavailable,
    TooManyEntriesInBatchRequest,
    UnsupportedOperation,
}

impl ErrorCode {
    pub(super) fn because(self, message: impl AsRef<str>) -> SqsError {
        SqsError { code: self, message: text::message(message.as_ref()) }
    }

    /// Returns this error's code in the Query protocol, which is also the code that the AWS SDKs
    /// show to applications.
    pub(super) fn query_code(self) -> String {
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

    /// Returns which side the Query protocol blames for this error.
    pub(super) fn party(self) -> &'static str {
        if self.status().is_server_error() { "Receiver" } else { "Sender" }
    }

    /// Returns whether the same request may succeed a moment later.
    pub(super) fn is_transient(self) -> bool {
        matches!(self, Self::RequestThrottled | Self::ServiceUnavailable)
    }

    pub(super) fn status(self) -> StatusCode {
        match self {
            Self::AccessDenied | Self::InvalidClientTokenId | Self::RequestThrottled => {
                StatusCode::FORBIDDEN
            }
            Self::ReceiptHandleIsInvalid | Self::ResourceNotFoundException => StatusCode::NOT_FOUND,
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
    /// Converts the error to an entry of a batch response's `Failed` list. Applications retry the
    /// entries whose `SenderFault` is false.
    pub(super) fn into_batch_entry(self, id: &str) -> Value {
        let SqsError { code, message } = self;
        let is_final = code.status().is_client_error() && !code.is_transient();
        json!({ "Id": id, "SenderFault": is_final, "Code": code.query_code(), "Message": message })
    }
}
