//! Searches for a string within length bounds that matches some regex patterns and does not match
//! others.
//!
//! The product of the patterns' automata is searched breadth-first, so the result is a shortest
//! such string. A pattern without an exact automaton (look-around, word boundaries, very large
//! classes) is widened or omitted: an empty result is still a proof, but the caller must check a
//! string that is found. If the product grows too large, the result is undecided.

use super::pattern::Pattern;
use regex_syntax::hir::{Class, Hir, HirKind, Look};
use std::collections::{BTreeMap, BTreeSet, VecDeque};

/// Maximum number of states in the automaton of one regex.
const STATES_MAX: usize = 3_000;
/// Maximum number of character equivalence classes in one search.
const CLASSES_MAX: usize = 400;
/// Maximum number of states explored in the product automaton.
const PRODUCT_MAX: usize = 6_000;
/// Largest string length bound that the search tracks.
const LENGTH_MAX: u64 = 300;

/// Number of automaton state visits charged as one solver step.
const VISITS_PER_STEP: u64 = 16;

/// The result of searching for a string that satisfies a set of regex and length constraints.
pub(crate) enum StringSearchResult {
    Found(String),
    Empty,
    Undecided,
}

pub(crate) struct StringQuery<'a> {
    pub(crate) matching: &'a [&'a Pattern],
    pub(crate) not_matching: &'a [&'a Pattern],
    pub(crate) len_min: u64,
    pub(crate) len_max: Option<u64>,
    pub(crate) excluded: &'a BTreeSet<String>,
    /// Whether to try punctuation before letters and digits.
    pub(crate) punctuation_first: bool,
}

/// Searches for a string that satisfies `query`, and subtracts the steps taken from `work_left`.
pub(crate) fn search(query: &StringQuery<'_>, work_left: &mut u64) -> StringSearchResult {
    let mut visits_left = work_left.saturating_mul(VISITS_PER_STEP);
    let found = try_search(query, &mut visits_left);
    *work_left = visits_left / VISITS_PER_STEP;
    found.unwrap_or(StringSearchResult::Undecided)
}

fn try_search(query: &StringQuery<'_>, visits_left: &mut u64) -> Option<StringSearchResult> {
    if query.len_min > LENGTH_MAX {
        return None;
    }
    // Leaving out a long upper bound only widens the search.
    let query = &StringQuery { len_max: query.len_max.filter(|max| *max <= LENGTH_MAX), ..*query };
    let matching = query.matching.iter().filter_map(|pattern| pattern.regular());
    let mut automata: Vec<Automaton> =
        matching.filter_map(|regular| Automaton::of(&regular.syntax)).collect();
    let positive = automata.len();
    let not_matching = query.not_matching.iter().filter_map(|pattern| pattern.regular());
    automata.extend(
        not_matching
            .filter(|regular| regular.is_exact)
            .filter_map(|regular| Automaton::of(&regular.syntax)),
    );
    let mut samples = samples(&automata, query.excluded)?;
    if query.punctuation_first {
        samples.sort_by_key(|char| !char.is_ascii_punctuation());
    }
    let excluded = WordTrie::of(query.excluded);
    let count_max = query.len_max.unwrap_or(query.len_min);

    let start: Vec<StateSet> = automata.iter().map(Automaton::start).collect();
    let mut seen = BTreeSet::from([(start.clone(), 0_u64, Some(0))]);
    let mut queue = VecDeque::from([(start, 0_u64, Some(0), String::new())]);
    while let Some((sets, len, word, text)) = queue.pop_front() {
        let fits = len >= query.len_min
            && sets.iter().zip(&automata).enumerate().all(|(at, (set, automaton))| {
                automaton.accepts(set, text.is_empty()) == (at < positive)
            });
        if fits && !word.is_some_and(|word| excluded.ends(word)) {
            return Some(StringSearchResult::Found(text));
        }
        if query.len_max.is_some_and(|max| len >= max) {
            continue;
        }
        let states: usize = sets.iter().map(|set| set.states.len() + 1).sum();
        *visits_left = visits_left.saturating_sub((states * samples.len()) as u64);
        if *visits_left == 0 {
            return None;
        }
        for sample in &samples {
            let next: Vec<StateSet> = sets
                .iter()
                .zip(&automata)
                .map(|(set, automaton)| automaton.step(set, *sample))
                .collect();
            let dead = next.iter().take(positive).any(|set| set.states.is_empty() && !set.matched);
            // Without an upper bound, a length past the lower one makes no difference.
            let len = (len + 1).min(count_max.max(1));
            let cannot = next.iter().skip(positive).any(|set| set.matched);
            let word = word.and_then(|word| excluded.step(word, *sample));
            if dead || cannot || !seen.insert((next.clone(), len, word)) {
                continue;
            }
            if seen.len() > PRODUCT_MAX {
                return None;
            }
            let mut text = text.clone();
            text.push(*sample);
            queue.push_back((next, len, word, text));
        }
    }
    Some(StringSearchResult::Empty)
}

