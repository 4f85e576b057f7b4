//! The stream between a client and one broker, shared by all its producers and consumers.
//!
//! Sending is pull-based: when the connection can take more data, it polls [`Outbox`], which
//! gathers all pending data into one frame. Batches therefore grow while the connection is busy,
//! and messages are buffered only in their producer. [`pace`] briefly delays small frames so that
//! they can be merged. A response for a producer or consumer that has left the stream is dropped.

mod lone;
mod pace;

pub(crate) use pace::SendUrgency;

use crate::connection::call_within;
use crate::error::{Error, StreamFailure};
use crate::stream::cluster::{BrokerRoute, ClusterConnections};
use crate::stream::consumer::{DeliveryQueue, StreamConsumer};
use crate::stream::producer::{FrameBudget, PartitionProducer};
use danube_core::prefetch::CacheLines;
use danube_wire::peer::SESSION_BROKER;
use danube_wire::stream::{self, BrokerFrame, ClientFrame};
use futures::{Stream, TryFutureExt};
use lone::LonePublishes;
use pace::FramePacer;
use parking_lot::Mutex;
use std::collections::{BTreeSet, HashMap, VecDeque};
use std::pin::Pin;
use std::sync::{Arc, OnceLock};
use std::task::{Context, Poll, Waker, ready};
use std::time::{Duration, Instant};
use tokio::sync::Notify;
use tokio::time::{Sleep, sleep_until};
use tonic::metadata::MetadataMap;

/// Maximum size of an incoming frame in bytes. It must allow for large messages and for responses
/// to many producers at once.
const FRAME_LEN_MAX: usize = 64 * 1024 * 1024;

/// How long a stream stays open after its last producer or consumer closes, so that short-lived
/// producers can reuse it.
const IDLE_TIME_MAX: Duration = Duration::from_secs(1);

/// Number of waiting producers and consumers for which a frame allocates space in advance.
const SENDERS_RESERVED: usize = 256;

/// A map keyed by the stream-local id of a producer, a consumer, or a delivery queue (the
/// deliveries from one topic to one consumer).
pub(crate) type ByNumber<T> = HashMap<u32, T, foldhash::fast::RandomState>;

/// A bidirectional stream to one broker that multiplexes producers and consumers.
#[derive(Debug)]
pub(crate) struct BrokerStream {
    route: BrokerRoute,
    state: Mutex<StreamState>,
    /// Notified to stop the background task that reads the broker's responses, which ends the
    /// stream.
    stop: Notify,
    /// Set once the stream is accepted or has ended: the broker's own URL, if it sent that.
    greeting: OnceLock<Option<String>>,
    /// Notified when `greeting` is set.
    greeted: Notify,
}

#[derive(Debug)]
struct StreamState {
    producers: ByNumber<Arc<PartitionProducer>>,
    consumers: ByNumber<Arc<StreamConsumer>>,
    /// The delivery queue of each topic that a consumer in this stream receives from, keyed by the
    /// id that the broker assigned.
    queues: ByNumber<Arc<DeliveryQueue>>,
    last_number: u32,
    /// Producers and consumers that have data to send, without duplicates.
    ready: VecDeque<ReadySender>,
    pacer: FramePacer,
    lone: LonePublishes,
    /// For each consumer that delays its acks to batch them, the time by which they must be sent
    /// and the consumer's id. The earliest time is first.
    lingering: BTreeSet<(Instant, u32)>,
    outbox: Option<Waker>,
    /// The time at which the waiting outbox is woken by its timer.
    outbox_wakes_at: Option<Instant>,
    /// Time at which the idle stream closes unless a producer or consumer joins it.
    idle_deadline: Option<Instant>,
    is_ended: bool,
    last_response: Instant,
}

/// A producer or consumer that has data to send.
#[derive(Debug)]
pub(crate) enum ReadySender {
    Producer(Arc<PartitionProducer>),
    Consumer(Arc<StreamConsumer>),
}

