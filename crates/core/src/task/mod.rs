//! Task options: those that a message sets through its [`attribute`]s, and those that its topic
//! sets for all tasks.
//!
//! Attributes are parsed only here, so publish-time validation and the
//! [`delivery`](crate::delivery) engine interpret them identically.

pub mod answer;
pub mod attribute;
mod dedup_scope;
mod discard;
pub mod history_index;
pub mod lineage;
mod name;
mod policy;
mod state;
#[cfg(test)]
mod tests;

pub use dedup_scope::{DEDUP_SCOPE, DedupScope, check_routed_by_dedup_key, partition_key};
pub use discard::DiscardReason;
pub use name::{NamedTask, TASK_NAME_LEN_MAX, TaskName, TaskRef};
pub use policy::{
    EXPIRE_AFTER, KEEP_OUTPUT, KeyLimits, KeyRate, PriorityMode, QUEUE_SETTINGS, QueuePolicy,
    READ_AHEAD, RETIRED_QUEUE_SETTING,
};
pub use state::{REFUSED_CHILD, SpanKind, StateFilter, TaskState, UnknownOutcome};

use crate::clock::{Deadline, IgnoredJump};
use crate::fault::Fault;
use crate::ids::{Offset, WallMs};
use crate::name::TopicName;
use std::fmt;
use std::str::FromStr;
use std::sync::Arc;

/// Maximum size, in bytes, of a task's checkpoint, and of the value with which a parked task is
/// resumed.
pub const CHECKPOINT_LEN_MAX: usize = 64 << 10;
/// The default subscription of workers. If a topic has it, its results and replies count.
pub const WORKER_SUBSCRIPTION: &str = "workers";
/// Attribute with the subscription that replies to a request, or whose outcome a child's parent
/// gets. To every other subscription, the message is a plain task.
pub const REPLY_FROM: &str = "x-reply-from";
/// Maximum size of the result of a task, in bytes.
pub const RESULT_LEN_MAX: usize = 1 << 20;
/// The raised size limit, in bytes, for a result, a step's value or a signal with `allow_large`. It
/// lets the value be as large as a message.
pub const LARGE_VALUE_LEN_MAX: usize = 4_128_768;
/// The content type of a text that stands in for a result above the size limit.
pub const RESULT_TOO_LARGE: &str = "text/plain; charset=utf-8; error=too-large";

/// Returns the type of the error that a result of this content type stands in for, if it is not the
/// task's return value.
pub fn result_error_type(content_type: &str) -> Option<&'static str> {
    match content_type.rsplit_once("; error=")?.1 {
        "too-large" => Some("ResultTooLarge"),
        "unencodable" => Some("TypeError"),
        "request-failed" => Some("RequestFailed"),
        _ => None,
    }
}

/// Maximum length of a fairness key, and of the root id of a cancellable task tree, in bytes.
pub const KEY_LEN_MAX: usize = 512;
/// Name prefix of the temporary subscriptions on which request-reply clients receive their replies.
/// On a non-reliable topic, such a subscription is not persisted and ends with its consumer. The
/// upstream Danube clients create one per request.
pub const REPLY_SUBSCRIPTION: &str = "rr-sub-";

/// The permanent id of a task: its topic partition and offset, written as `/default/jobs@17`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TaskId {
    pub topic: TopicName,
    pub offset: Offset,
}

impl FromStr for TaskId {
    type Err = Fault;

    fn from_str(text: &str) -> Result<TaskId, Fault> {
        let parts = text.rsplit_once('@').and_then(|(topic, at)| Some((topic, at.parse().ok()?)));
        let (topic, offset) =
            parts.ok_or_else(|| invalid_value(text, "a task, such as /default/jobs@17"))?;
        Ok(TaskId { topic: TopicName::parse(topic)?, offset: Offset(offset) })
    }
}

impl fmt::Display for TaskId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}@{}", self.topic, self.offset)
    }
}

/// The delivery priority of a task.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default)]
pub enum Priority {
    /// The highest priority.
    Urgent,
    /// Delivered before tasks of normal priority.
    High,
    /// The priority of a task that does not set one.
    #[default]
    Normal,
    /// The lowest priority.
    Bulk,
}