/// Returns one representative for each character class that the automata distinguish, preferring
/// readable characters.
fn samples(automata: &[Automaton], excluded: &BTreeSet<String>) -> Option<Vec<char>> {
    let mut bounds = BTreeSet::from([0_u32, 0xD800, 0xE000]);
    for char in excluded.iter().flat_map(|word| word.chars()) {
        bounds.extend([u32::from(char), u32::from(char) + 1]);
    }
    for automaton in automata {
        for state in &automaton.states {
            if let NfaState::Class(ranges, _) = state {
                for (low, high) in ranges {
                    bounds.insert(*low);
                    bounds.insert(high + 1);
                }
            }
        }
    }
    bounds.retain(|bound| *bound <= 0x10_FFFF);
    if bounds.len() > CLASSES_MAX {
        return None;
    }
    let bounds: Vec<u32> = bounds.into_iter().collect();
    let mut chars: Vec<char> = Vec::with_capacity(bounds.len());
    for (at, low) in bounds.iter().enumerate() {
        let high = bounds.get(at + 1).map_or(0x10_FFFF, |next| next - 1);
        let friendly =
            ['a', 'A', '0', '_', ' '].into_iter().find(|c| (*low..=high).contains(&u32::from(*c)));
        chars.extend(friendly.or_else(|| char::from_u32(*low)));
    }
    chars.sort_by_key(|c| (!c.is_ascii_alphanumeric(), !c.is_ascii_graphic(), *c));
    Some(chars)
}

/// A trie of the strings that the search must not return. It lets the search distinguish them from
/// other strings that reach the same automaton states.
struct WordTrie(Vec<(BTreeMap<char, usize>, bool)>);

impl WordTrie {
    fn of(words: &BTreeSet<String>) -> WordTrie {
        let mut tree = WordTrie(vec![(BTreeMap::new(), false)]);
        for word in words {
            let mut at = 0;
            for char in word.chars() {
                at = match tree.0[at].0.get(&char) {
                    Some(next) => *next,
                    None => {
                        tree.0.push((BTreeMap::new(), false));
                        let next = tree.0.len() - 1;
                        tree.0[at].0.insert(char, next);
                        next
                    }
                };
            }
            tree.0[at].1 = true;
        }
        tree
    }

    fn step(&self, at: usize, char: char) -> Option<usize> {
        self.0[at].0.get(&char).copied()
    }

    fn ends(&self, at: usize) -> bool {
        self.0[at].1
    }
}

type StateId = usize;

enum NfaState {
    /// Moves to the given state on any character in the ranges.
    Class(Vec<(u32, u32)>, StateId),
    Split(Vec<StateId>),
    AtStart(StateId),
    AtEnd(StateId),
    Match,
}

struct Automaton {
    states: Vec<NfaState>,
    first: StateId,
}

/// The active states of a regex automaton. A match may start anywhere, so the start state is
/// re-entered at every character.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
struct StateSet {
    states: BTreeSet<StateId>,
    /// Whether the pattern has already matched, whatever input follows.
    matched: bool,
}

