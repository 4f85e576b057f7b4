//! The delivery queue between a topic's actor and one consumer's connection.
//!
//! The actor pushes deliveries, and the connection takes them as HTTP/2 flow control allows. A
//! message counts as delivered only once taken: until then no timer runs and no attempt is used.
//! The connection therefore reports how many it took, and when it closes, through [`ActorSignals`].
//!
//! Nothing here blocks, so the pushing side bounds the queue: the subscription engine never exceeds
//! [`ConsumerProtocol::queue_len_max`], and the fan-out drops the oldest messages.

use super::FeatureMark;
use super::last_retries::LastRetry;
use super::ownership::OwnershipCheck;
use super::posted_offer::OfferSlot;
use super::ready_queue::ReadyQueueSlot;
use crate::Few;
use danube_broker_access::peer::Connection;
use danube_broker_access::shares::Permit;
use danube_broker_telemetry::Clock;
use danube_core::delivery::{AttemptId, ConsumerKind};
use danube_core::ownership::DrainReason;
use danube_core::prefetch::CacheLines;
use danube_core::task::attribute::ROOT;
use danube_core::{ConsumerId, Fault, Offset, RetryPolicy, SubscriptionId};
use danube_wire::status::to_status;
use danube_wire::stream::Delivered;
use futures::task::AtomicWaker;
use parking_lot::Mutex;
use std::collections::VecDeque;
use std::num::NonZeroU32;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};
use std::sync::{Arc, OnceLock, Weak};
use std::task::{Context, Poll, Waker};
use tokio::sync::Notify;
use tonic::Status;

/// The protocol of the client that reads a delivery queue.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ConsumerProtocol {
    /// A client of the compatible API. It buffers messages itself, and its acks do not identify the
    /// delivery attempt.
    Compatible(Option<Connection>),
    /// A client of `danube.stream.v1`, which grants flow control credit and identifies the delivery
    /// attempt in each ack.
    Native {
        /// Requested limit on the subscription's in-flight messages.
        in_flight_max: Option<NonZeroU32>,
        kind: ConsumerKind,
        /// The retry options for the messages that this consumer gets.
        retry: RetryPolicy,
    },
}

impl ConsumerProtocol {
    pub fn kind(self) -> ConsumerKind {
        match self {
            ConsumerProtocol::Compatible(_) => ConsumerKind::ReadsAhead,
            ConsumerProtocol::Native { kind, .. } => kind,
        }
    }

    /// Returns the maximum number of deliveries of a reliable subscription that may wait in one
    /// consumer's queue.
    pub(super) fn queue_len_max(self) -> u32 {
        match self {
            ConsumerProtocol::Compatible(_) => 32,
            ConsumerProtocol::Native { .. } => 1024,
        }
    }

    /// Returns how many deliveries the connection may take before the topic's actor must be woken.
    pub(super) fn drained_max(self) -> u32 {
        match self {
            // The client buffers messages for the application, so the actor starts their attempts
            // one at a time.
            ConsumerProtocol::Compatible(_) => 1,
            // The actor must know exactly which tasks a worker holds, in case another worker takes
            // over.
            ConsumerProtocol::Native { kind: ConsumerKind::Worker { .. }, .. } => 1,
            ConsumerProtocol::Native { .. } => self.queue_len_max() / 2,
        }
    }
}

/// The subscription epoch and lease duration that apply to a batch of deliveries.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct DeliveryTerms {
    /// The subscription epoch of the deliveries; incremented by each seek.
    pub epoch: u32,
    /// How long a consumer may hold a delivery, in milliseconds; 0 if deliveries are not
    /// acknowledged.
    pub lease_ms: u64,
}

/// Maximum number of deliveries queued for one consumer of a `NonReliable` topic.
pub const FANOUT_LEN_MAX: usize = 16_384;
/// Maximum number of bytes queued for one consumer of a `NonReliable` topic.
const FANOUT_BYTES_MAX: usize = 8 << 20;

/// Why the broker ended a consumer's stream.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum StreamEndReason {
    /// A newer stream of the same consumer replaced this one. Reconnecting would end the newer
    /// stream.
    Replaced(Fault),
    /// The topic or subscription stopped on this broker; the consumer may reconnect.
    Stopped(Fault),
    /// The topic was deleted. Reconnecting could only create a new topic of the same name.
    Deleted(Fault),
    /// The topic was unloaded as idle. A dormant consumer reattaches automatically when a message
    /// arrives.
    UnloadedIdle(Fault),
}

