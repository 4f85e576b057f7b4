//! Pulls: leases for clients that have no stream.
//!
//! The engine treats all pull requests of a subscription as one consumer, [`ConsumerId::PULL`].
//! That consumer accepts messages only while a request is being handled, so nothing is prefetched.
//! It is detached when the requests stop, which does not affect its leases.
//!
//! Invariant: a pulled lease is journaled with its deadline, and no restart ends it earlier.

use super::consumer_kind::ConsumerKind;
use super::event::AttemptId;
use super::fetch::LOOKAHEAD_MAX;
use super::on_extend::saturating_ms;
use super::records::Lease;
use super::slot::{NIL, PULLED, SlotId, SlotState};
use super::{AttemptNotice, DeliveryEngine, DeliveryNotice, EngineEffect};
use crate::ids::{ConsumerId, Tick};
use crate::policy::RetryPolicy;

/// The default limit on a subscription's concurrent leases. Once it is reached, pull requests get
/// no messages.
pub const PULLED_LEASES_MAX: u32 = 10_000;
/// The highest [limit on concurrent leases](PullDemand::leases_max) that a pull request may ask
/// for.
pub const REQUESTED_LEASES_MAX: u32 = 120_000;
/// A subscription may exceed [`PULLED_LEASES_MAX`] only while the keys and root ids of its leases
/// take fewer bytes than this. Leases enlarge every checkpoint, so the broker lets only one
/// subscription per topic exceed that count.
const LEASE_TEXT_BYTES_MAX: usize = 8 << 20;

/// What one pull asks for.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct PullDemand {
    /// With 0, the pull only makes the engine read the log.
    pub messages: u32,
    /// The last message may exceed this.
    pub bytes: u32,
    /// 0 means the ack timeout.
    pub lease_ms: u64,
    /// Raises the limit on the subscription's leases above [`PULLED_LEASES_MAX`] for this pull.
    pub leases_max: u32,
    /// In `KeyShared`, whether the request takes several consecutive messages of a routing key. The
    /// key's later messages then wait until all of those deliveries have ended.
    pub batches_keys: bool,
    /// Enables two SQS behaviours from now on. A message group's oldest message is redelivered even
    /// while later ones are leased. The receipt of an earlier delivery can extend the latest lease.
    pub allows_overlap: bool,
    /// Whether the client runs each task that is suspected of crashing workers alone. Until such a
    /// task starts, losing the client costs it no attempt.
    pub isolates_suspects: bool,
    /// The retry options for the messages of this pull.
    pub retry: RetryPolicy,
}

impl DeliveryEngine {
    /// Returns whether a pull is likely to get a message. It may not, because of a rate limit or
    /// because the message's key belongs to another consumer.
    pub fn has_pullable(&self, demand: PullDemand) -> bool {
        !self.config.is_paused
            && self.has_window()
            && self.may_lease_more(demand.leases_max)
            && self.has_sendable()
    }

    /// Returns whether a log read is in progress, after which a pull may get more messages.
    pub fn is_reading(&self) -> bool {
        self.reader.is_fetching() || self.bodies.is_reading()
    }

    pub(super) fn may_lease_more(&self, leases_max: u32) -> bool {
        let tasks = self.progress.tasks();
        tasks.leases.len() < PULLED_LEASES_MAX as usize
            || (tasks.leases.len() < leases_max.min(REQUESTED_LEASES_MAX) as usize
                && tasks.lease_text_bytes < LEASE_TEXT_BYTES_MAX)
    }

    pub(super) fn on_pulled(
        &mut self,
        now: Tick,
        mut demand: PullDemand,
        out: &mut Vec<EngineEffect>,
    ) {
        demand.batches_keys &= !self.config.is_ordered && !self.config.is_audit_log;
        if self.streams.number(ConsumerId::PULL).is_none() {
            self.on_opened(now, ConsumerId::PULL, 0, ConsumerKind::Unbuffered, out);
        }
        if self.config.is_sqs && demand.batches_keys {
            self.dispatcher.use_sqs_order(&mut self.slots, demand.allows_overlap);
            self.late_receipts.allows_overlap = demand.allows_overlap;
        }
        self.late_receipts.allow_leases(demand.leases_max);
        let leases = self.progress.tasks().leases.len().min(demand.leases_max as usize) as u32;
        if leases > PULLED_LEASES_MAX {
            // Raise the read-ahead limit, which counts leased messages too, so that new messages
            // can still be read.
            let lookahead_min = leases.saturating_add(LOOKAHEAD_MAX);
            self.config.lookahead_max = self.config.lookahead_max.max(lookahead_min);
        }
        self.set_pull_demand(demand);
    }

    fn pull_has_capacity(&self) -> bool {
        self.pull.messages > 0 && self.pull.bytes > 0 && self.may_lease_more(self.pull.leases_max)
    }

