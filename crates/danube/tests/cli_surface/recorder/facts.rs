//! Facts: one-line statements about the binary's public interface, such as the values that a flag
//! accepts. This module defines their text form, and when a later version still satisfies one.
//!
//! | line | holds while |
//! |---|---|
//! | `KEY` | the key exists |
//! | `KEY = TEXT` | the text is the same |
//! | `KEY >= A B` | all these words are still in the set |
//! | `KEY <= A B` | no word joined the set; a word may gain alternatives (`A` to `A\|C`) |
//! | `KEY in 1..=9` | the range still covers this one |

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

/// A recorded property of one element of the public interface, such as a flag: that it exists, or
/// its value, set of values or integer range.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Claim {
    Exists,
    Equals(String),
    AtLeast(BTreeSet<String>),
    AtMost(BTreeSet<String>),
    Range { min: u64, max: u64 },
}

impl Claim {
    pub fn equals(text: impl fmt::Display) -> Claim {
        Claim::Equals(text.to_string())
    }

    pub fn at_least(words: impl IntoIterator<Item: Into<String>>) -> Claim {
        Claim::AtLeast(words.into_iter().map(Into::into).collect())
    }

    pub fn at_most(words: impl IntoIterator<Item: Into<String>>) -> Claim {
        Claim::AtMost(words.into_iter().map(Into::into).collect())
    }

    /// Returns whether the current property `now` is backward compatible with this recorded one.
    fn is_kept_by(&self, now: &Claim) -> bool {
        match (self, now) {
            (Claim::Exists, _) => true,
            (Claim::Equals(old), Claim::Equals(new)) => old == new,
            (Claim::AtLeast(old), Claim::AtLeast(new)) => old.is_subset(new),
            (Claim::AtMost(old), Claim::AtMost(new)) => new.iter().all(|new| {
                let offered: Vec<&str> = new.split('|').collect();
                old.iter().any(|old| old.split('|').all(|choice| offered.contains(&choice)))
            }),
            (Claim::Range { min, max }, Claim::Range { min: new_min, max: new_max }) => {
                new_min <= min && max <= new_max
            }
            _ => false,
        }
    }
}

fn line(key: &str, claim: &Claim) -> String {
    let list = |words: &BTreeSet<String>| {
        if words.is_empty() {
            NONE.to_owned()
        } else {
            words.iter().map(String::as_str).collect::<Vec<_>>().join(" ")
        }
    };
    match claim {
        Claim::Exists => key.to_owned(),
        Claim::Equals(text) => format!("{key} = {text}"),
        Claim::AtLeast(words) => format!("{key} >= {}", list(words)),
        Claim::AtMost(words) => format!("{key} <= {}", list(words)),
        Claim::Range { min, max } => format!("{key} in {min}..={max}"),
    }
}

/// The placeholder for an empty set in a recorded line.
const NONE: &str = "(none)";

fn parse(line: &str) -> (&str, Claim) {
    let words =
        |text: &str| text.split(' ').filter(|word| *word != NONE).map(str::to_owned).collect();
    let range = line.rsplit_once(" in ").and_then(|(key, range)| {
        let (min, max) = range.split_once("..=")?;
        Some((key, Claim::Range { min: min.parse().ok()?, max: max.parse().ok()? }))
    });
    line.split_once(" = ")
        .map(|(key, text)| (key, Claim::equals(text)))
        .or_else(|| line.split_once(" >= ").map(|(key, text)| (key, Claim::AtLeast(words(text)))))
        .or_else(|| line.split_once(" <= ").map(|(key, text)| (key, Claim::AtMost(words(text)))))
        .or(range)
        .unwrap_or((line, Claim::Exists))
}

/// The observed properties of one part of the binary's public interface, such as its commands or
/// its metrics, keyed by element.
#[derive(Debug, Default)]
pub struct Facts(BTreeMap<String, Claim>);

impl Facts {
    /// Records a property of the interface element `key`. If the key already has a set of values,
    /// the sets are merged.
    pub fn add(&mut self, key: impl Into<String>, claim: Claim) {
        let key = key.into();
        match (self.0.get_mut(&key), claim) {
            (Some(Claim::AtLeast(existing)), Claim::AtLeast(more))
            | (Some(Claim::AtMost(existing)), Claim::AtMost(more)) => existing.extend(more),
            (Some(_), Claim::Exists) => {}
            (_, claim) => drop(self.0.insert(key, claim)),
        }
    }

    /// Adds all properties recorded in `other` to this collection.
    pub fn merge(&mut self, other: Facts) {
        other.0.into_iter().for_each(|(key, claim)| self.add(key, claim));
    }

    /// Checks that one line of a release's recorded interface still holds for the current binary.
    ///
    /// # Errors
    /// Returns the current state of the element, or `removed`, if the line no longer holds.
    pub fn check(&self, recorded: &str) -> Result<(), String> {
        let (key, claim) = parse(recorded);
        match self.0.get(key) {
            Some(now) if claim.is_kept_by(now) => Ok(()),
            Some(now) => Err(format!("now: {}", line(key, now))),
            None => Err("removed".to_owned()),
        }
    }
}

/// Formats the recorded properties as sorted lines of text, one per property.
impl fmt::Display for Facts {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let lines: BTreeSet<String> = self.0.iter().map(|(key, claim)| line(key, claim)).collect();
        lines.iter().try_for_each(|line| writeln!(f, "{line}"))
    }
}
