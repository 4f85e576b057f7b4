//! The events that the broker passes to [`DeliveryEngine::step`](super::DeliveryEngine::step).
//!
//! Events come from the log, from consumer streams and from clients, in any order and with
//! untrusted values. The `on_*` modules handle them.
//!
//! Invariant: no event makes the engine panic, and an event that does not fit the current state is
//! ignored.

use super::consumer_kind::ConsumerKind;
use super::lease_offer::TakenOffer;
use super::lease_token::LeaseToken;
use super::notes::TaskNote;
use super::settlement::Settlement;
use super::state_limit::StateLimit;
use super::task_log::{
    DeferralId, FirstLog, LogDraft, LogHead, LogRewrite, OutputCopy, SpawnId, TaskLog,
};
use crate::ids::{ConsumerId, Offset};
use crate::policy::{FailurePolicy, RetryPolicy};
use crate::task::{QueuePolicy, TaskOptions};
use std::sync::Arc;

/// An input to a subscription's delivery engine.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum EngineEvent {
    /// New messages were appended to the topic's log and can be read.
    Tail {
        /// The offset after the last message.
        next: Offset,
    },
    /// A range of offsets will never have messages, because a power loss destroyed them after the
    /// offsets were assigned. The subscription skips the range and does not count it as backlog.
    /// The broker must send this before a `Tail` event beyond the range, and again after each
    /// restart.
    Gap {
        /// The first missing offset.
        first: Offset,
        /// The offset after the last missing one.
        end: Offset,
    },
    /// A log read requested by [`EngineEffect::Fetch`](super::EngineEffect::Fetch) has completed.
    Fetched {
        /// The messages read, in offset order. Any other offset between the start of the fetch and
        /// `next` is missing from the log, and is skipped and reported as a gap.
        items: Vec<FetchedMessage>,
        /// The offset at which the next fetch starts.
        next: Offset,
    },
    /// Reading the log failed. The engine retries after one second.
    FetchFailed,
    /// A reload of evicted messages requested by
    /// [`EngineEffect::Refetch`](super::EngineEffect::Refetch) has completed.
    Refetched {
        /// The first offset of the log read that this event responds to.
        from: Offset,
        /// The messages read, in offset order. Any other offset in `from..next` is no longer in the
        /// log, and is skipped and reported as a gap.
        items: Vec<FetchedMessage>,
        /// The offset after the last one read. If the read stopped short, the engine requests the
        /// remaining messages again.
        next: Offset,
    },
    /// Reading evicted messages from the log failed. The engine retries after one second.
    RefetchFailed {
        /// The first offset of the log read that failed.
        from: Offset,
    },
    /// A consumer subscribed. If it is already attached, its key filters are replaced.
    Attached {
        consumer: ConsumerId,
        /// Glob patterns for the keys that the consumer accepts (`KeyShared` only). Empty means all
        /// keys.
        key_filters: Vec<String>,
    },
    /// A consumer opened the stream on which it receives messages. It replaces any earlier stream
    /// of that consumer, for which the broker must no longer send `Drained` or `Closed`.
    Opened {
        consumer: ConsumerId,
        /// Capacity of the stream's send queue, in messages.
        capacity: u32,
        kind: ConsumerKind,
    },
    /// The message of [`lead_on_last_retry`](super::DeliveryEngine::lead_on_last_retry) reached the
    /// consumer's buffer behind such a message of another topic, which is still unsettled.
    LeadWasBehind { consumer: ConsumerId },
    /// A worker is too busy to read the messages in its send queue (see
    /// [`stranded`](super::DeliveryEngine::stranded)), so the engine reassigns them to other
    /// workers. The broker has already cancelled those queue entries. The worker receives nothing
    /// new until it reads from its queue again.
    WorkerBusy { consumer: ConsumerId },
    /// The tasks in a worker's send queue wait for its flow-control credit. Their leases are on
    /// standby until they are sent, which means that they use no attempt if both the broker and the
    /// worker die.
    AwaitsCredit { consumer: ConsumerId },
    /// A reconnected worker has finished renewing the leases of the tasks that it is running. Any
    /// lease that it did not renew is for a delivery that never reached it, so that message is
    /// redelivered.
    LeasesReclaimed { consumer: ConsumerId },
    /// A polling client, which has no stream, requests messages. It gets all resulting `Deliver`
    /// effects for [`ConsumerId::PULL`], so a batch of events may contain only one such request.
    Pulled(super::PullDemand),
    /// The network connection has taken `count` messages from the front of a consumer's send queue,
    /// which frees their capacity.
    Drained { consumer: ConsumerId, count: u32 },
    /// The stream on which a consumer receives messages has ended. The consumer stays subscribed.
    Closed {
        consumer: ConsumerId,
        /// Whether the consumer closed gracefully. If so, its unacknowledged deliveries do not
        /// count as attempts.
        clean: bool,
    },
    /// A consumer was removed from the subscription, together with its stream and key filters.
    /// It may still want its keys, so no message is skipped for lack of a matching filter anymore.
    Detached { consumer: ConsumerId },
    /// An attached consumer will not open its stream, and no longer counts as live. It keeps its
    /// key filters, as after `Closed`.
    Abandoned { consumer: ConsumerId },
    /// A client with this token has just taken or extended the lease at `offset`.
    Held { offset: Offset, token: LeaseToken },
    /// The consumer has opened its stream with this authentication token.
    Authenticated { consumer: ConsumerId, token: LeaseToken },
    /// A client acked, nacked, extended or parked a message.
    Settled {
        offset: Offset,
        /// The delivery that is settled, if the client's protocol identifies it.
        attempt: Option<AttemptId>,
        settlement: Settlement,
    },
    /// A parked (suspended) task is resumed and can be delivered again.
    Resumed {
        offset: Offset,
        /// The value supplied by the client that resumes the task. It is attached to the task's
        /// later deliveries.
        answer: Arc<[u8]>,
    },
    /// A task has new [notes](super::notes), which record who parked, answered or unblocked it. The
    /// broker must send this in the same iteration of the topic's actor as the event that they
    /// describe.
    Noted {
        offset: Offset,
        /// All of the task's notes (parks, answers and unblocks), oldest first.
        notes: Vec<TaskNote>,
        /// The size in bytes of the task notes that the topic's other subscriptions keep.
        bytes_elsewhere: usize,
    },
    /// New entries for a task's step log or output have been written, and can be committed. The
    /// outcome is `Stale` if the lease or the task has ended since the `LogDraft` was created, and
    /// `Unchanged` if the logs have changed.
    Logged(Box<LogDraft>),
    /// The records that replace a task's step log have been written, and can be committed. The
    /// outcomes are those of `Logged`.
    LogRewritten(Box<LogRewrite>),
    /// A copy of a workflow's streamed output has been written, and can be committed. The outcome
    /// is `Stale` if the task has ended, and `Unchanged` if it has emitted more output since.
    OutputCopied(Box<OutputCopy>),
    /// A task was sent signals before its topic had a subscription.
    LogInherited { offset: Offset, log: Box<TaskLog> },
    /// A task was published with an initial step log. Repeating this event changes nothing while
    /// the task is unfinished.
    FirstLog { offset: Offset, log: Box<FirstLog> },
    /// The broker has published any task that continues a finished one, and has passed on or
    /// reported the unconsumed signals. It no longer needs the finished task's step log, which ends
    /// at `head`.
    HandedOver { offset: Offset, head: LogHead },
    /// A batch of spawned child tasks has been published, but their parent no longer has the step
    /// log that would normally record the publish.
    SpawnEnded(SpawnId),
    /// The step log entry that describes spawned but unpublished child tasks has been copied from
    /// offset `from` to `to`. The outcome is `Unchanged` if the spawn no longer points to `from`,
    /// or belongs to an unfinished task's step log.
    SpawnCopied { id: SpawnId, from: Offset, to: Offset },
    /// A record of tasks to publish when their parent ends, which is no longer part of the parent's
    /// step log, has been copied from offset `from` to `to`. The outcome is `Unchanged` unless the
    /// deferral still points to `from`.
    DeferralCopied { id: DeferralId, from: Offset, to: Offset },
    /// The tasks that a parent deferred until its end have been given producer sequence numbers.
    /// The broker now publishes them like spawned child tasks.
    DeferralNumbered { id: DeferralId, spawn: SpawnId },
    /// The cancellation of a task has reached the queues of its children.
    CancellationPassedOn { offset: Offset },
    /// The broker is about to stop the topic, so the deliveries in progress must use no attempt.
    /// It must send this again after any later event.
    Stopping,
    /// A blocked message is to be delivered again, from its first attempt.
    Unblocked { offset: Offset },
    /// An operator ends an unfinished message without an ack. The outcome is `Stale` while a
    /// consumer has it in a subscription that keeps order.
    Skipped { offset: Offset },
    /// An operator has a blocked message copied to the dead-letter topic.
    DeadLetterRequested { offset: Offset },
    /// The dead letter of a message was published to the topic again.
    Replayed { offset: Offset },
    /// A task and all its descendants (its task tree) were cancelled. The engine cancels those that
    /// it has already read; the broker must set `is_cancelled` on those that it reads later.
    Cancelled {
        /// The id of the tree's root task.
        root: Arc<str>,
        /// The offset of the root task, if it is in this topic partition.
        offset: Option<Offset>,
    },
    /// The topic has started to use scheduling features such as priorities, so a `Shared`
    /// subscription switches from log order to fair scheduling. It never switches back.
    Reorders,
    /// The topic's consumers extend leases, or a lease limit is configured. From now on, deliveries
    /// to prefetching clients are persisted as leases that survive a reconnect or restart.
    UsesLeases,
    /// The topic's task queue settings (scheduling, deduplication and lease limits) changed.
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
    /// Like `PolicyChanged`, when an operator has first set the policy or no longer sets it.
    PolicyOwnerChanged { policy: Box<FailurePolicy>, has_own_policy: bool },
    /// The consumer has opened its stream with these retry options. Send it in the same step as
    /// `Opened`.
    RetryDeclared { consumer: ConsumerId, retry: RetryPolicy },
    /// The limit `max_unacked_messages` changed to this value; 0 is treated as 1. The read-ahead
    /// limit grows with it.
    WindowChanged(u32),
    /// `max_subscription_dispatch_rate` changed; 0 means unlimited.
    RateChanged(u32),
    /// An operator has paused or resumed delivery. A pause must come with `Withdrawn`.
    PauseChanged { is_paused: bool },
    /// The subscription has become ordered, or has stopped being so. This must follow `Withdrawn`.
    /// It undoes `Reorders`, which an ordered subscription ignores.
    OrderChanged { is_ordered: bool },
    /// [`is_audit_log`](super::EngineConfig::is_audit_log) has changed. This must follow
    /// `Withdrawn`.
    AuditLogChanged { is_audit_log: bool },
    /// The other partitions have finished the messages for which these, which were read with
    /// [`awaits_partition`](TaskOptions::awaits_partition), had to wait.
    PartitionsCaughtUp { offsets: Vec<Offset> },
    /// The broker has cancelled every entry of the send queues, so those messages are ready again.
    /// It must first report all that it has sent with `Drained`, in the same batch of events.
    Withdrawn,
    /// A message has been stored together with a [predicted lease](super::LeaseOffer) for its first
    /// delivery, and both are durable.
    OfferWritten(Box<TakenOffer>),
    /// A publish may have journaled a lease in advance (`LeaseOffer`) for the message at this
    /// offset. The engine must end that lease instead of granting it to a worker.
    OfferEnded { offset: Offset },
    /// The topic has had a task with an expiry time. From now on the log is read even without a
    /// consumer, so that such tasks are discarded on time.
    UsesExpiry,
    /// Whether the broker is short of memory for this subscription. If so, the cache of message
    /// bodies and each send queue are limited to about
    /// [`SHORT_MEMORY_BYTES`](super::SHORT_MEMORY_BYTES).
    MemoryChanged { is_short: bool },
    /// The namespace's use of its share of `limits.state_bytes` has crossed a threshold.
    StateLimitChanged(StateLimit),
    /// The broker wants the memory of the cached bodies back. They are read again when needed.
    BodiesReclaimed,
    /// All messages below the offset `to` were purged from the topic. They are never delivered
    /// again, even if they are in flight.
    Purged {
        /// The first offset that remains after the purge.
        to: Offset,
    },
    /// The messages below `to` have reached the age of the setting `expire_after`, and are
    /// discarded as by a purge.
    Outlived { to: Offset },
    /// The messages below `to` have reached that age only if the broker's downtime was real. They
    /// are neither delivered nor discarded until a later event has a lower `to`, or discards them.
    OutlivedInDoubt { to: Offset },
    /// The machine has slept for this long, while the monotonic clock stood still.
    Slept { ms: u64 },
    /// The offsets `first..end` are in a gap of the log, and were not finished.
    Lost { first: Offset, end: Offset },
    /// Messages below this offset were finished without an ack, and there is no record of how they
    /// ended.
    Forgotten { below: Offset },
    /// The subscription's cursor was moved by a seek.
    Seek {
        /// The first offset to deliver after the seek.
        to: Offset,
    },
    /// The time returned by [`next_deadline`](super::DeliveryEngine::next_deadline) has been
    /// reached.
    Deadline,
    /// The broker's process was stalled for [`PAUSE_MS_MIN`](super::PAUSE_MS_MIN) or longer, so it
    /// may not have read its workers' lease renewals. This must be the first event after the stall.
    BrokerPaused,
}

