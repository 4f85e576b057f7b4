//! Converts between CloudEvents attributes and the values of their `ce-` headers, as the HTTP
//! binding of CloudEvents specifies.

use axum::http::HeaderMap;
use danube_core::Fault;
use percent_encoding::{AsciiSet, CONTROLS, percent_decode_str, utf8_percent_encode};
use std::borrow::Cow;
use std::collections::BTreeMap;

/// The ASCII characters that are percent-encoded in a header value. All non-ASCII characters are
/// encoded too.
const ENCODED: &AsciiSet = &CONTROLS.add(b' ').add(b'"').add(b'%');

/// Returns whether a header or a message attribute holds a CloudEvents attribute.
pub(crate) fn is_attribute(name: &str) -> bool {
    name.starts_with("ce-")
}

/// Returns the header value of an attribute.
pub(crate) fn encode(value: &str) -> Cow<'_, str> {
    utf8_percent_encode(value, ENCODED).into()
}

/// Percent-decodes a header value into a CloudEvents attribute. Returns `None` if the result is not
/// UTF-8. A `%` that starts no valid escape is kept.
pub(crate) fn decode(value: &str) -> Option<String> {
    let unquoted = unquote(value);
    let decoded = percent_decode_str(unquoted.as_deref().unwrap_or(value)).decode_utf8();
    decoded.ok().map(Cow::into_owned)
}

/// Decodes the attributes that were copied from the `ce-` headers of a request.
pub(crate) fn decode_copied(
    headers: &HeaderMap,
    attributes: &mut BTreeMap<String, String>,
) -> Result<(), Fault> {
    for (name, value) in attributes {
        if is_attribute(name) && headers.contains_key(name.as_str()) {
            *value = decode(value).ok_or_else(|| {
                Fault::invalid(format!(
                    "header `{name}` is not percent-encoded UTF-8; write `%` as `%25`"
                ))
            })?;
        }
    }
    Ok(())
}

/// Returns the content of an HTTP quoted string, or `None` if `value` is not exactly one.
fn unquote(value: &str) -> Option<String> {
    let mut chars = value.strip_prefix('"')?.strip_suffix('"')?.chars();
    let mut content = String::new();
    while let Some(next) = chars.next() {
        match next {
            '"' => return None,
            '\\' => content.push(chars.next()?),
            other => content.push(other),
        }
    }
    Some(content)
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    #[test]
    fn header_values_are_unquoted_and_decoded_once() {
        for (header, attribute) in [
            ("Gy%c5%91r%201", Some("Győr 1")),
            ("%2541", Some("%41")),
            ("100% %zz", Some("100% %zz")),
            (r#""a \"b\" %41""#, Some(r#"a "b" A"#)),
            (r#""a" "b""#, Some(r#""a" "b""#)),
            ("\"", Some("\"")),
            ("%C0%A0", None),
        ] {
            assert_eq!(decode(header).as_deref(), attribute, "{header}");
        }
    }

    proptest! {
        #[test]
        fn every_attribute_survives_a_header(value in r#"[%"\\ 0-9A-F\n]{0,12}|\PC{0,20}"#) {
            let header = encode(&value).into_owned();
            prop_assert!(header.bytes().all(|byte| byte.is_ascii_graphic()));
            prop_assert_eq!(decode(&header), Some(value));
        }
    }
}