impl StreamState {
    fn take_ready(&mut self, senders: &mut VecDeque<ReadySender>) {
        senders.append(&mut self.ready);
        self.pacer.taken();
    }

    /// Takes the waker of the outbox if it is waiting and a frame should be sent now.
    fn wake_if_due(&mut self) -> Option<Waker> {
        self.outbox.take_if(|_| self.pacer.is_due(self.ready.len()))
    }

    fn next_number(&mut self) -> Option<u32> {
        self.last_number += 1;
        self.idle_deadline = None;
        (!self.is_ended).then_some(self.last_number)
    }

    /// Starts the idle timeout if the stream has no producers or consumers.
    fn wait_if_unused(&mut self) -> Option<Waker> {
        if !self.producers.is_empty() || !self.consumers.is_empty() {
            return None;
        }
        self.idle_deadline = Some(Instant::now() + IDLE_TIME_MAX);
        self.outbox.take()
    }

    /// Ends the stream at once, without the idle timeout, if it has no producers or consumers.
    /// Called after a failure, so that the next attempt starts a new stream.
    fn end_if_unused(&mut self) -> Option<Waker> {
        if !self.producers.is_empty() || !self.consumers.is_empty() {
            return None;
        }
        self.is_ended = true;
        self.outbox.take()
    }
}

impl BrokerStream {
    /// Opens a stream to the broker of `route` in a background task.
    pub(crate) fn start(
        cluster: &Arc<ClusterConnections>,
        route: BrokerRoute,
    ) -> Arc<BrokerStream> {
        let stream = BrokerStream::new(route);
        tokio::spawn(Arc::clone(&stream).run(Arc::clone(cluster)));
        stream
    }

    /// Creates the stream state without connecting.
    pub(crate) fn new(route: BrokerRoute) -> Arc<BrokerStream> {
        let state = StreamState {
            producers: ByNumber::default(),
            consumers: ByNumber::default(),
            queues: ByNumber::default(),
            last_number: 0,
            ready: VecDeque::new(),
            pacer: FramePacer::default(),
            lone: LonePublishes::default(),
            lingering: BTreeSet::new(),
            outbox: None,
            outbox_wakes_at: None,
            idle_deadline: None,
            is_ended: false,
            last_response: Instant::now(),
        };
        Arc::new(BrokerStream {
            route,
            state: Mutex::new(state),
            stop: Notify::new(),
            greeting: OnceLock::new(),
            greeted: Notify::new(),
        })
    }

    pub(crate) fn broker_url(&self) -> &str {
        self.greeting.get().and_then(Option::as_deref).unwrap_or(&self.route.broker_url)
    }

    pub(crate) fn route(&self) -> &BrokerRoute {
        &self.route
    }

    /// Waits for the stream to start, and returns whether it supports `OpenProducer.locate`.
    pub(crate) async fn locates(&self) -> bool {
        loop {
            let greeted = self.greeted.notified();
            if let Some(greeting) = self.greeting.get() {
                return greeting.is_some();
            }
            greeted.await;
        }
    }

    fn greet(&self, broker_url: Option<&str>) {
        self.greeting.get_or_init(|| broker_url.map(str::to_owned));
        self.greeted.notify_waiters();
    }

    /// Handles the response headers of the stream.
    fn accepted(&self, cluster: &ClusterConnections, metadata: &MetadataMap) {
        cluster.update_brokers(metadata);
        // The producer that started the stream may never join it.
        self.change(|state| ((), state.wait_if_unused()));
        self.greet(metadata.get(SESSION_BROKER).and_then(|url| url.to_str().ok()));
    }

    /// Returns whether the stream has ended and accepts no more producers or consumers.
    pub(crate) fn is_ended(&self) -> bool {
        self.state.lock().is_ended
    }

