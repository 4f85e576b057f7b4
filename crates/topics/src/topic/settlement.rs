//! Settlements: a client's acks, nacks and lease extensions for delivered messages.
//!
//! Both protocols use these types. The native protocol names the delivery attempt and learns when
//! it is stale; the compatible API cannot. The subscription engine decides the effect of a
//! settlement.
//!
//! Invariant: an outcome is reported only after it is journaled.

use super::message::Reply;
use super::pull::PulledBatch;
use super::stream::PendingGrant;
use crate::Few;
use danube_broker_access::peer::Connection;
use danube_catalog::time_limits::DURATION_MS_MAX;
use danube_core::delivery::task_log::{LogRefusal, RefusalKind, StepWait};
use danube_core::delivery::{
    AcceptedDelivery, AckRecording, AttemptId, EngineEvent, EventOutcome, Extension, ParkOptions,
    REASON_LEN_MAX, RetryDelay, Settlement,
};
use danube_core::{ConsumerId, Fault, Offset};
use danube_wire::proto::queue::Park;
use danube_wire::proto::stream::{AppendRefusal, Output, TaskError, TaskResult};
use danube_wire::task_log::StoredStep;
use danube_wire::unary::Message;
use std::sync::Arc;

/// Maximum number of messages that one request may settle.
pub const SETTLED_LEN_MAX: u64 = 10_000;

/// A client's ack, nack or other disposition for a contiguous range of delivered messages.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ClientSettlement {
    /// First offset of the range.
    pub first: Offset,
    /// Exclusive end of the range.
    pub end: Offset,
    /// The delivery attempt being settled, if the protocol identifies attempts.
    pub attempt: Option<AttemptId>,
    /// The connection that sent the settlement, for protocols that do not identify delivery
    /// attempts.
    pub connection: Option<Connection>,
    pub disposition: ClientDisposition,
}

/// What a client wants done with a message.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ClientDisposition {
    /// Acks, nacks, extends or parks a delivered message.
    Settle(Settlement, SettlementDetail),
    /// Appends an entry to the task's step log. Build it with [`record`](super::record).
    Record(Box<StoredStep>),
    /// Appends a record to the task's output. Build it with [`emit`](super::emit).
    Emit(Box<Output>),
    /// Stands in for a `Record` or `Emit` that the broker has refused. The rest of the request then
    /// has no effect on the task.
    Refuse(Box<LogRefusal>),
    /// Acts on a message that the client need not hold. `by` is the principal that the task's
    /// events show.
    Command { command: OperatorCommand, by: Arc<str> },
    /// Signals that the worker has listed every task that it still holds. Applies to no particular
    /// message.
    Reclaim(ConsumerId),
}

/// What the task's history or events keep of a settlement. The engine does not see it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum SettlementDetail {
    None,
    /// The result of a task that succeeded.
    Result(Box<TaskResult>),
    /// The error of a failed attempt.
    Error(Box<TaskError>),
    /// The principal that parks the task.
    Principal(Arc<str>),
}

/// An operator's command for one message.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum OperatorCommand {
    /// Resumes a parked task with this response payload.
    Resume { answer: Arc<[u8]> },
    /// Delivers a blocked task again, from its first attempt.
    Unblock,
    /// Ends an unfinished message without an ack.
    Skip,
    /// Starts to copy a blocked message to the dead-letter topic.
    DeadLetter,
    /// Records that the task's dead letter was replayed. The history gets the offset of the
    /// `retry`, if that is given.
    MarkReplayed { retry: Option<Offset> },
}

impl OperatorCommand {
    fn event(&self, offset: Offset) -> EngineEvent {
        match self {
            OperatorCommand::Resume { answer } => {
                EngineEvent::Resumed { offset, answer: Arc::clone(answer) }
            }
            OperatorCommand::Unblock => EngineEvent::Unblocked { offset },
            OperatorCommand::Skip => EngineEvent::Skipped { offset },
            OperatorCommand::DeadLetter => EngineEvent::DeadLetterRequested { offset },
            OperatorCommand::MarkReplayed { .. } => EngineEvent::Replayed { offset },
        }
    }
}