impl Priority {
    /// All priorities, from highest to lowest.
    pub const ALL: [Priority; 4] =
        [Priority::Urgent, Priority::High, Priority::Normal, Priority::Bulk];

    /// Returns the priority's name, as used in message attributes.
    pub fn as_str(self) -> &'static str {
        ["urgent", "high", "normal", "bulk"][self as usize]
    }

    fn parse(text: &str) -> Result<Priority, Fault> {
        let found = Priority::ALL.into_iter().find(|priority| priority.as_str() == text);
        found.ok_or_else(|| invalid_value(text, "urgent, high, normal or bulk"))
    }
}

/// Which task runs when several are submitted with the same deduplication key. Two such tasks never
/// run at the same time.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Keep {
    /// Keep the first task. Duplicates are dropped until it has finished and its deduplication
    /// window has passed.
    #[default]
    First,
    /// A new task replaces an earlier duplicate that has not started.
    Latest,
    /// A new task is dropped if a duplicate is waiting to start. Otherwise it runs after the
    /// running one.
    OnceMore,
}

impl Keep {
    /// Returns the name of this deduplication mode, as used in message attributes.
    pub fn as_str(self) -> &'static str {
        ["first", "latest", "once_more"][self as usize]
    }

    fn parse(text: &str) -> Result<Keep, Fault> {
        let found = [Keep::First, Keep::Latest, Keep::OnceMore]
            .into_iter()
            .find(|keep| keep.as_str() == text);
        found.ok_or_else(|| invalid_value(text, "first, latest or once_more"))
    }
}

/// The 128-bit FNV-1a hash of a key, which the journal stores in place of the variable-length text.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct KeyHash(pub [u8; 16]);

impl KeyHash {
    pub fn of(text: &str) -> KeyHash {
        const BASIS: u128 = 0x6c62_272e_07bb_0142_62b8_2175_6295_c58d;
        const PRIME: u128 = (1 << 88) + 0x13b;
        let hash =
            text.bytes().fold(BASIS, |hash, byte| (hash ^ u128::from(byte)).wrapping_mul(PRIME));
        KeyHash(hash.to_le_bytes())
    }
}

/// The scheduling and deduplication options parsed from a message's attributes.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct TaskOptions {
    /// The publish time reported by the producer, or 0 if it gave none.
    pub published: WallMs,
    /// The id of the top-level task from which this task descends.
    pub root: Option<Arc<str>>,
    /// The ids of the task's parent and further ancestors, nearest first, separated by spaces.
    pub ancestors: Option<Arc<str>>,
    /// Whether this task was cancelled as part of its task tree (a root task and its descendants).
    pub is_cancelled: bool,
    /// Whether the message is not for this subscription, which finishes it undelivered.
    pub is_excluded: bool,
    /// Whether the message's key has [moved](crate::key_moves) from another partition, which may
    /// still have earlier messages of it.
    pub awaits_partition: bool,
    /// The earliest time at which the message may be delivered.
    pub deliver_at: Option<WallMs>,
    /// The jump of the system clock that `deliver_at` includes, if the broker was ignoring one.
    pub ignored_jump: Option<IgnoredJump>,
    /// The time at which the task is discarded, unless it has started.
    pub expires_at: Option<WallMs>,
    /// When the broker stored the message. Set only for a task with an expiry time, and only once
    /// the broker has followed a jump of its clock.
    pub stored: WallMs,
    pub priority: Priority,
    /// The task's cost in fair scheduling and rate limits; 0 is treated as 1.
    pub cost: u32,
    /// The weight, concurrency limit and rate limit that the message's attributes set for its
    /// fairness key.
    pub limits: KeyLimits,
    /// Hash of the message's deduplication key.
    pub dedup_key: Option<KeyHash>,
    /// Replaces `dedup_key` under [`DedupScope::RoutingKey`].
    pub scoped_dedup_key: Option<KeyHash>,
    /// Which task to keep among duplicates. `None` uses the topic's default.
    pub keep: Option<Keep>,
    /// How long the message suppresses duplicates, in milliseconds.
    pub dedup_window_ms: Option<u64>,
    /// Whether the message is a duplicate for the whole deduplication window, whatever has become
    /// of the original. It overrides `keep`. Amazon SQS deduplicates in this way.
    pub dedups_by_time: bool,
    /// Whether the message is the retry of a failed task. A retry carries the publish time of that
    /// task.
    pub is_retry: bool,
    /// Whether the message has a scheduling attribute, which may cause it to be delivered out of
    /// log order.
    pub reorders: bool,
}

