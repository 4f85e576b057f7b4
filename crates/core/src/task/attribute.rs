//! Names of the message attributes for task queues. Those up to [`CHECKPOINT`] are defined by the
//! upstream Danube project.
//!
//! Invariant: every name begins with [`PREFIX`], so one prefix comparison rules out an unrelated
//! attribute.

/// The common prefix of all task attribute names.
pub const PREFIX: &str = "x-danube-";

/// The id that a request and its reply share.
pub const CORRELATION_ID: &str = "x-danube-correlation-id";
/// The topic to which the reply to a request is published.
pub const REPLY_TO: &str = "x-danube-reply-to";
/// The id of the parent task, which submitted this task.
pub const PARENT: &str = "x-danube-parent-msg-id";
/// The id of the root task, which identifies the task tree that this task belongs to.
pub const ROOT: &str = "x-danube-root-msg-id";
/// The task's deadline in Unix milliseconds. It is informational: the broker does not enforce it.
pub const DEADLINE: &str = "x-danube-deadline-ms";
/// The task's cost in fair scheduling and rate limits. Defaults to 1.
pub const COST: &str = "x-danube-compute-cost-units";
/// The last checkpoint saved during an earlier delivery of the task. Set by the broker.
pub const CHECKPOINT: &str = "x-danube-checkpoint-b64";

/// The value with which a parked task was resumed. Set by the broker.
pub const ANSWER: &str = "x-danube-answer-b64";
/// The name of the schedule that published the message. Set by the broker.
pub const SCHEDULE: &str = "x-danube-schedule";
/// The time for which a scheduled message was due, in Unix milliseconds. Set by the broker.
pub const SCHEDULED_FOR: &str = "x-danube-scheduled-for-ms";
/// The error text in the reply to a failed request.
pub const ERROR: &str = "x-danube-error";

/// The earliest delivery time of the message, in Unix milliseconds.
pub const DELIVER_AT: &str = "x-danube-deliver-at-ms";
/// The task's [`Priority`](super::Priority).
pub const PRIORITY: &str = "x-danube-priority";
/// The key, such as a tenant, by which tasks are scheduled fairly. Defaults to the routing key.
pub const FAIRNESS_KEY: &str = "x-danube-fairness-key";
/// The scheduling weight of the task's fairness key. Defaults to 1.
pub const WEIGHT: &str = "x-danube-fairness-weight";
/// The maximum number of tasks with this fairness key that may be in flight at once.
pub const CONCURRENCY: &str = "x-danube-concurrency";
/// The [rate limit](super::KeyRate) of the task's fairness key.
pub const RATE: &str = "x-danube-rate";
/// The deduplication key. Messages with the same key are submissions of the same job.
pub const DEDUP_KEY: &str = "x-danube-dedup-key";
/// Which of several messages with the same deduplication key to [`Keep`](super::Keep).
pub const DEDUP_KEEP: &str = "x-danube-dedup-keep";
/// How long after its publish time a message suppresses duplicates, in milliseconds.
pub const DEDUP_WINDOW: &str = "x-danube-dedup-window-ms";