impl Automaton {
    fn of(rust: &str) -> Option<Automaton> {
        let hir = regex_syntax::parse(rust).ok()?;
        let mut automaton = Automaton { states: vec![NfaState::Match], first: 0 };
        automaton.first = automaton.add(&hir, 0)?;
        Some(automaton)
    }

    fn push(&mut self, state: NfaState) -> Option<StateId> {
        self.states.push(state);
        (self.states.len() <= STATES_MAX).then_some(self.states.len() - 1)
    }

    /// Adds automaton states that match the parsed regex `hir` and then continue at state `next`.
    /// Returns the first of those states.
    fn add(&mut self, hir: &Hir, next: StateId) -> Option<StateId> {
        match hir.kind() {
            HirKind::Empty => Some(next),
            HirKind::Literal(literal) => {
                let text = std::str::from_utf8(&literal.0).ok()?;
                text.chars().rev().try_fold(next, |next, char| {
                    let char = u32::from(char);
                    self.push(NfaState::Class(vec![(char, char)], next))
                })
            }
            HirKind::Class(Class::Unicode(class)) => {
                let ranges: Vec<_> = class
                    .ranges()
                    .iter()
                    .map(|range| (u32::from(range.start()), u32::from(range.end())))
                    .collect();
                if ranges.len() > CLASSES_MAX {
                    return None;
                }
                self.push(NfaState::Class(ranges, next))
            }
            HirKind::Class(Class::Bytes(class)) => {
                let ranges = class
                    .ranges()
                    .iter()
                    .map(|range| {
                        (range.end() < 0x80)
                            .then_some((u32::from(range.start()), u32::from(range.end())))
                    })
                    .collect::<Option<_>>()?;
                self.push(NfaState::Class(ranges, next))
            }
            HirKind::Look(Look::Start) => self.push(NfaState::AtStart(next)),
            HirKind::Look(Look::End) => self.push(NfaState::AtEnd(next)),
            HirKind::Look(_) => None,
            HirKind::Capture(capture) => self.add(&capture.sub, next),
            HirKind::Concat(parts) => {
                parts.iter().rev().try_fold(next, |next, part| self.add(part, next))
            }
            HirKind::Alternation(parts) => {
                let ways = parts.iter().map(|part| self.add(part, next)).collect::<Option<_>>()?;
                self.push(NfaState::Split(ways))
            }
            HirKind::Repetition(repetition) => {
                let mut next = next;
                match repetition.max {
                    None => {
                        let again = self.push(NfaState::Split(Vec::new()))?;
                        let body = self.add(&repetition.sub, again)?;
                        self.states[again] = NfaState::Split(vec![body, next]);
                        next = again;
                    }
                    Some(max) => {
                        for _ in repetition.min..max {
                            let body = self.add(&repetition.sub, next)?;
                            // Skipping one optional copy skips the rest, which is the same set.
                            next = self.push(NfaState::Split(vec![body, next]))?;
                        }
                    }
                }
                for _ in 0..repetition.min {
                    next = self.add(&repetition.sub, next)?;
                }
                Some(next)
            }
        }
    }

    fn start(&self) -> StateSet {
        let mut set = StateSet { states: BTreeSet::new(), matched: false };
        self.enter(&mut set, self.first, true);
        set
    }

    fn step(&self, from: &StateSet, char: char) -> StateSet {
        let mut set = StateSet { states: BTreeSet::new(), matched: from.matched };
        if !set.matched {
            let char = u32::from(char);
            for state in &from.states {
                if let NfaState::Class(ranges, next) = &self.states[*state]
                    && ranges.iter().any(|(low, high)| (*low..=*high).contains(&char))
                {
                    self.enter(&mut set, *next, false);
                }
            }
            self.enter(&mut set, self.first, false);
        }
        if set.matched {
            set.states.clear();
        }
        set
    }