impl TaskOptions {
    /// Returns the task's delivery time for a broker whose time is `now`.
    pub fn due_at(&self, now: WallMs) -> Option<WallMs> {
        self.deliver_at.map(|at| self.ignored_jump.map_or(at, |jump| jump.convert(at, now)))
    }

    /// Returns the task's expiry time, if it has one.
    pub fn deadline(&self) -> Option<Deadline> {
        self.expires_at.map(|at| Deadline { at, published: self.published, stored: self.stored })
    }

    /// Parses one message attribute into the task options, and ignores attributes that do not
    /// concern tasks. Attributes defined by the upstream Danube project are free text and are never
    /// rejected.
    ///
    /// # Errors
    /// Returns [`Invalid`](crate::FaultKind::Invalid) with the accepted values, and leaves `self`
    /// unchanged.
    pub fn apply_attribute(&mut self, name: &str, value: &str) -> Result<(), Fault> {
        let is_scheduling = self.apply_scheduling_attribute(name, value);
        self.reorders |= is_scheduling
            .map_err(|fault| Fault::invalid(format!("attribute `{name}`: {}", fault.message)))?;
        match name {
            attribute::ROOT if value.len() <= KEY_LEN_MAX => self.root = Some(value.into()),
            attribute::PARENT => self.add_parent(value),
            attribute::ANCESTORS => self.add_ancestors(value),
            attribute::CLOCK_JUMP => self.ignored_jump = IgnoredJump::parse(value),
            attribute::COST => self.cost = value.parse().unwrap_or_default(),
            _ => {}
        }
        Ok(())
    }

    fn apply_scheduling_attribute(&mut self, name: &str, value: &str) -> Result<bool, Fault> {
        let ms =
            || value.parse().map_err(|_| invalid_value(value, "a whole number of milliseconds"));
        match name {
            attribute::DELIVER_AT => self.deliver_at = Some(WallMs(ms()?)),
            attribute::EXPIRES_AT => self.expires_at = Some(WallMs(ms()?)),
            attribute::PRIORITY => self.priority = Priority::parse(value)?,
            attribute::FAIRNESS_KEY if value.len() > KEY_LEN_MAX => {
                return Err(Fault::invalid(format!(
                    "the value has {} bytes; at most {KEY_LEN_MAX} are allowed",
                    value.len()
                )));
            }
            attribute::FAIRNESS_KEY => {}
            attribute::WEIGHT => self.limits.weight = Some(parse_positive(value)?),
            attribute::CONCURRENCY => self.limits.concurrency = Some(parse_positive(value)?),
            attribute::RATE => self.limits.rate = Some(value.parse()?),
            attribute::DEDUP_KEY if value.is_empty() => {
                return Err(Fault::invalid("the value is empty; omit the attribute instead"));
            }
            attribute::DEDUP_KEY => self.dedup_key = Some(KeyHash::of(value)),
            attribute::DEDUP_KEEP => self.keep = Some(Keep::parse(value)?),
            attribute::DEDUP_WINDOW => self.dedup_window_ms = Some(ms()?),
            _ => return Ok(false),
        }
        Ok(true)
    }
}

fn parse_positive(text: &str) -> Result<u32, Fault> {
    text.parse()
        .ok()
        .filter(|count| *count > 0)
        .ok_or_else(|| invalid_value(text, "a positive whole number"))
}

fn invalid_value(text: &str, what: &str) -> Fault {
    let shown: String = text.escape_debug().take(80).collect();
    Fault::invalid(format!("`{shown}` is not {what}"))
}
