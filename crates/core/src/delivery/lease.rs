//! Durable leases, which survive a consumer reconnect and a broker restart.
//!
//! Deliveries to task workers have such leases, as do those to upstream clients on a topic where
//! they extend leases. If the holder's stream breaks or the engine restarts, the message stays in
//! flight. It is redelivered only if the holder does not reconnect in time.
//!
//! Invariant: a journaled lease exists exactly while its message is dispatched to that holder.

use super::event::{AttemptId, EventOutcome};
use super::lease_epochs::LeaseEpochs;
use super::on_extend::saturating_ms;
use super::records::{Lease, TaskStep};
use super::settlement::TaskHeartbeat;
use super::slot::{DISCONNECTED, PULLED, SlotId, SlotState, StreamId};
use super::{DeliveryEngine, EngineEffect};
use crate::ids::{ConsumerId, Offset, Tick, WallMs};
use crate::policy::SubscriptionType;

/// How long a lease is kept for a disconnected consumer, in milliseconds.
pub const RECONNECT_GRACE_MS_MAX: u64 = 15_000;
/// Shortest lease extension that is journaled, in milliseconds, unless an earlier extension of that
/// lease was journaled.
const RECORDED_MS_MIN: u64 = 10_000;

impl DeliveryEngine {
    /// Returns the persisted lease that a consumer holds on the message at `offset`, if any.
    pub fn lease(&self, offset: Offset) -> Option<&Lease> {
        self.progress.tasks().leases.get(&offset)
    }

    /// Marks the messages that were leased before a restart as in flight again, so that they are
    /// not redelivered while their consumers reconnect. Called on the engine's first step.
    pub(super) fn restore_leases(&mut self, now: Tick) {
        self.lease_epochs = LeaseEpochs::starting_at(self.clock.wall());
        for (offset, lease) in self.progress.tasks().leases.clone() {
            if let Some(root) = &lease.root {
                self.lineages.set_root(offset, root);
            }
            let key = self.dispatcher.key_id(&lease.key);
            let id = self.slots.insert(offset, key, lease.attempt, 0);
            self.dispatcher.insert(&mut self.slots, id, None);
            self.dispatcher.mark_sent(&self.slots, id);
            let (stream, left_ms) = match lease.consumer {
                ConsumerId::PULL => (PULLED, self.pulled_lease_left_ms(now, &lease)),
                _ => (DISCONNECTED, RECONNECT_GRACE_MS_MAX),
            };
            self.transition(id, SlotState::InFlight { stream, until: now.after_ms(left_ms) });
            if stream == DISCONNECTED {
                self.streams.keep_lease(lease.consumer, offset, self.progress.tasks());
            }
            let held_ms =
                self.clock.wall_at(now).0.saturating_sub(lease.since.0).saturating_add(left_ms);
            let slot = self.slots.get_mut(id);
            slot.has_body = false;
            slot.held_ms = saturating_ms(held_ms);
        }
    }

    /// Enables durable leases for prefetching clients, including for the messages that they already
    /// hold.
    pub(super) fn on_uses_leases(&mut self, now: Tick, out: &mut Vec<EngineEffect>) {
        if std::mem::replace(&mut self.uses_leases, true) {
            return;
        }
        for id in self.find_slots(|slot| slot.state().is_out() && self.lease(slot.offset).is_none())
        {
            let stream = self.holder(id).and_then(|holder| self.streams.of(holder.consumer));
            if stream.is_some_and(|stream| stream.prefetched.is_some()) {
                self.grant_lease(now, id, out);
            }
        }
    }

    /// Persists a lease for a message that was just dispatched. The lease has no stored expiry
    /// until its consumer extends it.
    pub(super) fn grant_lease(&mut self, now: Tick, id: SlotId, out: &mut Vec<EngineEffect>) {
        let Some(holder) = self.holder(id) else { return };
        let holder = AttemptId { epoch: self.lease_epochs.current(), ..holder };
        self.record_lease(id, holder, self.clock.wall_at(now), WallMs(0), out);
        if let Some(token) = self.streams.of(holder.consumer).and_then(|stream| stream.token) {
            self.on_held(self.slots.get(id).offset, token, out);
        }
    }

    /// Persists that the lease of an in-flight message was extended until `end`.
    fn record_extension(&mut self, id: SlotId, end: Tick, out: &mut Vec<EngineEffect>) {
        let Some(holder) = self.holder(id) else { return };
        let until = self.clock.wall_at(end);
        let since = WallMs(until.0.saturating_sub(self.slots.get(id).held_ms.into()));
        self.record_lease(id, holder, since, until, out);
    }

