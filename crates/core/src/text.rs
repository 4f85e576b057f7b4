//! Makes untrusted text safe for a terminal, a log line, an error message or a shell.
//!
//! All functions except the shell quoting are idempotent, so several layers may apply them to one
//! text.

use crate::secret::redact_urls;
use std::borrow::Cow;
use std::fmt::Write as _;

/// Maximum length of an error message, log field or audit field, in bytes.
pub const MESSAGE_LEN_MAX: usize = 6_000;
/// Maximum length, in bytes, of a word that an error message keeps intact. Every valid name fits.
const WORD_LEN_MAX: usize = 2_048;
/// Length, in bytes, to which an overlong word in an error message is truncated.
const WORD_LEN_KEPT: usize = 200;
/// Marks the place where text was truncated.
const ELLIPSIS: &str = "…";

/// Returns whether a terminal or a browser would act on `c` instead of showing it: control
/// characters, Unicode line separators, and the bidirectional overrides and isolates.
pub fn is_unsafe(c: char) -> bool {
    c.is_control() || matches!(c, '\u{2028}'..='\u{202e}' | '\u{2066}'..='\u{2069}')
}

/// Escapes line breaks, control characters and bidirectional overrides, as `\n` or `\u{1b}`, so
/// that the result is one printable line.
pub fn escape_line(text: &str) -> Cow<'_, str> {
    escape(text, false, |c, out| out.extend(c.escape_default()))
}

/// Escapes control characters and bidirectional overrides like [`escape_line`], but keeps tabs and
/// line breaks.
pub fn escape_lines(text: &str) -> Cow<'_, str> {
    escape(text, true, |c, out| out.extend(c.escape_default()))
}

/// Escapes control characters and bidirectional overrides as `\u001b`, but keeps tabs and line
/// breaks. A JSON document, or a YAML one with double-quoted strings, still parses to the same
/// value.
pub fn escape_document(text: &str) -> Cow<'_, str> {
    escape(text, true, |c, out| {
        let _ = write!(out, "\\u{:04x}", u32::from(c));
    })
}

fn escape(text: &str, keeps_layout: bool, write: fn(char, &mut String)) -> Cow<'_, str> {
    // The first byte of every unsafe character is one of these.
    if !text.bytes().any(|byte| matches!(byte, 0..0x20 | 0x7f | 0xc2 | 0xe2)) {
        return Cow::Borrowed(text);
    }
    let mut escaped = String::with_capacity(text.len());
    for (at, c) in text.char_indices() {
        let is_layout = || matches!(c, '\n' | '\t') || text[at..].starts_with("\r\n");
        if is_unsafe(c) && !(keeps_layout && is_layout()) {
            write(c, &mut escaped)
        } else {
            escaped.push(c)
        }
    }
    Cow::Owned(escaped)
}

/// Truncates `text` to `len_max` bytes by replacing its middle with an ellipsis. The end is kept
/// because an error states its cause and remedy after the value that it quotes.
pub fn truncate(text: &str, len_max: usize) -> Cow<'_, str> {
    if text.len() <= len_max {
        return Cow::Borrowed(text);
    }
    let kept = len_max.saturating_sub(ELLIPSIS.len());
    let head = text.floor_char_boundary(kept / 2);
    let tail = text.ceil_char_boundary(text.len() - (kept - head));
    Cow::Owned(format!("{}{ELLIPSIS}{}", &text[..head], &text[tail..]))
}

/// Returns `text` as one printable line of at most `len_max` bytes, escaped by [`escape_line`] and
/// truncated in the middle.
pub fn excerpt(text: &str, len_max: usize) -> String {
    // Escaping can multiply the length by six, so it runs on the truncated text.
    truncate(&escape_line(&truncate(text, len_max)), len_max).into_owned()
}

/// Sanitizes `text` for an error message, log field or audit field: returns one line of at most
/// [`MESSAGE_LEN_MAX`] bytes, with the credentials of any URL redacted.
pub fn message(text: &str) -> String {
    // Redaction comes first: truncation could remove the `@` that identifies a password.
    let text = redact_urls(text);
    if text.len() <= WORD_LEN_MAX {
        return excerpt(&text, MESSAGE_LEN_MAX);
    }
    let words = text.split_inclusive(' ').map(|word| {
        if word.len() > WORD_LEN_MAX { truncate(word, WORD_LEN_KEPT) } else { Cow::Borrowed(word) }
    });
    excerpt(&words.collect::<String>(), MESSAGE_LEN_MAX)
}

