//! Formats a message payload for display as indented JSON, text or a hex dump. Output is always
//! escaped, and truncation is marked.

use crate::model::{Message, TaskResult};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use maud::{Html, html};
use serde::de::IgnoredAny;
use serde_json::Value;
use std::fmt::Write as _;
use std::ops::Range;

/// Maximum number of payload characters shown in a list.
const SHORT_LEN_MAX: usize = 160;
/// Maximum number of payload bytes shown on one page. A hex dump shows a quarter of that.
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

    /// Chooses how to display a task's result or a step's value. With a `text/` content type it is
    /// shown as plain text, even if it is valid JSON.
    pub(crate) fn of_value(value: &TaskResult) -> PayloadView {
        match PayloadView::decode(&value.payload.as_str().into(), &value.encoding) {
            PayloadView::Json(text) if value.content_type.starts_with("text/") => {
                PayloadView::Text(text)
            }
            view => view,
        }
    }

    /// Classifies a payload as an operation returns it.
    pub(crate) fn decode(payload: &Value, encoding: &str) -> PayloadView {
        match (payload, encoding) {
            (Value::String(text), "text") if is_structured(text) => PayloadView::Json(text.clone()),
            (Value::String(text), "text") => PayloadView::Text(text.clone()),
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
                let first = bytes.iter().take(SHORT_LEN_MAX);
                first.map(|byte| format!("{byte:02x}")).collect::<Vec<_>>().join(" ")
            }
        };
        truncate(&line, SHORT_LEN_MAX)
    }

    /// Returns the number of pages that the payload takes.
    pub(crate) fn parts(&self) -> usize {
        self.len().div_ceil(self.part_len()).max(1)
    }

    fn len(&self) -> usize {
        match self {
            PayloadView::Json(text) | PayloadView::Text(text) => text.len(),
            PayloadView::Bytes(bytes) => bytes.len(),
        }
    }

    fn part_len(&self) -> usize {
        match self {
            PayloadView::Json(_) | PayloadView::Text(_) => LONG_LEN_MAX,
            PayloadView::Bytes(_) => LONG_LEN_MAX / 4,
        }
    }

    fn part(&self, index: usize) -> String {
        let start = index.saturating_mul(self.part_len()).min(self.len());
        let end = (start + self.part_len()).min(self.len());
        match self {
            PayloadView::Json(text) => pretty_print_part(text, start..end),
            PayloadView::Text(text) => {
                text[text.floor_char_boundary(start)..text.floor_char_boundary(end)].to_owned()
            }
            PayloadView::Bytes(bytes) => dump(&bytes[start..end], start),
        }
    }

    /// Renders one of the [`parts`](Self::parts), which are counted from 0.
    pub(crate) fn render_part(&self, index: usize) -> Html {
        let text = self.part(index);
        // A browser drops the first line break of a `pre`.
        let padding = if text.starts_with('\n') { "\n" } else { "" };
        html! {
            @if self.len() == 0 { p.quiet { "The payload is empty." } }
            @else if matches!(self, PayloadView::Bytes(_)) { pre.dump tabindex="0" { (text) } }
            @else { pre.payload tabindex="0" { (padding) (text) } }
        }
    }

    /// Renders the payload in full, up to the size limit of a page.
    pub(crate) fn render_full(&self) -> Html {
        html! {
            (self.render_part(0))
            @if self.parts() > 1 {
                p.quiet {
                    "The payload is truncated. " code { "danube ctl topics peek" }
                    " prints all of it."
                }
            }
        }
    }
}

/// Returns whether `text` is a JSON object or array. Its numbers are not converted, so they may
/// have any size.
fn is_structured(text: &str) -> bool {
    text.trim_start().starts_with(['{', '[']) && serde_json::from_str::<IgnoredAny>(text).is_ok()
}

/// Pretty-prints JSON with one member per line, preserving key order and the spelling of every
/// value.
pub(crate) fn pretty_print(json: &str) -> String {
    pretty_print_part(json, 0..json.len())
}

/// Returns the output of [`pretty_print`] for only the characters that begin in the byte range
/// `part`.
fn pretty_print_part(json: &str, part: Range<usize>) -> String {
    let mut out = String::with_capacity(part.len() * 2);
    let mut depth = 0_usize;
    let mut in_string = false;
    let mut is_escaped = false;
    let mut chars = json.char_indices().peekable();
    let line = |out: &mut String, depth: usize| {
        out.push('\n');
        out.extend(std::iter::repeat_n("  ", depth.min(DEPTH_MAX)));
    };
    let mut is_skipped = true;
    while let Some((at, character)) = chars.next_if(|(at, _)| *at < part.end) {
        // Discard the output for the text before `part`. That text is scanned only to track the
        // nesting depth and open strings.
        if is_skipped {
            out.clear();
        }
        is_skipped = at < part.start;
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
                while chars.next_if(|(_, next)| next.is_ascii_whitespace()).is_some() {}
                match chars.next_if(|(_, next)| matches!(next, '}' | ']')) {
                    Some((_, end)) => out.push(end),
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
    if is_skipped { String::new() } else { out }
}

fn truncate(text: &str, len_max: usize) -> String {
    match text.char_indices().nth(len_max) {
        Some((end, _)) => format!("{}…", &text[..end]),
        None => text.to_owned(),
    }
}

/// Formats `bytes` as a hex dump with offsets from `start` and an ASCII column.
fn dump(bytes: &[u8], start: usize) -> String {
    let mut text = String::new();
    for (index, line) in bytes.chunks(DUMP_LINE_LEN).enumerate() {
        let hex: Vec<String> = line.iter().map(|byte| format!("{byte:02x}")).collect();
        let printable =
            |byte: &u8| if (0x20..0x7f).contains(byte) { char::from(*byte) } else { '.' };
        let ascii: String = line.iter().map(printable).collect();
        // Writing to a `String` cannot fail.
        let _ =
            writeln!(text, "{:06x}  {:<47}  {ascii}", start + index * DUMP_LINE_LEN, hex.join(" "));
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
    fn parts_add_up_to_the_whole_wherever_they_are_cut() {
        let json = r#"{"é\"{,":[  ],"n":[1e999,18446744073709551617,{"k":"\\"}]}"#;
        assert!(is_structured(json));
        for len in 1..json.len() {
            let starts = (0..json.len()).step_by(len);
            let parts = starts.map(|start| pretty_print_part(json, start..start + len));
            assert_eq!(parts.collect::<String>(), pretty_print(json), "{len}");
        }
        let text = "€".repeat(LONG_LEN_MAX);
        let view = PayloadView::Text(text.clone());
        assert_eq!((0..view.parts()).map(|index| view.part(index)).collect::<String>(), text);
    }

    #[test]
    fn nothing_is_cut_without_a_mark() {
        let long_when_indented = format!("[{}7]", "1,".repeat(LONG_LEN_MAX / 3));
        let page = PayloadView::Json(long_when_indented).render_full().into_string();
        assert!(page.ends_with("7\n]</pre>"));
        assert!(PayloadView::Bytes(vec![0; 54]).preview().ends_with('…'));
    }

    #[test]
    fn hex_dump_has_an_escaped_ascii_column() {
        assert_eq!(
            dump(b"\xff\x00Apple <b>", 0),
            "000000  ff 00 41 70 70 6c 65 20 3c 62 3e                 ..Apple <b>\n"
        );
        let rendered = PayloadView::Bytes(b"<script>".to_vec()).render_full().into_string();
        assert!(
            !rendered.contains("<script>") && rendered.contains("&lt;script&gt;"),
            "{rendered}"
        );
    }
}