    /// Runs `change` on the locked stream state. If `change` returns a waker, wakes it after
    /// releasing the lock.
    fn change<T>(&self, change: impl FnOnce(&mut StreamState) -> (T, Option<Waker>)) -> T {
        let (changed, waker) = change(&mut self.state.lock());
        waker.into_iter().for_each(Waker::wake);
        changed
    }

    /// Adds a producer to the stream and returns its stream-local id, or `None` if the stream
    /// has ended.
    pub(crate) fn add_producer(&self, producer: &Arc<PartitionProducer>) -> Option<u32> {
        let mut state = self.state.lock();
        let number = state.next_number()?;
        state.producers.insert(number, Arc::clone(producer));
        Some(number)
    }

    /// Assigns a stream-local id, and adds the consumer that `make` builds with that id to the
    /// stream. Returns `None` if the stream has ended.
    pub(crate) fn add_consumer(
        &self,
        make: impl FnOnce(u32) -> Arc<StreamConsumer>,
    ) -> Option<Arc<StreamConsumer>> {
        let mut state = self.state.lock();
        let number = state.next_number()?;
        let consumer = make(number);
        state.consumers.insert(number, Arc::clone(&consumer));
        Some(consumer)
    }

    /// Adds a producer or consumer to the list of those that have data to send. If it is already
    /// listed, pass `None` to only raise the urgency of the next frame.
    ///
    /// The caller must wake the returned waker after releasing its locks.
    #[must_use]
    pub(crate) fn mark_ready(
        &self,
        sender: Option<ReadySender>,
        urgency: SendUrgency,
    ) -> Option<Waker> {
        let mut state = self.state.lock();
        state.ready.extend(sender);
        state.pacer.sender_ready(urgency);
        state.wake_if_due()
    }

    /// Returns whether a message that is published now is expected to be the only one in flight.
    pub(crate) fn expects_lone_publish(&self) -> bool {
        self.state.lock().lone.is_expected()
    }

    /// Schedules a consumer's pending acks to be sent no later than `until`.
    pub(crate) fn linger(&self, consumer: u32, until: Instant) {
        self.change(|state| {
            let is_first = state.outbox_wakes_at.is_none_or(|at| until < at);
            state.lingering.insert((until, consumer));
            ((), is_first.then(|| state.outbox.take()).flatten())
        });
    }

    /// Cancels a [`linger`](Self::linger), so that no timer fires for acks that are sent earlier.
    pub(crate) fn cancel_linger(&self, consumer: u32, until: Instant) {
        self.state.lock().lingering.remove(&(until, consumer));
    }

    /// Removes a producer from the stream after one of its requests timed out. Also ends the
    /// stream if it is now unused, or if the broker has sent nothing for `silence_max`.
    pub(crate) fn leave_producer(&self, producer: u32, silence_max: Duration) {
        self.state.lock().producers.remove(&producer);
        self.end_if_silent(silence_max);
    }

    /// Removes a consumer from the stream after one of its requests timed out. Also ends the
    /// stream if it is now unused, or if the broker has sent nothing for `silence_max`.
    pub(crate) fn leave_consumer(&self, consumer: u32, silence_max: Duration) {
        self.remove_consumer(consumer);
        self.end_if_silent(silence_max);
    }

    fn end_if_silent(&self, silence_max: Duration) {
        self.change(|state| {
            if state.last_response.elapsed() < silence_max {
                return ((), state.end_if_unused());
            }
            state.is_ended = true;
            self.stop.notify_one();
            ((), state.outbox.take())
        });
    }

    async fn run(self: Arc<BrokerStream>, cluster: Arc<ClusterConnections>) {
        let served = tokio::select! {
            served = self.serve(&cluster) => served,
            () = self.stop.notified() => Ok(()),
        };
        if served.as_ref().is_err_and(Error::is_retryable) {
            cluster.avoid(&self.route);
        }
        let failure = match served {
            Err(error) => StreamFailure::from_error(error),
            Ok(()) => {
                let why = "the broker ended the session".to_owned();
                let url = self.route.broker_url.clone();
                StreamFailure::Transient {
                    why: Error::Unreachable { url, why },
                    after: Duration::ZERO,
                }
            }
        };
        cluster.stream_ended();
        self.end(&failure);
        self.greet(None);
    }

