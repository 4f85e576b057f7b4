//! Deserializes YAML files and prints results as YAML.
//!
//! The catalog's manifest parser builds a tree with line numbers, so every error names its key and
//! line.

use danube_catalog::manifest::{self, Node, NodeValue};
use danube_core::choice;
use danube_core::quantity::Unit;
use serde::de::value::{MapDeserializer, SeqDeserializer};
use serde::de::{DeserializeOwned, Deserializer, IntoDeserializer, Visitor};
use serde::{Deserialize, forward_to_deserialize_any};
use serde_json::Value;
use std::fmt;

/// Parses a single YAML document. Returns `None` for an empty file; errors name the key and line.
pub fn read<T: DeserializeOwned>(text: &str) -> Result<Option<T>, String> {
    read_without(text, &[])
}

/// Parses a document like [`read`], but skips the top-level keys in `skipped`.
pub fn read_without<T: DeserializeOwned>(
    text: &str,
    skipped: &[&str],
) -> Result<Option<T>, String> {
    let mut documents = manifest::read_settings(text).map_err(|problem| {
        let line = problem.at.map_or_else(String::new, |at| format!(" at line {}", at.line));
        format!("{}{line}", problem.why)
    })?;
    if let Some(Node { value: NodeValue::Map(pairs), .. }) = documents.first_mut() {
        pairs.retain(|(key, _)| scalar_text(key).is_none_or(|key| !skipped.contains(&key)));
    }
    match documents.as_slice() {
        [] => Ok(None),
        [document] => Option::<T>::deserialize(NodeDeserializer(document, None))
            .map_err(|error| error.to_string()),
        [_, second, ..] => Err(format!(
            "unexpected second document at line {}; only one is allowed",
            second.at.line
        )),
    }
}

/// Parses a decimal number, or one with the prefix `0x`, `0o` or `0b`.
fn whole_number(word: &str) -> Result<u64, std::num::ParseIntError> {
    match word.split_at_checked(2) {
        Some(("0x", digits)) => u64::from_str_radix(digits, 16),
        Some(("0o", digits)) => u64::from_str_radix(digits, 8),
        Some(("0b", digits)) => u64::from_str_radix(digits, 2),
        _ => word.parse(),
    }
}

fn scalar_text(node: &Node) -> Option<&str> {
    match &node.value {
        NodeValue::Plain(text) | NodeValue::Text(text) => Some(text),
        _ => None,
    }
}

/// Serde deserializer over a YAML node and its mapping key, if any.
#[derive(Clone, Copy)]
struct NodeDeserializer<'a>(&'a Node, Option<&'a Node>);

/// A deserialization error with its key path and line number.
#[derive(Debug)]
struct Error {
    keys: String,
    why: String,
    line: Option<u32>,
}

impl Error {
    fn within(mut self, NodeDeserializer(node, key): NodeDeserializer<'_>) -> Error {
        if let Some(key) = key.and_then(scalar_text) {
            let dot = if self.keys.is_empty() { "" } else { "." };
            self.keys = format!("{}{dot}{}", key.escape_debug(), self.keys);
        }
        self.line = self.line.or(Some(node.at.line));
        self
    }
}

impl fmt::Display for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if !self.keys.is_empty() {
            write!(f, "{}: ", self.keys)?;
        }
        f.write_str(&self.why)?;
        self.line.map_or(Ok(()), |line| write!(f, " at line {line}"))
    }
}

impl std::error::Error for Error {}

impl serde::de::Error for Error {
    fn custom<T: fmt::Display>(why: T) -> Error {
        Error { keys: String::new(), why: why.to_string(), line: None }
    }
}

impl<'de> IntoDeserializer<'de, Error> for NodeDeserializer<'de> {
    type Deserializer = Self;

    fn into_deserializer(self) -> Self {
        self
    }
}

