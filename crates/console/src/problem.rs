//! The console's error type: an HTTP status, a message and a suggested remedy.

use axum::http::StatusCode;
use danube_ops::{ErrorKind, OpError};

/// An error that prevents a page from being rendered or a form from being processed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct ConsoleError {
    pub(crate) status: StatusCode,
    /// The error text shown to the user, which says what failed and why.
    pub(crate) message: String,
    /// A suggested remedy, shown below the error message.
    pub(crate) remedy: Option<String>,
}

impl ConsoleError {
    fn new(status: StatusCode, message: impl Into<String>) -> ConsoleError {
        ConsoleError { status, message: message.into(), remedy: None }
    }

    pub(crate) fn not_found(message: impl Into<String>) -> ConsoleError {
        ConsoleError::new(StatusCode::NOT_FOUND, message)
    }

    pub(crate) fn forbidden(message: impl Into<String>) -> ConsoleError {
        ConsoleError::new(StatusCode::FORBIDDEN, message)
    }

    pub(crate) fn invalid(message: impl Into<String>) -> ConsoleError {
        ConsoleError::new(StatusCode::BAD_REQUEST, message)
    }

    pub(crate) fn busy(message: impl Into<String>) -> ConsoleError {
        ConsoleError::new(StatusCode::SERVICE_UNAVAILABLE, message)
    }

    /// Creates an error with HTTP status 500, for a bug in the console.
    pub(crate) fn internal(message: impl Into<String>) -> ConsoleError {
        ConsoleError::new(StatusCode::INTERNAL_SERVER_ERROR, message)
    }

    /// Adds a suggested remedy to the error.
    pub(crate) fn with_remedy(self, remedy: impl Into<String>) -> ConsoleError {
        ConsoleError { remedy: Some(remedy.into()), ..self }
    }

    /// Returns the heading of the error page.
    pub(crate) fn title(&self) -> &'static str {
        match self.status {
            StatusCode::NOT_FOUND => "Not found",
            StatusCode::FORBIDDEN => "Forbidden",
            StatusCode::UNAUTHORIZED => "Sign in",
            StatusCode::BAD_REQUEST => "Invalid request",
            StatusCode::SERVICE_UNAVAILABLE => "Unavailable",
            StatusCode::CONFLICT => "Rejected by the broker",
            _ => "Something went wrong",
        }
    }
}

impl From<OpError> for ConsoleError {
    fn from(error: OpError) -> ConsoleError {
        let status = match error.kind {
            _ if error.not_found => StatusCode::NOT_FOUND,
            _ if error.is_unauthenticated => StatusCode::UNAUTHORIZED,
            _ if error.is_denied => StatusCode::FORBIDDEN,
            ErrorKind::Refused => StatusCode::CONFLICT,
            ErrorKind::Usage => StatusCode::BAD_REQUEST,
            ErrorKind::Unreachable => StatusCode::SERVICE_UNAVAILABLE,
        };
        let default_remedy = || "check the topic list; it may have been deleted".to_owned();
        let remedy = error.help.or_else(|| error.not_found.then(default_remedy));
        ConsoleError { status, message: error.message, remedy }
    }
}
