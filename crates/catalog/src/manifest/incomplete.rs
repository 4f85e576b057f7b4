//! Recognizes manifest files that look cut short, as a failed export or download leaves them.
//! Pruning with such a file would delete what its missing part declares.

use super::Problem;
use super::node::{Node, NodeValue, SourceLocation};

/// A file that looks cut short.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Incomplete {
    pub(super) problem: Problem,
    /// Whether a forced apply may prune although this file looks truncated.
    pub(super) may_be_forced: bool,
}

/// Returns why the file `name`, whose `text` parses as `documents`, looks incomplete.
pub(super) fn check(name: &str, text: &str, documents: &[Node]) -> Option<Incomplete> {
    let sections = sections(documents);
    let why = match sections.last() {
        None => "it declares nothing; to prune everything, write `topics: []`".to_owned(),
        Some((key, NodeValue::Null)) => {
            format!("it ends after `{key}:`; write `{key}: []` for an empty list, or use --force")
        }
        Some(_) => return None,
    };
    let line = u32::try_from(text.lines().count().max(1)).unwrap_or(u32::MAX);
    let problem = Problem {
        at: Some(SourceLocation { file: name.into(), line }),
        entry: String::new(),
        why: format!("cannot prune with a file that looks incomplete: {why}"),
    };
    Some(Incomplete { problem, may_be_forced: !sections.is_empty() })
}

/// Returns the top-level keys that declare objects, with their values.
fn sections(documents: &[Node]) -> Vec<(&str, &NodeValue)> {
    let mut sections = Vec::new();
    for document in documents {
        let NodeValue::Map(pairs) = &document.value else { continue };
        for (key, value) in pairs {
            if let NodeValue::Plain(key) | NodeValue::Text(key) = &key.value
                && !["apiVersion", "metadata"].contains(&key.as_str())
            {
                sections.push((key.as_str(), &value.value));
            }
        }
    }
    sections
}