impl StreamEndReason {
    /// Converts the reason to a gRPC status, for a compatible API client or a broker that forwards
    /// to one.
    pub(super) fn into_status(self) -> Status {
        let is_replaced = matches!(self, StreamEndReason::Replaced(_));
        let mut status = to_status(&self.into_fault());
        if is_replaced {
            danube_wire::peer::replace(status.metadata_mut());
        }
        status
    }

    /// Returns the error to report to the client.
    pub fn into_fault(self) -> Fault {
        match self {
            StreamEndReason::Replaced(fault)
            | StreamEndReason::Stopped(fault)
            | StreamEndReason::Deleted(fault)
            | StreamEndReason::UnloadedIdle(fault) => fault,
        }
    }
}

/// Identifies one stream of one consumer. A replaced stream has an older generation.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct StreamKey {
    pub(super) subscription: SubscriptionId,
    pub(super) consumer: ConsumerId,
    pub(super) generation: u64,
}

/// Notifications to a topic's actor that bypass its mailbox, mostly from consumer streams. The
/// drained and closed lists hold each stream at most once, so the number of streams bounds them.
#[derive(Debug, Default)]
pub(super) struct ActorSignals {
    is_woken: AtomicBool,
    actor: AtomicWaker,
    /// Why the actor must stop; set once.
    stop: OnceLock<DrainReason>,
    /// Whether any subscription needs the actor to be woken when the log grows.
    wakes_on_append: AtomicBool,
    /// The topic's state in the ready queue of topics with new messages.
    pub(super) ready_slot: ReadyQueueSlot,
    /// A lease on the topic's next message, prepared for a waiting worker. A publish may journal it
    /// in the same write as that message.
    pub(super) offer: OfferSlot,
    /// Wakes the reads without a subscription when the log grows or the actor must stop.
    pub(super) followers: Notify,
    /// The number of such reads that the log has not completed.
    pub(super) pending_reads: AtomicU32,
    /// Whether the actor is between turns and must be woken when background work completes.
    waits: AtomicBool,
    /// Whether background work has completed since the actor last checked.
    has_completed: AtomicBool,
    /// The topic's feature marks, including those not yet recorded in its log.
    marks: [AtomicBool; FeatureMark::ALL.len()],
    drained: Mutex<Drained>,
    /// Whether `drained` lists a stream, so that the actor need not lock an empty list. Changed
    /// under that lock.
    has_drained: AtomicBool,
    closed: Mutex<Vec<StreamKey>>,
    /// Whether `closed` lists a stream, so that the actor need not lock an empty list. Changed
    /// under that lock.
    has_closed: AtomicBool,
}

#[derive(Debug, Default)]
struct Drained {
    streams: Few<StreamKey>,
    /// Whether the actor will run a turn within
    /// [`MEASURE_DELAY_MS`](super::actor::MEASURE_DELAY_MS) without being woken.
    is_turn_scheduled: bool,
}

impl ActorSignals {
    /// Wakes the topic's actor. Multiple wake-ups before it runs are coalesced.
    pub(super) fn wake(&self) {
        if !self.is_woken.swap(true, Ordering::AcqRel) {
            self.actor.wake();
        }
    }

    pub(super) fn has(&self, mark: FeatureMark) -> bool {
        self.marks[mark as usize].load(Ordering::Acquire)
    }

    pub(super) fn mark(&self, mark: FeatureMark) {
        if !self.marks[mark as usize].swap(true, Ordering::AcqRel) {
            self.wake();
        }
    }

    /// Signals the topic's actor to stop.
    pub(super) fn stop(&self, why: DrainReason) {
        // Keep the first reason; it is the one reported to clients.
        let _ = self.stop.set(why);
        self.followers.notify_waiters();
        self.wake();
    }

    /// Returns the stop reason if the actor has been signalled to stop.
    pub(super) fn stopping(&self) -> Option<DrainReason> {
        self.stop.get().copied()
    }

    /// Sets whether any subscription needs the actor to be woken for new messages.
    pub(super) fn set_wakes_on_append(&self, wakes_on_append: bool) {
        self.wakes_on_append.store(wakes_on_append, Ordering::SeqCst);
    }

