//! Splits `.proto` text into tokens, without its comments and white space.

use std::ops::Range;

/// A `.proto` token: a dotted identifier or number, a quoted string, or any other single character.
#[derive(Clone, Copy)]
pub(super) struct Token<'a> {
    pub(super) text: &'a str,
    pub(super) start: usize,
}

impl Token<'_> {
    pub(super) fn span(&self) -> Range<usize> {
        self.start..self.start + self.text.len()
    }

    pub(super) fn is_word(&self) -> bool {
        self.text.starts_with(is_word_char)
    }

    pub(super) fn unquoted(&self) -> &str {
        self.text.trim_matches(['"', '\''])
    }
}

fn is_word_char(char: char) -> bool {
    char.is_ascii_alphanumeric() || matches!(char, '_' | '.')
}

pub(super) fn tokens(text: &str) -> impl Iterator<Item = Token<'_>> {
    let mut rest = text;
    std::iter::from_fn(move || {
        loop {
            rest = rest.trim_start();
            if let Some(comment) = rest.strip_prefix("//") {
                rest = comment.split_once('\n').map_or("", |(_, after)| after);
            } else if let Some(comment) = rest.strip_prefix("/*") {
                rest = comment.split_once("*/").map_or("", |(_, after)| after);
            } else {
                break;
            }
        }
        let len = match rest.chars().next()? {
            quote @ ('"' | '\'') => string_len(rest, quote),
            first if is_word_char(first) => {
                rest.find(|char| !is_word_char(char)).unwrap_or(rest.len())
            }
            other => other.len_utf8(),
        };
        let token = Token { text: &rest[..len], start: text.len() - rest.len() };
        rest = &rest[len..];
        Some(token)
    })
}

/// Returns the byte length of the string literal at the start of `text`, which ends at its closing
/// quote or at the end of the line.
fn string_len(text: &str, quote: char) -> usize {
    let mut escaped = false;
    for (at, char) in text.char_indices().skip(1) {
        match char {
            _ if escaped => escaped = false,
            '\\' => escaped = true,
            _ if char == quote || char == '\n' => return at + 1,
            _ => {}
        }
    }
    text.len()
}
