//! One consumer's queue between its topic's actor and its connection.
//!
//! The actor pushes deliveries; the connection takes them when HTTP/2 flow control lets it. What
//! has not been taken has not been delivered: no timer runs for it, and it burns no attempt. So
//! the connection's end tells the actor how many it took ([`Signals`]), and when it went away.
//!
//! Law: nothing here waits. The queue's bound is kept by who pushes: the subscription engine never
//! hands out more than [`Wire::queue_len_max`], and the fan-out drops the oldest.

use super::Mark;
use super::arrivals::Place;
use super::ownership::Ownership;
use crate::Few;
use danube_broker_access::peer::{Connection, Role};
use danube_core::delivery::AttemptId;
use danube_core::ownership::Drain;
use danube_core::prefetch::Lines;
use danube_core::task::attribute::ROOT;
use danube_core::{ConsumerId, Fault, Offset, SubscriptionId};
use danube_wire::delivery::{Delivery, Envelope};
use danube_wire::status::to_status;
use danube_wire::stream::Delivered;
use futures::future::BoxFuture;
use futures::task::AtomicWaker;
use parking_lot::Mutex;
use std::collections::VecDeque;
use std::num::NonZeroU32;
use std::pin::Pin;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};
use std::sync::{Arc, OnceLock};
use std::task::{Context, Poll, Waker};
use tonic::Status;

/// What kind of client reads a queue.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Wire {
    /// An official client: it has a buffer of its own, and its acks name no delivery.
    Compatible(Option<Connection>),
    /// A client of `danube.stream.v1`, which says how much it takes and which delivery it means.
    Native {
        /// Messages that its subscription is to have out at most.
        in_flight_max: Option<NonZeroU32>,
        /// Messages that it holds at most, if it is a worker.
        concurrency: Option<NonZeroU32>,
    },
}

impl Wire {
    /// Deliveries of a reliable subscription that may wait in one consumer's queue.
    pub(super) fn queue_len_max(self) -> u32 {
        match self {
            Wire::Compatible(_) => 32,
            Wire::Native { .. } => 1024,
        }
    }

    /// Deliveries that a connection may take before the actor has to know.
    pub(super) fn drained_max(self) -> u32 {
        match self {
            // The attempts that its client holds back for the application begin one after the other.
            Wire::Compatible(_) => 1,
            // Who takes over from it must know what it has.
            Wire::Native { concurrency: Some(_), .. } => 1,
            Wire::Native { .. } => self.queue_len_max() / 2,
        }
    }
}

/// On what terms a queue's deliveries go out.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Terms {
    /// Which life of the subscription they belong to; raised by each seek.
    pub epoch: u32,
    /// How long a consumer may hold one, in milliseconds; 0 where nothing is acknowledged.
    pub lease_ms: u64,
}

/// Deliveries of a `NonReliable` topic that may wait in one consumer's queue.
pub const FANOUT_LEN_MAX: usize = 16_384;
/// Bytes of a `NonReliable` topic that may wait in one consumer's queue.
pub(super) const FANOUT_BYTES_MAX: usize = 8 << 20;

/// Why a stream is ended by the broker.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Ended {
    /// Another stream of the same consumer is in its place: coming back would end that one.
    Replaced(Fault),
    /// The topic stops here; the consumer can come back.
    Stopped(Fault),
    /// The topic was deleted: coming back could only make another one.
    Deleted(Fault),
    /// The topic is unloaded because nothing is to be had from it; a guest of the topic comes back
    /// by itself once there is.
    Rests(Fault),
}

impl Ended {
    /// The same for a client of the compatible services, or for the broker that relays to it.
    fn into_status(self) -> Status {
        let is_replaced = matches!(self, Ended::Replaced(_));
        let mut status = to_status(&self.into_fault());
        if is_replaced {
            danube_wire::peer::replace(status.metadata_mut());
        }
        status
    }

    /// What the client is told in words.
    pub fn into_fault(self) -> Fault {
        match self {
            Ended::Replaced(fault)
            | Ended::Stopped(fault)
            | Ended::Deleted(fault)
            | Ended::Rests(fault) => fault,
        }
    }
}

/// Which stream of which consumer; a stream that was replaced has an older generation.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct StreamKey {
    pub(super) subscription: SubscriptionId,
    pub(super) consumer: ConsumerId,
    pub(super) generation: u64,
}

