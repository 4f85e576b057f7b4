//! Settlements: what a client can do with a message that was delivered to it.

use super::event::{AttemptId, EngineEvent, EventOutcome};
use super::task_log::StepWait;
use super::{DeliveryEngine, EngineEffect};
use crate::ids::{Offset, Tick};
use std::sync::Arc;

/// A client's decision on a delivered message.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Settlement {
    /// The message was processed.
    Ack {
        accepts: AcceptedDelivery,
        /// Whether the task's end belongs in the queue's history, as it does with a result.
        is_recorded: bool,
    },
    /// Processing of the message failed.
    Nack {
        delay: RetryDelay,
        reason: Option<String>,
        /// Whether the message has no redeliveries left, under any policy.
        is_permanent: bool,
    },
    /// The client changes its lease (ack deadline) on the message.
    Extend(Extension),
    /// The task is suspended until it is resumed. A delivery in progress ends and does not count as
    /// an attempt.
    Park(Box<ParkOptions>),
}

/// Which of a message's deliveries an ack may name.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum AcceptedDelivery {
    /// Only the delivery that is in progress.
    Current,
    /// Also a pulled delivery that has failed, until the next delivery.
    Latest,
    /// Any pulled delivery. The ack ends the current one.
    Any,
}

/// The redelivery delay that a client requests, in milliseconds.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RetryDelay {
    /// A minimum for the failure policy's delay, whose maximum still applies.
    AtLeast(Option<u64>),
    /// Replaces the failure policy's delay. A restart does not prolong it.
    Exactly(u64),
}

/// A change of a delivery's lease.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Extension {
    /// Ends the lease this many milliseconds from now, within the limits of
    /// [`EngineConfig`](super::EngineConfig). 0 releases the message at once, without counting the
    /// attempt.
    By(u64),
    /// Like `Heartbeat`, but also restores the lease of a failed delivery to a polling client,
    /// until the message is delivered again. In a standard SQS queue, the receipt of an earlier
    /// delivery may extend the latest one's lease.
    LatestBy(u64),
    /// Extends the lease of a running task. The extension is always persisted, so that it survives
    /// a restart.
    Heartbeat(Box<TaskHeartbeat>),
    /// Puts the lease on standby, in which losing the worker costs no attempt, or ends the standby
    /// to run the task. The lease is extended as by a heartbeat.
    Standby { is_standby: bool },
    /// The delivery has not reached its consumer. It does not count as an attempt, and the task has
    /// not started.
    Return,
}

/// The heartbeat that a client sends for a task that it is still running.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct TaskHeartbeat {
    /// Requested lease time from now, in milliseconds. 0 means the ack timeout or the remaining
    /// lease time, whichever is longer.
    pub by_ms: u64,
    /// Opaque progress data from which a later attempt of the task can resume. It replaces the
    /// previous checkpoint.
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
    /// The value with which the task is resumed if its park timeout expires before a client resumes
    /// it.
    pub default: Arc<[u8]>,
    /// Whether the [answer](crate::task::answer) that resumes the parked task must be yes or no.
    pub is_yes_or_no: bool,
    /// Set if the parked task is resumed by a timer, a signal or its child tasks, instead of by a
    /// client's answer. Only the task's worker can set it.
    pub wait: Option<StepWait>,
    /// Whether the task is put on hold because its workflow code no longer matches its step log. If
    /// so, `wait` must be set, and the engine chooses the timeout.
    pub is_hold: bool,
}

impl Settlement {
    /// An ack of the current delivery, without a result.
    pub const ACK: Settlement = Settlement::ack(AcceptedDelivery::Current);

    /// Creates an ack without a result.
    pub const fn ack(accepts: AcceptedDelivery) -> Settlement {
        Settlement::Ack { accepts, is_recorded: false }
    }

    /// Creates a nack after which the failure policy decides, with an optional minimum delay.
    pub fn nack(delay_ms: Option<u64>, reason: Option<String>) -> Settlement {
        Settlement::Nack { delay: RetryDelay::AtLeast(delay_ms), reason, is_permanent: false }
    }

    /// Returns the event that applies this settlement to the message at `offset`.
    pub fn event(self, offset: Offset, attempt: Option<AttemptId>) -> EngineEvent {
        EngineEvent::Settled { offset, attempt, settlement: self }
    }
}

impl DeliveryEngine {
    #[inline]
    pub(super) fn on_settled(
        &mut self,
        now: Tick,
        offset: Offset,
        attempt: Option<AttemptId>,
        settlement: Settlement,
        out: &mut Vec<EngineEffect>,
    ) -> EventOutcome {
        match settlement {
            Settlement::Ack { accepts, is_recorded } => match (accepts, attempt) {
                (AcceptedDelivery::Latest, Some(attempt)) => {
                    self.on_acked_latest(now, offset, attempt, out)
                }
                (AcceptedDelivery::Any, Some(attempt)) => {
                    self.on_acked_any(now, offset, attempt, out)
                }
                _ => self.on_acked(now, offset, attempt, is_recorded, out),
            },
            Settlement::Nack { delay, reason, is_permanent } => {
                if is_permanent && let Some(attempt) = attempt {
                    self.record_rejection(offset, attempt, out);
                }
                self.on_nacked(now, offset, attempt, delay, reason, out)
            }
            Settlement::Extend(extension) => {
                self.on_lease_changed(now, offset, attempt, extension, out)
            }
            Settlement::Park(options) => self.on_parked(now, offset, attempt, *options, out),
        }
    }

    fn on_lease_changed(
        &mut self,
        now: Tick,
        offset: Offset,
        attempt: Option<AttemptId>,
        extension: Extension,
        out: &mut Vec<EngineEffect>,
    ) -> EventOutcome {
        match (extension, attempt) {
            (Extension::By(by_ms), _) => self.on_renewed(now, offset, attempt, by_ms, out),
            (Extension::Heartbeat(heartbeat), _) => {
                self.on_reported(now, offset, attempt, *heartbeat, out)
            }
            (Extension::LatestBy(by_ms), Some(attempt)) => {
                self.on_extended_latest(now, offset, attempt, by_ms, out)
            }
            (Extension::Standby { is_standby }, Some(attempt)) => {
                self.on_standby_changed(now, offset, attempt, is_standby, out)
            }
            (Extension::Return, Some(attempt)) => self.on_returned(offset, attempt, out),
            // These concern one delivery, so only protocols that identify deliveries have them.
            (Extension::LatestBy(_) | Extension::Standby { .. } | Extension::Return, None) => {
                EventOutcome::Stale
            }
        }
    }
}
