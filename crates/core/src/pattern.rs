//! Wildcard patterns for topic names, used by every feature that selects several topics.
//!
//! `*` matches one part of a name, and a final `**` matches zero or more parts. Examples:
//! `/agents/*/inbox`, `/agents/emea/**` (which also matches `/agents/emea`), and `/**` for all
//! topics. The namespace is matched like any other part. A pattern that could match no topic is
//! rejected.
//!
//! Patterns sort from most to least specific. The leftmost differing part decides: a literal name
//! sorts before `*`, and `*` before `**`.

use crate::fault::Fault;
use crate::name::{NamespaceName, TopicName, check_part, check_total_len, impl_text};
use serde::{Deserialize, Serialize};
use std::cmp::Ordering;
use std::fmt;
use std::sync::Arc;

/// A pattern of topic names, such as `/agents/**`.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct TopicPattern(Arc<str>);

/// One slash-separated part of a pattern. Variants are ordered from most to least specific.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
enum PatternPart<'a> {
    Name(&'a str),
    One,
    Rest,
}

impl TopicPattern {
    /// Parses a pattern such as `/agents/*/inbox` or `/agents/**`, or a literal topic name.
    ///
    /// # Errors
    /// Returns [`Invalid`](crate::FaultKind::Invalid), stating the problem and the correct form.
    ///
    /// ```
    /// # use test_limit as _;
    /// # use danube_core::{TopicName, TopicPattern};
    /// let agents = TopicPattern::parse("/agents/**")?;
    /// assert!(agents.matches(&TopicName::parse("/agents/emea/planner")?));
    /// assert!(agents < TopicPattern::parse("/**")?, "it is more specific");
    /// # Ok::<(), danube_core::Fault>(())
    /// ```
    pub fn parse(text: &str) -> Result<TopicPattern, Fault> {
        check_total_len("pattern", text)?;
        let invalid = |reason: &str| {
            Err(Fault::invalid(format!("pattern `{}` {reason}", text.escape_debug())))
        };
        let Some(parts) = text.strip_prefix('/') else {
            return invalid("does not begin with a slash; write it as `/namespace/**`");
        };
        if !parts.contains('/') && parts != "**" {
            return invalid(
                "matches no topic, because a topic has a namespace and a name; write \
                 `/namespace/**` for all topics of a namespace, or `/**` for all topics",
            );
        }
        let mut parts = parts.split('/').peekable();
        while let Some(part) = parts.next() {
            match part {
                "*" => {}
                "**" if parts.peek().is_none() => {}
                "**" => {
                    return invalid(
                        "has `**` before its end; only the last part may be `**`, so use `*` for \
                         the others",
                    );
                }
                part if part.contains('*') => {
                    return invalid(
                        "mixes `*` with other characters; `*` stands for a whole part, so \
                         write it alone between two slashes",
                    );
                }
                part => check_part("pattern", text, part)?,
            }
        }
        Ok(TopicPattern(text.into()))
    }

    pub fn as_str(&self) -> &str {
        &self.0
    }

    /// Returns the pattern's namespace, or `None` if its first part is a wildcard.
    pub fn namespace(&self) -> Option<NamespaceName> {
        match self.parts().next() {
            Some(PatternPart::Name(name)) => NamespaceName::parse(name).ok(),
            _ => None,
        }
    }

    fn parts(&self) -> impl Iterator<Item = PatternPart<'_>> {
        self.0[1..].split('/').map(|part| match part {
            "*" => PatternPart::One,
            "**" => PatternPart::Rest,
            name => PatternPart::Name(name),
        })
    }

    pub fn matches(&self, topic: &TopicName) -> bool {
        let mut names = topic.parts();
        for part in self.parts() {
            match (part, names.next()) {
                (PatternPart::Rest, _) => return true,
                (PatternPart::One, Some(_)) => {}
                (PatternPart::Name(literal), Some(name)) if literal == name => {}
                _ => return false,
            }
        }
        names.next().is_none()
    }

    /// Returns the one topic that this pattern matches, or `None` if it has a wildcard.
    pub fn as_literal(&self) -> Option<TopicName> {
        TopicName::parse(&self.0).ok()
    }
}

impl From<TopicName> for TopicPattern {
    fn from(name: TopicName) -> TopicPattern {
        TopicPattern(name.as_str().into())
    }
}

impl Ord for TopicPattern {
    fn cmp(&self, other: &TopicPattern) -> Ordering {
        self.parts().cmp(other.parts())
    }
}