/// What a topic's actor is told past its mailbox, mostly by the topic's streams. Each list holds a
/// stream at most once, so both are bounded by the number of streams.
#[derive(Debug, Default)]
pub(super) struct Signals {
    is_woken: AtomicBool,
    actor: AtomicWaker,
    /// Why the actor is to end.
    stop: OnceLock<Drain>,
    /// Whether anybody wants to know that the log grew.
    listens: AtomicBool,
    /// In the line of topics with new messages.
    pub(super) place: Place,
    /// The actor waits, and has to be woken for what completes.
    waits: AtomicBool,
    /// Something has completed that the actor did not look at.
    has_completed: AtomicBool,
    /// Which ones the topic has, whether or not its log says so yet.
    marks: [AtomicBool; Mark::ALL.len()],
    drained: Mutex<Drained>,
    closed: Mutex<Vec<StreamKey>>,
}

#[derive(Debug, Default)]
struct Drained {
    streams: Few<StreamKey>,
    /// The actor looks within [`MEASURE_DELAY_MS`](super::actor::MEASURE_DELAY_MS) by itself.
    is_looked_at: bool,
}

impl Signals {
    /// Wakes the actor; many wake-ups before it runs are one.
    pub(super) fn wake(&self) {
        if !self.is_woken.swap(true, Ordering::AcqRel) {
            self.actor.wake();
        }
    }

    pub(super) fn has(&self, mark: Mark) -> bool {
        self.marks[mark as usize].load(Ordering::Acquire)
    }

    pub(super) fn mark(&self, mark: Mark) {
        if !self.marks[mark as usize].swap(true, Ordering::AcqRel) {
            self.wake();
        }
    }

    /// Tells the actor to end.
    pub(super) fn stop(&self, why: Drain) {
        // The first reason is the one that its clients hear.
        let _ = self.stop.set(why);
        self.wake();
    }

    /// Why the actor is to end, if it is.
    pub(super) fn stopping(&self) -> Option<Drain> {
        self.stop.get().copied()
    }

    /// Says whether there is a subscription that is to hear of each new message.
    pub(super) fn listen(&self, listens: bool) {
        self.listens.store(listens, Ordering::SeqCst);
    }

    /// Whether it matters to somebody that the log has more.
    pub(super) fn listens(&self) -> bool {
        self.listens.load(Ordering::SeqCst)
    }

    /// Tells that work for the topic has completed. What completes within the actor's own turn is seen in that
    /// turn, and wakes nobody.
    pub(super) fn completed(&self) {
        self.has_completed.store(true, Ordering::SeqCst);
        if self.waits.load(Ordering::SeqCst) {
            self.wake();
        }
    }

    /// Whether anything has completed since the last call.
    pub(super) fn take_completed(&self) -> bool {
        self.has_completed.swap(false, Ordering::SeqCst)
    }

    /// The actor begins to wait, or its turn.
    pub(super) fn set_waiting(&self, waits: bool) {
        self.waits.store(waits, Ordering::SeqCst);
        if waits && self.has_completed.load(Ordering::SeqCst) {
            self.wake();
        }
    }

    /// Says whether the actor takes a turn soon, whatever happens.
    pub(super) fn set_turn_ahead(&self, is_ahead: bool) {
        let mut drained = self.drained.lock();
        drained.is_looked_at = is_ahead;
        if !is_ahead && !drained.streams.is_empty() {
            self.wake();
        }
    }

    /// Ready if there was a wake-up since it was ready last.
    pub(super) fn poll_woken(&self, cx: &Context<'_>) -> Poll<()> {
        let take = || self.is_woken.swap(false, Ordering::AcqRel);
        let is_woken = take() || {
            self.actor.register(cx.waker());
            take()
        };
        if is_woken { Poll::Ready(()) } else { Poll::Pending }
    }

    pub(super) fn take_drained(&self) -> Few<StreamKey> {
        std::mem::take(&mut self.drained.lock().streams)
    }

    pub(super) fn take_closed(&self) -> Vec<StreamKey> {
        std::mem::take(&mut self.closed.lock())
    }
}

struct Shared {
    key: StreamKey,
    signals: Arc<Signals>,
    queue: Mutex<Queue>,
    /// Taken by the connection and not yet seen by the actor.
    drained: AtomicU32,
    /// With so many the actor is woken, who may have stopped for want of room; fewer it sees in its next turn.
    drained_max: u32,
    /// The client said goodbye.
    is_clean: AtomicBool,
    revoke: OnceLock<Revoke>,
}

/// Tells a client that it holds a delivery no more, whether or not it has credit.
type Revoke = Box<dyn Fn(Offset, AttemptId) + Send + Sync>;