    async fn serve(
        self: &Arc<BrokerStream>,
        cluster: &Arc<ClusterConnections>,
    ) -> Result<(), Error> {
        let url = &self.route.connect_url;
        let mut channel = cluster.channel(url).await?;
        let doing = format!("a session with the broker at `{url}`");
        let failed = |status| Error::from_status(url, &doing, &status);
        let outbox = Outbox::new(self);
        let mut request = self.route.request(outbox);
        if let Ok(process) = crate::names::this_process().to_string().parse() {
            request.metadata_mut().insert(danube_wire::process::HEADER, process);
        }
        let opening = stream::open(&mut channel, request, FRAME_LEN_MAX);
        let opening = opening.inspect_ok(|response| self.accepted(cluster, response.metadata()));
        let limit = cluster.accept_timeout(&self.route);
        let mut frames = call_within(limit, opening).await.map_err(failed)?;
        tracing::debug!(broker = url, "session is open");
        while let Some(frame) = frames.message().await.map_err(failed)? {
            self.handle_frame(frame);
        }
        Ok(())
    }

    fn end(&self, failure: &StreamFailure) {
        let (producers, consumers) = self.change(|state| {
            state.is_ended = true;
            state.ready.clear();
            state.queues.clear();
            let removed =
                (std::mem::take(&mut state.producers), std::mem::take(&mut state.consumers));
            (removed, state.outbox.take())
        });
        producers.into_values().for_each(|producer| producer.detached(failure.clone()));
        consumers.into_values().for_each(|consumer| consumer.detached(failure));
    }

    fn handle_frame(&self, frame: BrokerFrame) {
        let BrokerFrame { deliveries, mut rest } = frame;
        crate::reason::attach_all(&mut rest);
        let now = Instant::now();
        let responses = rest.acks.len() + rest.refusals.len() + rest.settled.len();
        for opened in rest.producers_opened {
            if let Some(producer) = self.producer(opened.producer) {
                producer.opened(&opened, self.broker_url());
            }
        }
        for located in rest.located {
            let number = located.producer;
            let producer =
                self.change(|state| (state.producers.remove(&number), state.wait_if_unused()));
            if let Some(producer) = producer {
                producer.located(located.partitions);
            }
        }
        if !rest.acks.is_empty() {
            // Record the acks before the publish receipts resolve, because the tasks that await
            // those publish the next message.
            self.state.lock().lone.acked();
        }
        let acks = self.with_recipients(rest.acks, |state, ack| state.producers.get(&ack.producer));
        acks.iter().for_each(|(producer, _)| producer.prefetch());
        acks.iter().for_each(|(producer, _)| producer.prefetch_oldest());
        for (producer, ack) in acks {
            producer.acked(&ack, now);
        }
        for refusal in rest.refusals {
            let number = refusal.producer;
            if let Some(producer) = self.producer(number)
                && producer.refused(refusal)
            {
                self.change(|state| (state.producers.remove(&number), state.end_if_unused()));
            }
        }
        for closed in rest.producers_closed {
            let number = closed.producer;
            let producer =
                self.change(|state| (state.producers.remove(&number), state.wait_if_unused()));
            if let Some(producer) = producer {
                producer.closed();
            }
        }
        for joined in rest.joined {
            if let Some(consumer) = self.consumer(joined.consumer)
                && let Some(queue) = consumer.joined(joined)
            {
                self.state.lock().queues.insert(queue.number(), queue);
            }
        }
        for (queue, _) in
            self.with_recipients(rest.recalls, |state, item| state.queues.get(&item.queue))
        {
            queue.recalled();
        }
        for (queue, warning) in
            self.with_recipients(rest.warnings, |state, item| state.queues.get(&item.queue))
        {
            queue.warn(&warning.text);
        }
        for (queue, queue_deliveries) in
            self.with_recipients(deliveries, |state, item| state.queues.get(&item.queue))
        {
            queue.delivered(queue_deliveries, now);
        }
        let mut refusals = rest.settle_refusals;
        for (queue, settled) in
            self.with_recipients(rest.settled, |state, item| state.queues.get(&item.queue))
        {
            let own =
                refusals.iter().position(|it| (it.queue, it.id) == (settled.queue, settled.id));
            let refused = own.map(|at| refusals.swap_remove(at).refused).unwrap_or_default();
            queue.settled(settled, refused);
        }
        for withdrawn in rest.withdrawn {
            self.consumer(withdrawn.consumer).inspect(|consumer| consumer.withdrawn());
        }
        for demand in rest.demands {
            self.consumer(demand.consumer).inspect(|consumer| consumer.demanded(now));
        }
        for left in rest.left {
            self.state.lock().queues.remove(&left.queue);
            if let Some(consumer) = self.consumer(left.consumer) {
                consumer.left(left);
            }
        }
        for closed in rest.consumers_closed {
            if let Some(consumer) = self.remove_consumer(closed.consumer) {
                consumer.closed();
            }
        }
        // Update the pacer last, so that the producers and consumers that got responses have had
        // time to enqueue more data.
        self.change(|state| {
            state.last_response = now;
            state.pacer.responses_received(responses);
            ((), state.wake_if_due())
        });
    }