impl PartialOrd for TopicPattern {
    fn partial_cmp(&self, other: &TopicPattern) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl_text!(TopicPattern);

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn pattern(text: &str) -> TopicPattern {
        TopicPattern::parse(text).expect(text)
    }

    #[test]
    fn malformed_patterns_are_rejected_with_a_remedy() {
        for (text, reason) in [
            ("", "begin with a slash"),
            ("agents/**", "begin with a slash"),
            ("/agents", "write `/namespace/**`"),
            ("/*", "matches no topic"),
            ("/agents/**/inbox", "`**` before its end"),
            ("/**/inbox", "`**` before its end"),
            ("/agents/emea*", "stands for a whole part"),
            ("/agents/***", "stands for a whole part"),
            ("/agents//x", "empty part"),
            ("/agents/", "empty part"),
            ("/agents/../*", "the part `..`"),
            ("/agents/a b/*", "contains ' '"),
            ("/x".repeat(600).as_str(), "at most 1024"),
        ] {
            let fault = TopicPattern::parse(text).expect_err(text);
            assert!(fault.message.contains(reason), "{text:?}: {}", fault.message);
        }
    }

    #[test]
    fn double_star_matches_any_number_of_parts_and_star_matches_one() {
        for (text, topic, expected) in [
            ("/agents/**", "/agents/a", true),
            ("/agents/**", "/agents/a/b/c", true),
            ("/agents/**", "/agents2/a", false),
            ("/agents/a/**", "/agents/a", true),
            ("/agents/a/**", "/agents/ab", false),
            ("/agents/*", "/agents/a/b", false),
            ("/*/inbox", "/agents/inbox", true),
            ("/*/**", "/agents/inbox", true),
            ("/**", "/agents/a/b", true),
            ("/agents/a", "/agents/a", true),
            ("/agents/a", "/agents/a/b", false),
        ] {
            let topic = TopicName::parse(topic).expect(topic);
            assert_eq!(pattern(text).matches(&topic), expected, "{text} and {topic}");
        }
    }

    #[test]
    fn the_more_specific_pattern_comes_first() {
        let sorted =
            ["/a/b", "/a/b/c", "/a/b/*", "/a/b/**", "/a/*/c", "/a/*/**", "/a/**", "/*/b/c", "/**"];
        let mut patterns = sorted.map(pattern);
        patterns.reverse();
        patterns.sort();
        assert_eq!(patterns.each_ref().map(TopicPattern::as_str), sorted);
    }

    /// Matches a pattern by trying every length that `**` could have, as a reference
    /// implementation.
    fn naive(pattern: &str, topic: &str) -> bool {
        let topic: Vec<&str> = topic.split('/').collect();
        let is_like = |pattern: String| {
            let parts: Vec<&str> = pattern.split('/').collect();
            let mut pairs = parts.iter().zip(&topic);
            parts.len() == topic.len() && pairs.all(|(part, name)| *part == "*" || part == name)
        };
        match pattern.strip_suffix("/**") {
            Some(head) => {
                (0..=topic.len()).any(|more| is_like(head.to_owned() + &"/*".repeat(more)))
            }
            None => is_like(pattern.to_owned()),
        }
    }

    proptest! {
        #[test]
        fn matching_agrees_with_a_naive_matcher(
            text in "(/(a|b|\\*)){1,4}(/\\*\\*)?",
            topic in "(/(a|b)){2,5}",
        ) {
            if let Ok(pattern) = TopicPattern::parse(&text) {
                let name = TopicName::parse(&topic).expect("well formed");
                prop_assert_eq!(pattern.matches(&name), naive(&text, &topic));
                prop_assert_eq!(pattern.as_literal().is_some(), !text.contains('*'));
            }
        }

        #[test]
        fn the_name_of_a_topic_is_its_most_specific_pattern(
            text in "(/(a|b|\\*)){1,4}(/\\*\\*)?",
            topic in "(/(a|b)){2,5}",
        ) {
            let name = TopicName::parse(&topic).expect("well formed");
            let exact = pattern(&topic);
            prop_assert_eq!(exact.as_literal(), Some(name.clone()));
            if let Ok(pattern) = TopicPattern::parse(&text) && pattern.matches(&name) {
                prop_assert!(exact <= pattern);
            }
        }

        #[test]
        fn parsing_never_panics_and_keeps_the_text(text in "\\PC*|(/[a.*-]{0,3}){0,5}") {
            if let Ok(pattern) = TopicPattern::parse(&text) {
                prop_assert_eq!(pattern.as_str(), text.as_str());
            }
        }
    }
}