    /// Returns whether any subscription needs the actor to be woken for new messages.
    pub(super) fn wakes_on_append(&self) -> bool {
        self.wakes_on_append.load(Ordering::SeqCst)
    }

    /// Signals that background work for the topic has completed. Work that completes during an
    /// actor turn is handled in that turn, without a wake-up.
    pub(super) fn completed(&self) {
        self.has_completed.store(true, Ordering::SeqCst);
        if self.waits.load(Ordering::SeqCst) {
            self.wake();
        }
    }

    /// Returns whether any background work has completed since the last call.
    pub(super) fn take_completed(&self) -> bool {
        self.has_completed.swap(false, Ordering::SeqCst)
    }

    /// Records whether the actor is waiting (`true`) or starting a turn (`false`). Wakes it if it
    /// starts waiting with completed work unhandled.
    pub(super) fn set_waiting(&self, waits: bool) {
        self.waits.store(waits, Ordering::SeqCst);
        if waits && self.has_completed.load(Ordering::SeqCst) {
            self.wake();
        }
    }

    /// Records whether the actor already has a turn scheduled, in which case drained streams need
    /// not wake it immediately.
    pub(super) fn set_turn_scheduled(&self, is_scheduled: bool) {
        let mut drained = self.drained.lock();
        debug_assert_eq!(self.has_drained.load(Ordering::Acquire), !drained.streams.is_empty());
        drained.is_turn_scheduled = is_scheduled;
        if !is_scheduled && !drained.streams.is_empty() {
            self.wake();
        }
    }

    /// Returns `Ready` and consumes the wake-up if the actor was woken; otherwise registers the
    /// waker.
    pub(super) fn poll_woken(&self, cx: &Context<'_>) -> Poll<()> {
        let take = || self.is_woken.swap(false, Ordering::AcqRel);
        let is_woken = take() || {
            self.actor.register(cx.waker());
            take()
        };
        if is_woken { Poll::Ready(()) } else { Poll::Pending }
    }

    pub(super) fn take_drained(&self) -> Few<StreamKey> {
        if !self.has_drained.load(Ordering::Acquire) {
            return Few::new();
        }
        let mut drained = self.drained.lock();
        self.has_drained.store(false, Ordering::Release);
        std::mem::take(&mut drained.streams)
    }

    pub(super) fn take_closed(&self) -> Vec<StreamKey> {
        if !self.has_closed.load(Ordering::Acquire) {
            return Vec::new();
        }
        let mut closed = self.closed.lock();
        self.has_closed.store(false, Ordering::Release);
        std::mem::take(&mut closed)
    }

    /// Lists a stream that has closed, and wakes the actor.
    fn add_closed(&self, key: StreamKey) {
        let mut closed = self.closed.lock();
        closed.push(key);
        self.has_closed.store(true, Ordering::Release);
        drop(closed);
        self.wake();
    }
}

struct QueueShared {
    key: StreamKey,
    signals: Arc<ActorSignals>,
    queue: Mutex<Queue>,
    /// Number of deliveries that the connection has taken and the actor has not yet accounted for.
    drained: AtomicU32,
    /// Number of taken deliveries at which the actor is woken, since it may have paused on a full
    /// queue. Smaller counts wait for its next turn.
    drained_max: u32,
    /// Whether the client closed the stream gracefully.
    is_clean: AtomicBool,
    listener: OnceLock<Listener>,
}

/// An event of a consumer's stream that must reach the connection even if the client has no flow
/// control credit.
#[derive(Debug, Clone, Copy)]
pub enum QueueNotice {
    /// A delivery was revoked.
    Revoked(Offset, AttemptId),
    /// The client must give back the deliveries that its application has not received.
    Recalled,
    /// The stream has ended, and [`QueueReader::take_end`] has the reason.
    Ended,
}

type Listener = Box<dyn Fn(QueueNotice) + Send + Sync>;

/// Lease state of a worker's delivery queue. A delivery is released only after its lease is
/// journaled; otherwise a restart could give the task to a second worker.
#[derive(Default)]
struct Grants {
    /// Pairs of (last delivery ticket, lease epoch), one per lease epoch.
    epochs: VecDeque<(u64, u32)>,
    /// The highest delivery ticket whose lease is journaled, and which may therefore be sent.
    released: u64,
}

