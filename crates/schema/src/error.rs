//! Errors for invalid schema definitions and for payloads that do not match their schema.

use danube_core::Fault;
use danube_core::schema::SchemaType;
use std::fmt;
use thiserror::Error;

/// Maximum number of characters of a value quoted in an error message.
const EXCERPT_LEN_MAX: usize = 100;
/// Maximum number of characters of a path or explanation in an error or compatibility verdict.
const TEXT_LEN_MAX: usize = 2_000;

/// Shortens a value for quoting in an error message.
pub(crate) fn excerpt(text: &str) -> String {
    cut(text, EXCERPT_LEN_MAX).unwrap_or_else(|| text.to_owned())
}

/// Limits the length of error text that quotes parts of a definition.
pub(crate) fn truncate(text: String) -> String {
    cut(&text, TEXT_LEN_MAX).unwrap_or(text)
}

fn cut(text: &str, len_max: usize) -> Option<String> {
    text.char_indices().nth(len_max).map(|(end, _)| format!("{}…", &text[..end]))
}

/// The reason a schema definition was rejected.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
#[non_exhaustive]
pub enum SchemaError {
    /// The definition has a syntax error for its schema type.
    #[error("{kind} definition does not parse: {why}")]
    Syntax {
        kind: SchemaType,
        /// Location and description of the syntax error.
        why: String,
    },
    /// The definition parses, but breaks a rule of its schema language.
    #[error("{kind} definition is not valid at `{path}`: {why}")]
    Invalid {
        kind: SchemaType,
        /// Field path or JSON pointer of the invalid element.
        path: String,
        /// The rule that is broken and how to fix it.
        why: String,
    },
    /// The definition refers to a name that is defined neither in it nor in the schema registry.
    #[error(
        "{kind} definition refers to `{name}` at `{path}`, which is neither in the definition nor \
         in the registry; register it first (nothing is ever fetched from elsewhere)"
    )]
    UnknownReference {
        kind: SchemaType,
        /// Location of the reference in the definition.
        path: String,
        /// The name that could not be resolved.
        name: String,
    },
    /// The definition exceeds a fixed size or complexity limit.
    #[error("{kind} definition is too large: {what} is {got}, the limit is {max}")]
    TooLarge {
        kind: SchemaType,
        /// Description of the limited quantity, such as "its number of types".
        what: &'static str,
        /// The size reached when parsing stopped; the full size may be larger.
        got: usize,
        max: usize,
    },
}

impl SchemaError {
    pub(crate) fn syntax(kind: SchemaType, why: impl Into<String>) -> SchemaError {
        SchemaError::Syntax { kind, why: truncate(why.into()) }
    }

    pub(crate) fn invalid(
        kind: SchemaType,
        path: impl Into<String>,
        why: impl Into<String>,
    ) -> SchemaError {
        SchemaError::Invalid { kind, path: truncate(path.into()), why: truncate(why.into()) }
    }
}

impl From<SchemaError> for Fault {
    /// Reports a rejected definition to the client as an invalid argument.
    fn from(error: SchemaError) -> Fault {
        Fault::invalid(error.to_string())
    }
}

/// A mismatch between a payload and its schema.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PayloadFault {
    /// Field path or JSON pointer into the payload; empty for the payload as a whole.
    pub path: String,
    /// Description of the mismatch.
    pub why: String,
}

impl PayloadFault {
    pub(crate) fn new(path: impl Into<String>, why: impl Into<String>) -> PayloadFault {
        PayloadFault { path: path.into(), why: why.into() }
    }

    /// Prepends `outer`, the path segment of the enclosing value, to the fault's path.
    pub(crate) fn with_path_prefix(mut self, outer: &str) -> PayloadFault {
        self.path.insert_str(0, outer);
        self
    }
}

impl fmt::Display for PayloadFault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.path.is_empty() {
            write!(f, "payload: {}", self.why)
        } else {
            write!(f, "payload at `{}`: {}", self.path, self.why)
        }
    }
}
