//! The queue settings that a topic applies to all its tasks.
//!
//! Invariant: the topic's limits for a fairness key override those in a message, so a producer
//! cannot raise them.

use super::{DEDUP_SCOPE, DedupScope, Keep, invalid_value, parse_positive};
use crate::fault::Fault;
use crate::ids::Offset;
use crate::name::SubscriptionName;
use crate::quantity::stored_duration_ms;
use std::collections::BTreeMap;
use std::str::FromStr;

/// The name of the queue setting behind [`QueuePolicy::expire_after_ms`].
pub const EXPIRE_AFTER: &str = "expire_after";
/// The name of the queue setting behind [`QueuePolicy::keep_output_ms`].
pub const KEEP_OUTPUT: &str = "keep_output";
/// The name of the queue setting behind [`QueuePolicy::always_reads_ahead`].
pub const READ_AHEAD: &str = "read_ahead";
/// The name of a queue setting that stored catalogs and their changes may have. It has no effect,
/// and cannot be set anew.
pub const RETIRED_QUEUE_SETTING: &str = "blame";

/// The name, default value and help text of each queue setting.
pub const QUEUE_SETTINGS: [(&str, &str, &str); 14] = [
    (
        "priorities",
        "strict",
        "strict (highest priority first) or weighted (the four priorities share deliveries \
         8:4:2:1)",
    ),
    (
        "weights",
        "1 each",
        "Scheduling weights of fairness keys, such as gold=3,silver=2; * stands for all others",
    ),
    ("concurrency_per_key", "no limit", "Maximum number of running tasks per key"),
    ("rate_per_key", "no limit", "Rate limit per key in cost units, such as 10/s or 500/2m"),
    (
        EXPIRE_AFTER,
        "never",
        "Age at which a subscription drops its unfinished messages, such as workers=4d,mail=1h",
    ),
    (
        "keep_finished",
        "1h if the topic has task trees",
        "How long finished tasks are retained, so that they appear in their task trees",
    ),
    (
        "dedup_keep",
        "first",
        "Which duplicate task runs, unless the message specifies it: first, latest or once_more",
    ),
    ("dedup_window", "10m", "How long the first submission of a job suppresses duplicates"),
    (
        DEDUP_SCOPE,
        "topic",
        "Whether a deduplication key covers the whole topic, or one routing key: topic or \
         routing_key",
    ),
    (
        "overdue_per_second",
        "1000",
        "Release rate of delayed tasks that became due while the topic was not loaded",
    ),
    ("lease_max", "10m", "Maximum lease extension per request"),
    ("lease_total_max", "12h", "Maximum total lease time of one delivery"),
    (KEEP_OUTPUT, "1h", "How long the output of a task is retained after it was emitted"),
    (
        READ_AHEAD,
        "with_workers",
        "When duplicates are dropped and dead letters written: with_workers, or always once the \
         queue has had a worker",
    ),
];

/// Maximum number of fairness keys for which a topic can configure a weight.
const WEIGHTS_MAX: usize = 256;
/// Maximum length of the setting `expire_after`, in bytes.
const EXPIRE_AFTER_LEN_MAX: usize = 4 << 10;

/// A rate limit of `count` cost units per period, applied as a token bucket with a burst of
/// `count`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct KeyRate {
    /// Cost units allowed per period; at least 1.
    pub count: u32,
    /// Length of the period in milliseconds; at least 1.
    pub period_ms: u64,
}

impl FromStr for KeyRate {
    type Err = Fault;

    fn from_str(text: &str) -> Result<KeyRate, Fault> {
        let rate = text.split_once('/').and_then(|(units, period)| {
            let implicit_count = if period.starts_with(char::is_alphabetic) { "1" } else { "" };
            Some(KeyRate {
                count: parse_positive(units).ok()?,
                period_ms: parse_duration_ms(&format!("{implicit_count}{period}")).ok()?,
            })
        });
        rate.ok_or_else(|| invalid_value(text, "a rate, such as 10/s, 500/m or 1/5s"))
    }
}

/// The scheduling weight and limits of one fairness key, which identifies a group of tasks such as
/// a tenant's.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct KeyLimits {
    /// The key's share of deliveries relative to other keys. Defaults to 1.
    pub weight: Option<u32>,
    /// Maximum number of the key's tasks in flight at once.
    pub concurrency: Option<u32>,
    /// Maximum rate at which the key's tasks are delivered.
    pub rate: Option<KeyRate>,
}

