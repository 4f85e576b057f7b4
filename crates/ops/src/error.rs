//! The error type of operations: a kind, a one-line message and an optional hint.

use crate::view;
use danube_core::{Fault, FaultKind, Reason, text};
use std::fmt;

/// The category of an operation's failure, which determines how the caller should react.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ErrorKind {
    /// The broker rejected the request.
    Refused,
    /// An argument is invalid.
    Usage,
    /// No broker could be reached.
    Unreachable,
}

/// The error of an operation that changed nothing. The constructors escape, truncate and redact the
/// message.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct OpError {
    pub kind: ErrorKind,
    /// What failed, on which object, and why. Lower case, without a final period.
    pub message: String,
    /// A hint about what the user can do next.
    pub help: Option<String>,
    /// Whether the broker responded with `NOT_FOUND`.
    pub not_found: bool,
    /// Whether the broker responded with `UNAUTHENTICATED`.
    pub is_unauthenticated: bool,
    /// Whether the broker responded with `PERMISSION_DENIED`.
    pub is_denied: bool,
    /// The kind and the reason code, if a broker has sent a code.
    pub codes: Option<(FaultKind, Reason)>,
}

impl OpError {
    fn new(kind: ErrorKind, message: impl Into<String>) -> OpError {
        OpError {
            kind,
            message: text::message(&message.into()),
            help: None,
            not_found: false,
            is_unauthenticated: false,
            is_denied: false,
            codes: None,
        }
    }

    /// Creates an error for a request that the broker rejected.
    pub fn refused(message: impl Into<String>) -> OpError {
        OpError::new(ErrorKind::Refused, message)
    }

    /// Creates an error for an invalid argument.
    pub fn usage(message: impl Into<String>) -> OpError {
        OpError::new(ErrorKind::Usage, message)
    }

    /// Creates an error for a broker that could not be reached.
    pub fn unreachable(message: impl Into<String>) -> OpError {
        OpError::new(ErrorKind::Unreachable, message)
    }

    /// Adds indented lines below the message, which is otherwise always one line.
    #[must_use]
    pub fn details(self, details: &[String]) -> OpError {
        let lines = details.iter().map(|detail| format!("\n  {}", text::message(detail)));
        OpError { message: view::message(&(self.message + &lines.collect::<String>())), ..self }
    }

    /// Adds a hint about what the user can do next.
    #[must_use]
    pub fn help(self, help: impl Into<String>) -> OpError {
        OpError { help: Some(text::message(&help.into())), ..self }
    }
}

impl fmt::Display for OpError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.message)
    }
}

impl std::error::Error for OpError {}

/// Converts a validation fault, such as an invalid name, to a usage error, and any other fault to a
/// rejection.
impl From<Fault> for OpError {
    fn from(fault: Fault) -> OpError {
        match fault.kind {
            FaultKind::Invalid => OpError::usage(fault.message),
            _ => OpError::refused(fault.message),
        }
    }
}
