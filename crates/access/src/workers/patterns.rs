//! A map from topic patterns to values, which finds the patterns that match a topic without testing
//! the others. Any tenant can pull from thousands of patterns.

use danube_core::{TopicName, TopicPattern};
use std::collections::BTreeMap;
use std::ops::Bound;

#[derive(Debug)]
pub struct PatternMap<T> {
    /// Keyed by the pattern's text, so that patterns with a common prefix are adjacent.
    entries: BTreeMap<String, (TopicPattern, T)>,
}

impl<T> Default for PatternMap<T> {
    fn default() -> Self {
        PatternMap { entries: BTreeMap::new() }
    }
}

impl<T: Default> PatternMap<T> {
    pub fn is_empty(&self) -> bool {
        self.entries.is_empty()
    }

    pub fn get_or_default(&mut self, pattern: &TopicPattern) -> &mut T {
        let entry = self.entries.entry(pattern.as_str().to_owned());
        &mut entry.or_insert_with(|| (pattern.clone(), T::default())).1
    }

    /// Returns the patterns that match `topic`, with their values.
    pub fn matching(&self, topic: &TopicName) -> Vec<&(TopicPattern, T)> {
        let mut found = Vec::new();
        // The pattern prefixes that match the parts of the topic's name seen so far.
        let mut beginnings = vec![String::new()];
        for part in topic.parts() {
            let mut longer = Vec::new();
            for beginning in &beginnings {
                found.extend(self.entries.get(&format!("{beginning}/**")));
                let next = [format!("{beginning}/{part}"), format!("{beginning}/*")];
                longer.extend(next.into_iter().filter(|text| self.has_beginning(text)));
            }
            beginnings = longer;
        }
        for whole in &beginnings {
            found.extend(self.entries.get(whole));
            found.extend(self.entries.get(&format!("{whole}/**")));
        }
        found
    }

    fn has_beginning(&self, text: &str) -> bool {
        let mut later = self.entries.range::<str, _>((Bound::Included(text), Bound::Unbounded));
        later.next().is_some_and(|(first, _)| first.starts_with(text))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns every path of up to four of these parts.
    fn paths(parts: &[&str]) -> Vec<String> {
        let mut all = vec![String::new()];
        let mut longest = 0..1;
        for _ in 0..4 {
            for index in longest.clone() {
                for part in parts {
                    all.push(format!("{}/{part}", all[index]));
                }
            }
            longest = longest.end..all.len();
        }
        all
    }

    #[test]
    fn it_finds_each_matching_pattern_once() {
        let texts = paths(&["a", "a-b", "ab", "*", "**"]);
        let all: Vec<_> = texts.iter().filter_map(|text| TopicPattern::parse(text).ok()).collect();
        let names = paths(&["a", "ab", "c"]);
        let topics: Vec<_> = names.iter().filter_map(|name| TopicName::parse(name).ok()).collect();
        assert!(all.len() > 300 && topics.len() > 100);
        for step in [1, 7, 50] {
            let patterns: Vec<_> = all.iter().step_by(step).collect();
            let mut map = PatternMap::<()>::default();
            for pattern in &patterns {
                map.get_or_default(pattern);
            }
            for topic in &topics {
                let mut expected = patterns.clone();
                expected.retain(|pattern| pattern.matches(topic));
                expected.sort();
                let mut found: Vec<_> =
                    map.matching(topic).into_iter().map(|(pattern, ())| pattern).collect();
                found.sort();
                assert_eq!(found, expected, "{topic}");
            }
        }
    }
}
