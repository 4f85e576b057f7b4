//! Operations that read the catalog as JSON documents addressed by key: one file per verb.

mod get;
mod list;

pub use get::Get;
pub use list::List;

use serde_json::Value;

/// Parses a document as JSON. Falls back to a string, in case a newer broker sends another format.
fn parse_document(text: &str) -> Value {
    serde_json::from_str(text).unwrap_or_else(|_| Value::from(text))
}
