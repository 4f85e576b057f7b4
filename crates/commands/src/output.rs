//! Writes command results to stdout. Each line is flushed at once, so a pipe sees it while the
//! command runs.

use crate::failure::Failure;
use crate::yaml;
use danube_core::text::escape_document;
use serde::Serialize;
use serde_json::{Value, json};
use std::io::{ErrorKind, Write};

/// Output format selected by `--output`. `Jsonl` is one JSON document per line.
///
/// A doc comment on a variant would make clap spread all of `--help` over several lines per flag.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, clap::ValueEnum)]
pub enum Format {
    #[default]
    #[value(alias = "table")]
    Text,
    Json,
    Jsonl,
    Yaml,
}

impl Format {
    /// Makes `failure` report itself as JSON if this is a JSON output format.
    pub fn apply_to(self, failure: Failure) -> Failure {
        Failure { is_json: matches!(self, Format::Json | Format::Jsonl), ..failure }
    }
}

/// Writes `text` and a newline to stdout. Control characters are escaped in a way that keeps the
/// value of a JSON or YAML document. Fails if the pipe is closed or the disk is full.
pub fn line(text: impl AsRef<str>) -> Result<(), Failure> {
    styled_line(escape_document(text.as_ref()))
}

/// Writes a line to stdout without escaping ANSI sequences. `text` must not contain untrusted data.
pub fn styled_line(text: impl AsRef<str>) -> Result<(), Failure> {
    write(&format!("{}\n", text.as_ref()))
}

/// Writes `text` to stdout as it is. The caller must have escaped untrusted data.
pub(crate) fn write(text: &str) -> Result<(), Failure> {
    let mut stdout = std::io::stdout().lock();
    let written = stdout.write_all(text.as_bytes()).and_then(|()| stdout.flush());
    written.map_err(|error| match error.kind() {
        ErrorKind::BrokenPipe => Failure::pipe_closed(),
        _ => Failure::refused(format!("stdout cannot be written: {error}")),
    })
}

/// Prints `text` in the text format, unless it is empty, and `document` in the other formats.
pub fn print(format: Format, document: &Value, text: &str) -> Result<(), Failure> {
    match (format, document) {
        (Format::Text, _) if text.is_empty() => Ok(()),
        (Format::Text, _) => line(text),
        (Format::Json, _) => line(format!("{document:#}")),
        (Format::Jsonl, Value::Array(rows)) if rows.is_empty() => Ok(()),
        (Format::Jsonl, Value::Array(rows)) => {
            line(rows.iter().map(Value::to_string).collect::<Vec<_>>().join("\n"))
        }
        (Format::Jsonl, _) => line(document.to_string()),
        (Format::Yaml, _) => line(yaml::write(document).trim_end()),
    }
}

/// Prints one batch of an open-ended stream of results. JSON output has one result per line, and
/// YAML output is a growing list.
pub fn print_more<T: Serialize>(
    format: Format,
    results: &[T],
    text: impl FnOnce() -> String,
) -> Result<(), Failure> {
    match format {
        Format::Text => print(format, &Value::Null, &text()),
        Format::Json => print(Format::Jsonl, &json!(results), ""),
        _ => print(format, &json!(results), ""),
    }
}
