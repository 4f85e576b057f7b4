//! The outputs of [`DeliveryEngine::step`](super::DeliveryEngine::step).
//!
//! The driver performs them in order. It caches the body of every fetched message until the
//! matching [`EngineEffect::Release`] or [`EngineEffect::Evict`].

use super::event::AttemptId;
use super::progress::ProgressStep;
use crate::ids::{ConsumerId, Offset};

/// An action that the delivery engine asks its driver in the broker to perform.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum EngineEffect {
    /// Read messages from the log, then report `Fetched` or `FetchFailed`. At most one fetch is
    /// outstanding.
    Fetch {
        /// The first offset to read.
        from: Offset,
        /// Maximum number of messages to read.
        max: u32,
    },
    /// Append a message to a consumer's send queue. It uses one unit of the queue's capacity until
    /// `Drained` is reported.
    Deliver {
        consumer: ConsumerId,
        offset: Offset,
        /// The delivery attempt number, starting at 1.
        attempt: u32,
        /// Identifies this send queue entry. The engine never reuses a ticket.
        ticket: u64,
    },
    /// Cancel an entry in a consumer's send queue, because its message was settled in another way
    /// or a seek occurred. It must not be sent, but it occupies capacity until the driver skips it
    /// in queue order and reports it as `Drained`.
    CancelQueued {
        consumer: ConsumerId,
        /// The ticket from the `Deliver` effect that queued the entry.
        ticket: u64,
    },
    /// Notify a consumer that it has lost its lease on a delivery, if its protocol supports that.
    Revoke {
        offset: Offset,
        /// The delivery attempt that is revoked, including its consumer.
        attempt: AttemptId,
    },
    /// Drop the cached body of a message that the engine no longer tracks. The message may still be
    /// in a send queue, which must keep its own reference.
    Release { offset: Offset },
    /// Drop the cached body of a message to save memory. The engine still tracks the message and
    /// refetches it when needed. A send queue may still reference the body.
    Evict { offset: Offset },
    /// Read evicted messages from the log again, then report `Refetched` or `RefetchFailed`.
    /// Several refetches may be outstanding.
    Refetch {
        /// The first offset to read.
        from: Offset,
        /// Number of consecutive offsets to read.
        max: u32,
    },
    /// Append a change of the subscription's progress to the journal.
    Record(ProgressStep),
    /// Copy a message to the dead-letter topic, then report `DeadLettered` or `DeadLetterFailed`.
    DeadLetter {
        offset: Offset,
        /// Number of delivery attempts made.
        attempt: u32,
        /// The reason why the last delivery failed, if one was given.
        reason: Option<String>,
    },
    /// Record an event in metrics or logs.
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
    /// The message was copied to the dead-letter topic and is finished.
    DeadLetter(Offset),
    /// Writing the dead-letter copy of the message failed and will be retried.
    DeadLetterFailed(Offset),
    /// The poison message now blocks the subscription, or only its key in `KeyShared`.
    Blocked(Offset),
    /// The poison message was discarded by the `drop` policy.
    Dropped(Offset),
    /// The message was skipped because its key matches no attached consumer's filters.
    Unmatched(Offset),
    /// A range of offsets was skipped because it is missing from the log.
    Gap {
        /// First skipped offset.
        first: Offset,
        /// One past the last skipped offset.
        end: Offset,
    },
}
