//! Converts between the typed attributes of SQS messages and the text attributes of stored
//! messages.

use super::error::{SqsError, invalid};
use super::params::{Params, TextMap};
use crate::digest::Md5Digest;
use base64::Engine;
use base64::engine::general_purpose::STANDARD as BASE64;
use danube_core::task::attribute::{
    ANCESTORS, CLOCK_JUMP, DEDUP_KEY, DELAY, DELIVER_AT, FAIRNESS_KEY,
};
use danube_wire::record::header::is_reserved;
use serde_json::{Value, json};
use std::collections::BTreeMap;

const SQS_ATTRIBUTES_MAX: usize = 10;
/// Maximum length, in bytes, of an SQS message attribute's name and of its data type.
const SQS_ATTRIBUTE_NAME_LEN_MAX: usize = 256;
const TYPE_PREFIX: &str = "x-sqs-type-";
/// The prefix under which an application's attribute is stored if the broker reserves its name.
const ESCAPE_PREFIX: &str = "x-sqs-attr-";
/// The stored attribute that holds the SQS system attribute `AWSTraceHeader`.
pub(super) const TRACE_HEADER: &str = "x-sqs-trace-header";

fn is_internal(name: &str) -> bool {
    name.starts_with("x-sqs-")
        || is_reserved(name)
        || [DELIVER_AT, DELAY, CLOCK_JUMP, FAIRNESS_KEY, DEDUP_KEY, ANCESTORS].contains(&name)
}

fn is_valid_name(name: &str) -> bool {
    let is_word = |word: &str| {
        !word.is_empty() && word.chars().all(|c| c.is_alphanumeric() || matches!(c, '-' | '_'))
    };
    name.len() <= SQS_ATTRIBUTE_NAME_LEN_MAX && name.split('.').all(is_word)
}

/// Returns the first character that SQS refuses, because XML cannot carry it.
pub(super) fn forbidden_char(text: &str) -> Option<char> {
    // A fast check for bytes that can begin a forbidden character. It has no early exit, so that
    // the compiler vectorises it, and most bodies need no further check.
    if !text.bytes().fold(false, |found, byte| found | (byte < 0x20) | (byte == 0xef)) {
        return None;
    }
    text.chars().find(|c| !is_xml_char(*c))
}

pub(super) fn is_xml_char(c: char) -> bool {
    matches!(c, '\t' | '\n' | '\r' | ' '..='\u{fffd}' | '\u{10000}'..)
}

#[derive(Debug, Clone, PartialEq, Eq)]
struct TypedValue {
    data_type: String,
    /// The value as text, which is base64 for a binary type.
    text: String,
    binary: Option<Vec<u8>>,
}

fn value_field(data_type: &str) -> &'static str {
    if data_type.starts_with("Binary") { "BinaryValue" } else { "StringValue" }
}

impl TypedValue {
    fn parse(mut fields: Params) -> Result<TypedValue, SqsError> {
        let data_type = fields.required("DataType")?;
        let text = fields.required(value_field(&data_type))?;
        TypedValue::new(data_type, text)
    }

    fn new(data_type: String, text: String) -> Result<TypedValue, SqsError> {
        if text.is_empty() || forbidden_char(&text).or(forbidden_char(&data_type)).is_some() {
            return Err(invalid("it is empty or has a character that SQS does not allow"));
        }
        let base_type =
            data_type.split('.').next().filter(|_| data_type.len() <= SQS_ATTRIBUTE_NAME_LEN_MAX);
        let binary = match base_type {
            Some("String") => None,
            Some("Number") if text.parse().is_ok_and(f64::is_finite) => None,
            Some("Number") => return Err(invalid("its value is not a number")),
            Some("Binary") => {
                Some(BASE64.decode(&text).map_err(|_| invalid("its value is not base64"))?)
            }
            _ => {
                return Err(invalid(
                    "its type must be String, Number or Binary, optionally with a short `.label`",
                ));
            }
        };
        Ok(TypedValue { data_type, text, binary })
    }

