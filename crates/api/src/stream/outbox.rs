//! The writing half of a session: buffers responses and sends them to the client together with
//! deliveries.
//!
//! Responses come from the log's writer thread, from topics and from the reading half. Deliveries
//! stay in the consumers' queues until there is credit, and [`Turns`] schedules those queues
//! fairly.
//!
//! Invariant: every batch or settlement passed to a topic gets exactly one response. Deliveries
//! exceed the client's credit by at most one message that starts within it. The buffer for a client
//! that does not read is bounded.

use super::consumers::{Joined, Seat};
use super::refusal::Refused;
use danube_broker_access::peer::{Role, Serves};
use danube_broker_topics::FastMap;
use danube_broker_topics::Rest;
use danube_broker_topics::topic::{BatchFault, Ended, QueueReader, Terms};
use danube_core::prefetch::Lines;
use danube_core::turns::{Share, Turns};
use danube_core::{SubscriptionName, TopicId, TopicPattern};
use danube_store::Appended;
use danube_wire::proto::stream as proto;
use danube_wire::stream::{BrokerFrame, Delivered, Deliveries};
use parking_lot::Mutex;
use std::mem;
use std::pin::Pin;
use std::sync::atomic::{AtomicU32, Ordering};
use std::sync::{Arc, Weak};
use std::task::{self, Poll, Wake, Waker};
use tokio::sync::Notify;
use tokio::task::AbortHandle;
use tonic::Status;

/// Limit on unsent responses, and separately on requests that await a topic's response. At either
/// limit the session stops reading requests. The refusals of one batch can exceed it.
const ANSWERS_MAX: usize = 16_384;
/// Maximum number of deliveries in one frame.
const FRAME_LEN_MAX: u64 = 512;
/// Size in bytes at which no further delivery is added to a frame.
const FRAME_BYTES_MAX: u64 = 256 << 10;

/// The state that both halves of a session share: unsent responses and the consumers' delivery
/// queues.
#[derive(Default)]
pub(super) struct Outbox {
    state: Mutex<State>,
    /// Notified when the writing half has drained the buffered responses.
    taken: Notify,
    /// Notified when dormant queues need to be reattached to their topics.
    returning: Notify,
}

#[derive(Default)]
struct State {
    ready: proto::BrokerFrame,
    /// Number of batches and settlements that were passed to a topic and await its response.
    under_way: usize,
    /// Closing producers, each with its count of pending batches. The close is confirmed when that
    /// reaches zero.
    closing: Vec<(u32, Arc<AtomicU32>)>,
    /// The topic of each open producer, by producer number.
    producers: FastMap<u32, TopicId>,
    consumers: FastMap<u32, Consumer>,
    turns: Turns,
    queues: FastMap<u32, Queue>,
    returns: Vec<Return>,
    last_queue: u32,
    waker: Option<Waker>,
    end: Option<Result<(), Status>>,
    is_told: bool,
    /// Whether the session ends without waiting for pending responses.
    is_abandoned: bool,
}

#[derive(Default)]
struct Consumer {
    /// `None` if the consumer's open request was invalid.
    subscription: Option<SubscriptionName>,
    /// Number of this consumer's settlements that await a response.
    under_way: usize,
    /// Whether to close the consumer as soon as it has no pending settlements.
    is_closing: bool,
}

/// The queue of deliveries from one topic to one consumer.
struct Queue {
    consumer: u32,
    topic: String,
    place: Place,
    /// Marks this queue as ready in the session's delivery scheduler.
    waker: Waker,
}

/// Whether a delivery queue is attached to a loaded topic or dormant.
enum Place {
    AtTopic(Arc<Seat>, QueueReader),
    /// The topic was unloaded because it had nothing to deliver.
    Resting {
        topic: (TopicId, Option<TopicPattern>),
        _rest: Rest,
        is_returning: bool,
    },
}

/// A request to reattach a dormant queue to its topic. The reading half runs it in the background.
pub(super) struct Return {
    pub(super) queue: u32,
    pub(super) consumer: u32,
    pub(super) topic: (TopicId, Option<TopicPattern>),
}

/// Wakes a session when one of its queues has deliveries.
struct Bell {
    outbox: Weak<Outbox>,
    queue: u32,
}