impl KeyLimits {
    /// Returns these limits, with unset fields taken from `others`.
    #[must_use]
    pub fn or(self, others: KeyLimits) -> KeyLimits {
        KeyLimits {
            weight: self.weight.or(others.weight),
            concurrency: self.concurrency.or(others.concurrency),
            rate: self.rate.or(others.rate),
        }
    }
}

/// How deliveries are divided among the four priority levels.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum PriorityMode {
    /// A task is delivered only if no task of higher priority can be.
    Strict,
    /// The levels share deliveries in the ratio 8:4:2:1, so that none starves.
    Weighted,
}

/// A topic's task queue settings (priorities, fairness, deduplication and lease limits), parsed
/// from [`QUEUE_SETTINGS`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct QueuePolicy {
    /// How priority levels share deliveries. `None` means strict priority.
    pub priorities: Option<PriorityMode>,
    /// The limits that apply to every fairness key.
    pub per_key: KeyLimits,
    /// Scheduling weights of individual fairness keys, which override the one in `per_key`.
    pub weights: BTreeMap<String, u32>,
    /// By subscription name, the age at which unfinished messages are dropped, in milliseconds
    /// since the broker stored them.
    pub expire_after_ms: BTreeMap<String, u64>,
    /// How long finished tasks are retained, in milliseconds from their publish time.
    pub keep_finished_ms: Option<u64>,
    /// How long the output of tasks is retained, in milliseconds from its write.
    pub keep_output_ms: u64,
    /// The deduplication mode for messages that do not specify one.
    pub dedup_keep: Keep,
    /// The deduplication window for messages that do not specify one, in milliseconds.
    pub dedup_window_ms: u64,
    /// Replaces `dedup_window_ms` for the messages of an SQS FIFO queue. Only its default differs.
    pub sqs_dedup_window_ms: u64,
    pub dedup_scope: DedupScope,
    /// Maximum deliveries per second of delayed tasks that became due while the topic was not
    /// loaded.
    pub overdue_per_second: u32,
    /// Maximum lease extension per request, in milliseconds.
    pub lease_ms_max: u64,
    /// Replaces `lease_ms_max` for an SQS queue's receives. Only its default differs.
    pub sqs_lease_ms_max: u64,
    /// Maximum total lease time of one delivery, including extensions, in milliseconds. The failure
    /// policy's `ack_timeout_ms` applies instead if it is longer.
    pub lease_total_ms_max: u64,
    /// Whether the user configured a lease limit (`lease_max` or `lease_total_max`), which
    /// indicates that the topic's consumers extend leases.
    pub uses_leases: bool,
    /// Whether a subscription goes on reading its backlog after its last worker has left.
    pub always_reads_ahead: bool,
    /// The tasks below this offset are restored copies of those of another queue. It is no setting.
    pub copies_end: Offset,
}

impl Default for QueuePolicy {
    fn default() -> QueuePolicy {
        QueuePolicy {
            priorities: None,
            per_key: KeyLimits::default(),
            weights: BTreeMap::new(),
            expire_after_ms: BTreeMap::new(),
            keep_finished_ms: None,
            keep_output_ms: 3_600_000,
            dedup_keep: Keep::First,
            dedup_window_ms: 600_000,
            sqs_dedup_window_ms: 300_000,
            dedup_scope: DedupScope::Topic,
            overdue_per_second: 1_000,
            lease_ms_max: 600_000,
            sqs_lease_ms_max: 43_200_000,
            lease_total_ms_max: 43_200_000,
            uses_leases: false,
            always_reads_ahead: false,
            copies_end: Offset(0),
        }
    }
}

impl QueuePolicy {
    /// Parses a topic's stored queue settings, and skips [`RETIRED_QUEUE_SETTING`].
    ///
    /// # Errors
    /// As [`QueuePolicy::parse_new`].
    pub fn parse(settings: &BTreeMap<String, String>) -> Result<QueuePolicy, Fault> {
        QueuePolicy::parse_new(settings.iter().filter(|(name, _)| *name != RETIRED_QUEUE_SETTING))
    }