/// A queue's deliveries, up to a given ticket, that are held back until their leases are journaled.
pub(super) struct PendingGrant(Arc<QueueShared>, u64);

impl PendingGrant {
    pub(super) fn release(self) {
        let mut queue = self.0.queue.lock();
        if let Some(grants) = &mut queue.grants {
            grants.released = grants.released.max(self.1);
        }
        let waker = queue.waker.take();
        drop(queue);
        waker.into_iter().for_each(Waker::wake);
    }
}

impl QueueShared {
    /// Reports to the actor that `count` entries have left the queue, waking it if necessary.
    fn count_drained(&self, count: u32) {
        if count == 0 {
            return;
        }
        let before = self.drained.fetch_add(count, Ordering::AcqRel);
        let mut can_defer_wake = before > 0;
        if before == 0 {
            let mut drained = self.signals.drained.lock();
            drained.streams.push(self.key);
            self.signals.has_drained.store(true, Ordering::Release);
            can_defer_wake = drained.is_turn_scheduled;
        }
        let is_due = before < self.drained_max && before.saturating_add(count) >= self.drained_max;
        if is_due || !can_defer_wake {
            self.signals.wake();
        }
    }
}

#[derive(Default)]
struct Queue {
    /// Deliveries with their subscription engine tickets. A cancelled delivery keeps its slot as
    /// `None`.
    items: VecDeque<(u64, Option<Delivered>)>,
    bytes: usize,
    /// Whether the queue has reached its byte limit. The topic's actor must then be woken whenever
    /// deliveries leave the queue, so that it can add more.
    is_full_of_bytes: bool,
    /// For a non-reliable topic, the last queued offset and the memory permit of each batch in
    /// `items`.
    permits: VecDeque<(Offset, Arc<Permit>)>,
    /// The sum of `permits`.
    charged: u64,
    terms: DeliveryTerms,
    grants: Option<Box<Grants>>,
    /// Whether the subscription is ordered.
    is_ordered: bool,
    /// A queued last retry and its ticket, until the connection takes it.
    last_retry: Option<(u64, Weak<LastRetry>)>,
    waker: Option<Waker>,
    end: StreamEndState,
}

impl Queue {
    /// Returns the highest ticket that may be sent in the next batch, and that batch's epoch and
    /// lease duration.
    fn next_terms(&mut self) -> (u64, DeliveryTerms) {
        let (Some(grants), Some((first, _))) = (&mut self.grants, self.items.front()) else {
            return (u64::MAX, self.terms);
        };
        while grants.epochs.pop_front_if(|(last, _)| *last < *first).is_some() {}
        let (last, epoch) = grants.epochs.front().copied().unwrap_or_default();
        (last.min(grants.released), DeliveryTerms { epoch, ..self.terms })
    }

    /// Gives up the memory of the non-reliable batches that have left the queue.
    fn release_permits(&mut self) {
        let first = self.items.front().and_then(|(_, first)| Some(first.as_ref()?.offset));
        let has_left = |last: Offset| first.is_none_or(|first| last < first);
        while let Some((_, permit)) = self.permits.pop_front_if(|(last, _)| has_left(*last)) {
            self.charged -= permit.amount();
        }
    }

    /// Removes the expired requests from the front of a non-reliable queue.
    fn drop_expired(&mut self) {
        let has_expired = |delivery: &Delivered| {
            let expires_at = delivery.record.task().and_then(|task| task.expires_at);
            expires_at.is_some_and(|at| at <= Clock::wall())
        };
        while let Some((_, Some(expired))) =
            self.items.pop_front_if(|(_, first)| first.as_ref().is_some_and(has_expired))
        {
            self.bytes -= queued_len(&expired);
        }
    }

    /// Removes cancelled entries from the front of the queue and returns their number.
    fn skip_cancelled(&mut self) -> u32 {
        let mut skipped = 0;
        while matches!(self.items.front(), Some((_, None))) {
            self.items.pop_front();
            skipped += 1;
        }
        skipped
    }
}

#[derive(Default)]
enum StreamEndState {
    #[default]
    Open,
    /// The stream has ended, and the reason has not yet been reported to the client.
    Pending(Box<StreamEndReason>),
    Reported,
}