/// What a worker's queue has besides. A delivery leaves it only once its lease is journaled, or a restart would give the task to a
/// second worker.
#[derive(Default)]
struct Grants {
    /// The last ticket of each epoch of leases, and that epoch.
    epochs: VecDeque<(u64, u32)>,
    /// The last ticket that may leave.
    released: u64,
}

/// Deliveries that wait for the journal: those of this queue, up to this ticket.
pub(super) struct Granted(Arc<Shared>, u64);

impl Granted {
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

impl Shared {
    /// Tells the actor that so many entries left the queue.
    fn count_drained(&self, count: u32) {
        if count == 0 {
            return;
        }
        let before = self.drained.fetch_add(count, Ordering::AcqRel);
        let mut has_time = before > 0;
        if before == 0 {
            let mut drained = self.signals.drained.lock();
            drained.streams.push(self.key);
            has_time = drained.is_looked_at;
        }
        let is_due = before < self.drained_max && before.saturating_add(count) >= self.drained_max;
        if is_due || !has_time {
            self.signals.wake();
        }
    }
}

#[derive(Default)]
struct Queue {
    /// With the engine's tickets; what is void has no delivery any more, but keeps its place.
    items: VecDeque<(u64, Option<Delivered>)>,
    bytes: usize,
    terms: Terms,
    grants: Option<Box<Grants>>,
    waker: Option<Waker>,
    end: End,
}

impl Queue {
    /// Up to which ticket deliveries may leave together, and on what terms.
    fn next_terms(&mut self) -> (u64, Terms) {
        let (Some(grants), Some((first, _))) = (&mut self.grants, self.items.front()) else {
            return (u64::MAX, self.terms);
        };
        while grants.epochs.pop_front_if(|(last, _)| *last < *first).is_some() {}
        let (last, epoch) = grants.epochs.front().copied().unwrap_or_default();
        (last.min(grants.released), Terms { epoch, ..self.terms })
    }

    /// Takes void entries off the front; answers how many.
    fn skip_void(&mut self) -> u32 {
        let mut skipped = 0;
        while matches!(self.items.front(), Some((_, None))) {
            self.items.pop_front();
            skipped += 1;
        }
        skipped
    }
}

#[derive(Default)]
enum End {
    #[default]
    Open,
    /// To be told to the client once the queue is empty.
    Pending(Ended),
    Told,
}

/// The actor's end of a consumer's queue.
pub(super) struct ConsumerQueue {
    shared: Arc<Shared>,
    /// Deliveries that one step makes, to be added together.
    aside: VecDeque<(u64, Option<Delivered>)>,
    /// That of an official client.
    pub(super) connection: Option<Connection>,
}

/// The connection's end of a consumer's queue.
pub struct QueueReader {
    shared: Arc<Shared>,
    guard: Option<Box<Guard>>,
}

/// Keeps deliveries back that another broker may be making too.
struct Guard {
    ownership: Ownership,
    /// All of them, and not only tasks of a tree.
    is_strict: bool,
}

/// A stream of deliveries for an official client; it ends with a status.
pub struct ConsumerStream {
    /// `None` once its client may not have more.
    reader: Option<QueueReader>,
    envelope: Arc<Envelope>,
    /// Resolves when that is so, where it can be.
    ended: Option<BoxFuture<'static, Fault>>,
    /// Told to those who ask what the client has open, while the stream is there.
    _role: Arc<Role>,
}

impl ConsumerStream {
    pub fn new(
        reader: QueueReader,
        envelope: Arc<Envelope>,
        role: Arc<Role>,
        ended: Option<BoxFuture<'static, Fault>>,
    ) -> ConsumerStream {
        ConsumerStream { reader: Some(reader), envelope, ended, _role: role }
    }
}

/// Bytes that a delivery counts for in a queue.
pub(super) fn queued_len(delivery: &Delivered) -> usize {
    delivery.record.bytes().len()
}

impl ConsumerQueue {
    /// A queue whose actor is woken with so many deliveries that were taken.
    pub(super) fn new(key: StreamKey, signals: Arc<Signals>, drained_max: u32) -> ConsumerQueue {
        let queue = Mutex::new(Queue::default());
        let drained = AtomicU32::new(0);
        let is_clean = AtomicBool::new(false);
        let shared = Arc::new(Shared {
            key,
            signals,
            queue,
            drained,
            drained_max,
            is_clean,
            revoke: OnceLock::new(),
        });
        ConsumerQueue { shared, aside: VecDeque::new(), connection: None }
    }