impl Wake for Bell {
    fn wake(self: Arc<Bell>) {
        if let Some(outbox) = self.outbox.upgrade() {
            outbox.tell(|state| state.turns.ready(self.queue));
        }
    }
}

impl Outbox {
    fn tell<T>(&self, change: impl FnOnce(&mut State) -> T) -> T {
        let mut state = self.state.lock();
        let changed = change(&mut state);
        let waker = state.waker.take();
        drop(state);
        if let Some(waker) = waker {
            waker.wake();
        }
        changed
    }

    /// Waits until the outbox has capacity for more responses. This is the session's backpressure.
    pub(super) async fn room(&self) {
        loop {
            let taken = self.taken.notified();
            if self.state.lock().has_room() {
                return;
            }
            taken.await;
        }
    }

    /// Detaches the session's consumers now, and ends the session once all pending responses are
    /// sent.
    pub(super) fn end(&self, status: Option<Status>) {
        let queues = self.tell(|state| {
            state.end = Some(status.map_or(Ok(()), Err));
            mem::take(&mut state.queues)
        });
        drop(queues);
    }

    /// Lets the session end without waiting for pending responses, which may never arrive.
    pub(super) fn abandon(&self) {
        self.tell(|state| state.is_abandoned = true);
    }

    /// Registers an attached producer and queues its `ProducerOpened` response.
    pub(super) fn producer_opened(&self, opened: proto::ProducerOpened, topic: TopicId) {
        self.tell(|state| {
            state.producers.insert(opened.producer, topic);
            state.ready.producers_opened.push(opened);
        });
    }

    /// Unregisters a producer, and queues `ProducerClosed` once its count of pending batches is
    /// zero.
    pub(super) fn close_producer(&self, producer: u32, under_way: Arc<AtomicU32>) {
        self.tell(|state| {
            state.producers.remove(&producer);
            state.closing.push((producer, under_way));
            state.close_idle_producers();
        });
    }

    /// Queues a response that rejects `count` messages or, if `count` is 0, the request to open the
    /// producer.
    pub(super) fn refuse(&self, producer: u32, first_sequence: u64, count: u32, refused: Refused) {
        self.tell(|state| {
            state.ready.refusals.push(refusal(producer, first_sequence, count, refused));
        });
    }

    /// Registers a consumer. Returns `false` if the session already has a consumer with that
    /// number.
    pub(super) fn open_consumer(
        &self,
        consumer: u32,
        subscription: Option<SubscriptionName>,
    ) -> bool {
        let known = Consumer { subscription, ..Consumer::default() };
        let mut state = self.state.lock();
        state.turns.open(consumer) && state.consumers.insert(consumer, known).is_none()
    }

    /// Queues the result of a consumer's request to join a topic, and on success creates its
    /// delivery queue.
    pub(super) fn joined(
        self: &Arc<Outbox>,
        consumer: u32,
        topic: String,
        joined: Result<Joined, Refused>,
    ) {
        self.tell(|state| match joined {
            Ok(joined) => state.join(consumer, topic, joined, Arc::downgrade(self)),
            Err(refused) => state.ready.left.push(left(consumer, 0, topic, refused)),
        });
    }

    /// Notifies the client that a consumer has joined all topics that matched `pattern` when it
    /// subscribed.
    pub(super) fn follows(&self, consumer: u32, pattern: &TopicPattern) {
        let topic = pattern.to_string();
        let told = proto::Joined { consumer, topic, ..Default::default() };
        self.tell(|state| state.ready.joined.push(told));
    }

    /// Adds flow-control credit that the client granted to a consumer.
    pub(super) fn give(&self, credit: proto::Credit) {
        let proto::Credit { consumer, messages, bytes } = credit;
        self.tell(|state| state.turns.give(consumer, messages.into(), bytes));
    }

    /// Returns whether the session has this delivery queue, attached or dormant.
    pub(super) fn has(&self, queue: u32) -> bool {
        self.state.lock().queues.contains_key(&queue)
    }

    /// Prefetches the topic attachments of these queues into the CPU cache.
    pub(super) fn prefetch(&self, queues: impl Iterator<Item = u32> + Clone) {
        let state = self.state.lock();
        let seats = queues.filter_map(|queue| match &state.queues.get(&queue)?.place {
            Place::AtTopic(seat, _) => Some(seat),
            Place::Resting { .. } => None,
        });
        seats.clone().for_each(|seat| Lines::shared(seat).prefetch());
        seats.for_each(|seat| seat.prefetch());
    }

