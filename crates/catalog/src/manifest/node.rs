//! A YAML document tree with source locations.

use std::fmt;
use std::sync::Arc;

/// A source location: file name and line.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct SourceLocation {
    /// File name as given by the user.
    pub file: Arc<str>,
    /// One-based line number.
    pub line: u32,
}

impl fmt::Display for SourceLocation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{}", self.file, self.line)
    }
}

/// A YAML value with its source location.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Node {
    pub at: SourceLocation,
    pub value: NodeValue,
}

/// The content of a YAML node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum NodeValue {
    /// An empty value, `null` or `~`.
    Null,
    /// An unquoted scalar, exactly as written.
    Plain(String),
    /// A quoted or block scalar.
    Text(String),
    List(Vec<Node>),
    /// Keys and values, in the order in which they were written.
    Map(Vec<(Node, Node)>),
}

impl NodeValue {
    /// Returns the node's type as a phrase for error messages.
    pub fn kind(&self) -> &'static str {
        match self {
            NodeValue::Null => "null",
            NodeValue::Plain(_) => "a plain value",
            NodeValue::Text(_) => "a string",
            NodeValue::List(_) => "a list",
            NodeValue::Map(_) => "a map",
        }
    }
}
