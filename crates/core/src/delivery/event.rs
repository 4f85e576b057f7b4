//! The inputs of [`DeliveryEngine::step`](super::DeliveryEngine::step).
//!
//! Events come from the log, from consumer streams and from clients, in any order and with
//! untrusted values. The `on_*` modules handle them.
//!
//! Invariant: no event makes the engine panic, and an event that does not fit the current state is
//! ignored.

use crate::ids::{ConsumerId, Offset};
use crate::policy::FailurePolicy;
use crate::task::{QueuePolicy, TaskOptions};
use std::sync::Arc;

/// An input to a subscription's delivery engine.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum EngineEvent {
    /// The readable end of the log advanced.
    Tail {
        /// The offset after the last message.
        next: Offset,
    },
    /// A range of offsets will never have messages, because a power loss destroyed them after they
    /// were assigned. The range is skipped and does not count as backlog. Report it before the tail
    /// moves past it, and again to each new engine.
    Gap {
        /// The first missing offset.
        first: Offset,
        /// The offset after the last missing one.
        end: Offset,
    },
    /// The result of [`EngineEffect::Fetch`](super::EngineEffect::Fetch).
    Fetched {
        /// The messages read, in offset order. Any other offset between the start of the fetch and
        /// `next` is missing from the log, and is skipped and reported as a gap.
        items: Vec<FetchedMessage>,
        /// The offset at which the next fetch starts.
        next: Offset,
    },
    /// Reading the log failed. The engine retries after one second.
    FetchFailed,
    /// The result of [`EngineEffect::Refetch`](super::EngineEffect::Refetch).
    Refetched {
        /// The first offset of the refetch request.
        from: Offset,
        /// The messages read, in offset order. Any other offset in `from..next` is no longer in the
        /// log, and is skipped and reported as a gap.
        items: Vec<FetchedMessage>,
        /// The offset after the last one read. Requested offsets from here on are requested again.
        next: Offset,
    },
    /// Reading evicted messages from the log failed. The engine retries after one second.
    RefetchFailed {
        /// The first offset of the refetch request.
        from: Offset,
    },
    /// A consumer subscribed. If it is already attached, its key filters are replaced.
    Attached {
        consumer: ConsumerId,
        /// Glob patterns for the keys that the consumer accepts (`KeyShared` only). Empty means all
        /// keys.
        key_filters: Vec<String>,
    },
    /// A consumer opened a stream. It replaces any earlier stream of that consumer, for which the
    /// driver must no longer report `Drained` or `Closed`.
    Opened {
        consumer: ConsumerId,
        /// Capacity of the stream's send queue, in messages.
        capacity: u32,
    },
    /// The consumer's client library prefetches messages and cannot report which of them the
    /// application has received. A delivery then counts as an attempt, and its ack timeout starts,
    /// only once the application could have seen it.
    ReadsAhead { consumer: ConsumerId },
    /// The consumer is a task worker: it receives no more messages than it can run at once, and
    /// each delivery is a lease that survives reconnects and broker restarts. Report this in the
    /// same step as `Opened`.
    WorkerOpened {
        consumer: ConsumerId,
        /// Maximum number of messages that the worker may hold at once.
        concurrency: u32,
    },
    /// A worker is not reading the messages [stranded](super::DeliveryEngine::stranded) in its send
    /// queue, so they are offered to other workers. The driver has already cancelled those entries.
    /// The worker receives nothing until it drains them.
    WorkerBusy { consumer: ConsumerId },
    /// A reconnected worker has renewed all leases that it holds. Its other leases are for
    /// deliveries that never reached it, and are released.
    LeasesReclaimed { consumer: ConsumerId },
    /// The connection took messages from a consumer's send queue, in delivery order.
    Drained { consumer: ConsumerId, count: u32 },
    /// A consumer's stream ended.
    Closed {
        consumer: ConsumerId,
        /// Whether the consumer closed gracefully. If so, its unacknowledged deliveries do not
        /// count as attempts.
        clean: bool,
    },
    /// A consumer was removed from the subscription, together with its stream and key filters.
    Detached { consumer: ConsumerId },
    /// A client acknowledged a message.
    Acked {
        offset: Offset,
        /// The delivery attempt being acknowledged, if the client's protocol identifies it.
        attempt: Option<AttemptId>,
    },
    /// A client negatively acknowledged a message.
    Nacked {
        offset: Offset,
        /// The delivery attempt that failed, if the client's protocol identifies it.
        attempt: Option<AttemptId>,
        /// Minimum redelivery delay requested by the client, in milliseconds.
        delay_ms: Option<u64>,
        /// The failure reason given by the client.
        reason: Option<String>,
    },
    /// A client asked to extend the lease of an in-flight message.
    Extended {
        offset: Offset,
        /// The delivery attempt to extend, if the client's protocol identifies it.
        attempt: Option<AttemptId>,
        /// Requested lease time from now, in milliseconds, limited by
        /// [`EngineConfig`](super::EngineConfig). 0 releases the message immediately, without
        /// counting the attempt.
        by_ms: u64,
    },
    /// A client sent a heartbeat for a task, optionally with a checkpoint or status. It extends the
    /// lease like `Extended`, and always journals it so that it survives a restart.
    Reported {
        offset: Offset,
        /// The delivery attempt that the heartbeat is for, if the client's protocol identifies it.
        attempt: Option<AttemptId>,
        report: Box<TaskHeartbeat>,
    },
    /// A task is suspended until it is resumed. A delivery in flight ends and does not count as an
    /// attempt.
    Parked {
        offset: Offset,
        /// The current delivery attempt, if the request comes from the worker that holds it.
        attempt: Option<AttemptId>,
        park: Box<ParkOptions>,
    },
    /// A parked (suspended) task is resumed and can be delivered again.
    Resumed {
        offset: Offset,
        /// The resume value, which is attached to the task's later deliveries.
        answer: Arc<[u8]>,
    },
    /// A task tree was cancelled. For messages fetched later, the driver must set `is_cancelled`
    /// itself.
    Cancelled {
        /// The id of the tree's root task.
        root: Arc<str>,
        /// The offset of the root task, if it is in this topic partition.
        offset: Option<Offset>,
    },
    /// The topic uses scheduling attributes or settings, such as priorities, so messages may be
    /// delivered out of log order. This cannot be undone.
    Reorders,
    /// Prefetching clients extend leases on this topic, so their deliveries are journaled as
    /// leases, like those of workers. This cannot be undone.
    UsesLeases,
    /// The topic's queue policy changed.
    QueueChanged(Arc<QueuePolicy>),
    /// The dead-letter copy of a message was written as durably as the dead-letter topic requires.
    DeadLettered { offset: Offset },
    /// The dead-letter copy could not be written.
    DeadLetterFailed {
        offset: Offset,
        /// A human-readable description of the write error.
        reason: String,
    },
    /// The subscription's failure policy changed.
    PolicyChanged(FailurePolicy),
    /// `max_unacked_messages` changed; 0 is treated as 1. The look-ahead grows with it.
    WindowChanged(u32),
    /// `max_subscription_dispatch_rate` changed; 0 means unlimited.
    RateChanged(u32),
    /// The topic was purged up to `to`. All earlier messages count as finished, even those in
    /// flight. Later messages are unaffected.
    Purged {
        /// The first offset that remains after the purge.
        to: Offset,
    },
    /// The subscription's cursor was moved by a seek.
    Seek {
        /// The first offset to deliver after the seek.
        to: Offset,
    },
    /// The time returned by [`next_deadline`](super::DeliveryEngine::next_deadline) has been
    /// reached.
    Deadline,
}