/// The sending half of a consumer's delivery queue, owned by the topic's actor.
pub(super) struct ConsumerQueue {
    shared: Arc<QueueShared>,
    /// Deliveries staged during one engine step, to be enqueued together.
    staged: VecDeque<(u64, Option<Delivered>)>,
    /// The consumer's connection, if it uses the compatible API.
    pub(super) connection: Option<Connection>,
    /// Whether the consumer uses the compatible API, whose clients limit a message's size.
    pub(super) is_compatible: bool,
    pub(super) reports_starts: bool,
    pub(super) is_worker: bool,
}

/// The receiving half of a consumer's delivery queue, owned by its connection.
pub struct QueueReader {
    shared: Arc<QueueShared>,
    guard: Option<Box<OwnershipGuard>>,
}

/// Holds deliveries back while another broker may have taken over the topic.
struct OwnershipGuard {
    ownership: OwnershipCheck,
    /// Whether to hold back all deliveries, rather than only tasks that belong to a task tree.
    is_strict: bool,
}

/// Returns the number of bytes that a delivery counts towards its queue's size limit.
pub(super) fn queued_len(delivery: &Delivered) -> usize {
    delivery.record.bytes().len()
}

impl ConsumerQueue {
    /// Creates a queue that wakes the actor once the connection has taken `drained_max` deliveries.
    pub(super) fn new(
        key: StreamKey,
        signals: Arc<ActorSignals>,
        drained_max: u32,
    ) -> ConsumerQueue {
        let queue = Mutex::new(Queue::default());
        let drained = AtomicU32::new(0);
        let is_clean = AtomicBool::new(false);
        let shared = Arc::new(QueueShared {
            key,
            signals,
            queue,
            drained,
            drained_max,
            is_clean,
            listener: OnceLock::new(),
        });
        ConsumerQueue {
            shared,
            staged: VecDeque::new(),
            connection: None,
            is_compatible: false,
            reports_starts: false,
            is_worker: false,
        }
    }

    /// Returns the cache lines, apart from `self`, to prefetch before pushing a delivery.
    pub(super) fn lines(&self) -> CacheLines {
        CacheLines::shared(&self.shared)
    }

    pub(super) fn generation(&self) -> u64 {
        self.shared.key.generation
    }

    /// Returns the receiving half of the queue. Call it only once: dropping the reader tells the
    /// actor that the stream closed.
    pub(super) fn reader(&self) -> QueueReader {
        QueueReader { shared: Arc::clone(&self.shared), guard: None }
    }

    /// Sets the epoch and lease duration for subsequent deliveries. If they change, the caller must
    /// first cancel all queued deliveries.
    pub(super) fn set_terms(&self, terms: DeliveryTerms) {
        self.shared.queue.lock().terms = terms;
    }

    pub(super) fn set_ordered(&self, is_ordered: bool) {
        self.shared.queue.lock().is_ordered = is_ordered;
    }

    /// Tells `retry` when the connection takes the delivery `ticket`.
    pub(super) fn watch_last_retry(&self, ticket: u64, retry: &Arc<LastRetry>) {
        self.shared.queue.lock().last_retry = Some((ticket, Arc::downgrade(retry)));
    }

    /// Returns whether the client closed the stream gracefully.
    pub(super) fn is_clean(&self) -> bool {
        self.shared.is_clean.load(Ordering::Acquire)
    }

    /// Makes the end of the stream release its messages at once, as a graceful close does.
    pub(super) fn mark_clean(&self) {
        self.shared.is_clean.store(true, Ordering::Release);
    }

    /// Stages a delivery with its subscription engine ticket. Returns whether it is the first since
    /// the last [`push_staged`](Self::push_staged).
    pub(super) fn stage(&mut self, ticket: u64, delivery: Delivered) -> bool {
        self.staged.reserve_exact(self.staged.is_empty().into());
        self.staged.push_back((ticket, Some(delivery)));
        self.staged.len() == 1
    }

    /// Like [`stage`](Self::stage), for a delivery that must not be sent.
    pub(super) fn stage_cancelled(&mut self, ticket: u64) -> bool {
        self.staged.push_back((ticket, None));
        self.staged.len() == 1
    }

