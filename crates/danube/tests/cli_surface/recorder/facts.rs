//! Facts about a public surface, their text form, and when a later version still satisfies one.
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

/// What a fact says about its key.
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

    /// Returns whether a program that relies on this claim works where `now` is true.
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
    let list = |words: &BTreeSet<String>| match words.is_empty() {
        true => NONE.to_owned(),
        false => words.iter().map(String::as_str).collect::<Vec<_>>().join(" "),
    };
    match claim {
        Claim::Exists => key.to_owned(),
        Claim::Equals(text) => format!("{key} = {text}"),
        Claim::AtLeast(words) => format!("{key} >= {}", list(words)),
        Claim::AtMost(words) => format!("{key} <= {}", list(words)),
        Claim::Range { min, max } => format!("{key} in {min}..={max}"),
    }
}

/// How an empty set is written.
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

/// The facts of one kind, by key.
#[derive(Debug, Default)]
pub struct Facts(BTreeMap<String, Claim>);

impl Facts {
    /// Adds a fact. Sets that are given for the same key are united.
    pub fn add(&mut self, key: impl Into<String>, claim: Claim) {
        let key = key.into();
        match (self.0.get_mut(&key), claim) {
            (Some(Claim::AtLeast(known)), Claim::AtLeast(more))
            | (Some(Claim::AtMost(known)), Claim::AtMost(more)) => known.extend(more),
            (Some(_), Claim::Exists) => {}
            (_, claim) => drop(self.0.insert(key, claim)),
        }
    }

    /// Adds all facts of `other`.
    pub fn merge(&mut self, other: Facts) {
        other.0.into_iter().for_each(|(key, claim)| self.add(key, claim));
    }

    /// Checks one line of a record.
    ///
    /// # Errors
    /// What is true now instead.
    pub fn check(&self, recorded: &str) -> Result<(), String> {
        let (key, claim) = parse(recorded);
        match self.0.get(key) {
            Some(now) if claim.is_kept_by(now) => Ok(()),
            Some(now) => Err(format!("now: {}", line(key, now))),
            None => Err("removed".to_owned()),
        }
    }
}

/// Writes one fact per line, sorted.
impl fmt::Display for Facts {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let lines: BTreeSet<String> = self.0.iter().map(|(key, claim)| line(key, claim)).collect();
        lines.iter().try_for_each(|line| writeln!(f, "{line}"))
    }
}