/// The metadata of a message read from the log. The delivery engine never sees the body.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FetchedMessage {
    pub offset: Offset,
    /// The message's routing key, or its producer's name if it has none. If the engine [schedules
    /// fairly](super::DeliveryEngine::is_fair), this is the fairness key.
    pub key: Arc<str>,
    /// Size of the message body in bytes.
    pub len: u32,
    /// The task options from the message's attributes, if it has any.
    pub task: Option<Box<TaskOptions>>,
}

/// The heartbeat that a client sends for a task that it is still running.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct TaskHeartbeat {
    /// Requested lease time from now, in milliseconds. 0 means the ack timeout or the remaining
    /// lease time, whichever is longer.
    pub by_ms: u64,
    /// A new checkpoint that replaces the task's previous one.
    pub checkpoint: Option<Arc<[u8]>>,
    /// A new status text that replaces the task's previous one.
    pub status: Option<Arc<str>>,
}

/// The options for parking (suspending) a task.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct ParkOptions {
    /// A human-readable description of what the task is waiting for.
    pub reason: Arc<str>,
    /// Time after which the task resumes automatically, in milliseconds.
    pub timeout_ms: Option<u64>,
    /// The resume value that is used if the timeout expires.
    pub default: Arc<[u8]>,
}

/// Identifies one delivery of a message. Only clients of the native protocol send it.
///
/// The attempt number alone is ambiguous: a released delivery has the same number as the next one,
/// and a seek resets the numbers.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct AttemptId {
    /// The attempt number that was sent with the delivery.
    pub number: u32,
    /// The consumer that received the delivery.
    pub consumer: ConsumerId,
    /// The [engine's epoch](super::DeliveryEngine::epoch) at the time of the delivery, or the
    /// lease's epoch if the delivery has a lease.
    pub epoch: u32,
}

/// The delivery engine's result for one event. Events that do not come from clients always yield
/// `Applied`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum EventOutcome {
    /// The event took effect.
    Applied,
    /// The ack or nack named no delivery attempt, and its message is already finished, unknown or
    /// not in flight. The compatible API reports success.
    Unchanged,
    /// The client no longer holds this delivery, so the request was ignored.
    Stale,
    /// The lease was extended.
    Extended {
        /// Granted lease time from now, in milliseconds. Less than requested if a limit applied.
        for_ms: u64,
    },
}