    /// Holds the staged deliveries back until their leases, or the acks before them, are journaled.
    /// Returns `None`, holding nothing back, if `epoch_of` returns no epoch for the last one.
    pub(super) fn hold_back(
        &self,
        epoch_of: impl FnOnce(Offset) -> Option<u32>,
    ) -> Option<PendingGrant> {
        let (ticket, _) = self.staged.back()?;
        let last = self.staged.iter().rev().find_map(|(_, delivery)| delivery.as_ref())?;
        let epoch = epoch_of(last.offset)?;
        let mut queue = self.shared.queue.lock();
        let epochs = &mut queue.grants.get_or_insert_default().epochs;
        epochs.pop_back_if(|(_, before)| *before == epoch);
        epochs.push_back((*ticket, epoch));
        Some(PendingGrant(Arc::clone(&self.shared), *ticket))
    }

    /// Cancels all queued deliveries if the first one, `ticket`, is ready to send but has not been
    /// taken. Returns whether it did. The connection skips the cancelled entries when it has credit
    /// again, which notifies the actor.
    pub(super) fn withdraw(&self, ticket: u64) -> bool {
        let mut queue = self.shared.queue.lock();
        let is_untaken = queue.items.front().is_some_and(|first| first.0 == ticket)
            && ticket <= queue.next_terms().0;
        if is_untaken {
            queue.items.iter_mut().for_each(|entry| entry.1 = None);
            queue.bytes = 0;
        }
        is_untaken
    }

    /// Copies the queued deliveries whose sequence numbers are in `tickets` into buffers of their
    /// own. Returns the sequence number of the newest entry.
    pub(super) fn copy_records(&self, tickets: &std::ops::Range<u64>) -> Option<u64> {
        let mut queue = self.shared.queue.lock();
        let selected = queue.items.iter_mut().filter(|(ticket, _)| tickets.contains(ticket));
        for delivery in selected.filter_map(|(_, delivery)| delivery.as_mut()) {
            delivery.record = delivery.record.copied();
        }
        queue.items.back().map(|(ticket, _)| *ticket)
    }

    /// Returns whether the first delivery is ready to send and has not been taken.
    pub(super) fn awaits_credit(&self) -> bool {
        let mut queue = self.shared.queue.lock();
        let (last, _) = queue.next_terms();
        queue.items.front().is_some_and(|(ticket, _)| *ticket <= last)
    }

    /// Cancels all deliveries that the connection has not taken. Returns the result of
    /// [`take_drained`](Self::take_drained) under the same lock, so that the count includes none of
    /// the cancelled deliveries.
    pub(super) fn withdraw_all(&self) -> u32 {
        let mut queue = self.shared.queue.lock();
        queue.items.iter_mut().for_each(|entry| entry.1 = None);
        queue.bytes = 0;
        self.take_drained()
    }

    /// Asks the client to give back what it has buffered, if it is able to.
    pub(super) fn recall(&self) {
        if self.reports_starts {
            self.notify(QueueNotice::Recalled);
        }
    }

    /// Notifies the client that a delivery was revoked, if its protocol supports that.
    pub(super) fn revoke(&self, offset: Offset, attempt: AttemptId) {
        self.notify(QueueNotice::Revoked(offset, attempt));
    }

    fn notify(&self, notice: QueueNotice) {
        if let Some(listener) = self.shared.listener.get() {
            listener(notice);
        }
    }

    /// Enqueues the staged deliveries. Returns their count and total size in bytes.
    pub(super) fn push_staged(&mut self, is_full_of_bytes: bool) -> (usize, usize) {
        let mut staged = std::mem::take(&mut self.staged);
        let count = staged.len();
        let bytes =
            staged.iter().filter_map(|(_, delivery)| delivery.as_ref()).map(queued_len).sum();
        let mut queue = self.shared.queue.lock();
        queue.bytes += bytes;
        queue.is_full_of_bytes = is_full_of_bytes;
        if queue.items.is_empty() {
            queue.items = staged;
        } else {
            queue.items.append(&mut staged)
        }
        let waker = queue.waker.take();
        drop(queue);
        if let Some(waker) = waker {
            waker.wake();
        }
        (count, bytes)
    }

