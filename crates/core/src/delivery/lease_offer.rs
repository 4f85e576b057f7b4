//! Lease offers. An *offer* is the lease that the engine predicts for the next task, so that a
//! publish can journal that lease with its message.
//!
//! An offer predicts a delivery, and reserves nothing. The message is read and dispatched like any
//! other. If that leads to the offered lease, the delivery needs no write of its own. Otherwise the
//! journaled lease is ended without counting an attempt.
//!
//! The driver must:
//! - let a publish take an offer only after it has submitted all earlier records;
//! - complete no fetch while a publish may still journal an offer, or has not completed;
//! - follow a journaled offer with [`OfferWritten`] or [`OfferEnded`], and send the latter if
//!   [`written_offer`](DeliveryEngine::written_offer) remains after the read and the waiting pulls.
//!
//! Invariant: the journal has exactly the engine's progress, apart from at most one predicted lease
//! that has not been granted yet.
//!
//! [`OfferWritten`]: super::EngineEvent::OfferWritten
//! [`OfferEnded`]: super::EngineEvent::OfferEnded

use super::dispatcher::Dispatcher;
use super::lease_token::LeaseToken;
use super::records::{Lease, TaskStep};
use super::slot::SlotId;
use super::{DeliveryEngine, EngineEffect, ProgressStep, PullDemand};
use crate::ids::{ConsumerId, Offset, Tick, WallMs};
use crate::policy::{RetryPolicy, SubscriptionType};
use crate::task::{KeyLimits, Priority, TaskOptions};
use std::sync::Arc;

/// How long a task must have left until it expires, to take an offer, in milliseconds.
const EXPIRY_MARGIN_MS: u64 = 500;

/// The lease that the engine expects to grant on the next message that it reads.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct LeaseOffer {
    pub offset: Offset,
    pub consumer: ConsumerId,
    pub token: Option<LeaseToken>,
    /// The lease epoch at the time of the prediction. A seek changes the epoch, and so invalidates
    /// the predicted lease.
    epoch: u32,
    /// The lease's duration if it goes to a pull request. `None` for a streaming consumer, whose
    /// lease is journaled without a deadline.
    pulled_ms: Option<u64>,
    /// The number of the last send queue entry when the lease was predicted. Queued deliveries are
    /// sent in order, so queueing any other delivery invalidates the prediction.
    last_ticket: u64,
    is_fair: bool,
    /// The retry options to journal with the lease.
    retry: RetryPolicy,
}

/// The oldest pull request that is waiting for a message.
#[derive(Debug, Clone, Copy)]
pub struct WaitingPull {
    pub demand: PullDemand,
    pub token: Option<LeaseToken>,
}

/// A predicted lease that a publish has claimed, to journal it with its message.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct TakenOffer {
    pub offer: LeaseOffer,
    /// When the lease begins.
    pub since: WallMs,
}

impl LeaseOffer {
    /// Returns whether the predicted lease may be journaled with this message. A restart would
    /// restore the lease without reading the message, so nothing in the message may delay, limit,
    /// cancel or drop the task. An expiry time well after `now` cannot, because the lease starts
    /// the task in time. Every request has one.
    pub fn accepts(&self, task: Option<&TaskOptions>, fairness_key: &str, now: WallMs) -> bool {
        let only_expires_later = |task: &TaskOptions| {
            task.expires_at.is_some_and(|at| at.0.saturating_sub(now.0) >= EXPIRY_MARGIN_MS)
                && task.deliver_at.is_none()
                && task.priority == Priority::default()
                && task.limits == KeyLimits::default()
                && task.dedup_key.is_none()
                && fairness_key.is_empty()
        };
        let is_plain = |task: &TaskOptions| {
            (!task.reorders || only_expires_later(task))
                && !task.is_retry
                && task.lineage().next().is_none()
        };
        task.is_none_or(is_plain) && (!self.is_fair || fairness_key.is_empty())
    }
}

impl TakenOffer {
    /// Returns the progress steps that record the predicted lease. They must be journaled
    /// atomically with the message.
    pub fn steps(&self) -> impl Iterator<Item = ProgressStep> + use<> {
        let LeaseOffer { offset, consumer, token, epoch, pulled_ms, retry, .. } = self.offer;
        let since = self.since;
        let until = WallMs(pulled_ms.map_or(0, |ms| since.0.saturating_add(ms)));
        let key = Arc::default();
        let lease = Lease { consumer, attempt: 1, epoch, since, until, key, root: None };
        let held = token.map(|token| TaskStep::Held(offset, token));
        let declared =
            (retry != RetryPolicy::default()).then_some(TaskStep::Declared(offset, retry));
        let steps = std::iter::once(TaskStep::Leased(offset, lease)).chain(held).chain(declared);
        steps.map(ProgressStep::from)
    }
}

