//! Converts errors into the refusals that the native protocol sends to clients.

use danube_broker_topics::topic::BatchFault;
use danube_core::sequence::SequenceRefusal;
use danube_core::{Fault, FaultKind, Reason};
use danube_wire::proto::stream::Refusal;

/// Retry delay suggested to a client when the broker is overloaded, in milliseconds.
const OVERLOADED_BACKOFF_MS: u64 = 100;
/// Retry delay suggested to a client when a resource is temporarily unavailable, in milliseconds.
const RETRY_BACKOFF_MS: u64 = 500;

/// A rejected request: the refusal code, a readable reason and the suggested retry delay.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Refused {
    pub(super) refusal: Refusal,
    pub(super) reason: String,
    pub(super) code: Reason,
    pub(super) retry_after_ms: u64,
}

impl Refused {
    pub(super) fn new(refusal: Refusal, reason: impl Into<String>) -> Refused {
        let retry_after_ms = match refusal {
            Refusal::Overloaded => OVERLOADED_BACKOFF_MS,
            Refusal::Retry => RETRY_BACKOFF_MS,
            _ => 0,
        };
        Refused { refusal, reason: reason.into(), code: Reason::Other, retry_after_ms }
    }
}

impl From<Fault> for Refused {
    fn from(fault: Fault) -> Refused {
        let refusal = match fault.kind {
            FaultKind::Retry => Refusal::Retry,
            FaultKind::Exhausted => Refusal::Overloaded,
            FaultKind::NotFound => Refusal::NotFound,
            FaultKind::Invalid | FaultKind::Unsupported => Refusal::Invalid,
            FaultKind::AlreadyExists
            | FaultKind::Precondition
            | FaultKind::Unauthenticated
            | FaultKind::Denied
            | FaultKind::Internal => Refusal::Precondition,
        };
        Refused { code: fault.reason, ..Refused::new(refusal, fault.message) }
    }
}

impl From<BatchFault> for Refused {
    fn from(fault: BatchFault) -> Refused {
        match fault {
            BatchFault::Fault(fault) => fault.into(),
            BatchFault::Moved(reason) => Refused::new(Refusal::Moved, reason),
            BatchFault::Sequence(why) => {
                let refusal = match why {
                    SequenceRefusal::Fenced { .. } => Refusal::Fenced,
                    SequenceRefusal::Unknown => Refusal::Moved,
                    SequenceRefusal::OutOfOrder { .. } => Refusal::OutOfOrder,
                    SequenceRefusal::Forgotten { .. } | SequenceRefusal::OtherContent { .. } => {
                        Refusal::Invalid
                    }
                };
                Refused::new(refusal, why.to_string())
            }
        }
    }
}