impl<'de> Deserializer<'de> for NodeDeserializer<'de> {
    type Error = Error;

    fn deserialize_any<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        let visited = match &self.0.value {
            NodeValue::Null => visitor.visit_unit(),
            NodeValue::Text(text) => visitor.visit_borrowed_str(text),
            NodeValue::Plain(word) => {
                match (&**word, whole_number(word), word.parse::<i64>(), word.parse::<f64>()) {
                    ("true" | "True" | "TRUE", ..) => visitor.visit_bool(true),
                    ("false" | "False" | "FALSE", ..) => visitor.visit_bool(false),
                    (_, Ok(whole), ..) => visitor.visit_u64(whole),
                    (_, _, Ok(negative), _) => visitor.visit_i64(negative),
                    // Require a digit, so that `inf` and `nan` stay strings.
                    (word, _, _, Ok(float)) if word.contains(|c: char| c.is_ascii_digit()) => {
                        visitor.visit_f64(float)
                    }
                    _ => visitor.visit_borrowed_str(word),
                }
            }
            NodeValue::List(nodes) => visitor.visit_seq(SeqDeserializer::new(
                nodes.iter().map(|node| NodeDeserializer(node, None)),
            )),
            NodeValue::Map(pairs) => {
                visitor.visit_map(MapDeserializer::new(pairs.iter().map(|(key, value)| {
                    (NodeDeserializer(key, None), NodeDeserializer(value, Some(key)))
                })))
            }
        };
        visited.map_err(|error| error.within(self))
    }

    /// Treats any unquoted scalar as a string, even one that looks like a number.
    fn deserialize_str<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        match &self.0.value {
            NodeValue::Plain(word) => {
                visitor.visit_borrowed_str(word).map_err(|error: Error| error.within(self))
            }
            _ => self.deserialize_any(visitor),
        }
    }

    fn deserialize_string<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        self.deserialize_str(visitor)
    }

    fn deserialize_identifier<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        self.deserialize_str(visitor)
    }

    fn deserialize_option<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        match self.0.value {
            NodeValue::Null => visitor.visit_none(),
            _ => visitor.visit_some(self),
        }
    }

    /// Treats an empty section, such as one whose keys are all commented out, as an empty mapping.
    fn deserialize_struct<V: Visitor<'de>>(
        self,
        _: &'static str,
        _: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, Error> {
        match self.0.value {
            NodeValue::Null => {
                let nothing = std::iter::empty::<(NodeDeserializer<'de>, NodeDeserializer<'de>)>();
                visitor.visit_map(MapDeserializer::new(nothing))
            }
            _ => self.deserialize_any(visitor),
        }
    }

    /// Accepts a quoted number too, and a quantity such as `256MiB` if the key names a unit.
    fn deserialize_u64<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        let Some(text) = scalar_text(self.0) else { return self.deserialize_any(visitor) };
        let unit = self.1.and_then(scalar_text).map_or(Unit::Count, Unit::of_key);
        let visited: Result<V::Value, Error> =
            match whole_number(text).or_else(|_| unit.parse::<u64>(text)) {
                Ok(number) => visitor.visit_u64(number),
                Err(fault) => Err(serde::de::Error::custom(fault.message)),
            };
        visited.map_err(|error| error.within(self))
    }

    fn deserialize_u32<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        self.deserialize_u64(visitor)
    }

    fn deserialize_bool<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        match scalar_text(self.0).and_then(choice::boolean) {
            Some(value) => visitor.visit_bool(value),
            None => self.deserialize_any(visitor),
        }
    }

    forward_to_deserialize_any! {
        i8 i16 i32 i64 i128 u8 u16 u128 f32 f64 char bytes byte_buf unit unit_struct
        newtype_struct seq tuple tuple_struct map enum ignored_any
    }
}

/// Renders `document` as YAML with a trailing newline.
pub fn write(document: &Value) -> String {
    let mut text = String::new();
    write_value(document, 0, &mut text);
    text
}

