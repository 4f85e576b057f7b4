//! Handles the opening, draining and closing of consumer streams.
//!
//! A delivery attempt starts when the connection takes the message from the send queue, so waiting
//! in that queue never uses up attempts. For a prefetching client it starts later, when the
//! application could have the message: when nothing else is in flight, or when the client responds
//! to a later message. The messages of a disconnected consumer become ready immediately, except for
//! those with a journaled lease.

use super::on_extend::saturated;
use super::records::Lease;
use super::slot::{SlotId, State, StreamNo};
use super::{Effect, Note, Step, Subscription};
use crate::ids::{ConsumerId, Offset, Tick};
use crate::policy::SubscriptionType;

/// The failure reason that is recorded for a delivery whose consumer disconnected.
const CONSUMER_GONE: &str = "consumer gone";

impl Subscription {
    pub(super) fn on_opened(
        &mut self,
        now: Tick,
        consumer: ConsumerId,
        room: u32,
        out: &mut Vec<Effect>,
    ) {
        // If this replaces a stream of the same consumer, its messages are redelivered and it keeps
        // its position in the attach order.
        self.end_stream(now, consumer, false, out);
        let number = self.streams.open(consumer, room);
        self.gate.room_changed(number, room > 0);
        self.inherit(now, consumer, number);
        if !self.members.any_open() {
            self.horizon = self.tail;
        }
        self.members.open(consumer);
        self.gate.members_changed(&self.slots);
    }

    pub(super) fn on_drained(
        &mut self,
        now: Tick,
        consumer: ConsumerId,
        count: u32,
        out: &mut Vec<Effect>,
    ) {
        let Some(number) = self.streams.number(consumer) else { return };
        let was_full = !self.streams.has_room(number);
        for _ in 0..count {
            let stream = self.streams.get_mut(number);
            let Some((id, ticket)) = stream.and_then(|stream| stream.pop()) else { break };
            if !self.is_queued(id, number, ticket) {
                continue;
            }
            match self.streams.get_mut(number).and_then(|stream| stream.ahead.as_mut()) {
                Some(ahead) => ahead.push_back((id, ticket)),
                None => self.start(now, id, number, out),
            }
        }
        if was_full && self.streams.has_room(number) {
            self.gate.room_changed(number, true);
        }
        self.hand_over(now, number, out);
    }

    pub(super) fn on_reads_ahead(&mut self, consumer: ConsumerId) {
        let Some(number) = self.streams.number(consumer) else { return };
        if let Some(stream) = self.streams.get_mut(number) {
            stream.ahead.get_or_insert_default();
        }
        self.inherit_ahead(number);
    }

    /// Starts the delivery attempt of a prefetching client's oldest buffered message, if the client
    /// has no message in flight.
    pub(super) fn hand_over(&mut self, now: Tick, number: StreamNo, out: &mut Vec<Effect>) {
        while let Some(stream) = self.streams.get_mut(number)
            && stream.in_flight == 0
            && let Some((id, ticket)) = stream.next_ahead(u64::MAX)
        {
            if self.is_queued(id, number, ticket) {
                self.start(now, id, number, out);
            }
        }
    }

    /// Starts the delivery attempts of all messages that a prefetching client buffered before
    /// `ticket`. A response to that delivery shows that the application has received them.
    pub(super) fn seen(&mut self, now: Tick, number: StreamNo, ticket: u64, out: &mut Vec<Effect>) {
        while let Some(stream) = self.streams.get_mut(number)
            && let Some((id, earlier)) = stream.next_ahead(ticket)
        {
            if earlier < ticket && self.is_queued(id, number, earlier) {
                self.start(now, id, number, out);
            }
        }
    }

    /// Releases a prefetching client's buffered messages after an ack timeout, without counting
    /// attempts. Applies only if other `Shared` consumers can take them, or if the expired lease
    /// predates this stream, since its messages may never have arrived.
    pub(super) fn relieve(&mut self, number: StreamNo, offset: Offset, out: &mut Vec<Effect>) {
        let others = self.config.kind == SubscriptionType::Shared && self.streams.len() > 1;
        let Some(stream) = self.streams.get_mut(number) else { return };
        if !stream.inherited.remove(&offset) && !others {
            return;
        }
        let ahead = stream.ahead.as_mut().map(std::mem::take).unwrap_or_default();
        for (id, ticket) in ahead {
            if self.is_queued(id, number, ticket) {
                self.give_back(id, out);
            }
        }
    }

