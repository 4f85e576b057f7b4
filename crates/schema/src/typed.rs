//! Typed JSON, from which a client restores the values that plain JSON would turn into text or
//! round.
//!
//! A value that plain JSON cannot represent is encoded as an object with one key that begins with
//! `$`. A map key that begins with `$` is escaped with a second `$`.

use serde_json::{Value, json};

/// Holds bytes as the characters U+0000 to U+00FF.
pub(crate) const BYTES: &str = "$bytes";

pub(crate) fn bytes(bytes: &[u8]) -> Value {
    json!({ BYTES: bytes.iter().copied().map(char::from).collect::<String>() })
}

pub(crate) fn integer(number: impl Into<i128>) -> Value {
    let number: i128 = number.into();
    match i64::try_from(number) {
        Ok(exact) if exact.unsigned_abs() < 1 << f64::MANTISSA_DIGITS => exact.into(),
        _ => json!({ "$integer": number.to_string() }),
    }
}

pub(crate) fn float(number: f64) -> Value {
    if number.is_finite() {
        return number.into();
    }
    json!({ "$float": number.to_string().replace("inf", "Infinity") })
}

pub(crate) fn timestamp(text: &str) -> Value {
    json!({ "$timestamp": text })
}

pub(crate) fn key(key: &str) -> String {
    if key.starts_with('$') { format!("${key}") } else { key.to_owned() }
}

/// Converts plain JSON.
pub(crate) fn escape(value: Value) -> Value {
    match value {
        Value::Array(items) => items.into_iter().map(escape).collect(),
        Value::Object(entries) => Value::Object(
            entries.into_iter().map(|(name, value)| (key(&name), escape(value))).collect(),
        ),
        scalar => scalar,
    }
}
