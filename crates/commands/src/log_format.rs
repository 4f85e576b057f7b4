//! Sanitizes all log events, including those of libraries, so that a logged value cannot forge a
//! line, inject terminal escapes, fill the disk or reveal the credentials in a URL.

use danube_core::text;
use serde_json::Value;
use std::fmt;
use std::io::{self, Write};
use tracing::field::{Field, Visit};
use tracing_subscriber::field::RecordFields;
use tracing_subscriber::fmt::FormatFields;
use tracing_subscriber::fmt::format::Writer;

/// Formats text log fields as `message name=value`, sanitizing each with [`text::message`].
#[derive(Debug)]
pub struct TextFields;

impl<'writer> FormatFields<'writer> for TextFields {
    fn format_fields<R: RecordFields>(&self, mut out: Writer<'writer>, fields: R) -> fmt::Result {
        let mut words = Words::default();
        fields.record(&mut words);
        out.write_str(&words.0.join(" "))
    }
}

#[derive(Default)]
struct Words(Vec<String>);

impl Visit for Words {
    fn record_str(&mut self, field: &Field, value: &str) {
        match field.name() {
            "message" => self.record_debug(field, &format_args!("{value}")),
            _ => self.record_debug(field, &value),
        }
    }

    fn record_debug(&mut self, field: &Field, value: &dyn fmt::Debug) {
        let value = text::message(&format!("{value:?}"));
        match field.name() {
            "message" => self.0.push(value),
            // Skip the `log` crate's metadata fields; the line's target already shows the origin.
            name if name.starts_with("log.") => {}
            name => self.0.push(format!("{}={value}", name.trim_start_matches("r#"))),
        }
    }
}

/// Writer that sanitizes every string in a JSON log line with [`text::message`]. The JSON formatter
/// of `tracing_subscriber` has no hook for event fields, but it writes each line in one call.
#[derive(Debug)]
pub struct JsonLines<W>(pub W);

impl<W: Write> Write for JsonLines<W> {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        let source = String::from_utf8_lossy(line);
        let source = source.trim_end();
        if text::message(source) == source {
            return self.0.write(line);
        }
        let mut document = serde_json::from_str(source).unwrap_or_else(|_| Value::from(source));
        clean_strings(&mut document);
        self.0.write_all(format!("{document}\n").as_bytes())?;
        Ok(line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        self.0.flush()
    }
}

fn clean_strings(document: &mut Value) {
    match document {
        Value::String(text) => *text = text::message(text),
        Value::Array(values) => values.iter_mut().for_each(clean_strings),
        Value::Object(fields) => fields.values_mut().for_each(clean_strings),
        _ => {}
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::fs::File;
    use tracing::subscriber::with_default;

    #[test]
    fn an_event_is_one_bounded_line_without_credentials_in_both_formats() {
        let event = || {
            let forged = "a\nINFO forged\u{1b}[2J\u{202e}";
            let long = "x".repeat(70_000);
            tracing::warn!(key = %forged, long, url = "redis://:hunter2@h", "refused {forged}");
        };
        let file = tempfile::NamedTempFile::new().expect("a temporary file");
        let path = file.path().to_owned();
        let open = move || File::options().append(true).open(&path).expect("it exists");
        let builder = || tracing_subscriber::fmt().with_ansi(false);
        with_default(builder().fmt_fields(TextFields).with_writer(open.clone()).finish(), event);
        with_default(builder().json().with_writer(move || JsonLines(open())).finish(), event);
        let log = std::fs::read_to_string(file.path()).expect("text");
        let [plain, json] = log.lines().collect::<Vec<_>>()[..] else { panic!("{log}") };
        for line in [plain, json] {
            assert!(line.len() < 1_000 && !line.chars().any(text::is_unsafe), "{line}");
            assert!(line.contains("redis://<redacted>@h"), "{line}");
        }
        assert!(plain.contains(r"refused a\nINFO forged\u{1b}[2J\u{202e} key=a\n"), "{plain}");
        let json: Value = serde_json::from_str(json).expect("still JSON");
        assert_eq!(json["level"], "WARN");
    }
}
