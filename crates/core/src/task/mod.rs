//! What makes a message a task: what it asks of its queue by its [`attribute`]s, and what its topic has decided for all.
//!
//! What this leaves to others: what follows from it ([`delivery`](crate::delivery)).
//!
//! Law: an attribute is read here and nowhere else, the same way where it is published and where it is delivered.

pub mod attribute;
mod policy;
#[cfg(test)]
mod tests;

pub use policy::{KeyLimits, Priorities, QUEUE_SETTINGS, QueuePolicy, Rate};

use crate::fault::Fault;
use crate::ids::{Offset, WallMs};
use crate::name::TopicName;
use std::fmt;
use std::str::FromStr;
use std::sync::Arc;

/// Longest checkpoint, and longest answer, in bytes.
pub const CHECKPOINT_LEN_MAX: usize = 64 << 10;
/// Longest name of a tree that can be cancelled, and longest fairness key, in bytes.
pub const KEY_LEN_MAX: usize = 512;
/// A subscription whose name begins so, on a topic that keeps nothing, ends with its consumer and is in no catalog.
/// Official clients make one for each request.
pub const REPLY_SUBSCRIPTION: &str = "rr-sub-";

/// The states of a task as people are told them, in the order in which they are listed; from `dead_lettered` on it has ended.
pub const STATES: [&str; 11] = [
    "running",
    "parked",
    "blocked",
    "retrying",
    "waiting",
    "delayed",
    "dead_lettered",
    "dropped",
    "cancelled",
    "duplicate",
    "done",
];

/// Whether a task in this one of [`STATES`] is finished.
pub fn has_ended(state: &str) -> bool {
    STATES[6..].contains(&state)
}

/// Names a task for ever: `/default/jobs@17`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TaskId {
    /// The topic partition.
    pub topic: TopicName,
    /// Where it is there.
    pub offset: Offset,
}

impl FromStr for TaskId {
    type Err = Fault;

    fn from_str(text: &str) -> Result<TaskId, Fault> {
        let parts = text.rsplit_once('@').and_then(|(topic, at)| Some((topic, at.parse().ok()?)));
        let (topic, offset) =
            parts.ok_or_else(|| is_not(text, "a task, such as /default/jobs@17"))?;
        Ok(TaskId { topic: TopicName::parse(topic)?, offset: Offset(offset) })
    }
}

impl fmt::Display for TaskId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}@{}", self.topic, self.offset)
    }
}

/// How soon a task goes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default)]
pub enum Priority {
    /// Before all others.
    Urgent,
    /// Before the usual ones.
    High,
    /// As one that says nothing.
    #[default]
    Normal,
    /// After all others.
    Bulk,
}

impl Priority {
    /// All four, the soonest first.
    pub const ALL: [Priority; 4] =
        [Priority::Urgent, Priority::High, Priority::Normal, Priority::Bulk];

    /// Its word.
    pub fn as_str(self) -> &'static str {
        ["urgent", "high", "normal", "bulk"][self as usize]
    }

    fn parse(text: &str) -> Result<Priority, Fault> {
        let found = Priority::ALL.into_iter().find(|it| it.as_str() == text);
        found.ok_or_else(|| is_not(text, "urgent, high, normal or bulk"))
    }
}

/// Which of several submits of one job runs. Two of them never run at a time.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Keep {
    /// The first; others are dropped until it is finished and its window is over.
    #[default]
    First,
    /// A new one takes the place of one that has not begun.
    Latest,
    /// A new one is dropped if another has not begun; otherwise it runs after that.
    OnceMore,
}

impl Keep {
    /// Its word.
    pub fn as_str(self) -> &'static str {
        ["first", "latest", "once_more"][self as usize]
    }

    fn parse(text: &str) -> Result<Keep, Fault> {
        let found =
            [Keep::First, Keep::Latest, Keep::OnceMore].into_iter().find(|it| it.as_str() == text);
        found.ok_or_else(|| is_not(text, "first, latest or once_more"))
    }
}