    /// Cancels a delivery, so that it is never sent if the connection has not taken it yet.
    pub(super) fn cancel_delivery(&self, ticket: u64) {
        let mut queue = self.shared.queue.lock();
        if let Some(entry) = queue.items.iter_mut().find(|entry| entry.0 == ticket)
            && let Some(cancelled) = entry.1.take()
        {
            queue.bytes -= queued_len(&cancelled);
        }
        let skipped = queue.skip_cancelled();
        drop(queue);
        self.shared.count_drained(skipped);
    }

    /// Returns whether a delivery of `len` bytes fits within the queue limits of a non-reliable
    /// topic.
    pub(super) fn has_fanout_capacity(&self, len: usize) -> bool {
        let queue = self.shared.queue.lock();
        queue.items.len() < FANOUT_LEN_MAX && queue.bytes + len <= FANOUT_BYTES_MAX
    }

    /// Enqueues deliveries of a non-reliable topic, dropping the oldest if it is full. Keeps
    /// `permit` until they have left the queue. Returns the number dropped.
    pub(super) fn push_newest(&self, batch: &[Delivered], permit: &Arc<Permit>) -> u64 {
        let mut queue = self.shared.queue.lock();
        let mut dropped = 0;
        for delivery in batch {
            let len = queued_len(delivery);
            while queue.items.len() >= FANOUT_LEN_MAX
                || (!queue.items.is_empty() && queue.bytes + len > FANOUT_BYTES_MAX)
            {
                if let Some((_, Some(oldest))) = queue.items.pop_front() {
                    queue.bytes -= queued_len(&oldest);
                    dropped += 1;
                }
            }
            queue.bytes += len;
            queue.items.push_back((0, Some(delivery.clone())));
        }
        if let Some(newest) = batch.last() {
            match queue.permits.back_mut() {
                Some((last, held)) if Arc::ptr_eq(held, permit) => *last = newest.offset,
                _ => {
                    queue.charged += permit.amount();
                    queue.permits.push_back((newest.offset, Arc::clone(permit)));
                }
            }
        }
        queue.release_permits();
        let waker = queue.waker.take();
        drop(queue);
        if let Some(waker) = waker {
            waker.wake();
        }
        dropped
    }

    /// For a non-reliable topic, drops the unsent deliveries of the oldest queued batch if the
    /// queue uses more memory than `charged_max`. Returns how many it has dropped.
    pub(super) fn drop_oldest_batch(&self, charged_max: u64) -> Option<u64> {
        let mut queue = self.shared.queue.lock();
        if queue.charged <= charged_max {
            return None;
        }
        let last = queue.permits.front()?.0;
        let mut dropped = 0;
        while let Some((_, Some(oldest))) = queue.items.front()
            && oldest.offset <= last
        {
            let len = queued_len(oldest);
            queue.bytes -= len;
            queue.items.pop_front();
            dropped += 1;
        }
        queue.release_permits();
        Some(dropped)
    }

    /// Returns how many deliveries the connection has taken since the last call.
    pub(super) fn take_drained(&self) -> u32 {
        self.shared.drained.swap(0, Ordering::AcqRel)
    }

    /// Ends the stream: discards queued deliveries and reports `ended` to the client.
    pub(super) fn end(&self, ended: StreamEndReason) {
        let mut queue = self.shared.queue.lock();
        queue.items.clear();
        queue.permits.clear();
        queue.charged = 0;
        queue.bytes = 0;
        queue.end = StreamEndState::Pending(Box::new(ended));
        let waker = queue.waker.take();
        drop(queue);
        if let Some(waker) = waker {
            waker.wake();
        }
        self.notify(QueueNotice::Ended);
    }
}