    fn producer(&self, number: u32) -> Option<Arc<PartitionProducer>> {
        self.state.lock().producers.get(&number).cloned()
    }

    fn consumer(&self, number: u32) -> Option<Arc<StreamConsumer>> {
        self.state.lock().consumers.get(&number).cloned()
    }

    /// Pairs each broker response with the producer or delivery queue that it is for, taking the
    /// stream lock only once. Drops a response if its recipient has left the stream.
    fn with_recipients<A, T>(
        &self,
        responses: Vec<A>,
        recipient: impl for<'a> Fn(&'a StreamState, &A) -> Option<&'a Arc<T>>,
    ) -> Vec<(Arc<T>, A)> {
        if responses.is_empty() {
            return Vec::new();
        }
        let mut pairs = Vec::with_capacity(responses.len());
        let state = self.state.lock();
        let recipients = responses.iter().filter_map(|response| recipient(&state, response));
        recipients.for_each(|target| CacheLines::counts(target).prefetch());
        let pair = |response| Some((Arc::clone(recipient(&state, &response)?), response));
        pairs.extend(responses.into_iter().filter_map(pair));
        pairs
    }

    fn remove_consumer(&self, number: u32) -> Option<Arc<StreamConsumer>> {
        self.change(|state| {
            let consumer = state.consumers.remove(&number);
            if let Some(consumer) = &consumer {
                consumer.queues().iter().for_each(|queue| drop(state.queues.remove(queue)));
            }
            (consumer, state.wait_if_unused())
        })
    }
}

/// A stream's outgoing frames. Each frame is assembled when the connection polls for it.
struct Outbox {
    stream: Arc<BrokerStream>,
    /// Producers and consumers whose pending data goes into the next frames. They are moved here
    /// from the stream in bulk, to reduce contention on the stream lock.
    senders: VecDeque<ReadySender>,
    /// Timer that wakes this outbox when a delayed frame or delayed acks must be sent, or when the
    /// idle stream must close.
    timer: Option<Pin<Box<Sleep>>>,
}

/// The next action of the outbox.
enum OutboxAction {
    Gather,
    Wait(Option<Instant>),
    End,
}

impl Outbox {
    fn new(stream: &Arc<BrokerStream>) -> Outbox {
        Outbox { stream: Arc::clone(stream), senders: VecDeque::new(), timer: None }
    }