/// Appends `value` to `text`, continuing the current line.
fn write_value(value: &Value, depth: usize, text: &mut String) {
    let begin = |text: &mut String, at: usize| {
        // The first entry inside a list item goes on the line of the dash.
        if at > 0 || !text.ends_with("- ") {
            if !text.is_empty() && !text.ends_with('\n') {
                text.push('\n');
            }
            text.push_str(&"  ".repeat(depth));
        }
    };
    match value {
        Value::Object(fields) if !fields.is_empty() => {
            for (at, (key, value)) in fields.iter().enumerate() {
                begin(text, at);
                text.push_str(&scalar(&key.as_str().into()));
                let nested = matches!(value, Value::Object(fields) if !fields.is_empty())
                    || matches!(value, Value::Array(entries) if !entries.is_empty());
                text.push_str(if nested { ":" } else { ": " });
                write_value(value, depth + 1, text);
            }
        }
        Value::Array(entries) if !entries.is_empty() => {
            for (at, entry) in entries.iter().enumerate() {
                begin(text, at);
                text.push_str("- ");
                write_value(entry, depth + 1, text);
            }
        }
        other => {
            text.push_str(&scalar(other));
            text.push('\n');
        }
    }
}

/// Renders a scalar, with JSON quoting unless it is unambiguous as plain YAML.
fn scalar(value: &Value) -> String {
    const WORDS: [&str; 9] = ["true", "false", "null", "yes", "no", "on", "off", "y", "n"];
    let is_plain = |text: &str| {
        text.starts_with(|c: char| c.is_ascii_alphabetic() || c == '/')
            && text.chars().all(|c| c.is_ascii_alphanumeric() || "/_.-".contains(c))
            && !WORDS.contains(&&*text.to_ascii_lowercase())
    };
    match value {
        Value::String(text) if is_plain(text) => text.clone(),
        other => other.to_string(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use expect_test::expect;
    use serde_json::json;

    #[test]
    fn written_yaml_round_trips() {
        let document = json!({
            "topics": [
                { "name": "/default/t", "labels": {}, "limits": [1, -2, 0.5] }, [], [[true, "n"]]
            ],
            "a: b": { "why": "line\nline", "number": "12", "null": null, "deep": { "er": "x y" } },
        });
        let text = write(&document);
        expect![[r#"
            "a: b":
              deep:
                er: "x y"
              "null": null
              number: "12"
              why: "line\nline"
            topics:
              - labels: {}
                limits:
                  - 1
                  - -2
                  - 0.5
                name: /default/t
              - []
              - - - true
                  - "n"
        "#]]
        .assert_eq(&text);
        assert_eq!(read::<Value>(&text), Ok(Some(document)));
        assert_eq!(write(&json!(7)), "7\n");
    }

    #[test]
    fn aliases_cannot_multiply_without_bound() {
        let level = |at: u32| format!("k{at}: &a{at} [*a{0}, *a{0}, *a{0}]\n", at - 1);
        let text = |levels| "k0: &a0 x\n".to_owned() + &(1..=levels).map(level).collect::<String>();
        let small = read::<Value>(&text(1)).expect("three copies");
        assert_eq!(small, Some(json!({"k0": "x", "k1": ["x", "x", "x"]})));
        let why = read::<Value>(&text(30)).expect_err("3^30 copies");
        assert!(why.contains("aliases copy more than 1048576 bytes"), "{why}");
    }

    #[test]
    fn errors_name_the_key_and_line() {
        type Sections = std::collections::BTreeMap<String, std::collections::BTreeMap<String, u8>>;
        let why = |text: &str| read::<Sections>(text).expect_err("the input is invalid");
        expect![[r#"storage.bytes: invalid value: integer `300`, expected u8 at line 2"#]]
            .assert_eq(&why("storage:\n  bytes: 300\n"));
        assert!(why("a: {}\n---\nb: {}\n").contains("line 3"));
        assert!(why("a: *b\n").contains("line 1"));
        assert_eq!(read::<Sections>("# nothing\n"), Ok(None));
    }
}