    pub(super) fn record_lease(
        &mut self,
        id: SlotId,
        AttemptId { number: attempt, consumer, epoch }: AttemptId,
        since: WallMs,
        until: WallMs,
        out: &mut Vec<EngineEffect>,
    ) {
        if !self.progress.tasks().outcomes.scope.is_some_and(|scope| scope.has_workers) {
            self.update_scope(out, |scope| scope.has_workers = true);
        }
        let slot = self.slots.get(id);
        let key = self.dispatcher.key(slot.key);
        let root = self.lineages.root(slot.offset).cloned();
        let lease = Lease { consumer, attempt, epoch, since, until, key, root };
        self.record(TaskStep::Leased(slot.offset, lease).into(), out);
    }

    /// Returns whether to reject a request that has no attempt id, because the message is now
    /// leased to a different consumer than the one that sent the request.
    ///
    /// Such a client is identified by its connection, and `is_own` selects that connection's
    /// consumers. The lease is lost if a worker holds it, or if the connection has consumers and
    /// none of them is the holder. The second rule does not apply to a first delivery, because a
    /// proxy may send a request over another consumer's connection.
    pub fn is_superseded(&self, offset: Offset, is_own: impl Fn(ConsumerId) -> bool) -> bool {
        let Some(lease) = self.lease(offset) else { return false };
        if lease.consumer == ConsumerId::PULL {
            return true;
        }
        // A holder without a stream may be about to open one on that connection.
        let Some(holder) = self.streams.of(lease.consumer) else { return false };
        let is_redelivery = lease.attempt > 1
            || self.progress.tasks().saved.get(&offset).is_some_and(|saved| saved.answer.is_some());
        holder.concurrency.is_some()
            || (is_redelivery
                && !is_own(holder.consumer)
                && self.streams.iter().any(|stream| is_own(stream.consumer)))
    }

    /// Returns the workers that have unread messages in their send queue while another worker is
    /// idle or a pull waits. Each comes with the ticket (entry number) of its oldest queued
    /// message.
    ///
    /// This happens when a worker consumes several topics: each topic's engine sees free capacity,
    /// even if a long task from another topic occupies the worker.
    pub fn stranded(&self, is_pull_waiting: impl FnOnce() -> bool) -> Vec<(ConsumerId, u64)> {
        let workers = || self.streams.iter().filter(|stream| stream.concurrency.is_some());
        let can_reassign = !self.progress.tasks().leases.is_empty()
            && self.slots.counts().queued > 0
            && self.config.kind == SubscriptionType::Shared
            && (workers().any(|stream| stream.has_capacity() && stream.queued().next().is_none())
                || is_pull_waiting());
        if !can_reassign {
            return Vec::new();
        }
        workers()
            .filter(|stream| !stream.is_busy)
            .filter_map(|stream| Some((stream.consumer, stream.queued().next()?.1)))
            .collect()
    }

    /// Returns whether any worker's send queue holds tasks that are journaled as leased but not yet
    /// sent.
    pub fn has_unsent_leases(&self) -> bool {
        let mut workers = self.streams.iter().filter(|stream| stream.concurrency.is_some());
        workers.any(|stream| stream.unsent().next().is_some())
    }

    /// Returns the number of messages that a consumer holds. Unlike [`held_by`](Self::held_by), it
    /// leaves out the tasks that wait for a worker's credit.
    pub fn running_at(&self, consumer: ConsumerId) -> u64 {
        self.streams.of(consumer).map_or(0, |stream| match stream.concurrency {
            Some(_) => stream.in_flight.into(),
            None => stream.held(),
        })
    }

    pub(super) fn on_worker_busy(&mut self, consumer: ConsumerId, out: &mut Vec<EngineEffect>) {
        let Some(number) = self.streams.number(consumer) else { return };
        let Some(stream) = self.streams.get_mut(number) else { return };
        let queued: Vec<_> = stream.queued().collect();
        stream.is_busy = !queued.is_empty();
        self.dispatcher.capacity_changed(number, stream.has_capacity());
        for (id, ticket) in queued.into_iter().rev() {
            if self.is_queued(id, number, ticket) {
                self.release_delivery(id, out);
            }
        }
    }

    /// Keeps a message leased to a consumer that has disconnected, for a grace period in which it
    /// can reconnect.
    pub(super) fn keep_for_holder(&mut self, now: Tick, id: SlotId) {
        let last = now.after_ms(RECONNECT_GRACE_MS_MAX);
        self.update_lease(id, DISCONNECTED, |until| until.min(last));
        let offset = self.slots.get(id).offset;
        if let Some(consumer) = self.lease(offset).map(|lease| lease.consumer) {
            self.streams.keep_lease(consumer, offset, self.progress.tasks());
        }
    }

