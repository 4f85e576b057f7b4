//! Formats a message payload for display as indented JSON, text or a hex dump. Output is always
//! escaped, and truncation is marked.

use crate::model::Message;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use maud::{Markup, html};
use serde_json::Value;
use std::fmt::Write as _;

/// Maximum number of payload characters shown in a list.
const SHORT_LEN_MAX: usize = 160;
/// Maximum number of payload bytes shown on a message's page.
const LONG_LEN_MAX: usize = 64 << 10;
/// Maximum indentation depth for JSON. Deeper levels are not indented further.
const DEPTH_MAX: usize = 40;
/// Bytes per line of a hex dump.
const DUMP_LINE_LEN: usize = 16;

/// A message payload, classified by how it is displayed.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum PayloadView {
    /// JSON text, or a payload that was decoded to JSON with its schema.
    Json(String),
    /// UTF-8 text.
    Text(String),
    /// Binary data that could not be decoded.
    Bytes(Vec<u8>),
}

impl PayloadView {
    pub(crate) fn of(message: &Message) -> PayloadView {
        PayloadView::decode(&message.payload, &message.encoding)
    }

    /// Classifies a payload as an operation returns it.
    pub(crate) fn decode(payload: &Value, encoding: &str) -> PayloadView {
        match (payload, encoding) {
            (Value::String(text), "text") => match serde_json::from_str::<Value>(text) {
                Ok(Value::Object(_) | Value::Array(_)) => PayloadView::Json(text.clone()),
                _ => PayloadView::Text(text.clone()),
            },
            (Value::String(text), "base64") => match STANDARD.decode(text) {
                Ok(bytes) => PayloadView::Bytes(bytes),
                Err(_) => PayloadView::Text(text.clone()),
            },
            (value, _) => PayloadView::Json(value.to_string()),
        }
    }

    /// Returns a truncated one-line preview of the payload.
    pub(crate) fn preview(&self) -> String {
        let line = match self {
            PayloadView::Json(text) | PayloadView::Text(text) => danube_ops::view::one_line(text),
            PayloadView::Bytes(bytes) => {
                let first = bytes.iter().take(SHORT_LEN_MAX / 3);
                first.map(|byte| format!("{byte:02x}")).collect::<Vec<_>>().join(" ")
            }
        };
        truncate(&line, SHORT_LEN_MAX)
    }

    /// Renders the payload in full, up to the size limit of a page.
    pub(crate) fn render_full(&self) -> Markup {
        let (text, len) = match self {
            PayloadView::Json(text) => (pretty_print(prefix(text, LONG_LEN_MAX)), text.len()),
            PayloadView::Text(text) => (text.clone(), text.len()),
            PayloadView::Bytes(bytes) => {
                (dump(&bytes[..bytes.len().min(LONG_LEN_MAX / 4)]), bytes.len() * 4)
            }
        };
        html! {
            @if text.is_empty() { p.quiet { "The payload is empty." } }
            @else if matches!(self, PayloadView::Bytes(_)) { pre.dump tabindex="0" { (text) } }
            @else { pre.payload tabindex="0" { (truncate(&text, LONG_LEN_MAX)) } }
            @if len > LONG_LEN_MAX {
                p.quiet {
                    "The payload is truncated. " code { "danube ctl topics peek" }
                    " prints all of it."
                }
            }
        }
    }
}

/// Returns at most `len_max` bytes from the start of `text`, ending on a character boundary.
fn prefix(text: &str, len_max: usize) -> &str {
    &text[..text.floor_char_boundary(len_max)]
}