impl DeliveryEngine {
    /// Predicts the lease of the next unread message, if a worker or the pull request `pull` is
    /// waiting for one and the delivery would journal nothing but that lease.
    pub fn lease_offer(&self, pull: impl FnOnce() -> Option<WaitingPull>) -> Option<LeaseOffer> {
        let has_workers =
            self.progress.tasks().outcomes.scope.is_some_and(|scope| scope.has_workers);
        if !has_workers || !self.would_dispatch_at_once() {
            return None;
        }
        let offset = self.progress.first_unfinished(self.reader.next());
        let has_capacity = |id| self.streams.of(id).is_some_and(|stream| stream.has_capacity());
        match self.members.peek_in_turn(has_capacity) {
            Some(consumer) => self.offer_to_stream(offset, consumer),
            None => pull()
                .filter(|pull| self.may_lease_more(pull.demand.leases_max))
                .map(|pull| self.offer_to_pull(offset, pull)),
        }
    }

    /// Returns the predicted lease that a publish has journaled, if it has been neither granted nor
    /// ended.
    pub fn written_offer(&self) -> Option<&LeaseOffer> {
        self.written_offer.as_ref().map(|taken| &taken.offer)
    }

    /// Returns whether a new message without task options would be dispatched at once, given a
    /// consumer with capacity.
    fn would_dispatch_at_once(&self) -> bool {
        let counts = self.slots.counts();
        counts.ready == 0
            && counts.blocked == 0
            && self.config.kind == SubscriptionType::Shared
            && !self.config.is_paused
            && !self.config.is_ordered
            && !self.rate.is_limited()
            && self.has_window()
            && self.would_fetch()
            && match &self.dispatcher {
                Dispatcher::Fair(dispatcher) => dispatcher.is_unlimited(""),
                Dispatcher::InOrder(_) | Dispatcher::PerKey(_) => true,
            }
    }

    fn offer_to_stream(&self, offset: Offset, consumer: ConsumerId) -> Option<LeaseOffer> {
        let worker = self.streams.of(consumer).filter(|stream| stream.concurrency.is_some())?;
        Some(self.offer(offset, consumer, worker.token, worker.retry()))
    }

    fn offer_to_pull(&self, offset: Offset, pull: WaitingPull) -> LeaseOffer {
        let pulled_ms = Some(self.pulled_lease_ms(pull.demand));
        let offer = self.offer(offset, ConsumerId::PULL, pull.token, pull.demand.retry);
        LeaseOffer { pulled_ms, ..offer }
    }

    fn offer(
        &self,
        offset: Offset,
        consumer: ConsumerId,
        token: Option<LeaseToken>,
        declared: RetryPolicy,
    ) -> LeaseOffer {
        LeaseOffer {
            offset,
            consumer,
            token,
            epoch: self.lease_epochs.current(),
            pulled_ms: None,
            last_ticket: self.tickets,
            is_fair: self.is_fair(),
            retry: self.retry_to_journal(declared, 0),
        }
    }

    pub(super) fn on_offer_written(&mut self, taken: Box<TakenOffer>, out: &mut Vec<EngineEffect>) {
        if let Some(unused) = self.written_offer.replace(taken) {
            self.end_offered_lease(unused.offer.offset, out);
        }
    }

    pub(super) fn on_offer_ended(&mut self, offset: Offset, out: &mut Vec<EngineEffect>) {
        self.written_offer.take_if(|taken| taken.offer.offset == offset);
        self.end_offered_lease(offset, out);
    }

    fn end_offered_lease(&mut self, offset: Offset, out: &mut Vec<EngineEffect>) {
        // Journal the end of the predicted lease, unless the record of a real lease or attempt has
        // already replaced it.
        if self.lease(offset).is_none() && self.progress.attempts(offset).is_none() {
            self.record(ProgressStep::Delivered { offset, attempt: 0 }, out);
        }
    }

    /// Grants `consumer` the lease that was journaled in advance with a message's publish, and
    /// returns the lease's age in milliseconds. If the lease does not match the actual delivery,
    /// ends it and returns `None`.
    pub(super) fn grant_offered_lease(
        &mut self,
        now: Tick,
        id: SlotId,
        consumer: ConsumerId,
        out: &mut Vec<EngineEffect>,
    ) -> Option<u64> {
        let slots = &self.slots;
        let taken =
            self.written_offer.take_if(|taken| taken.offer.offset == slots.get(id).offset)?;
        let LeaseOffer { offset, token, pulled_ms, .. } = taken.offer;
        let needed = match consumer {
            // Assume that the pull request has the authentication token for which the lease was
            // predicted. The engine's caller checks that.
            ConsumerId::PULL => {
                Some(self.offer_to_pull(offset, WaitingPull { demand: self.pull, token }))
            }
            _ => self.offer_to_stream(offset, consumer),
        };
        let age_ms = self.clock.wall_at(now).0.saturating_sub(taken.since.0);
        // Workers renew a lease after a third of its length. If more than half has passed before
        // the delivery, that renewal could come too late.
        let has_time_left = pulled_ms.is_none_or(|ms| age_ms <= ms / 2);
        if needed != Some(taken.offer) || self.slots.get(id).attempts > 0 || !has_time_left {
            self.end_offered_lease(offset, out);
            return None;
        }
        taken.steps().for_each(|step| self.progress.apply(&step));
        Some(age_ms)
    }
}
