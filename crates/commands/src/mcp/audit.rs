//! Audit log of MCP tool calls, as JSON lines.
//!
//! Invariant: a call does not run unless its audit line has been written.

use crate::failure::Failure;
use danube_core::position::Rfc3339;
use danube_core::secret::redact_urls;
use danube_core::{WallMs, text};
use serde_json::{Value, json};
use std::fs::{File, OpenOptions};
use std::io::Write;
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;
use std::sync::Mutex;
use std::time::{SystemTime, UNIX_EPOCH};

/// Maximum number of characters logged per string argument.
const ARGUMENT_LEN_MAX: usize = 256;
/// Maximum number of entries logged per list or object.
const ENTRIES_MAX: usize = 64;
/// Maximum nesting depth logged: the arguments object and one level inside it.
const DEPTH_MAX: usize = 2;

/// Writer of the MCP audit log.
#[derive(Debug)]
pub(super) struct Audit {
    /// The audit file, or `None` to write to stderr.
    file: Option<Mutex<File>>,
}

/// One audit record of a tool call.
#[derive(Debug)]
pub(super) struct McpAuditRecord<'a> {
    pub(super) client: &'a str,
    pub(super) tool: &'a str,
    /// The tool's arguments, with secrets already redacted.
    pub(super) arguments: &'a Value,
    /// `asked` before the call runs; `ok`, `refused` or `failed` afterwards.
    pub(super) outcome: &'a str,
    pub(super) why: Option<&'a str>,
}

impl Audit {
    pub(super) fn open(path: Option<&Path>) -> Result<Audit, Failure> {
        let open = |path: &Path| {
            OpenOptions::new().create(true).append(true).mode(0o600).open(path).map_err(|error| {
                Failure::refused(format!(
                    "audit log `{}` cannot be opened: {error}",
                    path.display()
                ))
            })
        };
        Ok(Audit { file: path.map(open).transpose()?.map(Mutex::new) })
    }

    pub(super) fn write(&self, line: &McpAuditRecord<'_>) -> std::io::Result<()> {
        let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
        let now = WallMs(u64::try_from(now.as_millis()).unwrap_or(u64::MAX));
        let document = json!({
            "audit": "mcp",
            "at": Rfc3339(now).to_string(),
            "client": shortened(line.client),
            "tool": shortened(line.tool),
            "arguments": bounded(line.arguments, DEPTH_MAX),
            "outcome": line.outcome,
            "why": line.why.map(text::message),
        });
        let text = format!("{}\n", text::escape_document(&document.to_string()));
        match &self.file {
            Some(file) => {
                let mut file = file.lock().unwrap_or_else(std::sync::PoisonError::into_inner);
                file.write_all(text.as_bytes())
            }
            None => std::io::stderr().lock().write_all(text.as_bytes()),
        }
    }
}

/// Truncates every string, list and object in `value`.
fn bounded(value: &Value, depth: usize) -> Value {
    match value {
        Value::String(text) => shortened(text).into(),
        Value::Array(_) | Value::Object(_) if depth == 0 => "…".into(),
        Value::Array(values) => {
            let kept = values.iter().take(ENTRIES_MAX).map(|value| bounded(value, depth - 1));
            let rest =
                (values.len() > ENTRIES_MAX).then(|| format!("… ({} entries)", values.len()));
            kept.chain(rest.map(Value::from)).collect()
        }
        Value::Object(fields) => {
            let kept = fields.iter().take(ENTRIES_MAX);
            kept.map(|(name, value)| (shortened(name), bounded(value, depth - 1))).collect()
        }
        other => other.clone(),
    }
}

fn shortened(text: &str) -> String {
    let redacted = redact_urls(text);
    match redacted.char_indices().nth(ARGUMENT_LEN_MAX) {
        Some((end, _)) => format!("{}… ({} bytes)", &redacted[..end], text.len()),
        None => redacted.into_owned(),
    }
}