    /// Returns a queue's consumer number and topic attachment, or `None` if the queue is unknown or
    /// dormant.
    pub(super) fn seat(&self, queue: u32) -> Option<(u32, Arc<Seat>)> {
        let state = self.state.lock();
        let known = state.queues.get(&queue)?;
        match &known.place {
            Place::AtTopic(seat, _) => Some((known.consumer, Arc::clone(seat))),
            // A dormant consumer has no messages in flight.
            Place::Resting { .. } => None,
        }
    }

    /// Waits until dormant queues need to be reattached to their topics, and returns those
    /// requests.
    pub(super) async fn returns(&self) -> Vec<Return> {
        loop {
            let returning = self.returning.notified();
            let returns = mem::take(&mut self.state.lock().returns);
            if !returns.is_empty() {
                return returns;
            }
            returning.await;
        }
    }

    /// Completes the reattachment of a dormant queue. On failure, removes the queue and notifies
    /// the client.
    pub(super) fn returned(self: &Arc<Outbox>, queue: u32, joined: Result<Joined, Refused>) {
        self.tell(|state| match joined {
            Ok(Joined { seat, reader, .. }) => match state.queues.get_mut(&queue) {
                Some(known) => {
                    tell_revoked(&reader, Arc::downgrade(self), queue);
                    known.place = Place::AtTopic(Arc::new(seat), reader);
                    state.turns.ready(queue);
                }
                // The consumer has closed meanwhile.
                None => reader.close(),
            },
            Err(refused) => {
                state.turns.leave(queue);
                if let Some(Queue { consumer, topic, .. }) = state.queues.remove(&queue) {
                    state.ready.left.push(left(consumer, queue, topic, refused));
                }
            }
        });
    }

    /// Queues a settlement response that needs no round trip to the topic.
    pub(super) fn settled(&self, settled: proto::Settled) {
        self.tell(|state| state.settled(settled));
    }

    /// Closes a consumer once all its pending settlements have a response.
    pub(super) fn close_consumer(&self, consumer: u32) {
        self.tell(|state| match state.consumers.get_mut(&consumer) {
            Some(known) if known.under_way > 0 => known.is_closing = true,
            _ => state.close_consumer(consumer),
        });
    }
}

impl Serves for Outbox {
    fn tell(&self, roles: &mut Vec<Role>) {
        let state = self.state.lock();
        roles.extend(state.producers.values().copied().map(Role::Producer));
        roles.extend(state.queues.values().filter_map(|queue| {
            let subscription = state.consumers.get(&queue.consumer)?.subscription.clone()?;
            let (topic, id) = match &queue.place {
                Place::AtTopic(seat, _) => (seat.topic().0, Some(seat.id)),
                Place::Resting { topic, .. } => (topic.0, None),
            };
            Some(Role::Consumer { topic, subscription, id })
        }));
    }
}

/// Registers a callback that reports revoked deliveries to the client as stale. The number of
/// reports is bounded by the messages that the client has in flight.
fn tell_revoked(reader: &QueueReader, outbox: Weak<Outbox>, queue: u32) {
    reader.on_revoked(Box::new(move |offset, attempt| {
        let range = proto::Range {
            first: offset.0,
            count: 1,
            attempt: attempt.number,
            epoch: attempt.epoch,
        };
        if let Some(outbox) = outbox.upgrade() {
            outbox.settled(proto::Settled { queue, stale: vec![range], ..Default::default() });
        }
    }));
}

pub(super) fn refusal(
    producer: u32,
    first_sequence: u64,
    count: u32,
    refused: Refused,
) -> proto::PublishRefusal {
    let Refused { refusal, reason, retry_after_ms } = refused;
    let refusal = refusal.into();
    proto::PublishRefusal { producer, first_sequence, count, refusal, reason, retry_after_ms }
}

fn left(consumer: u32, queue: u32, topic: String, refused: Refused) -> proto::Left {
    let Refused { refusal, reason, retry_after_ms } = refused;
    proto::Left { consumer, queue, topic, why: refusal.into(), reason, retry_after_ms }
}

