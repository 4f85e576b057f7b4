//! The answers to a yes-or-no question.
//!
//! Invariant: a worker receives such an answer only as the JSON value `true` or `false`. The text
//! `no` would count as true in Python and JavaScript.

use crate::fault::Fault;

/// Returns the answer that a worker receives for yes or no.
pub fn encode(is_yes: bool) -> &'static [u8] {
    if is_yes { b"true" } else { b"false" }
}

/// Returns the boolean that a worker has received, or `None` for any other answer.
pub fn decode(delivered: &[u8]) -> Option<bool> {
    [true, false].into_iter().find(|is_yes| encode(*is_yes) == delivered)
}

/// Parses `yes`, `no`, `true` or `false`, as plain text or as the JSON string that the Python and
/// TypeScript packages send for text.
///
/// # Errors
/// `Invalid` for anything else.
pub fn parse(answer: &[u8]) -> Result<bool, Fault> {
    let unquoted = answer.strip_prefix(b"\"").and_then(|rest| rest.strip_suffix(b"\""));
    match unquoted.unwrap_or(answer) {
        b"yes" | b"true" => Ok(true),
        b"no" | b"false" => Ok(false),
        _ => Err(Fault::invalid("a yes-or-no question takes only `yes`, `no`, `true` or `false`")),
    }
}

/// Parses the default answer, which applies if a yes-or-no question times out. An empty one means
/// no.
///
/// # Errors
/// As [`parse`].
pub fn parse_default(default: &[u8]) -> Result<bool, Fault> {
    if default.is_empty() { Ok(false) } else { parse(default) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_four_words_are_answers() {
        let parsed = |text: &str| parse(text.as_bytes()).ok();
        assert_eq!(["yes", "true", "\"yes\""].map(parsed), [Some(true); 3]);
        assert_eq!(["no", "false", "\"no\""].map(parsed), [Some(false); 3]);
        assert_eq!(["", "null", "1", "Yes", "yes ", "\"", "\"yes"].map(parsed), [None; 7]);
        assert_eq!(parse_default(b"").ok(), Some(false));
    }
}