impl From<Settlement> for ClientDisposition {
    fn from(settlement: Settlement) -> ClientDisposition {
        ClientDisposition::Settle(settlement, SettlementDetail::None)
    }
}

impl From<Extension> for ClientDisposition {
    fn from(extension: Extension) -> ClientDisposition {
        Settlement::Extend(extension).into()
    }
}

impl ClientDisposition {
    /// An ack of the current delivery, without a result.
    pub const ACK: ClientDisposition =
        ClientDisposition::Settle(Settlement::ACK, SettlementDetail::None);

    /// Builds the disposition of a task that succeeded with `result`.
    pub fn complete(result: Box<TaskResult>) -> ClientDisposition {
        let ack = Settlement::Ack { accepts: AcceptedDelivery::Current, is_recorded: true };
        ClientDisposition::Settle(ack, SettlementDetail::Result(result))
    }

    /// Builds the disposition of a nack. A `delay_ms` of 0 leaves the delay to the failure policy.
    pub fn nack(
        delay_ms: u64,
        reason: Option<String>,
        error: Option<Box<TaskError>>,
    ) -> ClientDisposition {
        let is_permanent = error.as_ref().is_some_and(|error| error.is_permanent);
        let delay = if delay_ms == 0 || is_permanent {
            RetryDelay::AtLeast(None)
        } else {
            RetryDelay::Exactly(delay_ms.min(DURATION_MS_MAX))
        };
        let detail = error.map_or(SettlementDetail::None, SettlementDetail::Error);
        ClientDisposition::Settle(Settlement::Nack { delay, reason, is_permanent }, detail)
    }

    pub(crate) fn settlement(&self) -> Option<&Settlement> {
        match self {
            ClientDisposition::Settle(settlement, _) => Some(settlement),
            _ => None,
        }
    }

    pub(crate) fn command(&self) -> Option<&OperatorCommand> {
        match self {
            ClientDisposition::Command { command, .. } => Some(command),
            _ => None,
        }
    }
}

/// Builds the disposition with which the principal `by` parks a task.
pub fn park(request: Park, by: &str) -> ClientDisposition {
    let wait = request.wait.map(|wait| StepWait {
        seen: wait.seen,
        outcomes: wait.outcomes,
        outcomes_seen: 0,
    });
    if wait.is_some() && (request.yes_or_no || !request.default_answer.is_empty()) {
        let why = "a task that waits for its step log gets no answer, so it asks no question";
        return ClientDisposition::Refuse(Box::new(LogRefusal::new(RefusalKind::Invalid, why)));
    }
    let is_plain_wait = wait.is_some_and(|wait| wait.outcomes == 0) && request.timeout_ms == 0;
    if request.is_hold && (!is_plain_wait || request.reason.is_empty()) {
        let why = "a hold needs a `reason` and `seen`, and takes neither a timeout nor `outcomes`";
        return ClientDisposition::Refuse(Box::new(LogRefusal::new(RefusalKind::Invalid, why)));
    }
    // Do not truncate the reason for putting a task on hold after a code change. An operator's
    // acceptance of the change quotes that reason, and the worker would not recognize a truncated
    // one.
    if request.is_hold && request.reason.len() > REASON_LEN_MAX {
        let why = format!("the reason of a hold may have at most {REASON_LEN_MAX} bytes");
        return ClientDisposition::Refuse(Box::new(LogRefusal::new(RefusalKind::Invalid, why)));
    }
    let reason = match wait.filter(|_| request.reason.is_empty()) {
        Some(StepWait { outcomes: 0, .. }) => "waiting for a signal",
        Some(_) => "waiting for its children or a signal",
        None => request.reason.as_str(),
    };
    let options = ParkOptions {
        reason: shared_reason(reason),
        timeout_ms: Some(request.timeout_ms).filter(|ms| *ms > 0),
        default: request.default_answer.into(),
        is_yes_or_no: request.yes_or_no,
        wait,
        is_hold: request.is_hold,
    };
    ClientDisposition::Settle(
        Settlement::Park(Box::new(options)),
        SettlementDetail::Principal(by.into()),
    )
}

