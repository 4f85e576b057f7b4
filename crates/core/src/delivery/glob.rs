//! Glob matching for key filters: `*` matches any sequence of bytes and `?` exactly one byte.
//!
//! Matching takes at most pattern length times text length steps, so untrusted patterns are safe.

/// The parts of a pattern that every matching text has, in this order and without overlap.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Literals<'a> {
    /// The text before the first wildcard, or all of a pattern that has none.
    pub prefix: &'a str,
    /// The longest text between two wildcards.
    pub inner: &'a str,
    /// The text after the last wildcard.
    pub suffix: &'a str,
}

impl<'a> Literals<'a> {
    pub fn of(pattern: &'a str) -> Literals<'a> {
        let mut parts = pattern.split(['*', '?']);
        let prefix = parts.next().unwrap_or_default();
        let suffix = parts.next_back().unwrap_or_default();
        let inner = parts.max_by_key(|part| part.len()).unwrap_or_default();
        Literals { prefix, inner, suffix }
    }
}

/// Returns whether all of `text` matches `pattern`.
pub fn matches(pattern: &str, text: &str) -> bool {
    #[cfg(test)]
    super::tests::work::count();
    let pattern = pattern.as_bytes();
    let text = text.as_bytes();
    let mut p = 0;
    let mut t = 0;
    // The backtrack point: the pattern position after the last `*`, and the text position tried for
    // it.
    let mut star: Option<(usize, usize)> = None;
    while t < text.len() {
        match pattern.get(p) {
            Some(b'*') => {
                star = Some((p + 1, t));
                p += 1;
            }
            Some(byte) if *byte == b'?' || *byte == text[t] => {
                p += 1;
                t += 1;
            }
            _ => match star {
                Some((after, from)) => {
                    star = Some((after, from + 1));
                    p = after;
                    t = from + 1;
                }
                None => return false,
            },
        }
    }
    pattern[p..].iter().all(|byte| *byte == b'*')
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    #[test]
    fn table() {
        for (pattern, text, expected) in [
            ("", "", true),
            ("", "a", false),
            ("*", "", true),
            ("*", "anything", true),
            ("?", "", false),
            ("?", "a", true),
            ("?", "ä", false),
            ("??", "ä", true),
            ("eu-*", "eu-7", true),
            ("eu-*", "us-7", false),
            ("*-7", "eu-7", true),
            ("*-7", "eu-77", false),
            ("a*b*c", "a1b2b3c", true),
            ("a*b*c", "a1b2b3", false),
            ("*a?", "aaab", true),
            ("[a]", "a", false),
            ("**", "x", true),
        ] {
            assert_eq!(matches(pattern, text), expected, "`{pattern}` on `{text}`");
        }
    }

    fn slow(pattern: &[u8], text: &[u8]) -> bool {
        match (pattern.first(), text.first()) {
            (None, None) => true,
            (Some(b'*'), _) => {
                slow(&pattern[1..], text) || (!text.is_empty() && slow(pattern, &text[1..]))
            }
            (Some(p), Some(t)) => (*p == b'?' || p == t) && slow(&pattern[1..], &text[1..]),
            _ => false,
        }
    }

    proptest! {
        #[test]
        fn agrees_with_the_definition(pattern in "[ab*?]{0,8}", text in "[abc]{0,10}") {
            prop_assert_eq!(matches(&pattern, &text), slow(pattern.as_bytes(), text.as_bytes()));
        }
    }

    #[test]
    fn a_hostile_pattern_does_not_take_exponential_time() {
        assert!(!matches(&"*a".repeat(200), &"a".repeat(199)));
        assert!(!matches(&format!("{}b", "a*".repeat(200)), &"a".repeat(4_000)));
    }
}