    /// Parses the queue settings that a user asks for, from their names and textual values.
    ///
    /// # Errors
    /// Returns [`Invalid`](crate::FaultKind::Invalid), naming the first invalid setting.
    pub fn parse_new<'a>(
        settings: impl IntoIterator<Item = (&'a String, &'a String)>,
    ) -> Result<QueuePolicy, Fault> {
        let mut policy = QueuePolicy::default();
        for (name, value) in settings {
            let with_setting_name = |fault: Fault| {
                Fault::invalid(format!(
                    "queue setting `{}`: {}",
                    name.escape_debug(),
                    fault.message
                ))
            };
            policy.set(name, value).map_err(with_setting_name)?;
        }
        Ok(policy)
    }

    /// Parses and applies one queue setting.
    ///
    /// # Errors
    /// Returns [`Invalid`](crate::FaultKind::Invalid) with the accepted values.
    pub fn set(&mut self, name: &str, value: &str) -> Result<(), Fault> {
        match (name, value) {
            ("priorities", "strict") => self.priorities = Some(PriorityMode::Strict),
            ("priorities", "weighted") => self.priorities = Some(PriorityMode::Weighted),
            ("priorities", _) => return Err(invalid_value(value, "strict or weighted")),
            ("weights", _) => {
                self.weights = parse_weights(value)?;
                self.per_key.weight = self.weights.remove("*");
            }
            ("concurrency_per_key", _) => self.per_key.concurrency = Some(parse_positive(value)?),
            ("rate_per_key", _) => self.per_key.rate = Some(value.parse()?),
            (EXPIRE_AFTER, _) => self.expire_after_ms = parse_expiries(value)?,
            ("keep_finished", _) => self.keep_finished_ms = Some(parse_duration_ms(value)?),
            (KEEP_OUTPUT, _) => self.keep_output_ms = parse_duration_ms(value)?,
            ("dedup_keep", _) => self.dedup_keep = Keep::parse(value)?,
            ("dedup_window", _) => {
                self.dedup_window_ms = parse_duration_ms(value)?;
                self.sqs_dedup_window_ms = self.dedup_window_ms;
            }
            (DEDUP_SCOPE, _) => self.dedup_scope = DedupScope::parse(value)?,
            ("overdue_per_second", _) => self.overdue_per_second = parse_positive(value)?,
            (READ_AHEAD, "with_workers") => self.always_reads_ahead = false,
            (READ_AHEAD, "always") => self.always_reads_ahead = true,
            (READ_AHEAD, _) => return Err(invalid_value(value, "with_workers or always")),
            ("lease_max", _) => {
                (self.lease_ms_max, self.uses_leases) = (parse_duration_ms(value)?, true);
                self.sqs_lease_ms_max = self.lease_ms_max;
            }
            ("lease_total_max", _) => {
                (self.lease_total_ms_max, self.uses_leases) = (parse_duration_ms(value)?, true)
            }
            _ => {
                let names = QUEUE_SETTINGS.map(|(name, ..)| name).join(", ");
                return Err(Fault::invalid(format!("there is no such setting; known are {names}")));
            }
        }
        Ok(())
    }

    /// Returns whether this policy can deliver messages out of log order even if they have no
    /// scheduling attributes.
    pub fn reorders(&self) -> bool {
        self.priorities.is_some()
            || self.per_key != KeyLimits::default()
            || !self.weights.is_empty()
    }

    /// Returns the limits that this policy sets for the fairness key `key`.
    pub fn limits(&self, key: &str) -> KeyLimits {
        KeyLimits { weight: self.weights.get(key).copied(), ..KeyLimits::default() }
            .or(self.per_key)
    }
}

fn parse_duration_ms(text: &str) -> Result<u64, Fault> {
    stored_duration_ms(text)
        .filter(|ms| *ms > 0)
        .ok_or_else(|| invalid_value(text, "a duration, such as 500ms, 45s, 30m or 12h"))
}

fn parse_expiries(text: &str) -> Result<BTreeMap<String, u64>, Fault> {
    if text.len() > EXPIRE_AFTER_LEN_MAX {
        return Err(Fault::invalid(format!(
            "the list has {} bytes; at most {EXPIRE_AFTER_LEN_MAX} are allowed",
            text.len()
        )));
    }
    let parse_pair = |pair: &str| {
        let parts = pair.trim().rsplit_once('=');
        let (name, age) = parts.ok_or_else(|| invalid_value(pair, "SUBSCRIPTION=DURATION"))?;
        Ok((SubscriptionName::parse(name)?.to_string(), parse_duration_ms(age)?))
    };
    text.split(',').map(parse_pair).collect()
}

fn parse_weights(text: &str) -> Result<BTreeMap<String, u32>, Fault> {
    if text.split(',').count() > WEIGHTS_MAX || text.len() > 64 * WEIGHTS_MAX {
        return Err(Fault::invalid(format!(
            "the list is too long; name at most {WEIGHTS_MAX} keys, and set other weights in \
             message attributes"
        )));
    }
    let parse_pair = |pair: &str| {
        let (key, weight) =
            pair.trim().rsplit_once('=').ok_or_else(|| invalid_value(pair, "KEY=WEIGHT"))?;
        Ok((key.to_owned(), parse_positive(weight)?))
    };
    text.split(',').map(parse_pair).collect()
}
