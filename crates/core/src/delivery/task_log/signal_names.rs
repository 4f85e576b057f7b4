//! Reads the names of awaited signals, and the texts of questions, from the reason of a park.

use super::SIGNAL_REASON;

/// The beginning of the name of a signal that answers a question.
pub const ANSWER_PREFIX: &str = "x-danube-ask-";

/// Returns whether the signal `name` answers a question that a workflow has asked.
pub fn is_answer(name: &str) -> bool {
    name.starts_with(ANSWER_PREFIX)
}

/// A yes-or-no question of a parked workflow.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Question {
    /// The name of the signal that answers it.
    pub signal: String,
    /// Empty if the reason had no room for it.
    pub text: String,
}

/// The signals in a reason such as `waiting for signal "a" or "b"`.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct SignalNames {
    pub names: Vec<String>,
    /// False if the reason names no signal, was cut, or ends like `or 3 more`.
    pub is_complete: bool,
    /// The questions among the signals. Their texts follow the names, as in `; asks "A?", "B?"`.
    pub questions: Vec<Question>,
}

impl SignalNames {
    /// Parses `reason`. Other text may follow the names.
    pub fn parse(reason: &str) -> SignalNames {
        const SEPARATOR: &str = " or ";
        let mut signals = SignalNames::default();
        let mut next = reason.strip_prefix(SIGNAL_REASON);
        let mut after_names = "";
        while let Some((name, rest)) = next.and_then(json_string) {
            after_names = rest;
            signals.names.push(name);
            next = rest.strip_prefix(SEPARATOR);
            let is_cut = !rest.is_empty() && SEPARATOR.starts_with(rest);
            signals.is_complete = next.is_none() && !is_cut;
        }
        let mut texts = question_texts(after_names);
        for signal in signals.names.iter().filter(|name| is_answer(name)).cloned() {
            signals.questions.push(Question { signal, text: texts.next().unwrap_or_default() });
        }
        signals
    }

    /// Returns whether `reason` has a question, without parsing it. Questions come first.
    pub fn has_question(reason: &str) -> bool {
        let first = reason.strip_prefix(SIGNAL_REASON).and_then(|rest| rest.strip_prefix('"'));
        first.is_some_and(is_answer)
    }

    /// Returns whether the signal `name` is among the awaited ones, or among those left unnamed.
    pub fn may_include(&self, name: &str) -> bool {
        !self.is_complete || self.names.iter().any(|known| known == name)
    }
}

/// Returns the texts in the part of a reason that follows its last name.
fn question_texts(after_names: &str) -> impl Iterator<Item = String> {
    let omitted = after_names.strip_prefix(" or ").and_then(|rest| rest.split_once(" more"));
    let omitted = omitted.filter(|(count, _)| count.parse::<u32>().is_ok());
    let mut next = omitted.map_or(after_names, |(_, rest)| rest).strip_prefix("; asks ");
    std::iter::from_fn(move || {
        let (text, rest) = json_string(next?)?;
        next = rest.strip_prefix(", ");
        Some(text)
    })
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
            assert_eq!(signals, SignalNames { names: vec!["a".into()], ..SignalNames::default() });
        }
        for reason in ["", r#"sleeping in "a""#, SIGNAL_REASON] {
            assert_eq!(SignalNames::parse(reason), SignalNames::default());
        }
    }

    #[test]
    fn each_question_gets_its_own_text_or_none() {
        let names = r#""x-danube-ask-1" or "x-danube-ask-2" or "; asks \"forged\"""#;
        for (end, expected) in [
            (r#"; asks "A\", \"B?", "C?"; its queue is paused"#, [r#"A", "B?"#, "C?"]),
            (r#" or 2 more; asks "A?""#, ["A?", ""]),
            (r#"; asks "A?", "cut"#, ["A?", ""]),
            ("", ["", ""]),
        ] {
            let reason = format!("{SIGNAL_REASON}{names}{end}");
            let found = SignalNames::parse(&reason).questions;
            let found = Vec::from_iter(found.iter().map(|one| (&*one.signal, &*one.text)));
            assert_eq!(found, [("x-danube-ask-1", expected[0]), ("x-danube-ask-2", expected[1])]);
            assert!(SignalNames::has_question(&reason));
        }
        assert!(!SignalNames::has_question(r#"waiting for signal "a"; asks "A?""#));
    }

    proptest! {
        #[test]
        fn any_names_are_read_back(names in prop::collection::vec("(?s).{0,12}", 1..4)) {
            let quoted = names.iter().map(|name| serde_json::to_string(name).unwrap());
            let reason = format!("{SIGNAL_REASON}{}", Vec::from_iter(quoted).join(" or "));
            let expected = SignalNames { names, is_complete: true, questions: Vec::new() };
            prop_assert_eq!(SignalNames::parse(&reason), expected);
        }
    }
}