impl State {
    fn answers(&self) -> usize {
        let ready = &self.ready;
        let of_producers = ready.producers_opened.len()
            + ready.acks.len()
            + ready.refusals.len()
            + ready.producers_closed.len();
        let of_consumers = ready.joined.len()
            + ready.settled.len()
            + ready.left.len()
            + ready.consumers_closed.len();
        of_producers + of_consumers
    }

    fn has_room(&self) -> bool {
        self.answers() < ANSWERS_MAX && self.under_way < ANSWERS_MAX
    }

    /// Queues `ProducerClosed` for each closing producer that has no pending batches left.
    fn close_idle_producers(&mut self) {
        let idle =
            |(_, under_way): &mut (u32, Arc<AtomicU32>)| under_way.load(Ordering::Acquire) == 0;
        let closed = self.closing.extract_if(.., idle);
        let closed = closed.map(|(producer, _)| proto::ProducerClosed { producer });
        self.ready.producers_closed.extend(closed);
    }

    /// Queues a publish ack, merging it into the previous one if both sequence numbers and offsets
    /// are contiguous.
    fn acknowledge(&mut self, producer: u32, first_sequence: u64, appended: Appended) {
        let Appended { first, count } = appended;
        if let Some(last) = self.ready.acks.last_mut()
            && last.producer == producer
            && last.first_sequence + u64::from(last.count) == first_sequence
            && last.first_offset + u64::from(last.count) == first.0
            && let Some(together) = last.count.checked_add(count)
        {
            last.count = together;
            return;
        }
        let first_offset = first.0;
        self.ready.acks.push(proto::PublishAck { producer, first_sequence, first_offset, count });
    }

    fn join(&mut self, consumer: u32, topic: String, joined: Joined, outbox: Weak<Outbox>) {
        let Joined { seat, reader, cursor } = joined;
        let queue = self.last_queue + 1;
        if self.end.is_some() || !self.turns.join(consumer, queue) {
            // The consumer has closed meanwhile.
            return reader.close();
        }
        self.last_queue = queue;
        let (consumer_id, cursor) = (seat.id.0, cursor.0);
        let told = proto::Joined { consumer, queue, topic: topic.clone(), consumer_id, cursor };
        self.ready.joined.push(told);
        tell_revoked(&reader, outbox.clone(), queue);
        let waker = Waker::from(Arc::new(Bell { outbox, queue }));
        let place = Place::AtTopic(Arc::new(seat), reader);
        self.queues.insert(queue, Queue { consumer, topic, place, waker });
    }

    fn settled(&mut self, settled: proto::Settled) {
        let proto::Settled { id, stale, extended, failure, .. } = &settled;
        if *id > 0 || !stale.is_empty() || !extended.is_empty() || !failure.is_empty() {
            self.ready.settled.push(settled);
        }
    }

    fn close_consumer(&mut self, consumer: u32) {
        for queue in self.turns.close(consumer) {
            if let Some(Place::AtTopic(_, reader)) =
                self.queues.remove(&queue).map(|known| known.place)
            {
                reader.close();
            }
        }
        self.consumers.remove(&consumer);
        self.ready.consumers_closed.push(proto::ConsumerClosed { consumer });
    }

    /// Takes one frame's deliveries from the ready queues in turn, within each consumer's credit.
    fn deliver(&mut self) -> Vec<Deliveries> {
        let mut out = Vec::new();
        let (mut len, mut bytes) = (0, 0);
        while len < FRAME_LEN_MAX
            && bytes < FRAME_BYTES_MAX
            && let Some(share) = self.turns.next(FRAME_LEN_MAX - len)
        {
            let Some(queue) = self.queues.get_mut(&share.queue) else { continue };
            let Place::AtTopic(_, reader) = &mut queue.place else {
                self.wake(share.queue);
                continue;
            };
            let Taken { messages, bytes: size, polled, has_more } =
                take((reader, &queue.waker), share, FRAME_BYTES_MAX - bytes);
            let count = messages.len() as u64;
            (len, bytes) = (len + count, bytes + size);
            match polled {
                Poll::Ready(Some(Ok(Terms { epoch, lease_ms }))) => {
                    out.push(Deliveries { queue: share.queue, epoch, lease_ms, messages });
                    self.turns.took(share.queue, count, size, has_more);
                }
                Poll::Ready(Some(Err(Ended::Rests(_)))) => self.rest(share.queue),
                Poll::Ready(Some(Err(ended))) => self.leave(share.queue, Some(ended)),
                Poll::Ready(None) => self.leave(share.queue, None),
                Poll::Pending => self.turns.took(share.queue, 0, 0, false),
            }
        }
        out
    }

