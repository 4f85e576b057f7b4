//! Renders a task's output for a terminal or a pipe, where printed text cannot be taken back.

use super::parts::{Part, TaskOutput};
use danube_core::text::{escape_line, escape_lines};
use std::collections::HashSet;

/// The name of the output part that is printed without a heading if it comes first.
const MAIN: &str = "main";

/// Remembers which named parts of a task's output were printed, in order to mark where the text
/// switches to a different part or replaces one.
#[derive(Debug)]
pub struct Transcript {
    /// Whether an earlier command may already have printed some of this task's output.
    is_continuation: bool,
    printed: HashSet<String>,
    /// The name of the output part that is being printed. Text from a different part needs a
    /// heading first.
    current: Option<String>,
    is_within_line: bool,
}

impl Transcript {
    pub(super) fn new(is_continuation: bool) -> Transcript {
        Transcript {
            is_continuation,
            printed: HashSet::new(),
            current: Some(MAIN.to_owned()),
            is_within_line: false,
        }
    }

    /// Returns the text to print for `output`, with control characters escaped.
    pub fn add(&mut self, output: &TaskOutput) -> String {
        let mut text = String::new();
        if output.has_gap {
            self.mark(&mut text, "earlier output has expired or was lost");
            self.current = None;
        }
        if output.is_truncated {
            self.mark(&mut text, "earlier output is not shown");
            self.current = None;
        }
        for part in &output.parts {
            self.add_part(&mut text, part);
        }
        if output.has_ended {
            self.end_line(&mut text);
        }
        text
    }

    fn add_part(&mut self, text: &mut String, part: &Part) {
        let name = escape_line(&part.name);
        let is_known = !self.printed.insert(part.name.clone());
        if part.begins && is_known {
            self.mark(text, &format!("{name} begins again, and replaces its text above"));
        } else if part.begins && self.is_continuation {
            self.mark(text, &format!("{name} begins, and replaces any earlier text of it"));
        } else if self.current.as_ref() != Some(&part.name) {
            self.mark(text, &if is_known { format!("{name}, continued") } else { name.into() });
        }
        self.current = Some(part.name.clone());
        if !part.text.is_empty() {
            text.push_str(&escape_lines(&part.text));
            self.is_within_line = !part.text.ends_with('\n');
        }
    }

    fn mark(&mut self, text: &mut String, what: &str) {
        self.end_line(text);
        text.push_str(&format!("--- {what} ---\n"));
    }

    fn end_line(&mut self, text: &mut String) {
        if std::mem::take(&mut self.is_within_line) {
            text.push('\n');
        }
    }
}