    /// Adds the epsilon closure of state `at` to `set`, keeping the states that wait for a
    /// character or the end of input.
    fn enter(&self, set: &mut StateSet, at: StateId, at_start: bool) {
        let mut todo = vec![at];
        let mut visited = BTreeSet::new();
        while let Some(at) = todo.pop() {
            if !visited.insert(at) {
                continue;
            }
            match &self.states[at] {
                NfaState::Split(ways) => todo.extend(ways),
                NfaState::AtStart(next) if at_start => todo.push(*next),
                NfaState::AtStart(_) => {}
                NfaState::Match => set.matched = true,
                NfaState::Class(..) | NfaState::AtEnd(_) => {
                    set.states.insert(at);
                }
            }
        }
    }

    /// Returns whether the pattern matches if the input ends in the states of `set`.
    fn accepts(&self, set: &StateSet, empty: bool) -> bool {
        if set.matched {
            return true;
        }
        let mut todo: Vec<StateId> = Vec::new();
        for state in &set.states {
            if let NfaState::AtEnd(next) = &self.states[*state] {
                todo.push(*next);
            }
        }
        let mut visited = BTreeSet::new();
        while let Some(at) = todo.pop() {
            if !visited.insert(at) {
                continue;
            }
            match &self.states[at] {
                NfaState::Match => return true,
                NfaState::Split(ways) => todo.extend(ways),
                NfaState::AtEnd(next) => todo.push(*next),
                NfaState::AtStart(next) if empty => todo.push(*next),
                NfaState::AtStart(_) | NfaState::Class(..) => {}
            }
        }
        false
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::json::pattern::PatternCache;
    use crate::limits::DefinitionOrigin;

    fn pattern(text: &str) -> Pattern {
        PatternCache::new(DefinitionOrigin::New).get(text, "").unwrap()
    }

    fn included(old: &str, new: &str) -> &'static str {
        let old = pattern(old);
        let new = pattern(new);
        let excluded = BTreeSet::new();
        let query = StringQuery {
            matching: &[&old],
            not_matching: &[&new],
            len_min: 0,
            len_max: None,
            excluded: &excluded,
            punctuation_first: false,
        };
        match search(&query, &mut 400_000) {
            StringSearchResult::Empty => "yes",
            StringSearchResult::Found(text)
                if old.matches_name(&text) && !new.matches_name(&text) =>
            {
                "no"
            }
            StringSearchResult::Found(_) => "unconfirmed",
            StringSearchResult::Undecided => "undecided",
        }
    }

    #[test]
    fn inclusion_of_patterns_is_decided() {
        for (old, new, expected) in [
            ("^a+$", "^a*$", "yes"),
            ("^a*$", "^a+$", "no"),
            ("^[a-z]{3}$", "^[a-z]+$", "yes"),
            ("^[a-z]+$", "^[a-z]{1,64}$", "no"),
            ("abc", "b", "yes"),
            ("b", "abc", "no"),
            (r"^\d{4}-\d{2}$", r"^[0-9]{4}-", "yes"),
            ("^(foo|bar)$", "^(bar|baz|foo)$", "yes"),
            ("^x", "^y", "no"),
            ("$", "^", "yes"),
            ("a", r"\ba", "unconfirmed"),
            ("^(?!0)[0-9]+$", "^[0-9]*$", "yes"),
            ("^[0-9]+$", "^(?!x)[0-9]+$", "unconfirmed"),
        ] {
            assert_eq!(included(old, new), expected, "{old} in {new}");
        }
    }

    #[test]
    fn search_respects_length_bounds() {
        let a = pattern("^a+$");
        let excluded = BTreeSet::from(["aaa".to_owned()]);
        let wanted = |len_min, len_max| {
            search(
                &StringQuery {
                    matching: &[&a],
                    not_matching: &[],
                    len_min,
                    len_max,
                    excluded: &excluded,
                    punctuation_first: false,
                },
                &mut 400_000,
            )
        };
        assert!(matches!(wanted(5, Some(6)), StringSearchResult::Found(text) if text == "aaaaa"));
        assert!(matches!(wanted(0, Some(0)), StringSearchResult::Empty));
        assert!(
            matches!(wanted(3, Some(3)), StringSearchResult::Empty),
            "the only one is excluded"
        );
        assert!(matches!(wanted(3, None), StringSearchResult::Found(text) if text == "aaaa"));
    }
}