    pub(super) fn on_closed(
        &mut self,
        now: Tick,
        consumer: ConsumerId,
        clean: bool,
        out: &mut Vec<Effect>,
    ) {
        if self.end_stream(now, consumer, clean, out) {
            self.members.close(consumer);
            self.gate.members_changed(&self.slots);
        }
    }

    pub(super) fn on_detached(&mut self, now: Tick, consumer: ConsumerId, out: &mut Vec<Effect>) {
        self.end_stream(now, consumer, false, out);
        self.members.detach(consumer);
        self.gate.members_changed(&self.slots);
    }

    /// Starts a delivery attempt: counts it, marks the message as in flight and starts its ack
    /// timeout.
    pub(super) fn start(&mut self, now: Tick, id: SlotId, stream: StreamNo, out: &mut Vec<Effect>) {
        let timeout_ms = self.config.policy.ack_timeout_ms;
        let slot = self.slots.get_mut(id);
        let (offset, attempt) = (slot.offset, slot.attempts.saturating_add(1));
        (slot.attempts, slot.held_ms) = (attempt, saturated(timeout_ms));
        self.put(id, State::InFlight { stream, until: now.after_ms(timeout_ms) });
        if attempt > 1 {
            out.push(Effect::Note(Note::Redelivery(offset)));
        }
        // A delivery that crashes both consumer and broker must still count. Redeliveries, and
        // messages that may have been in flight before the restart, are therefore journaled when
        // they are sent.
        if (attempt > 1 || offset < self.suspect_end) && self.lease(offset).is_none() {
            self.record(Step::Delivered { offset, attempt }, out);
        }
    }

    /// Closes a consumer's stream, and releases, fails or keeps each of its messages. Returns
    /// `false` if the consumer had no stream.
    fn end_stream(
        &mut self,
        now: Tick,
        consumer: ConsumerId,
        clean: bool,
        out: &mut Vec<Effect>,
    ) -> bool {
        let Some(number) = self.streams.number(consumer) else { return false };
        let Some((_, stream)) = self.streams.close(consumer) else { return false };
        self.gate.room_changed(number, false);
        for (id, ticket) in stream.queued() {
            if self.is_queued(id, number, ticket) {
                self.give_back(id, out);
            }
        }
        let is_held = |state| matches!(state, State::InFlight { stream, .. } if stream == number);
        let held = match stream.in_flight {
            0 => Vec::new(),
            _ => self.slots_that(|slot| is_held(slot.state())),
        };
        // A prefetching client cannot close gracefully, so its lease is kept only if it has
        // extended it.
        let is_kept = |lease: &Lease| stream.ahead.is_none() || lease.is_extended();
        for id in held {
            if clean {
                self.give_back(id, out);
            } else if self.lease(self.slots.get(id).offset).is_some_and(is_kept) {
                self.keep_for_holder(now, id);
            } else {
                self.consumer_gone(now, id, out);
            }
        }
        true
    }

    pub(super) fn consumer_gone(&mut self, now: Tick, id: SlotId, out: &mut Vec<Effect>) {
        out.push(Effect::Note(Note::ConsumerGone(self.slots.get(id).offset)));
        self.fail(now, id, CONSUMER_GONE.to_owned(), 0, out);
    }

    /// Makes a dispatched message ready again, without counting the delivery as an attempt.
    pub(super) fn give_back(&mut self, id: SlotId, out: &mut Vec<Effect>) {
        let slot = self.slots.get_mut(id);
        let has_counted = matches!(slot.state(), State::InFlight { .. });
        slot.attempts = slot.attempts.saturating_sub(has_counted.into());
        let (offset, attempt) = (slot.offset, slot.attempts);
        self.put(id, State::Ready);
        let is_leased = self.lease(offset).is_some();
        // Change the epoch, because the next delivery has the same attempt number and may go to the
        // same worker.
        self.lease_epoch = self.lease_epoch.wrapping_add(is_leased.into());
        if is_leased
            || self.progress.attempts(offset).is_some_and(|recorded| recorded.count != attempt)
        {
            self.record(Step::Delivered { offset, attempt }, out);
        }
    }

    pub(super) fn is_queued(&self, id: SlotId, stream: StreamNo, ticket: u64) -> bool {
        self.slots.state_of(id) == Some(State::Queued { stream, ticket })
    }
}
