//! What goes to stdout, where pipes read it. Everything else goes to stderr.
//!
//! Law: a line is written whole and flushed before the command goes on, so that a reader sees it
//! while the command still runs.

use crate::failure::Failure;
use crate::yaml;
use danube_core::text::escape_document;
use serde::Serialize;
use serde_json::{Value, json};
use std::io::{ErrorKind, Write};

/// How a command prints its result. The same words everywhere that there is `--output`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, clap::ValueEnum)]
pub enum Format {
    /// For people
    #[default]
    #[value(alias = "table")]
    Text,
    /// For programs
    Json,
    /// For programs that read lines: a document on each
    Jsonl,
    /// For programs and people
    Yaml,
}

/// Writes `text` and a line end to stdout. Control characters are escaped in a way that keeps the
/// value of a JSON or YAML document.
///
/// # Errors
/// [`Exit::PipeClosed`](crate::failure::Exit::PipeClosed) when nobody reads any more;
/// [`Exit::Refused`](crate::failure::Exit::Refused) when the disk behind stdout is full.
pub fn line(text: impl AsRef<str>) -> Result<(), Failure> {
    styled_line(escape_document(text.as_ref()))
}

/// Writes `text` with its escape sequences. It must not hold stored text.
///
/// # Errors
/// As [`line`].
pub fn styled_line(text: impl AsRef<str>) -> Result<(), Failure> {
    let mut stdout = std::io::stdout().lock();
    let written =
        stdout.write_all(format!("{}\n", text.as_ref()).as_bytes()).and_then(|()| stdout.flush());
    written.map_err(|error| match error.kind() {
        ErrorKind::BrokenPipe => Failure::pipe_closed(),
        _ => Failure::refused(format!("stdout cannot be written: {error}")),
    })
}

/// Writes a result: `text` where it is for people, which may be nothing, else `document`.
///
/// # Errors
/// As [`line`].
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

/// Writes some of many results that come one after another, with no end at which a document around them could
/// be closed: so JSON has each on a line of its own, and YAML is a list that grows.
///
/// # Errors
/// As [`line`].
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