/// Quotes `word` so that a POSIX shell passes it on as one argument, unchanged.
pub fn shell_word(word: &str) -> Cow<'_, str> {
    let is_plain = |c: char| c.is_alphanumeric() || "/_-.:=,@+%".contains(c);
    // zsh expands a leading `=`.
    if !word.is_empty() && !word.starts_with('=') && word.chars().all(is_plain) {
        return Cow::Borrowed(word);
    }
    if !word.chars().any(|c| is_unsafe(c) && c != '\n')
        && let Ok(quoted) = shlex::try_quote(word)
    {
        return quoted;
    }
    // A pasted control character acts on the terminal even inside quotes, so it is written as an
    // escape. So is `'`, which keeps the word inert in a shell that does not know `$'...'`.
    let mut quoted = String::from("$'");
    for c in word.chars() {
        if is_unsafe(c) || matches!(c, '\'' | '\\' | '!') {
            for byte in c.encode_utf8(&mut [0; 4]).bytes() {
                let _ = write!(quoted, "\\{byte:03o}");
            }
        } else {
            quoted.push(c);
        }
    }
    Cow::Owned(quoted + "'")
}

/// Formats a command-line option as shell-quoted `--flag value`, or as `--flag=value` if the value
/// starts with `-`.
pub fn shell_flag(flag: &str, value: &str) -> String {
    let separator = if value.starts_with('-') { '=' } else { ' ' };
    format!("--{flag}{separator}{}", shell_word(value))
}

/// Shell-quotes the final positional argument of a command, and prefixes it with `--` if it starts
/// with `-`.
pub fn shell_operand(value: &str) -> String {
    let separator = if value.starts_with('-') { "-- " } else { "" };
    format!("{separator}{}", shell_word(value))
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    #[test]
    fn unsafe_characters_are_escaped_for_their_destination() {
        let text = "a\u{1b}[2J\r\n\tb\u{202e}\r\u{9b}größe…";
        assert_eq!(escape_line(text), r"a\u{1b}[2J\r\n\tb\u{202e}\r\u{9b}größe…");
        assert_eq!(escape_lines(text), "a\\u{1b}[2J\r\n\tb\\u{202e}\\r\\u{9b}größe…");
        assert_eq!(escape_document("\"\u{7f}\u{2066}\"\n"), "\"\\u007f\\u2066\"\n");
    }

    #[test]
    fn a_message_keeps_its_cause_and_remedy() {
        for value in ["x".repeat(70_000), "ä \u{1b}".repeat(70_000)] {
            let shown = message(&format!("name `{value}` is too long; choose a shorter one"));
            assert!(shown.len() <= MESSAGE_LEN_MAX && shown.starts_with("name `"), "{shown}");
            assert!(shown.ends_with("` is too long; choose a shorter one"), "{shown}");
        }
        let name = "n".repeat(1_024);
        let whole = format!("`{name}` `{name}` `{name}`");
        assert_eq!(message(&whole), whole);
    }

    #[test]
    fn a_long_password_is_redacted_before_truncation() {
        let url = format!("`redis://ann:{}@host/{}`", "p".repeat(9_000), "x".repeat(9_000));
        assert!(!message(&url).contains("pp"));
    }

    #[test]
    fn shell_words_are_quoted_only_where_needed() {
        assert_eq!(shell_word("/größe/a=b,c"), "/größe/a=b,c");
        assert_eq!(shell_word(""), "''");
        assert_eq!(shell_word("my sub;$(true)"), "'my sub;$(true)'");
        assert_eq!(shell_word("it's\u{1b}7"), r"$'it\047s\0337'");
        assert_eq!(shell_flag("subscription", "-x"), "--subscription=-x");
        assert_eq!(shell_operand("-x y"), "-- '-x y'");
    }

    proptest! {
        #[test]
        fn an_excerpt_is_bounded_and_safe(text in any::<Vec<char>>(), len_max in 3_usize..200) {
            let shown = excerpt(&text.into_iter().collect::<String>(), len_max);
            prop_assert!(shown.len() <= len_max && !shown.chars().any(is_unsafe));
            prop_assert_eq!(&excerpt(&shown, len_max), &shown);
        }

        #[test]
        fn an_escaped_document_has_the_same_value(text in "[\\x00-\\xff\u{2028}-\u{2070}]*") {
            let escaped = escape_document(&serde_json::json!(text).to_string()).into_owned();
            prop_assert!(!escaped.chars().any(is_unsafe));
            prop_assert_eq!(serde_json::from_str::<String>(&escaped).ok(), Some(text));
        }

        #[test]
        fn a_shell_word_splits_back_into_itself(word in "[ -~\\nä]*") {
            prop_assert_eq!(shlex::split(&shell_word(&word)), Some(vec![word]));
        }
    }
}
