//! Makes the engine's [lease offer](danube_core::delivery::LeaseOffer), the lease that a waiting
//! worker would get on the next message, available for the next publish to journal. Then tells the
//! engine whether that lease was written.

use super::{ReliableSubscription, Turn};
use crate::topic::posted_offer::{OfferState, PostedOffer};
use crate::topic::pull::PullCall;
use danube_core::delivery::{EngineEvent, LeaseOffer, LeaseToken, TakenOffer, WaitingPull};
use danube_core::{ConsumerId, Offset, WalSyncMode};
use std::sync::Arc;

/// A lease for a waiting worker that the next publish may journal with its message. It is kept
/// until the engine learns whether that has happened.
pub(super) struct PendingOffer {
    posted: Arc<PostedOffer>,
    /// The first offset and the length of a log read that is postponed until a publish has
    /// journaled the offered lease, or the offer is withdrawn.
    pub(super) held_fetch: Option<(Offset, u32)>,
}

impl Drop for PendingOffer {
    fn drop(&mut self) {
        self.posted.close_if_open();
    }
}

/// Returns the reference to the caller's access token that is journaled with the leases of a pull
/// request.
fn journaled_token(call: &PullCall) -> Option<LeaseToken> {
    call.token.as_ref().map(|token| token.to_lease_token())
}

impl ReliableSubscription {
    fn waiting_pull(&self) -> Option<&PullCall> {
        self.pulls.as_ref()?.oldest_waiting()
    }

    fn lease_offer(&self) -> Option<LeaseOffer> {
        self.engine.lease_offer(|| {
            let call = self.waiting_pull()?;
            Some(WaitingPull { demand: call.demand, token: journaled_token(call) })
        })
    }

    /// If a worker is waiting, lets the next publish journal that worker's lease with the message
    /// at offset `tail`. All earlier subscription progress must have been submitted to the log.
    pub(in crate::topic::reliable) fn post_offer(&mut self, turn: &Turn<'_>, tail: Offset) {
        // A restart would restore the offered lease without applying the filter.
        if self.offer.is_some() || self.filter.is_some() {
            return;
        }
        let Some(offer) = self.lease_offer().filter(|offer| offer.offset == tail) else {
            return;
        };
        // In `async` mode, do not let a publish journal the lease with its message: a publish
        // completes before its write there, and a lease does not wait for a write anyway.
        if turn.topic.wal_sync_mode() == WalSyncMode::Async || turn.signals.offer.has_open_offer() {
            return;
        }
        let caller = (offer.consumer == ConsumerId::PULL)
            .then(|| self.waiting_pull().map(|call| call.caller.clone()).unwrap_or_default());
        let posted = PostedOffer::new(self.id, offer, caller);
        turn.signals.offer.post(Arc::clone(&posted));
        self.offer = Some(Box::new(PendingOffer { posted, held_fetch: None }));
    }

    /// Tells the engine whether a publish has journaled the offered lease, and withdraws an offer
    /// that is outdated or not `is_allowed`. Call it once the cached reads and the pulls have been
    /// served, and serve those again if it returns true.
    pub(in crate::topic::reliable) fn resolve_offer(
        &mut self,
        turn: &mut Turn<'_>,
        is_allowed: bool,
    ) -> bool {
        if let Some(&LeaseOffer { offset, .. }) = self.engine.written_offer() {
            self.step(turn, EngineEvent::OfferEnded { offset });
            return true;
        }
        let Some(pending) = self.offer.as_deref() else { return false };
        let posted = &pending.posted;
        let offer = posted.offer;
        let is_current = is_allowed && self.lease_offer() == Some(offer);
        let stays_open = is_current && pending.held_fetch.is_none() && !posted.is_abandoned();
        let state = if stays_open { posted.state() } else { posted.close_if_open() };
        let event = match state {
            OfferState::Open | OfferState::Writing if is_current => return false,
            OfferState::Open | OfferState::Closed => None,
            // The journal write with the message and its lease has been rolled back, and a further
            // write would probably fail too.
            OfferState::Failed if turn.log.end() <= offer.offset => None,
            OfferState::Durable(since) if is_current => {
                // The publish may have completed after the actor last read the log's end, so wait
                // until the engine fetches the message.
                if pending.held_fetch.is_none() {
                    return false;
                }
                Some(EngineEvent::OfferWritten(Box::new(TakenOffer { offer, since })))
            }
            OfferState::Writing | OfferState::Durable(_) | OfferState::Failed => {
                Some(EngineEvent::OfferEnded { offset: offer.offset })
            }
        };
        let held_fetch = self.offer.take().and_then(|pending| pending.held_fetch);
        if let Some((from, max)) = held_fetch {
            self.fetch(turn, from, max);
        }
        self.step_all(turn, event);
        true
    }

    /// Ends a lease that was journaled in advance for a different access token, so that the pull
    /// request `call` cannot receive it.
    pub(super) fn end_offer_of_other_token(&mut self, turn: &mut Turn<'_>, call: &PullCall) {
        if let Some(&LeaseOffer { offset, token, .. }) = self.engine.written_offer()
            && call.demand.messages > 0
            && token != journaled_token(call)
        {
            self.step(turn, EngineEvent::OfferEnded { offset });
        }
    }
}