    /// Makes a queue dormant after its idle topic was unloaded.
    fn rest(&mut self, queue: u32) {
        self.turns.took(queue, 0, 0, false);
        let Some(known) = self.queues.get_mut(&queue) else { return };
        if let Place::AtTopic(seat, _) = &known.place {
            let (rest, is_needed) = seat.rest(known.waker.clone());
            known.place = Place::Resting { topic: seat.topic(), _rest: rest, is_returning: false };
            if is_needed {
                self.wake(queue);
            }
        }
    }

    /// Requests the reattachment of a dormant queue whose topic is needed again or was deleted.
    fn wake(&mut self, queue: u32) {
        self.turns.took(queue, 0, 0, false);
        let Some(known) = self.queues.get_mut(&queue) else { return };
        if let Place::Resting { topic, is_returning, .. } = &mut known.place
            && !mem::replace(is_returning, true)
        {
            self.returns.push(Return { queue, consumer: known.consumer, topic: topic.clone() });
        }
    }

    fn leave(&mut self, queue: u32, ended: Option<Ended>) {
        self.turns.leave(queue);
        if let (Some(Queue { consumer, topic, .. }), Some(ended)) =
            (self.queues.remove(&queue), ended)
        {
            let why = match &ended {
                Ended::Replaced(_) => proto::Refusal::Fenced,
                Ended::Stopped(_) | Ended::Rests(_) => proto::Refusal::Moved,
                Ended::Deleted(_) => proto::Refusal::NotFound,
            };
            let refused = Refused::new(why, ended.into_fault().message);
            self.ready.left.push(left(consumer, queue, topic, refused));
        }
    }
}

/// The deliveries taken from one queue in one scheduling turn.
struct Taken {
    messages: Vec<Delivered>,
    bytes: u64,
    polled: Poll<Option<Result<Terms, Ended>>>,
    has_more: bool,
}

fn take((reader, waker): (&mut QueueReader, &Waker), share: Share, room: u64) -> Taken {
    let (mut messages, mut has_more) = (Vec::new(), false);
    let (mut count, mut bytes) = (0, 0);
    let most = share.bytes.min(room);
    let fits = |next: &Delivered| {
        let fits = count < share.messages && bytes < most;
        if fits {
            (count, bytes) = (count + 1, bytes + next.encoded_len() as u64);
        }
        fits
    };
    let polled =
        reader.poll_take(&mut task::Context::from_waker(waker), fits, |delivery, behind| {
            if messages.is_empty() {
                // Allocate once, assuming that the remaining deliveries are as large as the first.
                let alike = 1 + FRAME_BYTES_MAX / delivery.encoded_len() as u64;
                let wanted = (1 + behind as u64).min(share.messages).min(alike);
                messages.reserve_exact(usize::try_from(wanted).unwrap_or_default());
            }
            has_more = behind > 0;
            messages.push(delivery);
        });
    Taken { messages, bytes, polled, has_more }
}

/// The writing half of a session: the stream of frames that the broker sends to the client.
pub struct Frames {
    outbox: Arc<Outbox>,
    reading: AbortHandle,
    /// Whether the stream has yielded to other tasks since it last sent a frame.
    gave_way: bool,
}

impl Frames {
    /// Creates the writing half of a session. Dropping it aborts the task that reads the session's
    /// requests.
    pub(super) fn new(outbox: Arc<Outbox>, reading: AbortHandle) -> Frames {
        Frames { outbox, reading, gave_way: false }
    }
}

impl futures::Stream for Frames {
    type Item = Result<BrokerFrame, Status>;

