//! The error type shared by all crates, classified by what the caller should do.
//!
//! Every error returned to a client is a [`Fault`]: a kind, a reason code and a message. Only
//! `danube-wire` maps the kind to a status code. The message states what failed, on which topic or
//! file, why, and the remedy. No decision may depend on it.

use crate::Reason;
use serde::{Deserialize, Serialize};
use std::fmt;

/// The category of an error, which determines how the caller should react.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum FaultKind {
    /// A transient failure, such as a topic that is moving or loading, a broker shutdown or an
    /// internal timeout. Retry on this or another broker.
    Retry,
    /// A resource such as memory, disk space or a quota is exhausted. Retry later, unless the
    /// reason is [`Reason::LimitReached`]: then an operator must make room first.
    Exhausted,
    /// The request is invalid, for example a malformed name, a missing field, or an oversized or
    /// rejected message. Retrying it unchanged will fail again.
    Invalid,
    /// The named resource does not exist.
    NotFound,
    /// The resource to be created already exists.
    AlreadyExists,
    /// The request is valid, but the current state of the system does not allow it. Change that
    /// state before retrying.
    Precondition,
    /// Credentials are missing or invalid.
    Unauthenticated,
    /// The caller is authenticated but not authorized for the operation.
    Denied,
    /// The broker does not support the operation in its current mode.
    Unsupported,
    /// An internal failure that a retry may not fix, such as a corrupt file or a violated
    /// invariant.
    Internal,
}

/// An error with a machine-readable kind and reason, and a human-readable message.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Fault {
    pub kind: FaultKind,
    /// The error text: lower case, no final period, offending values in backticks.
    pub message: String,
    #[serde(default, skip_serializing_if = "Reason::is_other")]
    pub reason: Reason,
}

impl Fault {
    /// Creates an error of `kind`. The message may quote untrusted input, because
    /// [`text::message`](crate::text::message) escapes and truncates it and redacts credentials.
    pub fn new(kind: FaultKind, message: impl Into<String>) -> Fault {
        Fault { kind, message: crate::text::message(&message.into()), reason: Reason::Other }
    }

    /// Sets the reason code.
    #[must_use]
    pub fn because(self, reason: Reason) -> Fault {
        Fault { reason, ..self }
    }

    /// Returns the same error with another text, which usually adds context to this one's.
    #[must_use]
    pub fn reworded(&self, message: impl Into<String>) -> Fault {
        Fault::new(self.kind, message).because(self.reason)
    }

    pub fn invalid(message: impl Into<String>) -> Fault {
        Fault::new(FaultKind::Invalid, message)
    }

    pub fn not_found(message: impl Into<String>) -> Fault {
        Fault::new(FaultKind::NotFound, message)
    }

    pub fn already_exists(message: impl Into<String>) -> Fault {
        Fault::new(FaultKind::AlreadyExists, message)
    }

    pub fn precondition(message: impl Into<String>) -> Fault {
        Fault::new(FaultKind::Precondition, message)
    }

    pub fn retry(message: impl Into<String>) -> Fault {
        Fault::new(FaultKind::Retry, message)
    }

    pub fn exhausted(message: impl Into<String>) -> Fault {
        Fault::new(FaultKind::Exhausted, message)
    }

    /// Creates the error for a built-in limit, which neither waiting nor a setting lifts.
    pub fn at_limit(message: impl Into<String>) -> Fault {
        Fault::precondition(message).because(Reason::LimitReached)
    }

    /// Returns whether the same request may succeed later, although nobody intervenes.
    pub fn advises_retry(&self) -> bool {
        matches!(self.kind, FaultKind::Retry | FaultKind::Exhausted)
            && self.reason != Reason::LimitReached
    }

    pub fn internal(message: impl Into<String>) -> Fault {
        Fault::new(FaultKind::Internal, message)
    }
}

impl fmt::Display for Fault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.message)
    }
}

impl std::error::Error for Fault {}