    /// What a delivery touches, beside this itself.
    pub(super) fn lines(&self) -> [Lines; 2] {
        let queue = self.shared.queue.lock();
        let waker = queue.waker.as_ref().map(|waker| Lines::at(waker.data())).unwrap_or_default();
        [Lines::shared(&self.shared), waker]
    }

    pub(super) fn generation(&self) -> u64 {
        self.shared.key.generation
    }

    /// The connection's end. Handed out once: dropping it tells the actor that the stream closed.
    pub(super) fn reader(&self) -> QueueReader {
        QueueReader { shared: Arc::clone(&self.shared), guard: None }
    }

    /// Sets the terms of what is pushed from now on. What is in the queue must be void already,
    /// if they are not the same.
    pub(super) fn set_terms(&self, terms: Terms) {
        self.shared.queue.lock().terms = terms;
    }

    /// Whether the client said goodbye before it closed.
    pub(super) fn is_clean(&self) -> bool {
        self.shared.is_clean.load(Ordering::Acquire)
    }

    /// Puts a delivery with the engine's ticket aside; whether it is the first since the last
    /// [`push_filled`](Self::push_filled).
    pub(super) fn fill(&mut self, ticket: u64, delivery: Delivered) -> bool {
        self.aside.reserve_exact(self.aside.is_empty().into());
        self.aside.push_back((ticket, Some(delivery)));
        self.aside.len() == 1
    }

    /// Holds back what was put aside, if `epoch_of` knows leases for it.
    pub(super) fn hold_back(
        &self,
        epoch_of: impl FnOnce(Offset) -> Option<u32>,
    ) -> Option<Granted> {
        let (ticket, last) = self.aside.back()?;
        let epoch = epoch_of(last.as_ref()?.offset)?;
        let mut queue = self.shared.queue.lock();
        let epochs = &mut queue.grants.get_or_insert_default().epochs;
        epochs.pop_back_if(|(_, before)| *before == epoch);
        epochs.push_back((*ticket, epoch));
        Some(Granted(Arc::clone(&self.shared), *ticket))
    }

    /// Makes all entries void, if the connection could have taken the first one, `ticket`, and has not. It skips them when it has
    /// credit again, which is how the topic hears of that.
    pub(super) fn withdraw(&self, ticket: u64) -> bool {
        let mut queue = self.shared.queue.lock();
        let is_left = queue.items.front().is_some_and(|first| first.0 == ticket)
            && ticket <= queue.next_terms().0;
        if is_left {
            queue.items.iter_mut().for_each(|entry| entry.1 = None);
            queue.bytes = 0;
        }
        is_left
    }

    /// Tells the client that it holds a delivery no more, where its wire can.
    pub(super) fn revoke(&self, offset: Offset, attempt: AttemptId) {
        if let Some(revoke) = self.shared.revoke.get() {
            revoke(offset, attempt);
        }
    }

    /// Adds what was put aside; answers how many deliveries those are, and their bytes.
    pub(super) fn push_filled(&mut self) -> (usize, usize) {
        let mut aside = std::mem::take(&mut self.aside);
        let count = aside.len();
        let bytes = aside.iter().filter_map(|(_, it)| it.as_ref()).map(queued_len).sum();
        let mut queue = self.shared.queue.lock();
        queue.bytes += bytes;
        match queue.items.is_empty() {
            true => queue.items = aside,
            false => queue.items.append(&mut aside),
        }
        let waker = queue.waker.take();
        drop(queue);
        if let Some(waker) = waker {
            waker.wake();
        }
        (count, bytes)
    }

    /// A delivery is void: if the connection has not taken it, it never does.
    pub(super) fn void(&self, ticket: u64) {
        let mut queue = self.shared.queue.lock();
        if let Some(entry) = queue.items.iter_mut().find(|entry| entry.0 == ticket)
            && let Some(void) = entry.1.take()
        {
            queue.bytes -= queued_len(&void);
        }
        let skipped = queue.skip_void();
        drop(queue);
        self.shared.count_drained(skipped);
    }

    /// Whether one more delivery of `len` bytes fits the bounds of the fan-out.
    pub(super) fn has_fanout_room(&self, len: usize) -> bool {
        let queue = self.shared.queue.lock();
        queue.items.len() < FANOUT_LEN_MAX && queue.bytes + len <= FANOUT_BYTES_MAX
    }

    /// Adds deliveries of the fan-out, and drops the oldest ones where there is no room; answers how
    /// many those were.
    pub(super) fn push_newest(&self, batch: &[Delivered]) -> u64 {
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
        let waker = queue.waker.take();
        drop(queue);
        if let Some(waker) = waker {
            waker.wake();
        }
        dropped
    }