    pub(super) fn set_pull_demand(&mut self, demand: PullDemand) {
        self.pull = demand;
        let has_capacity = self.pull_has_capacity();
        let Some(number) = self.streams.number(ConsumerId::PULL) else { return };
        if let Some(stream) = self.streams.get_mut(number) {
            stream.set_capacity(has_capacity.into());
            self.dispatcher.capacity_changed(number, has_capacity);
        }
    }

    /// Returns the limit of a pulled lease and of each of its extensions.
    pub(super) fn pulled_lease_ms_max(&self) -> u64 {
        let queue = &self.config.queue;
        let ms_max = if self.config.is_sqs { queue.sqs_lease_ms_max } else { queue.lease_ms_max };
        ms_max.min(queue.lease_total_ms_max).max(self.config.policy.ack_timeout_ms)
    }

    /// Returns the lease duration for a pull request, in milliseconds.
    pub(super) fn pulled_lease_ms(&self, demand: PullDemand) -> u64 {
        match demand.lease_ms {
            0 => self.config.policy.ack_timeout_ms,
            asked_ms => asked_ms.min(self.pulled_lease_ms_max()),
        }
    }

    /// Leases a message, and the rest of its batch, to the pull request that is being handled.
    pub(super) fn deliver_pulled(&mut self, now: Tick, id: SlotId, out: &mut Vec<EngineEffect>) {
        let batch_len = self.pull.messages;
        self.lease_to_pull(now, id, out);
        let mut last = id;
        while self.pull.batches_keys
            && let Some(follower) = self.dispatcher.follower(&self.slots, id)
            && !self.dispatcher.has_out_between(&self.slots, last, follower)
        {
            let is_allowed = self.pull_has_capacity()
                && self.has_window()
                && self.rate.wait_ms(now) == 0
                && self.slots.get(follower).has_body
                && !self.has_wait(follower)
                && !self.may_overtake_unread(follower);
            if !is_allowed {
                return self.request_batch_bodies(follower, batch_len);
            }
            self.dispatcher.mark_sent(&self.slots, follower);
            self.lease_to_pull(now, follower, out);
            last = follower;
        }
    }

    /// Reloads the evicted bodies of up to `len` messages with the same routing key, starting at
    /// `first`, if the current pull request takes batches.
    pub(super) fn request_batch_bodies(&mut self, first: SlotId, len: u32) {
        if !self.pull.batches_keys || self.dispatcher.follower(&self.slots, first).is_none() {
            return;
        }
        let mut free_bytes = self.bodies.bytes_max(&self.config).saturating_sub(self.bodies.bytes);
        let mut id = first;
        for _ in 0..len {
            if id == NIL || free_bytes == 0 || self.may_overtake_unread(id) {
                return;
            }
            self.request_body(id);
            let slot = self.slots.get(id);
            free_bytes = free_bytes.saturating_sub(slot.len.into());
            id = slot.next;
        }
    }

    /// Leases one message. Its attempt starts at once.
    fn lease_to_pull(&mut self, now: Tick, id: SlotId, out: &mut Vec<EngineEffect>) {
        let consumer = ConsumerId::PULL;
        let lease_ms = self.pulled_lease_ms(self.pull);
        let offered_age_ms = self.grant_offered_lease(now, id, consumer, out);
        let slot = self.slots.get(id);
        self.record_retry(slot.offset, slot.attempts, self.pull.retry, out);
        let slot = self.slots.get_mut(id);
        let offset = slot.offset;
        let attempt = slot.attempts.saturating_add(1);
        let len = slot.len;
        slot.attempts = attempt;
        slot.held_ms = saturating_ms(lease_ms);
        slot.was_dispatched = true;
        let until = now.after_ms(lease_ms - offered_age_ms.unwrap_or(0));
        self.rate.take(1);
        self.transition(id, SlotState::InFlight { stream: PULLED, until });
        if offered_age_ms.is_none() {
            let holder =
                AttemptId { number: attempt, consumer, epoch: self.lease_epochs.current() };
            self.record_lease(id, holder, self.clock.wall_at(now), self.clock.wall_at(until), out);
        }
        if self.pull.isolates_suspects {
            self.isolate_if_suspect(now, offset, attempt, out);
        }
        if attempt > 1 {
            out.push(EngineEffect::Note(DeliveryNotice::Redelivery(offset)));
        }
        out.push(EngineEffect::Deliver { consumer, offset, attempt, ticket: 0 });
        if offered_age_ms.is_some() {
            out.push(EngineEffect::LeaseIsDurable { consumer, offset });
        }
        self.note_attempt(id, AttemptNotice::Started, out);
        self.evict_sent(id, out);
        self.set_pull_demand(PullDemand {
            messages: self.pull.messages.saturating_sub(1),
            bytes: self.pull.bytes.saturating_sub(len),
            ..self.pull
        });
    }

    /// Returns the time left on a pull request's lease after a restart. It never exceeds the
    /// lease's full duration, even if the clock was set back.
    pub(super) fn pulled_lease_left_ms(&self, now: Tick, lease: &Lease) -> u64 {
        lease.until.0.saturating_sub(self.clock.wall_at(now).max(lease.since).0)
    }
}