impl QueueReader {
    /// Passes queued deliveries to `take`, each with the number still queued, until `fits` rejects
    /// one. Returns the epoch and lease duration that they share. When the stream ends, returns the
    /// reason once and then `None`.
    pub fn poll_take(
        &mut self,
        cx: &mut Context<'_>,
        mut fits: impl FnMut(&Delivered) -> bool,
        mut take: impl FnMut(Delivered, usize),
    ) -> Poll<Option<Result<DeliveryTerms, StreamEndReason>>> {
        let unconfirmed = self
            .guard
            .as_mut()
            .and_then(|guard| (!guard.ownership.is_confirmed(cx)).then_some(guard.is_strict));
        let shared = &self.shared;
        let mut queue = shared.queue.lock();
        let mut drained = queue.skip_cancelled();
        let mut took = false;
        let (last, terms) = queue.next_terms();
        let unconfirmed = unconfirmed.map(|is_strict| is_strict || queue.is_ordered);
        let drops_expired = terms.lease_ms == 0 && shared.signals.has(FeatureMark::Expiry);
        if drops_expired {
            queue.drop_expired();
        }
        while let Some((ticket, Some(next))) = queue.items.front()
            && *ticket <= last
            && !unconfirmed
                .is_some_and(|is_strict| is_strict || next.record.attribute(ROOT).is_some())
            && fits(next)
            && let Some((ticket, Some(delivery))) = queue.items.pop_front()
        {
            if let Some((_, retry)) = queue.last_retry.take_if(|(watched, _)| *watched == ticket)
                && let Some(retry) = retry.upgrade()
            {
                retry.on_sent();
            }
            queue.bytes -= queued_len(&delivery);
            drained += 1 + queue.skip_cancelled();
            if drops_expired {
                queue.drop_expired();
            }
            took = true;
            take(delivery, queue.items.len());
        }
        if queue.items.is_empty() {
            // A non-reliable queue reuses its buffer. Reliable deliveries arrive in their own, so
            // an idle queue frees its memory.
            match terms.lease_ms {
                0 => queue.items.clear(),
                _ => queue.items.shrink_to_fit(),
            }
        }
        if !queue.permits.is_empty() {
            queue.release_permits();
        }
        shared.count_drained(drained);
        if drained > 0 && queue.is_full_of_bytes {
            shared.signals.wake();
        }
        // Also register the waker after taking the last delivery, so that the caller is woken for
        // the next without polling again.
        if (!took || queue.items.is_empty())
            && !queue.waker.as_ref().is_some_and(|waker| waker.will_wake(cx.waker()))
        {
            queue.waker = Some(cx.waker().clone());
        }
        if took {
            return Poll::Ready(Some(Ok(terms)));
        }
        match std::mem::replace(&mut queue.end, StreamEndState::Reported) {
            StreamEndState::Open => {
                queue.end = StreamEndState::Open;
                Poll::Pending
            }
            StreamEndState::Pending(ended) => Poll::Ready(Some(Err(*ended))),
            StreamEndState::Reported => Poll::Ready(None),
        }
    }

    /// Makes the reader hold deliveries back while this broker's ownership of the topic is
    /// unconfirmed.
    pub(super) fn guard(&mut self, ownership: OwnershipCheck, is_strict: bool) {
        self.guard = Some(Box::new(OwnershipGuard { ownership, is_strict }));
    }

    /// Registers the callback that is told when a delivery is revoked or the stream ends.
    pub fn on_notice(&self, listener: Listener) {
        self.shared.listener.get_or_init(|| listener);
    }

    /// Returns whether [`poll_take`](Self::poll_take) has a delivery or the stream's end to
    /// process, and otherwise registers `waker`. A withdrawn delivery counts, because it blocks
    /// later ones until it is skipped.
    pub fn needs_take(&self, waker: &Waker) -> bool {
        let mut queue = self.shared.queue.lock();
        let (last, _) = queue.next_terms();
        let is_due =
            |(ticket, delivery): &(u64, Option<Delivered>)| *ticket <= last || delivery.is_none();
        let needs_take = queue.items.front().is_some_and(is_due)
            || matches!(queue.end, StreamEndState::Pending(_));
        if !needs_take {
            queue.waker = Some(waker.clone());
        }
        needs_take
    }

    /// Returns why the stream has ended, unless it is open or the reason was returned before.
    pub fn take_end(&mut self) -> Option<StreamEndReason> {
        let mut queue = self.shared.queue.lock();
        let StreamEndState::Pending(ended) = &queue.end else { return None };
        let ended = StreamEndReason::clone(ended);
        queue.end = StreamEndState::Reported;
        Some(ended)
    }

    /// Closes the stream gracefully: the consumer's in-flight messages are requeued without
    /// counting an attempt.
    pub fn close(self) {
        self.shared.is_clean.store(true, Ordering::Release);
    }
}

impl Drop for QueueReader {
    fn drop(&mut self) {
        self.shared.signals.add_closed(self.shared.key);
    }
}