/// A text of any length as the journal has it: its 128-bit FNV-1a hash.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct KeyHash(pub [u8; 16]);

impl KeyHash {
    /// That of `text`.
    pub fn of(text: &str) -> KeyHash {
        const BASIS: u128 = 0x6c62_272e_07bb_0142_62b8_2175_6295_c58d;
        const PRIME: u128 = (1 << 88) + 0x13b;
        let hash =
            text.bytes().fold(BASIS, |hash, byte| (hash ^ u128::from(byte)).wrapping_mul(PRIME));
        KeyHash(hash.to_le_bytes())
    }
}

/// What a message asks of its queue.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Task {
    /// When its producer says that it published it; 0 where it does not.
    pub published: WallMs,
    /// Its tree.
    pub root: Option<Arc<str>>,
    /// Whether that was cancelled.
    pub is_cancelled: bool,
    /// Not before then.
    pub deliver_at: Option<WallMs>,
    /// How soon.
    pub priority: Priority,
    /// What it counts for; 0 counts as 1.
    pub cost: u32,
    /// What it says of its fairness key.
    pub limits: KeyLimits,
    /// Which job it is.
    pub dedup_key: Option<KeyHash>,
    /// Which submit of that runs.
    pub keep: Option<Keep>,
    /// How long it keeps out others, in milliseconds.
    pub dedup_window_ms: Option<u64>,
    /// Whether it has a queue attribute: one that may have it go out of the order of the log.
    pub reorders: bool,
}

impl Task {
    /// Takes in an attribute, if it is one of a task. Official ones are free text, and never refused.
    ///
    /// # Errors
    /// [`Invalid`](crate::FaultKind::Invalid), with what it may be; then nothing has changed.
    pub fn read(&mut self, name: &str, value: &str) -> Result<(), Fault> {
        let is_ours = self.read_own(name, value);
        self.reorders |= is_ours
            .map_err(|fault| Fault::invalid(format!("attribute `{name}`: {}", fault.message)))?;
        match name {
            attribute::ROOT if value.len() <= KEY_LEN_MAX => self.root = Some(value.into()),
            attribute::COST => self.cost = value.parse().unwrap_or_default(),
            _ => {}
        }
        Ok(())
    }

    fn read_own(&mut self, name: &str, value: &str) -> Result<bool, Fault> {
        let ms = || value.parse().map_err(|_| is_not(value, "a whole number of milliseconds"));
        match name {
            attribute::DELIVER_AT => self.deliver_at = Some(WallMs(ms()?)),
            attribute::PRIORITY => self.priority = Priority::parse(value)?,
            attribute::FAIRNESS_KEY if value.len() > KEY_LEN_MAX => {
                return Err(Fault::invalid(format!(
                    "it has {} bytes; at most {KEY_LEN_MAX} are allowed",
                    value.len()
                )));
            }
            attribute::FAIRNESS_KEY => {}
            attribute::WEIGHT => self.limits.weight = Some(count(value)?),
            attribute::CONCURRENCY => self.limits.concurrency = Some(count(value)?),
            attribute::RATE => self.limits.rate = Some(value.parse()?),
            attribute::DEDUP_KEY if value.is_empty() => {
                return Err(Fault::invalid("it is empty; leave it out"));
            }
            attribute::DEDUP_KEY => self.dedup_key = Some(KeyHash::of(value)),
            attribute::DEDUP_KEEP => self.keep = Some(Keep::parse(value)?),
            attribute::DEDUP_WINDOW => self.dedup_window_ms = Some(ms()?),
            _ => return Ok(false),
        }
        Ok(true)
    }
}

fn count(text: &str) -> Result<u32, Fault> {
    text.parse()
        .ok()
        .filter(|count| *count > 0)
        .ok_or_else(|| is_not(text, "a whole number from 1 on"))
}

fn is_not(text: &str, what: &str) -> Fault {
    let shown: String = text.escape_debug().take(80).collect();
    Fault::invalid(format!("`{shown}` is not {what}"))
}
