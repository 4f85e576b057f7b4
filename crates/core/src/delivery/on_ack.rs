//! Handles acknowledgements.
//!
//! The compatible API does not identify the delivery attempt, so an ack from any consumer that may
//! have received the message counts, unless it [is superseded](DeliveryEngine::is_superseded). The
//! native protocol identifies the attempt, and only the current one is accepted. The broker does
//! not know what was in flight before a restart, so it then accepts acks for any message that may
//! have been.
//!
//! Invariant: an ack has no effect if its message is finished or cannot have been delivered since
//! the last seek, or if it names an attempt that has ended.

use super::event::{AttemptId, EventOutcome};
use super::history::Ending;
use super::slot::{SlotId, SlotState};
use super::{AttemptNotice, DeliveryEngine, EngineEffect};
use crate::ids::{Offset, Tick};
use crate::policy::SubscriptionType;

impl DeliveryEngine {
    pub(super) fn on_acked(
        &mut self,
        now: Tick,
        offset: Offset,
        attempt: Option<AttemptId>,
        has_result: bool,
        out: &mut Vec<EngineEffect>,
    ) -> EventOutcome {
        // `KeyShared` delivers past any number of messages that it leaves in the log.
        let maybe_delivered = offset < self.maybe_delivered_end
            || (offset < self.first_tail && self.config.kind == SubscriptionType::KeyShared);
        match (self.slots.find(offset), attempt) {
            (Some(id), None) if !self.slots.get(id).was_dispatched && !maybe_delivered => {
                EventOutcome::Unchanged
            }
            (Some(_), None) if self.waits_in_place() && self.parked(offset).is_some() => {
                EventOutcome::Unchanged
            }
            (Some(id), Some(attempt)) if !self.is_current(id, attempt) => EventOutcome::Stale,
            (Some(id), _) => {
                if let SlotState::Queued { stream, ticket } = self.slots.get(id).state() {
                    self.start_prefetched_before(now, stream, ticket, out);
                }
                if let Some(AttemptId { number, .. }) = attempt
                    && (has_result
                        || number > 1
                        || self.progress.tasks().saved.contains_key(&offset))
                {
                    self.report_ending(offset, Ending::Succeeded { attempt: number }, out);
                } else if self.progress.tasks().notes.has(offset)
                    || self.progress.tasks().logs.has_entries(offset)
                {
                    let attempt = self.holder(id).map_or(1, |holder| holder.number);
                    self.report_ending(offset, Ending::Succeeded { attempt }, out);
                }
                self.note_attempt_end(now, id, |ran_ms| AttemptNotice::Succeeded { ran_ms }, out);
                self.finish(id, out);
                EventOutcome::Applied
            }
            (None, Some(_)) => EventOutcome::Stale,
            (None, None) if self.progress.is_finished(offset) => EventOutcome::Unchanged,
            // A late ack from before the task was parked must not finish it.
            (None, None) if self.parked(offset).is_some() => EventOutcome::Unchanged,
            // The message has not been read since the restart, but may have been delivered before
            // it.
            (None, None) if maybe_delivered || self.progress.attempts(offset).is_some() => {
                self.finish_range(offset, offset.next(), out);
                EventOutcome::Applied
            }
            (None, None) => EventOutcome::Unchanged,
        }
    }

    /// Returns whether `attempt` is the message's current delivery.
    pub(super) fn is_current(&self, id: SlotId, attempt: AttemptId) -> bool {
        self.holder(id) == Some(attempt)
    }

    /// Returns the id (consumer, attempt number and epoch) of the message's current delivery, or
    /// `None` if it is neither in a send queue nor in flight.
    pub(super) fn holder(&self, id: SlotId) -> Option<AttemptId> {
        let slot = self.slots.get(id);
        let (stream, number) = match slot.state() {
            SlotState::InFlight { stream, .. } => (stream, slot.attempts),
            // The client's response may arrive before the `Drained` event for this delivery.
            SlotState::Queued { stream, .. } => (stream, slot.attempts.saturating_add(1)),
            _ => return None,
        };
        Some(match self.lease(slot.offset) {
            Some(lease) => AttemptId { number, consumer: lease.consumer, epoch: lease.epoch },
            None => AttemptId {
                number,
                consumer: self.streams.get(stream)?.consumer,
                epoch: self.epoch,
            },
        })
    }
}
