//! What a topic has decided for all its tasks.
//!
//! Law: for the limits of a key the topic's word counts before a message's, so that no producer can lift them.

use super::{Keep, count, is_not};
use crate::fault::Fault;
use crate::quantity::duration_ms;
use std::collections::BTreeMap;
use std::str::FromStr;

/// The settings of a queue: name, what holds where it is not set, and what it is.
pub const QUEUE_SETTINGS: [(&str, &str, &str); 10] = [
    ("priorities", "strict", "strict, or weighted: each level gets twice the turns of the next"),
    (
        "weights",
        "1 each",
        "Shares of fairness keys, such as gold=3,silver=2; * stands for all others",
    ),
    ("concurrency_per_key", "no limit", "Most tasks of one key that run at a time"),
    ("rate_per_key", "no limit", "Cost units of one key that may start, such as 10/s or 500/2m"),
    (
        "keep_finished",
        "1h where there are trees",
        "How long finished tasks stay, so that their trees show them",
    ),
    ("dedup_keep", "first", "first, latest or once_more, for messages that do not say it"),
    ("dedup_window", "10m", "How long the first submit of a job keeps out others"),
    ("overdue_per_second", "1000", "Pace of what came due while the topic was not served"),
    ("lease_max", "10m", "Longest extension of one call"),
    ("lease_total_max", "12h", "Longest time that one delivery may be held"),
];

/// Keys that a topic may give a weight.
const WEIGHTS_MAX: usize = 256;

/// So many cost units in a period, and as many at once: a token bucket.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Rate {
    /// From 1 on.
    pub count: u32,
    /// From 1 on.
    pub period_ms: u64,
}

impl FromStr for Rate {
    type Err = Fault;

    fn from_str(text: &str) -> Result<Rate, Fault> {
        let rate = text.split_once('/').and_then(|(units, period)| {
            let one = if period.starts_with(char::is_alphabetic) { "1" } else { "" };
            Some(Rate {
                count: count(units).ok()?,
                period_ms: span(&format!("{one}{period}")).ok()?,
            })
        });
        rate.ok_or_else(|| is_not(text, "a rate, such as 10/s, 500/m or 1/5s"))
    }
}

/// What holds for one fairness key.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct KeyLimits {
    /// Its share; 1 unless it is said.
    pub weight: Option<u32>,
    /// Most of its tasks that run at a time.
    pub concurrency: Option<u32>,
    /// How fast they may start.
    pub rate: Option<Rate>,
}

impl KeyLimits {
    /// These, and `others` where these say nothing.
    #[must_use]
    pub fn or(self, others: KeyLimits) -> KeyLimits {
        KeyLimits {
            weight: self.weight.or(others.weight),
            concurrency: self.concurrency.or(others.concurrency),
            rate: self.rate.or(others.rate),
        }
    }
}

/// How the four levels share the workers.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Priorities {
    /// Nothing goes while something sooner could.
    Strict,
    /// As 8 : 4 : 2 : 1. A level ages while it is passed over, so none starves.
    Weighted,
}

/// [`QUEUE_SETTINGS`], understood.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct QueuePolicy {
    /// Strict unless it is said.
    pub priorities: Option<Priorities>,
    /// For every key.
    pub per_key: KeyLimits,
    /// For some keys.
    pub weights: BTreeMap<String, u32>,
    /// How long finished tasks stay, in milliseconds from their publish.
    pub keep_finished_ms: Option<u64>,
    /// For messages that do not say it.
    pub dedup_keep: Keep,
    /// The same, in milliseconds.
    pub dedup_window_ms: u64,
    /// Pace of what came due while nobody served the topic.
    pub overdue_per_second: u32,
    /// Longest extension of one call, in milliseconds.
    pub lease_ms_max: u64,
    /// Longest time that one delivery may be held with extensions, in milliseconds; the failure policy's
    /// `ack_timeout_ms` if that is longer.
    pub lease_total_ms_max: u64,
    /// Whether either of the two was set.
    pub uses_leases: bool,
}