/// Truncates human-readable text to at most `REASON_LEN_MAX` bytes, at a character boundary.
pub fn shared_reason(text: &str) -> Arc<str> {
    text[..text.floor_char_boundary(REASON_LEN_MAX)].into()
}

/// The result of applying one settlement (ack, nack or lease extension).
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct SettlementOutcome {
    /// Offsets whose delivery the client no longer holds; the settlement had no effect on them.
    pub stale: Vec<Offset>,
    /// The shortest lease extension that was granted, in milliseconds.
    pub held_ms: Option<u64>,
    /// Why the steps or output that the settlement carried for a task were refused. The settlement
    /// had no effect on that task.
    pub refusal: Option<Box<AppendRefusal>>,
}

impl ClientSettlement {
    /// Creates a settlement of one message, for a client that cannot identify the delivery attempt.
    pub fn of(offset: Offset, disposition: ClientDisposition) -> ClientSettlement {
        ClientSettlement {
            first: offset,
            end: offset.next(),
            attempt: None,
            connection: None,
            disposition,
        }
    }

    /// Returns the size of the result or error that must be stored with this settlement, if it has
    /// one.
    pub(super) fn history_bytes(&self) -> Option<usize> {
        match &self.disposition {
            ClientDisposition::Settle(_, SettlementDetail::Result(result)) => {
                Some(result.payload.len())
            }
            ClientDisposition::Settle(_, SettlementDetail::Error(error)) => {
                Some(error.message.len() + error.traceback.len())
            }
            _ => None,
        }
    }

    /// Returns whether the settlement appends to a task's step log or output, or is the refusal of
    /// such an append.
    pub(super) fn is_entry(&self) -> bool {
        matches!(
            self.disposition,
            ClientDisposition::Record(_)
                | ClientDisposition::Emit(_)
                | ClientDisposition::Refuse(_)
        )
    }

    /// Returns whether the settlement [appends a step or output](Self::is_entry), or parks its task
    /// until a step log entry arrives.
    #[inline]
    pub(super) fn uses_logs(&self) -> bool {
        match &self.disposition {
            ClientDisposition::Settle(Settlement::Park(options), _) => options.wait.is_some(),
            _ => self.is_entry(),
        }
    }

    pub(super) fn entry_bytes(&self) -> usize {
        match &self.disposition {
            ClientDisposition::Record(step) => step.encoded_len(),
            ClientDisposition::Emit(output) => output.encoded_len(),
            _ => 0,
        }
    }

    /// Returns the principal of a park, a resume or an unblock, which is
    /// [recorded](danube_core::delivery::notes) in the task's events.
    pub(super) fn principal(&self) -> Option<&Arc<str>> {
        match &self.disposition {
            ClientDisposition::Command {
                command:
                    OperatorCommand::MarkReplayed { .. }
                    | OperatorCommand::Skip
                    | OperatorCommand::DeadLetter,
                ..
            } => None,
            ClientDisposition::Settle(_, SettlementDetail::Principal(by))
            | ClientDisposition::Command { by, .. } => Some(by),
            _ => None,
        }
    }

    /// Returns one subscription engine event per message in the range.
    pub(super) fn events(&self, recording: AckRecording) -> impl Iterator<Item = EngineEvent> {
        (self.first.0..self.end.0).map(move |offset| self.event(Offset(offset), recording))
    }

