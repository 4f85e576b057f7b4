//! The actions that [`DeliveryEngine::step`](super::DeliveryEngine::step) asks the broker to
//! perform.
//!
//! The driver performs them in order. It caches the body of every fetched message until the
//! matching [`EngineEffect::Release`] or [`EngineEffect::Evict`].

use super::attempt_notice::AttemptNotice;
use super::event::AttemptId;
use super::history::HistoryEntry;
use super::progress::ProgressStep;
use crate::ids::{ConsumerId, Offset};

/// An action that the IO-free delivery engine asks the broker to perform.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum EngineEffect {
    /// The broker must read messages from the log and respond with the event `Fetched` or
    /// `FetchFailed`. At most one such read is outstanding.
    Fetch {
        /// The first offset to read.
        from: Offset,
        /// Maximum number of messages to read.
        max: u32,
    },
    /// The broker must append a message to a consumer's send queue. The message counts against the
    /// queue's capacity until the broker reports it in a `Drained` event.
    Deliver {
        consumer: ConsumerId,
        offset: Offset,
        /// The delivery attempt number, starting at 1.
        attempt: u32,
        /// A unique number for this entry in the consumer's send queue, by which it can be
        /// cancelled.
        ticket: u64,
    },
    /// The lease of the preceding `Deliver` effect was [journaled in advance](super::LeaseOffer)
    /// with its message, so the broker may send the delivery without waiting for a write.
    LeaseIsDurable { consumer: ConsumerId, offset: Offset },
    /// The broker must not send a message that is still in a consumer's send queue, because it was
    /// acked, nacked or invalidated by a seek. The entry counts against the queue's capacity until
    /// the broker skips it and reports it in a `Drained` event.
    CancelQueued {
        consumer: ConsumerId,
        /// The number that the `Deliver` effect assigned to the send queue entry.
        ticket: u64,
    },
    /// The broker must notify a consumer that its lease on a message is revoked, if the consumer's
    /// protocol supports that.
    Revoke {
        offset: Offset,
        /// The delivery attempt that is revoked, including its consumer.
        attempt: AttemptId,
    },
    /// The broker must tell the consumers that report starts to give back what their applications
    /// have not received, after a failure, a seek or a purge.
    RecallBuffers,
    /// The broker must drop a message's body from its cache, because the engine is done with the
    /// message. A send queue that still holds the message must keep its own reference.
    Release { offset: Offset },
    /// The broker must drop a message's body from its cache to save memory. The message is still
    /// pending, and the engine asks to reload it when needed. A send queue may still reference the
    /// body.
    Evict { offset: Offset },
    /// The broker must reload evicted messages from the log and respond with the event `Refetched`
    /// or `RefetchFailed`. Several such reads may be outstanding.
    Refetch {
        /// The first offset to read.
        from: Offset,
        /// Number of consecutive offsets to read.
        max: u32,
    },
    /// The broker must persist a change of the subscription's state, such as an ack, in the
    /// journal.
    Record(ProgressStep),
    /// The broker must copy a message to the dead-letter topic and respond with the event
    /// `DeadLettered` or `DeadLetterFailed`.
    DeadLetter {
        offset: Offset,
        /// Number of delivery attempts made.
        attempt: u32,
        /// The reason why the last delivery failed, if one was given.
        reason: Option<String>,
    },
    /// The broker may add this entry to the queue's history.
    History(Box<HistoryEntry>),
    /// The broker should count or log a delivery event.
    Note(DeliveryNotice),
}

/// A delivery event that is reported only for metrics and logs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum DeliveryNotice {
    /// A client negatively acknowledged the message.
    Nack(Offset),
    /// The message was not acked or nacked within the policy's `ack_timeout_ms`.
    AckTimeout(Offset),
    /// The consumer disconnected without acking or nacking the message.
    ConsumerGone(Offset),
    /// The message was delivered for the second or a later time.
    Redelivery(Offset),
    /// The message failed and has no redeliveries left.
    RetryExhausted(Offset),
    /// The message was copied to the dead-letter topic and will not be delivered again.
    DeadLetter(Offset),
    /// Writing the dead-letter copy of the message failed and will be retried.
    DeadLetterFailed(Offset),
    /// The message has exhausted its redeliveries and now stops delivery for the subscription, or
    /// only for its key in `KeyShared`.
    Blocked(Offset),
    /// The poison message was discarded by the `drop` policy.
    Dropped(Offset),
    /// The message was skipped because its key matches no filter of a subscription's consumers,
    /// which are all upstream clients.
    Unmatched(Offset),
    /// An attempt has started or ended. Only reported after
    /// [`report_attempts`](super::DeliveryEngine::report_attempts).
    Attempt(Offset, AttemptNotice),
    /// A range of offsets was skipped because it is missing from the log.
    Gap {
        /// First skipped offset.
        first: Offset,
        /// One past the last skipped offset.
        end: Offset,
    },
}