    fn poll_next(self: Pin<&mut Self>, cx: &mut task::Context<'_>) -> Poll<Option<Self::Item>> {
        let this = self.get_mut();
        let mut state = this.outbox.state.lock();
        let deliveries = state.deliver();
        if !state.returns.is_empty() {
            this.outbox.returning.notify_one();
        }
        if !deliveries.is_empty() || state.answers() > 0 {
            // Without deliveries, yield once, so that responses that arrive meanwhile share the
            // frame.
            this.gave_way = deliveries.is_empty() && !this.gave_way;
            if this.gave_way {
                cx.waker().wake_by_ref();
                return Poll::Pending;
            }
            let rest = mem::take(&mut state.ready);
            this.outbox.taken.notify_one();
            return Poll::Ready(Some(Ok(BrokerFrame { deliveries, rest })));
        }
        if (state.under_way == 0 || state.is_abandoned) && state.end.is_some() {
            let end = state.end.clone().filter(|_| !mem::replace(&mut state.is_told, true));
            return Poll::Ready(end.and_then(Result::err).map(Err));
        }
        state.waker = Some(cx.waker().clone());
        Poll::Pending
    }
}

impl Drop for Frames {
    fn drop(&mut self) {
        self.reading.abort();
        // Detach the consumers now, even if some of their requests are still being processed.
        self.outbox.end(None);
    }
}

/// Guard that queues the response to one published batch when dropped. The client therefore gets a
/// response even if the batch never reaches the log, for example because its topic stops.
pub(super) struct PublishAnswer {
    outbox: Arc<Outbox>,
    /// The producer's count of batches that await a response.
    under_way: Arc<AtomicU32>,
    producer: u32,
    first_sequence: u64,
    count: u32,
    result: Option<Result<Appended, BatchFault>>,
}

impl PublishAnswer {
    /// Counts a batch as pending, for both the session and its producer, until the returned guard
    /// is dropped.
    pub(super) fn owed(
        outbox: &Arc<Outbox>,
        under_way: &Arc<AtomicU32>,
        (producer, first_sequence, count): (u32, u64, u32),
    ) -> PublishAnswer {
        under_way.fetch_add(1, Ordering::AcqRel);
        outbox.state.lock().under_way += 1;
        let (outbox, under_way) = (Arc::clone(outbox), Arc::clone(under_way));
        PublishAnswer { outbox, under_way, producer, first_sequence, count, result: None }
    }

    /// Queues the batch's ack or refusal for the client.
    pub(super) fn tell(mut self, result: Result<Appended, BatchFault>) {
        self.result = Some(result);
    }
}

impl Drop for PublishAnswer {
    fn drop(&mut self) {
        let moved = || Err(BatchFault::Moved("the topic stopped; open the producer again".into()));
        let result = self.result.take().unwrap_or_else(moved);
        let (producer, first_sequence) = (self.producer, self.first_sequence);
        self.outbox.tell(|state| {
            self.under_way.fetch_sub(1, Ordering::AcqRel);
            state.under_way -= 1;
            match result {
                Ok(appended) => state.acknowledge(producer, first_sequence, appended),
                Err(fault) => {
                    let refused = refusal(producer, first_sequence, self.count, fault.into());
                    state.ready.refusals.push(refused);
                }
            }
            state.close_idle_producers();
        });
    }
}

/// Guard that queues the response to one settlement (acks, nacks, lease extensions) when dropped.
/// The client therefore gets a response even if the topic fails before it processes the settlement.
pub(super) struct SettleAnswer {
    outbox: Arc<Outbox>,
    consumer: u32,
    /// The queue number and the request ID of the settlement.
    of: (u32, u64),
    settled: Option<proto::Settled>,
}

impl SettleAnswer {
    /// Counts a consumer's settlement as pending until the returned guard is dropped.
    pub(super) fn owed(outbox: &Arc<Outbox>, consumer: u32, queue: u32, id: u64) -> SettleAnswer {
        let mut state = outbox.state.lock();
        state.under_way += 1;
        if let Some(consumer) = state.consumers.get_mut(&consumer) {
            consumer.under_way += 1;
        }
        drop(state);
        SettleAnswer { outbox: Arc::clone(outbox), consumer, of: (queue, id), settled: None }
    }

    /// Queues the settlement's response for the client.
    pub(super) fn tell(mut self, settled: proto::Settled) {
        self.settled = Some(settled);
    }
}