    /// How many deliveries the connection took since the last call.
    pub(super) fn take_drained(&self) -> u32 {
        self.shared.drained.swap(0, Ordering::AcqRel)
    }

    /// Ends the stream: what waits in the queue is given up, then the client is told why.
    pub(super) fn end(&self, ended: Ended) {
        let mut queue = self.shared.queue.lock();
        queue.items.clear();
        queue.bytes = 0;
        queue.end = End::Pending(ended);
        let waker = queue.waker.take();
        drop(queue);
        if let Some(waker) = waker {
            waker.wake();
        }
    }
}

impl QueueReader {
    /// Hands deliveries to `take`, each with how many are behind it, until `fits` says no to the
    /// next one, on terms that hold for all of them. Ready with `None` when there is nothing more
    /// to come.
    pub fn poll_take(
        &mut self,
        cx: &mut Context<'_>,
        mut fits: impl FnMut(&Delivered) -> bool,
        mut take: impl FnMut(Delivered, usize),
    ) -> Poll<Option<Result<Terms, Ended>>> {
        let doubt =
            self.guard.as_mut().and_then(|it| (!it.ownership.is_sure(cx)).then_some(it.is_strict));
        let shared = &self.shared;
        let mut queue = shared.queue.lock();
        let mut drained = queue.skip_void();
        let mut took = false;
        let (last, terms) = queue.next_terms();
        while let Some((ticket, Some(next))) = queue.items.front()
            && *ticket <= last
            && !doubt.is_some_and(|is_strict| is_strict || next.record.attribute(ROOT).is_some())
            && fits(next)
            && let Some((_, Some(delivery))) = queue.items.pop_front()
        {
            queue.bytes -= queued_len(&delivery);
            drained += 1 + queue.skip_void();
            took = true;
            take(delivery, queue.items.len());
        }
        if queue.items.is_empty() {
            // The fan-out fills this list again. Reliable deliveries bring their own, so that quiet queues keep none.
            match terms.lease_ms {
                0 => queue.items.clear(),
                _ => queue.items.shrink_to_fit(),
            }
        }
        shared.count_drained(drained);
        // Also after the last one, so that nobody has to ask again to hear of the next.
        if (!took || queue.items.is_empty())
            && !queue.waker.as_ref().is_some_and(|waker| waker.will_wake(cx.waker()))
        {
            queue.waker = Some(cx.waker().clone());
        }
        if took {
            return Poll::Ready(Some(Ok(terms)));
        }
        match std::mem::replace(&mut queue.end, End::Told) {
            End::Open => {
                queue.end = End::Open;
                Poll::Pending
            }
            End::Pending(ended) => Poll::Ready(Some(Err(ended))),
            End::Told => Poll::Ready(None),
        }
    }

    /// Has deliveries wait while it is not sure whose the topic is.
    pub(super) fn guard(&mut self, ownership: Ownership, is_strict: bool) {
        self.guard = Some(Box::new(Guard { ownership, is_strict }));
    }

    /// Says how the client is told of a delivery that is taken away.
    pub fn on_revoked(&self, revoke: Revoke) {
        self.shared.revoke.get_or_init(|| revoke);
    }

    /// Says goodbye: what the consumer holds goes back and is not counted as an attempt.
    pub fn close(self) {
        self.shared.is_clean.store(true, Ordering::Release);
    }
}

impl Drop for QueueReader {
    fn drop(&mut self) {
        self.shared.signals.closed.lock().push(self.shared.key);
        self.shared.signals.wake();
    }
}

impl futures::Stream for ConsumerStream {
    type Item = Result<Delivery, Status>;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        if let Some(ended) = &mut self.ended
            && let Poll::Ready(why) = ended.as_mut().poll(cx)
        {
            (self.ended, self.reader) = (None, None);
            return Poll::Ready(Some(Err(to_status(&why))));
        }
        let Some(reader) = &mut self.reader else { return Poll::Ready(None) };
        let (mut one, mut room) = (None, true);
        let fits = |_: &Delivered| std::mem::replace(&mut room, false);
        let taken = reader.poll_take(cx, fits, |delivery, _| one = Some(delivery));
        taken.map(|next| {
            let ended = next?.map_err(Ended::into_status);
            let Some(Delivered { offset, record, .. }) = one else {
                return ended.err().map(Err);
            };
            Some(Ok(Delivery::new(record, offset, Arc::clone(&self.envelope))))
        })
    }
}
