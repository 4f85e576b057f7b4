//! Reads the names of awaited signals from the reason of a park.

use super::SIGNAL_REASON;

/// The signals in a reason such as `waiting for signal "a" or "b"`.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct SignalNames {
    pub names: Vec<String>,
    /// False if the reason names no signal, was cut, or ends like `or 3 more`.
    pub is_complete: bool,
}

impl SignalNames {
    /// Parses `reason`. Other text may follow the names.
    pub fn parse(reason: &str) -> SignalNames {
        const SEPARATOR: &str = " or ";
        let mut signals = SignalNames::default();
        let mut next = reason.strip_prefix(SIGNAL_REASON);
        while let Some((name, rest)) = next.and_then(json_string) {
            signals.names.push(name);
            next = rest.strip_prefix(SEPARATOR);
            let is_cut = !rest.is_empty() && SEPARATOR.starts_with(rest);
            signals.is_complete = next.is_none() && !is_cut;
        }
        signals
    }
}

/// Decodes the JSON string at the start of `text`, and returns it with the text after it.
fn json_string(text: &str) -> Option<(String, &str)> {
    let mut chars = text.strip_prefix('"')?.chars();
    let mut units = Vec::new();
    loop {
        let decoded = match chars.next()? {
            '"' => return Some((String::from_utf16(&units).ok()?, chars.as_str())),
            '\\' => match chars.next()? {
                'b' => '\u{8}',
                'f' => '\u{c}',
                'n' => '\n',
                'r' => '\r',
                't' => '\t',
                'u' => {
                    let (digits, rest) = chars.as_str().split_at_checked(4)?;
                    units.push(u16::from_str_radix(digits, 16).ok()?);
                    chars = rest.chars();
                    continue;
                }
                escaped => escaped,
            },
            plain => plain,
        };
        units.extend_from_slice(decoded.encode_utf16(&mut [0; 2]));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    #[test]
    fn escapes_are_decoded_and_later_text_is_ignored() {
        let reason = r#"waiting for signal "a\" or \"b" or "\ud83d\ude00"; its queue is paused"#;
        let signals = SignalNames::parse(reason);
        assert_eq!(signals.names, [r#"a" or "b"#, "\u{1f600}"]);
        assert!(signals.is_complete);
    }

    #[test]
    fn a_reason_that_leaves_out_names_is_incomplete() {
        for end in [" or 3 more", r#" or "b"#, r#" or "\u0"#, " o"] {
            let signals = SignalNames::parse(&format!(r#"waiting for signal "a"{end}"#));
            assert_eq!(signals, SignalNames { names: vec!["a".into()], is_complete: false });
        }
        for reason in ["", r#"sleeping in "a""#, SIGNAL_REASON] {
            assert_eq!(SignalNames::parse(reason), SignalNames::default());
        }
    }

    proptest! {
        #[test]
        fn any_names_are_read_back(names in prop::collection::vec("(?s).{0,12}", 1..4)) {
            let quoted = names.iter().map(|name| serde_json::to_string(name).unwrap());
            let reason = format!("{SIGNAL_REASON}{}", Vec::from_iter(quoted).join(" or "));
            prop_assert_eq!(SignalNames::parse(&reason), SignalNames { names, is_complete: true });
        }
    }
}