impl Default for QueuePolicy {
    fn default() -> QueuePolicy {
        QueuePolicy {
            priorities: None,
            per_key: KeyLimits::default(),
            weights: BTreeMap::new(),
            keep_finished_ms: None,
            dedup_keep: Keep::First,
            dedup_window_ms: 600_000,
            overdue_per_second: 1_000,
            lease_ms_max: 600_000,
            lease_total_ms_max: 43_200_000,
            uses_leases: false,
        }
    }
}

impl QueuePolicy {
    /// Of settings as people write them.
    ///
    /// # Errors
    /// [`Invalid`](crate::FaultKind::Invalid), naming the first that is wrong.
    pub fn parse(settings: &BTreeMap<String, String>) -> Result<QueuePolicy, Fault> {
        let mut policy = QueuePolicy::default();
        for (name, value) in settings {
            let named = |fault: Fault| {
                Fault::invalid(format!(
                    "queue setting `{}`: {}",
                    name.escape_debug(),
                    fault.message
                ))
            };
            policy.set(name, value).map_err(named)?;
        }
        Ok(policy)
    }

    /// Takes in one setting.
    ///
    /// # Errors
    /// [`Invalid`](crate::FaultKind::Invalid), with what it may be.
    pub fn set(&mut self, name: &str, value: &str) -> Result<(), Fault> {
        match (name, value) {
            ("priorities", "strict") => self.priorities = Some(Priorities::Strict),
            ("priorities", "weighted") => self.priorities = Some(Priorities::Weighted),
            ("priorities", _) => return Err(is_not(value, "strict or weighted")),
            ("weights", _) => {
                self.weights = weights(value)?;
                self.per_key.weight = self.weights.remove("*");
            }
            ("concurrency_per_key", _) => self.per_key.concurrency = Some(count(value)?),
            ("rate_per_key", _) => self.per_key.rate = Some(value.parse()?),
            ("keep_finished", _) => self.keep_finished_ms = Some(span(value)?),
            ("dedup_keep", _) => self.dedup_keep = Keep::parse(value)?,
            ("dedup_window", _) => self.dedup_window_ms = span(value)?,
            ("overdue_per_second", _) => self.overdue_per_second = count(value)?,
            ("lease_max", _) => (self.lease_ms_max, self.uses_leases) = (span(value)?, true),
            ("lease_total_max", _) => {
                (self.lease_total_ms_max, self.uses_leases) = (span(value)?, true)
            }
            _ => {
                let known = QUEUE_SETTINGS.map(|(name, ..)| name).join(", ");
                return Err(Fault::invalid(format!("there is no such setting; known are {known}")));
            }
        }
        Ok(())
    }

    /// Whether it has messages go out of the order of the log, whatever their attributes are.
    pub fn reorders(&self) -> bool {
        self.priorities.is_some()
            || self.per_key != KeyLimits::default()
            || !self.weights.is_empty()
    }

    /// What it says of `key`.
    pub fn limits(&self, key: &str) -> KeyLimits {
        KeyLimits { weight: self.weights.get(key).copied(), ..KeyLimits::default() }
            .or(self.per_key)
    }
}

fn span(text: &str) -> Result<u64, Fault> {
    duration_ms(text)
        .ok()
        .filter(|ms| *ms > 0)
        .ok_or_else(|| is_not(text, "a duration, such as 500ms, 45s, 30m or 12h"))
}

fn weights(text: &str) -> Result<BTreeMap<String, u32>, Fault> {
    if text.split(',').count() > WEIGHTS_MAX || text.len() > 64 * WEIGHTS_MAX {
        return Err(Fault::invalid(format!(
            "it is too long; name {WEIGHTS_MAX} keys at most, and let messages say the weights of others"
        )));
    }
    let one = |pair: &str| {
        let (key, weight) =
            pair.trim().rsplit_once('=').ok_or_else(|| is_not(pair, "KEY=WEIGHT"))?;
        Ok((key.to_owned(), count(weight)?))
    };
    text.split(',').map(one).collect()
}
