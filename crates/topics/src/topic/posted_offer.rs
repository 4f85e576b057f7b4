//! Passes a subscription's [`LeaseOffer`] from the topic's actor to the next publish. An *offer* is
//! the lease that a waiting worker would get on the next message. The publish journals it in the
//! frame of that message, which saves the delivery a write.
//!
//! The actor, the publish and the log's writer use an offered lease concurrently. Its `OfferState`
//! decides whether it is written or withdrawn.
//!
//! Invariant: an offered lease is never written after its offer is closed. If it has been written
//! already, the actor's next write follows it in the journal.

use danube_broker_telemetry::Clock;
use danube_core::delivery::{LeaseOffer, ProgressRecord, TakenOffer};
use danube_core::{SubscriptionId, WallMs};
use danube_store::{ConditionalProgress, RecordBatch};
use danube_wire::record::Record;
use parking_lot::Mutex;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};

/// Size of the largest message that is journaled together with a worker's lease, which requires
/// copying the message.
const MESSAGE_BYTES: usize = 256 << 10;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum OfferState {
    /// The lease is not written yet, although a publish may already have submitted it to the log.
    Open,
    /// The lease is in a frame that is not durable yet.
    Writing,
    /// The message and its lease are durable. The value is the lease's start time.
    Durable(WallMs),
    /// The publish has failed after its frame was made. The frame may be in the log all the same.
    Failed,
    Closed,
}

#[derive(Debug)]
pub(super) struct PostedOffer {
    subscription: SubscriptionId,
    pub(super) offer: LeaseOffer,
    /// A weak reference that shows whether the pull request for this lease is still waiting. The
    /// topic's actor is not notified when that client disconnects.
    caller: Option<Weak<()>>,
    state: Mutex<OfferState>,
}

impl PostedOffer {
    pub(super) fn new(
        subscription: SubscriptionId,
        offer: LeaseOffer,
        caller: Option<Weak<()>>,
    ) -> Arc<PostedOffer> {
        Arc::new(PostedOffer { subscription, offer, caller, state: Mutex::new(OfferState::Open) })
    }

    pub(super) fn state(&self) -> OfferState {
        *self.state.lock()
    }

    pub(super) fn is_abandoned(&self) -> bool {
        self.caller.as_ref().is_some_and(|caller| caller.strong_count() == 0)
    }

    /// Withdraws the offered lease, unless it is written or being written. Returns the new state.
    pub(super) fn close_if_open(&self) -> OfferState {
        self.change(OfferState::Open, OfferState::Closed)
    }

    /// Sets the state to `to` if it is `from`. Returns the resulting state.
    fn change(&self, from: OfferState, to: OfferState) -> OfferState {
        let mut state = self.state.lock();
        if *state == from {
            *state = to;
        }
        *state
    }

    fn claim(&self) -> bool {
        !self.is_abandoned()
            && self.change(OfferState::Open, OfferState::Writing) == OfferState::Writing
    }
}

/// Holds the lease that the topic's next publish may journal with its message, until a publish
/// takes it.
#[derive(Debug, Default)]
pub(super) struct OfferSlot {
    /// Whether `posted` is set, so that a publish need not lock an empty slot.
    is_filled: AtomicBool,
    posted: Mutex<Option<Arc<PostedOffer>>>,
}

impl OfferSlot {
    pub(super) fn has_open_offer(&self) -> bool {
        self.posted.lock().as_ref().is_some_and(|posted| posted.state() == OfferState::Open)
    }

    pub(super) fn post(&self, offer: Arc<PostedOffer>) {
        let mut posted = self.posted.lock();
        *posted = Some(offer);
        self.is_filled.store(true, Ordering::Relaxed);
    }

    /// Takes the offered lease if `batch` is a single message that qualifies for it. The caller
    /// appends the returned progress with the batch, and reports the result to the [`OfferWrite`].
    #[inline]
    pub(super) fn take(&self, batch: &RecordBatch) -> Option<(ConditionalProgress, OfferWrite)> {
        if !self.is_filled.load(Ordering::Relaxed)
            || batch.len() > 1
            || batch.byte_len() > MESSAGE_BYTES
        {
            return None;
        }
        self.take_for(&Record::parse(batch.records().next()?).ok()?)
    }

    fn take_for(&self, record: &Record) -> Option<(ConditionalProgress, OfferWrite)> {
        let task = record.task();
        let now = Clock::wall();
        let accepts = |posted: &mut Arc<PostedOffer>| {
            record.only_for().is_none()
                && posted.offer.accepts(task.as_deref(), record.fairness_key(), now)
        };
        let mut slot = self.posted.lock();
        let posted = slot.take_if(accepts)?;
        self.is_filled.store(false, Ordering::Relaxed);
        drop(slot);
        let taken = TakenOffer { offer: posted.offer, since: now };
        let subscription = posted.subscription;
        let claimed = Arc::clone(&posted);
        let progress = ConditionalProgress {
            first: taken.offer.offset,
            records: taken.steps().map(|step| ProgressRecord { subscription, step }).collect(),
            claim: Box::new(move || claimed.claim()),
        };
        Some((progress, OfferWrite { posted, since: taken.since }))
    }
}

/// An offered lease that a publish has submitted with its message, until that publish completes.
pub(super) struct OfferWrite {
    posted: Arc<PostedOffer>,
    since: WallMs,
}

impl OfferWrite {
    /// Records the outcome of the publish. The caller must then wake the topic's actor.
    pub(super) fn complete(self, is_durable: bool) {
        let outcome = if is_durable { OfferState::Durable(self.since) } else { OfferState::Failed };
        self.posted.close_if_open();
        self.posted.change(OfferState::Writing, outcome);
    }
}