impl Drop for SettleAnswer {
    fn drop(&mut self) {
        let settled = self.settled.take().unwrap_or_else(|| {
            let failure = "the topic stopped before it processed this request; ask again".to_owned();
            proto::Settled { queue: self.of.0, id: self.of.1, failure, ..Default::default() }
        });
        self.outbox.tell(|state| {
            state.under_way -= 1;
            state.settled(settled);
            if let Some(consumer) = state.consumers.get_mut(&self.consumer) {
                consumer.under_way -= 1;
                if consumer.under_way == 0 && consumer.is_closing {
                    state.close_consumer(self.consumer);
                }
            }
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use danube_core::Offset;

    fn waiting(outbox: &Outbox) -> proto::BrokerFrame {
        mem::take(&mut outbox.state.lock().ready)
    }

    #[test]
    fn a_batch_that_is_lost_on_its_way_is_answered_all_the_same() {
        let (outbox, under_way) = (Arc::new(Outbox::default()), Arc::default());
        drop(PublishAnswer::owed(&outbox, &under_way, (3, 7, 2)));
        let refusals = waiting(&outbox).refusals;
        let told = (refusals[0].producer, refusals[0].first_sequence, refusals[0].count);
        assert_eq!((told, refusals[0].refusal()), ((3, 7, 2), proto::Refusal::Moved));
        assert_eq!((outbox.state.lock().under_way, under_way.load(Ordering::Acquire)), (0, 0));
    }

    #[test]
    fn a_producer_is_let_go_after_what_it_sent_is_answered() {
        let (outbox, under_way) = (Arc::new(Outbox::default()), Arc::default());
        let answer = PublishAnswer::owed(&outbox, &under_way, (3, 7, 2));
        outbox.close_producer(3, Arc::clone(&under_way));
        outbox.close_producer(4, Arc::default());
        let closed = |frame: proto::BrokerFrame| -> Vec<u32> {
            frame.producers_closed.iter().map(|closed| closed.producer).collect()
        };
        assert_eq!(closed(waiting(&outbox)), [4]);
        answer.tell(Ok(Appended { first: Offset(9), count: 2 }));
        let frame = waiting(&outbox);
        assert_eq!(frame.acks.len(), 1);
        assert_eq!(closed(frame), [3]);
    }

    #[test]
    fn a_consumer_is_let_go_after_what_it_settled_is_answered() {
        let outbox = Arc::new(Outbox::default());
        assert!(outbox.open_consumer(3, None) && !outbox.open_consumer(3, None));
        let answers = [1, 2].map(|id| SettleAnswer::owed(&outbox, 3, 9, id));
        outbox.close_consumer(3);
        let [first, second] = answers;
        first.tell(proto::Settled { queue: 9, id: 1, ..Default::default() });
        assert_eq!(waiting(&outbox).consumers_closed, []);
        drop(second);
        let frame = waiting(&outbox);
        assert_eq!(frame.consumers_closed, [proto::ConsumerClosed { consumer: 3 }]);
        assert!(frame.settled[0].failure.contains("ask again"), "it got lost on its way");
    }

    #[tokio::test]
    async fn an_answer_lets_others_go_first_once() {
        use futures::{FutureExt, StreamExt};
        let outbox = Arc::new(Outbox::default());
        let reading = tokio::spawn(std::future::pending::<()>());
        let mut frames = Frames::new(Arc::clone(&outbox), reading.abort_handle());
        for producer in [3, 4] {
            outbox.close_producer(producer, Arc::default());
            assert!(frames.next().now_or_never().is_none(), "others first");
            outbox.close_producer(producer + 10, Arc::default());
            let told = frames.next().await.expect("an answer").expect("no status");
            assert_eq!(told.rest.producers_closed.len(), 2, "with what came meanwhile");
        }
        outbox.end(None);
        assert!(frames.next().await.is_none());
    }

    #[tokio::test]
    async fn nothing_is_read_for_a_client_that_does_not_read() {
        let outbox = Outbox::default();
        outbox.room().await;
        for sequence in 1..=ANSWERS_MAX as u64 {
            let refused = Refused::new(proto::Refusal::Invalid, "no");
            outbox.refuse(3, sequence, 1, refused);
        }
        let room = outbox.room();
        assert!(futures::FutureExt::now_or_never(room).is_none());
        waiting(&outbox);
        outbox.taken.notify_one();
        outbox.room().await;
    }
}