    fn bytes(&self) -> &[u8] {
        self.binary.as_deref().unwrap_or(self.text.as_bytes())
    }
}

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct MessageAttributes(BTreeMap<String, TypedValue>);

impl MessageAttributes {
    pub(super) fn parse(given: Params) -> Result<MessageAttributes, SqsError> {
        if given.0.len() > SQS_ATTRIBUTES_MAX {
            return Err(invalid(format!(
                "a message may have at most {SQS_ATTRIBUTES_MAX} attributes"
            )));
        }
        let mut parsed = MessageAttributes::default();
        for (name, value) in given.0 {
            if !is_valid_name(&name) {
                return Err(invalid(format!(
                    "`{name}` is not an attribute name; use up to {SQS_ATTRIBUTE_NAME_LEN_MAX} \
                     letters, digits, `-` and `_`, with single dots between them"
                )));
            }
            let value = TypedValue::parse(Params::of(&name, value)?).map_err(|error| {
                invalid(format!("message attribute `{name}`: {}", error.message))
            })?;
            parsed.0.insert(name, value);
        }
        Ok(parsed)
    }

    /// Converts a stored message's attributes to SQS message attributes. Keeps those that match the
    /// name patterns in `selected` and that SQS can express.
    pub(super) fn load(stored: &TextMap, selected: &[String]) -> MessageAttributes {
        let mut loaded = MessageAttributes::default();
        for (key, text) in stored {
            let name =
                key.strip_prefix(ESCAPE_PREFIX).or((!is_internal(key)).then_some(key.as_str()));
            let Some(name) = name.filter(|name| is_selected(selected, name) && is_valid_name(name))
            else {
                continue;
            };
            let data_type =
                stored.get(&[TYPE_PREFIX, name].concat()).map_or("String", String::as_str);
            if let Ok(value) = TypedValue::new(data_type.to_owned(), text.clone()) {
                loaded.0.insert(name.to_owned(), value);
            }
        }
        loaded
    }

    pub(super) fn into_stored(self) -> TextMap {
        let mut stored = TextMap::new();
        for (name, value) in self.0 {
            if value.data_type != "String" {
                stored.insert(format!("{TYPE_PREFIX}{name}"), value.data_type);
            }
            stored.insert(
                if is_internal(&name) { format!("{ESCAPE_PREFIX}{name}") } else { name },
                value.text,
            );
        }
        stored
    }

    /// Returns the number of bytes that these attributes count towards the SQS message size limit.
    pub(super) fn size(&self) -> usize {
        self.0
            .iter()
            .map(|(name, value)| name.len() + value.data_type.len() + value.bytes().len())
            .sum()
    }

    /// Returns the MD5 digest of the message attributes, which the AWS SDKs verify, or `None` if
    /// there are no attributes.
    pub(super) fn md5(&self) -> Option<Md5Digest> {
        fn append(encoded: &mut Vec<u8>, bytes: &[u8]) {
            encoded.extend_from_slice(&(bytes.len() as u32).to_be_bytes());
            encoded.extend_from_slice(bytes);
        }
        let mut encoded = Vec::new();
        for (name, value) in &self.0 {
            append(&mut encoded, name.as_bytes());
            append(&mut encoded, value.data_type.as_bytes());
            encoded.push(if value.binary.is_some() { 2 } else { 1 });
            append(&mut encoded, value.bytes());
        }
        (!encoded.is_empty()).then(|| Md5Digest::of(&encoded))
    }

    pub(super) fn into_json(self) -> Value {
        let mut all = json!({});
        for (name, TypedValue { data_type, text, .. }) in self.0 {
            let field = value_field(&data_type);
            all[name] = json!({ "DataType": data_type, field: text });
        }
        all
    }
}

pub(super) fn is_selected(selected: &[String], name: &str) -> bool {
    selected.iter().any(|pattern| match pattern.strip_suffix(".*") {
        Some(prefix) => name.starts_with(prefix),
        None => pattern == name || pattern == "All" || pattern == "*",
    })
}