/// The metadata of a message read from the log. The delivery engine never sees the body.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FetchedMessage {
    pub offset: Offset,
    /// The message's routing key, or its producer's name if it has none. If the subscription uses
    /// [fair scheduling](super::DeliveryEngine::is_fair), this is the fairness key instead.
    pub key: Arc<str>,
    /// Size of the message body in bytes.
    pub len: u32,
    /// The task options from the message's attributes, if it has any.
    pub task: Option<Box<TaskOptions>>,
}

/// Identifies one delivery of a message in an ack, nack or lease extension. Only clients of the
/// native protocol send it.
///
/// The attempt number alone is ambiguous: a released delivery has the same number as the next one,
/// and a seek resets the numbers.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct AttemptId {
    /// The attempt number that was sent with the delivery.
    pub number: u32,
    /// The consumer that received the delivery.
    pub consumer: ConsumerId,
    /// Distinguishes deliveries with the same attempt number. It is the lease's epoch if the
    /// delivery has a lease, and otherwise the [seek epoch](super::DeliveryEngine::epoch) at the
    /// time of the delivery.
    pub epoch: u32,
}

/// The delivery engine's result for one event. Events that do not come from clients always yield
/// `Applied`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum EventOutcome {
    /// The event took effect.
    Applied,
    /// The ack or nack had no effect, because its message is already settled, unknown or not in
    /// flight. Returned instead of `Stale` if the request has no attempt id; the client is told
    /// that it succeeded.
    Unchanged,
    /// The request was ignored, because the delivery that it refers to has ended, for example by an
    /// ack timeout.
    Stale,
    /// The lease was extended.
    Extended {
        /// Granted lease time from now, in milliseconds. Less than requested if a limit applied.
        for_ms: u64,
    },
}
