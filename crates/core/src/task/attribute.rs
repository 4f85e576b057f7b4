//! The attributes by which a message is a task. Those up to [`CHECKPOINT`] are the official product's.
//!
//! Law: all of them begin with [`PREFIX`], so that a message without any is known by one comparison for each attribute.

/// What all of them begin with.
pub const PREFIX: &str = "x-danube-";

/// Names a request; its reply has the same.
pub const CORRELATION_ID: &str = "x-danube-correlation-id";
/// The topic to which the reply goes.
pub const REPLY_TO: &str = "x-danube-reply-to";
/// The task that submitted this one.
pub const PARENT: &str = "x-danube-parent-msg-id";
/// The tree that it belongs to.
pub const ROOT: &str = "x-danube-root-msg-id";
/// Until when the work makes sense, in Unix milliseconds. The broker does not act on it.
pub const DEADLINE: &str = "x-danube-deadline-ms";
/// What it counts for in fairness and rates; 1 unless it says otherwise.
pub const COST: &str = "x-danube-compute-cost-units";
/// The last checkpoint of an earlier delivery. Set by the broker.
pub const CHECKPOINT: &str = "x-danube-checkpoint-b64";

/// What it was resumed with. Set by the broker.
pub const ANSWER: &str = "x-danube-answer-b64";
/// The schedule that published it. Set by the broker.
pub const SCHEDULE: &str = "x-danube-schedule";
/// The nominal time of that firing, in Unix milliseconds. Set by the broker.
pub const SCHEDULED_FOR: &str = "x-danube-scheduled-for-ms";
/// In a reply: why the request failed.
pub const ERROR: &str = "x-danube-error";

/// It is not delivered before this time, in Unix milliseconds.
pub const DELIVER_AT: &str = "x-danube-deliver-at-ms";
/// Its [`Priority`](super::Priority).
pub const PRIORITY: &str = "x-danube-priority";
/// Whose work it is, where that is not the routing key.
pub const FAIRNESS_KEY: &str = "x-danube-fairness-key";
/// The share of that key; others have 1.
pub const WEIGHT: &str = "x-danube-fairness-weight";
/// Most tasks of that key that run at a time.
pub const CONCURRENCY: &str = "x-danube-concurrency";
/// The [`Rate`](super::Rate) of that key.
pub const RATE: &str = "x-danube-rate";
/// Messages that have the same are the same job.
pub const DEDUP_KEY: &str = "x-danube-dedup-key";
/// Which of them to [`Keep`](super::Keep).
pub const DEDUP_KEEP: &str = "x-danube-dedup-keep";
/// How long the first of them keeps out others, in milliseconds from its publish.
pub const DEDUP_WINDOW: &str = "x-danube-dedup-window-ms";