    fn next(&mut self, now: Instant, context: &Context<'_>) -> OutboxAction {
        let mut state = self.stream.state.lock();
        let held_until = state.pacer.deadline(now);
        while let Some((until, consumer)) = state.lingering.first().copied()
            && until <= now
        {
            state.lingering.pop_first();
            // A consumer that has left the stream is skipped.
            self.senders.extend(state.consumers.get(&consumer).cloned().map(ReadySender::Consumer));
        }
        if !self.senders.is_empty() || state.pacer.is_due(state.ready.len()) {
            state.take_ready(&mut self.senders);
            return OutboxAction::Gather;
        }
        state.is_ended |= state.idle_deadline.is_some_and(|until| until <= now);
        if state.is_ended {
            return OutboxAction::End;
        }
        state.outbox = Some(context.waker().clone());
        let lingers = state.lingering.first().map(|(until, _)| *until);
        state.outbox_wakes_at =
            [held_until, lingers, state.idle_deadline].into_iter().flatten().min();
        OutboxAction::Wait(state.outbox_wakes_at)
    }

    /// Returns the next producer or consumer whose data goes into the frame being assembled,
    /// including any that became ready after assembly began.
    fn next_sender(&mut self) -> Option<ReadySender> {
        if self.senders.is_empty() {
            self.stream.state.lock().take_ready(&mut self.senders);
        }
        self.senders.pop_front()
    }

    /// Builds an outgoing frame from the pending data of producers and consumers, until the frame
    /// is full or no data is left.
    fn gather(&mut self, now: Instant) -> ClientFrame {
        let is_producer = |sender: &&ReadySender| matches!(sender, ReadySender::Producer(_));
        let expected = self.senders.iter().take(SENDERS_RESERVED);
        let senders = expected.len();
        let producers = expected.filter(is_producer).count();
        let mut frame = ClientFrame::default();
        frame.batches.reserve_exact(producers);
        frame.rest.settles.reserve_exact(senders - producers);
        let mut budget = FrameBudget::full();
        let mut responses = 0;
        while !budget.is_used_up()
            && let Some(sender) = self.next_sender()
        {
            match self.senders.get(2) {
                Some(ReadySender::Producer(producer)) => producer.prefetch(),
                Some(ReadySender::Consumer(consumer)) => CacheLines::shared(consumer).prefetch(),
                None => {}
            }
            match sender {
                ReadySender::Producer(producer) => {
                    let collected = producer.collect(&self.stream, now, &mut frame, &mut budget);
                    responses += usize::from(collected.expects_response);
                    if collected.has_more {
                        self.senders.push_back(ReadySender::Producer(producer));
                    }
                }
                ReadySender::Consumer(consumer) => budget.spend(consumer.collect(now, &mut frame)),
            }
        }
        let messages = frame.batches.iter().map(|batch| batch.messages.count()).sum();
        let mut state = self.stream.state.lock();
        state.pacer.sent(responses + frame.rest.settles.len(), now);
        state.lone.sent(messages);
        frame
    }
}

impl Stream for Outbox {
    type Item = ClientFrame;

    fn poll_next(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<ClientFrame>> {
        loop {
            let now = Instant::now();
            match self.next(now, context) {
                OutboxAction::Gather => {
                    let frame = self.gather(now);
                    if !frame.is_empty() {
                        return Poll::Ready(Some(frame));
                    }
                }
                OutboxAction::End => return Poll::Ready(None),
                OutboxAction::Wait(None) => return Poll::Pending,
                OutboxAction::Wait(Some(until)) => {
                    let timer =
                        self.timer.get_or_insert_with(|| Box::pin(sleep_until(until.into())));
                    if timer.deadline() != until.into() {
                        timer.as_mut().reset(until.into());
                    }
                    ready!(timer.as_mut().poll(context));
                }
            }
        }
    }
}