    /// Moves a reconnected consumer's existing leases to its new stream.
    pub(super) fn reattach_leases(&mut self, now: Tick, consumer: ConsumerId, number: StreamId) {
        if consumer == ConsumerId::PULL {
            return;
        }
        for offset in self.streams.take_leases(consumer) {
            let lease = self.lease(offset).filter(|lease| lease.consumer == consumer);
            let Some(expires_at) = lease.map(|lease| lease.until) else { continue };
            let (Some(id), Some(stream)) = (self.slots.find(offset), self.streams.get_mut(number))
            else {
                continue;
            };
            stream.unrenewed_leases.insert(offset);
            let left_ms = expires_at
                .0
                .saturating_sub(self.clock.wall_at(now).0)
                .min(self.config.queue.lease_ms_max);
            self.update_lease(id, number, |until| until.max(now.after_ms(left_ms)));
        }
    }

    /// Moves the messages that a reconnected prefetching client has leased but never extended back
    /// to the queued state. They may still be in its buffer, so their ack timeouts must start one
    /// at a time, not all at once.
    pub(super) fn reattach_prefetched(&mut self, number: StreamId) {
        let unrenewed =
            self.streams.get(number).into_iter().flat_map(|stream| &stream.unrenewed_leases);
        let granted = |offset: &Offset| {
            let lease = self.lease(*offset).filter(|lease| !lease.is_extended())?;
            let id = self.slots.find(*offset)?;
            let state = self.slots.get(id).state();
            matches!(state, SlotState::InFlight { stream, .. } if stream == number)
                .then_some((lease.since, id))
        };
        let mut buffered: Vec<_> = unrenewed.filter_map(granted).collect();
        buffered.sort_by_key(|(since, _)| *since);
        for (_, id) in buffered {
            self.tickets += 1;
            let slot = self.slots.get_mut(id);
            let ticket = self.tickets;
            slot.attempts = slot.attempts.saturating_sub(1);
            self.transition(id, SlotState::Queued { stream: number, ticket });
            if let Some(prefetched) =
                self.streams.get_mut(number).and_then(|stream| stream.prefetched.as_mut())
            {
                prefetched.push_back((id, ticket));
            }
        }
    }

    pub(super) fn on_reclaimed(&mut self, consumer: ConsumerId, out: &mut Vec<EngineEffect>) {
        let stream = self.streams.number(consumer).and_then(|number| self.streams.get_mut(number));
        for offset in
            stream.map(|stream| std::mem::take(&mut stream.unrenewed_leases)).unwrap_or_default()
        {
            if let Some(id) = self.slots.find(offset)
                && self.lease(offset).is_some_and(|lease| lease.consumer == consumer)
            {
                self.release_delivery(id, out);
            }
        }
    }

    /// Handles a request to extend a lease. Short extensions are not persisted, because the client
    /// renews its leases after a broker restart anyway.
    pub(super) fn on_renewed(
        &mut self,
        now: Tick,
        offset: Offset,
        attempt: Option<AttemptId>,
        by_ms: u64,
        out: &mut Vec<EngineEffect>,
    ) -> EventOutcome {
        let outcome = self.on_extended(now, offset, attempt, by_ms, out);
        if let EventOutcome::Extended { for_ms } = outcome
            && self
                .lease(offset)
                .is_some_and(|lease| for_ms >= RECORDED_MS_MIN || lease.is_extended())
            && let Some(id) = self.slots.find(offset)
        {
            self.record_extension(id, now.after_ms(for_ms), out);
        }
        outcome
    }

    pub(super) fn on_reported(
        &mut self,
        now: Tick,
        offset: Offset,
        attempt: Option<AttemptId>,
        report: TaskHeartbeat,
        out: &mut Vec<EngineEffect>,
    ) -> EventOutcome {
        let TaskHeartbeat { by_ms, checkpoint, status } = report;
        let Some(id) = self.slots.find(offset) else { return EventOutcome::Stale };
        let left_ms =
            self.slots.get(id).state().timer().map_or(0, |until| until.0.saturating_sub(now.0));
        let by_ms =
            if by_ms > 0 { by_ms } else { left_ms.max(self.config.policy.ack_timeout_ms).max(1) };
        let outcome = self.on_extended(now, offset, attempt, by_ms, out);
        let EventOutcome::Extended { for_ms } = outcome else { return outcome };
        self.record_extension(id, now.after_ms(for_ms), out);
        if checkpoint.is_some() || status.is_some() {
            let reported = self.clock.wall_at(now);
            self.update_saved_state(offset, out, |saved| {
                saved.reported = reported;
                saved.checkpoint = checkpoint.unwrap_or_else(|| saved.checkpoint.clone());
                saved.status = status.unwrap_or_else(|| saved.status.clone());
            });
        }
        outcome
    }
}
