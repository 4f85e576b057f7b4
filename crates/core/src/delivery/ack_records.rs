//! Decides which acks are recorded in the queue's history.
//!
//! Once a queue has results, a worker's ack without a history event would look like an expired
//! result, or like the outcome of the task's run before a seek.

use super::DeliveryEngine;
use super::event::AttemptId;
use super::settlement::{AcceptedDelivery, Settlement};
use crate::ids::Offset;

/// Which acks of one request are recorded as completed tasks.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum AckRecording {
    None,
    /// Those that name their delivery. A receipt of an earlier delivery does not.
    Identified,
    /// Also those that accept any receipt, because the request names the leased attempt.
    All,
}

impl AckRecording {
    /// Returns the settlement that the engine must get for a client's `settlement` of `attempt`.
    #[inline]
    pub fn apply(self, settlement: Settlement, attempt: Option<AttemptId>) -> Settlement {
        let Settlement::Ack { accepts, .. } = settlement else { return settlement };
        let is_recorded = match self {
            AckRecording::None => false,
            AckRecording::Identified => accepts != AcceptedDelivery::Any,
            AckRecording::All => true,
        };
        if is_recorded && attempt.is_some() {
            Settlement::Ack { accepts: AcceptedDelivery::Current, is_recorded }
        } else {
            settlement
        }
    }
}

impl DeliveryEngine {
    /// Decides how to record the acks of a request whose range begins at `first`.
    #[inline]
    pub fn ack_recording(
        &self,
        first: Offset,
        attempt: Option<AttemptId>,
        has_results: bool,
    ) -> AckRecording {
        let keeps_finished = self.config.queue.keep_finished_ms.is_some_and(|ms| ms > 0);
        if !has_results && !keeps_finished {
            return AckRecording::None;
        }
        match self.lease(first) {
            None => AckRecording::None,
            Some(lease) if attempt.is_some_and(|named| named.number == lease.attempt) => {
                AckRecording::All
            }
            Some(_) => AckRecording::Identified,
        }
    }
}