    fn event(&self, offset: Offset, recording: AckRecording) -> EngineEvent {
        match &self.disposition {
            ClientDisposition::Settle(settlement, _) => {
                recording.apply(settlement.clone(), self.attempt).event(offset, self.attempt)
            }
            ClientDisposition::Command { command, .. } => command.event(offset),
            ClientDisposition::Reclaim(consumer) => {
                EngineEvent::LeasesReclaimed { consumer: *consumer }
            }
            ClientDisposition::Record(_)
            | ClientDisposition::Emit(_)
            | ClientDisposition::Refuse(_) => {
                unreachable!("entries reach the engine as drafts, and are not settled")
            }
        }
    }
}

/// Rejects a request that settles more than [`SETTLED_LEN_MAX`] messages, which would occupy the
/// topic's actor for too long.
pub(super) fn check(settlements: &[ClientSettlement]) -> Result<(), Fault> {
    let lens =
        settlements.iter().map(|settlement| settlement.end.0.saturating_sub(settlement.first.0));
    let len = lens.fold(0_u64, u64::saturating_add);
    if len <= SETTLED_LEN_MAX {
        return Ok(());
    }
    Err(Fault::invalid(format!(
        "a request settles `{len}` messages, and at most {SETTLED_LEN_MAX} are allowed; split it"
    )))
}

impl SettlementOutcome {
    pub(super) fn refuse(&mut self, task: Offset, refusal: &LogRefusal) {
        self.refusal = Some(Box::new(AppendRefusal {
            offset: task.0,
            r#type: refusal.kind.as_str().to_owned(),
            message: refusal.message.clone(),
        }));
    }

    /// Merges in the outcome for some of the offsets that the settlement covers.
    pub(super) fn merge(&mut self, part: SettlementOutcome) {
        self.stale.extend(part.stale);
        self.held_ms = self.held_ms.into_iter().chain(part.held_ms).min();
    }

    pub(super) fn add(&mut self, offset: Offset, outcome: EventOutcome) {
        match outcome {
            EventOutcome::Applied | EventOutcome::Unchanged => {}
            EventOutcome::Stale => self.stale.push(offset),
            EventOutcome::Extended { for_ms } => {
                self.held_ms = Some(self.held_ms.map_or(for_ms, |held_ms| held_ms.min(for_ms)));
            }
        }
    }
}

/// Callback invoked once, on any thread, with the outcomes of a request's settlements. It is
/// dropped without being called if the topic's actor fails or is unreachable.
pub(crate) type SettleCallback = Box<dyn FnOnce(Result<Few<SettlementOutcome>, Fault>) + Send>;

/// A reply or delivery that is deferred until the current actor turn's progress is journaled.
pub(super) enum JournalWaiter {
    /// The reply to a request that moved a cursor, or that only waits for the journal.
    CursorMoved(Reply<()>),
    /// The reply to a purge, and the offset that it has reached.
    Purged(Reply<Offset>, Offset),
    /// The callback and outcomes of a settlement request.
    Settled(SettleCallback, Few<SettlementOutcome>),
    /// Deliveries whose leases were granted to a worker.
    Granted(PendingGrant),
    /// The response to a pull, which gets its messages only if their leases are journaled.
    Pulled(Reply<Option<PulledBatch>>, Box<PulledBatch>),
}

impl JournalWaiter {
    /// Completes the deferred reply with the result of the journal write.
    pub(super) fn complete(self, result: Result<(), Fault>) {
        // The caller may have dropped the receiver.
        match self {
            JournalWaiter::Pulled(reply, batch) => drop(reply.send(result.map(|()| Some(*batch)))),
            JournalWaiter::CursorMoved(reply) => drop(reply.send(result)),
            JournalWaiter::Purged(reply, to) => drop(reply.send(result.map(|()| to))),
            JournalWaiter::Settled(done, outcomes) => done(result.map(|()| outcomes)),
            // Release even if the write failed, so that workers can drain a queue when the disk is
            // full.
            JournalWaiter::Granted(granted) => granted.release(),
        }
    }
}
