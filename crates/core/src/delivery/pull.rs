//! Pulls: leases for clients that have no stream.
//!
//! All pulls of a subscription are the consumer [`ConsumerId::PULL`]. Its stream has capacity only
//! during the step that handles a pull, so nothing is prefetched. The driver detaches it when the
//! pulls have stopped, which does not affect its leases.
//!
//! Invariant: a pulled lease is journaled with its deadline, and no restart ends it earlier.

use super::event::AttemptId;
use super::on_extend::saturating_ms;
use super::records::Lease;
use super::slot::{PULLED, SlotId, SlotState};
use super::{DeliveryEngine, DeliveryNotice, EngineEffect};
use crate::ids::{ConsumerId, Tick};

/// Maximum number of leases of a subscription at which pulls still get messages.
pub const PULLED_LEASES_MAX: u32 = 10_000;

/// What one pull asks for.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct PullDemand {
    /// With 0, the pull only makes the engine read the log.
    pub messages: u32,
    /// The last message may exceed this.
    pub bytes: u32,
    /// 0 means the ack timeout.
    pub lease_ms: u64,
}

impl DeliveryEngine {
    /// Returns whether a pull is likely to get a message. It may not, because of a rate limit or
    /// because the message's key belongs to another consumer.
    pub fn has_pullable(&self) -> bool {
        self.has_window() && self.may_lease_more() && self.dispatcher.has_sendable(&self.slots)
    }

    /// Returns whether a log read is in progress, after which a pull may get more messages.
    pub fn is_reading(&self) -> bool {
        self.reader.is_fetching() || self.bodies.is_reading()
    }

    fn may_lease_more(&self) -> bool {
        self.progress.tasks().leases.len() < PULLED_LEASES_MAX as usize
    }

    pub(super) fn on_pulled(&mut self, now: Tick, demand: PullDemand, out: &mut Vec<EngineEffect>) {
        if self.streams.number(ConsumerId::PULL).is_none() {
            self.on_opened(now, ConsumerId::PULL, 0, out);
        }
        self.set_pull_demand(demand);
    }

    pub(super) fn set_pull_demand(&mut self, demand: PullDemand) {
        self.pull = demand;
        let has_capacity = demand.messages > 0 && demand.bytes > 0 && self.may_lease_more();
        let Some(number) = self.streams.number(ConsumerId::PULL) else { return };
        if let Some(stream) = self.streams.get_mut(number) {
            stream.set_capacity(has_capacity.into());
            self.dispatcher.capacity_changed(number, has_capacity);
        }
    }

    /// Returns the limit of a pulled lease and of each of its extensions.
    pub(super) fn pulled_lease_ms_max(&self) -> u64 {
        let queue = &self.config.queue;
        queue.lease_ms_max.min(queue.lease_total_ms_max).max(self.config.policy.ack_timeout_ms)
    }

    /// Leases a message to the pull of this step. Its attempt starts at once.
    pub(super) fn deliver_pulled(&mut self, now: Tick, id: SlotId, out: &mut Vec<EngineEffect>) {
        let consumer = ConsumerId::PULL;
        let timeout_ms = self.config.policy.ack_timeout_ms;
        let lease_ms = match self.pull.lease_ms {
            0 => timeout_ms,
            asked_ms => asked_ms.min(self.pulled_lease_ms_max()),
        };
        let slot = self.slots.get_mut(id);
        let offset = slot.offset;
        let attempt = slot.attempts.saturating_add(1);
        let len = slot.len;
        slot.attempts = attempt;
        slot.held_ms = saturating_ms(lease_ms);
        slot.was_dispatched = true;
        let until = now.after_ms(lease_ms);
        self.rate.take(1);
        self.transition(id, SlotState::InFlight { stream: PULLED, until });
        let holder = AttemptId { number: attempt, consumer, epoch: self.lease_epoch };
        self.record_lease(id, holder, self.wall(now), self.wall(until), out);
        if attempt > 1 {
            out.push(EngineEffect::Note(DeliveryNotice::Redelivery(offset)));
        }
        out.push(EngineEffect::Deliver { consumer, offset, attempt, ticket: 0 });
        self.evict_sent(id, out);
        self.set_pull_demand(PullDemand {
            messages: self.pull.messages.saturating_sub(1),
            bytes: self.pull.bytes.saturating_sub(len),
            ..self.pull
        });
    }

    /// Returns the rest of a pulled lease after a restart. A clock that was set back cannot make
    /// that longer than the whole lease.
    pub(super) fn pulled_lease_left_ms(&self, now: Tick, lease: &Lease) -> u64 {
        lease.until.0.saturating_sub(self.wall(now).max(lease.since).0)
    }
}
