//! Names of the message attributes for task queues. Those up to [`CHECKPOINT`] are defined by the
//! upstream Danube project.
//!
//! Invariant: every name begins with [`PREFIX`], so one prefix comparison rules out an unrelated
//! attribute.

/// The common prefix of all task attribute names.
pub const PREFIX: &str = "x-danube-";

/// Attribute with the id that matches a reply to its request.
pub const CORRELATION_ID: &str = "x-danube-correlation-id";
/// Attribute with the topic to which the reply to a request is published.
pub const REPLY_TO: &str = "x-danube-reply-to";
/// Attribute with the id of the parent task, which submitted this task.
pub const PARENT: &str = "x-danube-parent-msg-id";
/// Attribute with the id of the root task, which identifies the task tree that this task belongs
/// to.
pub const ROOT: &str = "x-danube-root-msg-id";
/// Attribute with the task's deadline in Unix milliseconds. The broker does not enforce it.
pub const DEADLINE: &str = "x-danube-deadline-ms";
/// Attribute with the task's cost in fair scheduling and rate limits. Defaults to 1.
pub const COST: &str = "x-danube-compute-cost-units";
/// Attribute with the last checkpoint saved during an earlier delivery of the task, in Base64. Set
/// by the broker.
pub const CHECKPOINT: &str = "x-danube-checkpoint-b64";

/// Attribute with the value that a client supplied when it resumed a parked (suspended) task, in
/// Base64. Set by the broker.
pub const ANSWER: &str = "x-danube-answer-b64";
/// Attribute with the number of entries in the task's step log, if it has any. Set by the broker.
pub const STEPS: &str = "x-delivery-steps";
/// Attribute with the name of the recurring schedule that published the message. Set by the broker.
pub const SCHEDULE: &str = "x-danube-schedule";
/// Attribute with the time at which a schedule was due to publish the message, in Unix
/// milliseconds. Set by the broker.
pub const SCHEDULED_FOR: &str = "x-danube-scheduled-for-ms";
/// Attribute with the ids of the task's ancestors, nearest first, separated by spaces.
pub const ANCESTORS: &str = "x-danube-ancestors";
/// Attribute of a deferred task with the id of its parent. Set by the broker.
pub const DEFERRED_BY: &str = "x-danube-deferred-by";
/// Attribute of a deferred task with the state in which its parent has ended. Set by the broker.
pub const PARENT_END: &str = "x-danube-parent-end";
/// Attribute with the value `true` if the task's result may be as large as a message. The broker
/// sets it on the children of workflows.
pub const ALLOW_LARGE_RESULT: &str = "x-danube-allow-large-result";
/// Attribute with the error text in the reply to a failed request.
pub const ERROR: &str = "x-danube-error";

/// Attribute with the earliest delivery time of the message, in Unix milliseconds.
pub const DELIVER_AT: &str = "x-danube-deliver-at-ms";
/// Attribute with the time at which a task that has not started is discarded, in Unix milliseconds.
pub const EXPIRES_AT: &str = "x-danube-expires-at-ms";
/// Attribute with the message's delay in milliseconds. The broker replaces it by [`DELIVER_AT`].
pub const DELAY: &str = "x-danube-delay-ms";
/// Attribute with the task's lifetime in milliseconds. The broker replaces it by [`EXPIRES_AT`].
pub const EXPIRES_IN: &str = "x-danube-expires-in-ms";
/// Attribute with the [jump](crate::clock::IgnoredJump) that [`DELIVER_AT`] includes. Set by the
/// broker.
pub const CLOCK_JUMP: &str = "x-danube-clock-jump";
/// Attribute with the task's [`Priority`](super::Priority).
pub const PRIORITY: &str = "x-danube-priority";
/// Attribute with the key, such as a tenant, among whose values deliveries are shared fairly.
/// Defaults to the routing key.
pub const FAIRNESS_KEY: &str = "x-danube-fairness-key";
/// Attribute with the scheduling weight of the task's fairness key. Defaults to 1.
pub const WEIGHT: &str = "x-danube-fairness-weight";
/// Attribute with the maximum number of tasks with this fairness key that may be in flight at once.
pub const CONCURRENCY: &str = "x-danube-concurrency";
/// Attribute with the [rate limit](super::KeyRate) of the task's fairness key.
pub const RATE: &str = "x-danube-rate";
/// Attribute with the deduplication key. Messages with the same key are submissions of the same
/// job.
pub const DEDUP_KEY: &str = "x-danube-dedup-key";
/// Attribute that selects which of several tasks with the same deduplication key runs; see
/// [`Keep`](super::Keep).
pub const DEDUP_KEEP: &str = "x-danube-dedup-keep";
/// Attribute with how long after its publish time a message suppresses duplicates, in milliseconds.
pub const DEDUP_WINDOW: &str = "x-danube-dedup-window-ms";

/// Every task attribute.
pub const ALL: [&str; 28] = [
    CORRELATION_ID,
    REPLY_TO,
    PARENT,
    ROOT,
    DEADLINE,
    COST,
    CHECKPOINT,
    ANSWER,
    SCHEDULE,
    SCHEDULED_FOR,
    ANCESTORS,
    ERROR,
    DELIVER_AT,
    EXPIRES_AT,
    DELAY,
    EXPIRES_IN,
    CLOCK_JUMP,
    PRIORITY,
    FAIRNESS_KEY,
    WEIGHT,
    CONCURRENCY,
    RATE,
    DEDUP_KEY,
    DEDUP_KEEP,
    DEDUP_WINDOW,
    DEFERRED_BY,
    PARENT_END,
    ALLOW_LARGE_RESULT,
];