/// Pretty-prints JSON with one member per line, preserving key order and the spelling of every
/// value.
pub(crate) fn pretty_print(json: &str) -> String {
    let mut out = String::with_capacity(json.len() * 2);
    let mut depth = 0_usize;
    let mut in_string = false;
    let mut is_escaped = false;
    let mut chars = json.chars().peekable();
    let line = |out: &mut String, depth: usize| {
        out.push('\n');
        out.extend(std::iter::repeat_n("  ", depth.min(DEPTH_MAX)));
    };
    while let Some(character) = chars.next() {
        if in_string {
            out.push(character);
            in_string = character != '"' || is_escaped;
            is_escaped = character == '\\' && !is_escaped;
            continue;
        }
        match character {
            ' ' | '\t' | '\n' | '\r' => {}
            '{' | '[' => {
                out.push(character);
                while chars.next_if(|next| next.is_ascii_whitespace()).is_some() {}
                match chars.next_if(|next| matches!(next, '}' | ']')) {
                    Some(end) => out.push(end),
                    None => {
                        depth += 1;
                        line(&mut out, depth);
                    }
                }
            }
            '}' | ']' => {
                depth = depth.saturating_sub(1);
                line(&mut out, depth);
                out.push(character);
            }
            ',' => {
                out.push(character);
                line(&mut out, depth);
            }
            ':' => out.push_str(": "),
            character => {
                in_string = character == '"';
                out.push(character);
            }
        }
    }
    out
}

fn truncate(text: &str, len_max: usize) -> String {
    match text.char_indices().nth(len_max) {
        Some((end, _)) => format!("{}…", &text[..end]),
        None => text.to_owned(),
    }
}

/// Formats `bytes` as a hex dump with offsets and an ASCII column.
fn dump(bytes: &[u8]) -> String {
    let mut text = String::new();
    for (index, line) in bytes.chunks(DUMP_LINE_LEN).enumerate() {
        let hex: Vec<String> = line.iter().map(|byte| format!("{byte:02x}")).collect();
        let printable =
            |byte: &u8| if (0x20..0x7f).contains(byte) { char::from(*byte) } else { '.' };
        let ascii: String = line.iter().map(printable).collect();
        // Writing to a `String` cannot fail.
        let _ = writeln!(text, "{:06x}  {:<47}  {ascii}", index * DUMP_LINE_LEN, hex.join(" "));
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    fn message(payload: Value, encoding: &str) -> Message {
        Message {
            topic: "/n/t".into(),
            offset: 0,
            routing_key: None,
            attributes: std::collections::BTreeMap::new(),
            publish_time: 0,
            producer_name: String::new(),
            schema_id: None,
            schema_version: None,
            size: 0,
            payload,
            encoding: encoding.into(),
        }
    }

    #[test]
    fn payloads_are_classified_by_encoding() {
        let body = |text: &str, encoding| PayloadView::of(&message(Value::from(text), encoding));
        assert_eq!(body("{\"a\":1}", "text"), PayloadView::Json("{\"a\":1}".into()));
        assert_eq!(
            body("12", "text"),
            PayloadView::Text("12".into()),
            "a bare number is shown as text"
        );
        assert_eq!(body("/wBB", "base64"), PayloadView::Bytes(vec![0xff, 0, 0x41]));
        assert_eq!(body("?", "base64"), PayloadView::Text("?".into()));
        let decoded = PayloadView::of(&message(serde_json::json!({"id": 7}), "avro"));
        assert_eq!(decoded.preview(), "{\"id\":7}");
        assert_eq!(body("a\nb", "text").preview(), "a\\nb");
        assert_eq!(body("/wBB", "base64").preview(), "ff 00 41");
    }

    #[test]
    fn pretty_printing_preserves_json_tokens() {
        let printed =
            pretty_print(r#"{"b":1.50, "a" : [ ],"t":"x, {\"y\": [1]}","l":[1,{"k":null}]}"#);
        assert_eq!(
            printed,
            "{\n  \"b\": 1.50,\n  \"a\": [],\n  \"t\": \"x, {\\\"y\\\": [1]}\",\n  \"l\": [\n    \
             1,\n    {\n      \"k\": null\n    }\n  ]\n}"
        );
        pretty_print(&"[".repeat(10_000));
    }

    #[test]
    fn hex_dump_has_an_escaped_ascii_column() {
        assert_eq!(
            dump(b"\xff\x00Apple <b>"),
            "000000  ff 00 41 70 70 6c 65 20 3c 62 3e                 ..Apple <b>\n"
        );
        let rendered = PayloadView::Bytes(b"<script>".to_vec()).render_full().into_string();
        assert!(
            !rendered.contains("<script>") && rendered.contains("&lt;script&gt;"),
            "{rendered}"
        );
    }
}
