//! A producer on one topic partition, which connects its send queue to a broker stream. The
//! `attach` module handles reconnecting.
//!
//! Invariant: the partition producer's lock is taken before the stream's, and no task is woken
//! while either is held.

mod attach;
mod rerouting;

pub(crate) use attach::{AbandonedOpen, FirstAttempt, OpenOutcome};
pub(crate) use rerouting::{Following, reroute};

use super::batch::FrameBudget;
use super::queue::{BatchLimits, QueueAction, SendQueue};
use super::receipt::{BatchState, Receipt, Receipts};
use crate::error::{Error, StreamFailure};
use crate::message::NewMessage;
use crate::stream::broker_stream::{BrokerStream, ReadySender, SendUrgency};
use crate::stream::executor::wake_here;
use danube_core::Reason;
use danube_core::prefetch::CacheLines;
use danube_wire::proto::stream::{
    CloseProducer, Delivery, Locate, OpenProducer, PartitionOwner, ProducerOpened, PublishAck,
    PublishRefusal, SchemaReference,
};
use danube_wire::stream::{ClientFrame, Message};
use parking_lot::Mutex;
use std::sync::Arc;
use std::task::Waker;
use std::time::{Duration, Instant};
use tokio::sync::Notify;

/// The settings that a producer requests when it opens on a partition.
#[derive(Debug, Clone)]
pub(crate) struct ProducerSpec {
    pub(crate) topic: Arc<str>,
    pub(crate) name: String,
    pub(crate) exclusive: bool,
    pub(crate) delivery: Delivery,
    pub(crate) schema: Option<SchemaReference>,
    /// Set if the producer follows its topic when partitions are added.
    pub(crate) following: Option<Following>,
}

/// The fields of an open request that differ between attempts.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct OpenMode {
    pub(crate) locate: Locate,
    pub(crate) task_queue: bool,
}

/// Publishes to one topic partition through the stream to its broker.
#[derive(Debug)]
pub(crate) struct PartitionProducer {
    spec: ProducerSpec,
    description: String,
    timeout: Duration,
    inner: Mutex<PartitionState>,
    /// Notified when a response may have freed capacity in the flow-control window.
    capacity_freed: Notify,
    /// Notified when the producer opens on a broker or loses its stream, and when the application
    /// closes or drops it.
    changed: Notify,
    /// Notified when the send queue's next linger, backoff or timeout deadline may have moved
    /// earlier, so that the timer is reset.
    deadline_changed: Notify,
}

#[derive(Debug)]
struct PartitionState {
    queue: SendQueue,
    attachment: ProducerAttachment,
    /// The send urgency that this producer has reported to the stream for its pending data, or
    /// `None` if it is not queued for sending.
    ready_urgency: Option<SendUrgency>,
    /// Whether the application has closed or dropped the producer.
    is_released: bool,
    /// Whether the topic stores no messages.
    is_volatile: bool,
    /// Number of async tasks that are waiting to publish because the flow-control window is full.
    blocked_tasks: usize,
    /// The partition count by which the queued messages were routed, or 0 if the producer does not
    /// follow its topic.
    partition_count: usize,
    /// The partition count in the last open request.
    opened_with: usize,
}

#[derive(Debug)]
enum ProducerAttachment {
    None,
    Opening { stream: Arc<BrokerStream>, number: u32, is_sent: bool, mode: OpenMode },
    Located(Vec<PartitionOwner>),
    Attached { stream: Arc<BrokerStream>, number: u32, is_closing: bool },
    Ended(StreamFailure),
    Closed,
}

/// The result of adding one producer's batches to a frame.
#[derive(Debug, Default)]
pub(crate) struct CollectResult {
    /// Whether the producer had no batch in flight before this frame and has one now. Frame pacing
    /// then counts one more outstanding response.
    pub(crate) expects_response: bool,
    /// Whether the producer has more to send than fitted into the frame.
    pub(crate) has_more: bool,
}

impl PartitionState {
    /// Returns whether the application has closed or dropped the producer and no message is left to
    /// send or in flight.
    fn is_done(&self) -> bool {
        self.is_released && self.queue.is_empty()
    }

    /// Returns whether the producer must close, and open again with a new partition count.
    fn must_reopen(&self) -> bool {
        self.opened_with < self.partition_count
    }

    /// Tells the broker stream that this producer has data to send, or that its data has become
    /// urgent. Returns a waker that the caller must wake after releasing the lock.
    fn mark_ready(
        &mut self,
        producer: &Arc<PartitionProducer>,
        now: impl FnOnce() -> Instant,
    ) -> Option<Waker> {
        let is_leaving = self.is_done() || self.must_reopen();
        let (stream, urgency) = match &self.attachment {
            ProducerAttachment::Opening { stream, is_sent: false, .. } => {
                (stream, SendUrgency::Urgent)
            }
            ProducerAttachment::Attached { stream, is_closing: false, .. } => (
                stream,
                if is_leaving || self.queue.has_sealed() {
                    SendUrgency::Urgent
                } else {
                    SendUrgency::Deferrable
                },
            ),
            _ => return None,
        };
        let is_opening = matches!(self.attachment, ProducerAttachment::Opening { .. });
        if self.ready_urgency >= Some(urgency)
            || !(is_opening || is_leaving || self.queue.may_send(now()))
        {
            return None;
        }
        let is_new = self.ready_urgency.replace(urgency).is_none();
        stream.mark_ready(is_new.then(|| ReadySender::Producer(Arc::clone(producer))), urgency)
    }

    fn expects_lone_publish(&self) -> bool {
        matches!(
            &self.attachment,
            ProducerAttachment::Attached { stream, .. } if stream.expects_lone_publish()
        )
    }
}

impl PartitionProducer {
    pub(crate) fn new(spec: ProducerSpec, limits: BatchLimits) -> Arc<PartitionProducer> {
        let description = format!("producer `{}` on topic `{}`", spec.name, spec.topic);
        let timeout = limits.timeout;
        let queue = SendQueue::new(description.clone(), Arc::clone(&spec.topic), limits);
        let attachment = ProducerAttachment::None;
        let inner = PartitionState {
            queue,
            attachment,
            ready_urgency: None,
            is_released: false,
            is_volatile: false,
            blocked_tasks: 0,
            partition_count: spec.following.as_ref().map_or(0, |following| following.count),
            opened_with: 0,
        };
        Arc::new(PartitionProducer {
            spec,
            description,
            timeout,
            inner: Mutex::new(inner),
            capacity_freed: Notify::new(),
            changed: Notify::new(),
            deadline_changed: Notify::new(),
        })
    }

    /// Returns the warning, if any, that the broker sent when the producer was last opened on it.
    pub(crate) fn warning(&self) -> Option<String> {
        self.inner.lock().queue.warning().map(str::to_owned)
    }

    pub(crate) fn is_volatile(&self) -> bool {
        self.inner.lock().is_volatile
    }

    /// Returns the schema id and version that the broker assigned when the producer was last opened
    /// on it.
    pub(crate) fn schema(&self) -> Option<(u64, u32)> {
        self.inner.lock().queue.schema()
    }

    /// Prefetches the producer's state into the CPU cache.
    pub(crate) fn prefetch(&self) {
        CacheLines::of(&self.inner).prefetch();
    }

    /// Prefetches into the CPU cache the memory that an ack of the oldest batch will touch.
    pub(crate) fn prefetch_oldest(&self) {
        self.inner.lock().queue.cache_lines().into_iter().for_each(CacheLines::prefetch);
    }

    /// Returns the publish timeout.
    pub(crate) fn timeout(&self) -> Duration {
        self.timeout
    }

    /// Enqueues a message, waiting for capacity in the flow-control window if necessary. The caller
    /// has chosen this partition among `routed_by`. Returns `None` if the topic has more by now.
    ///
    /// # Errors
    /// Fails if the message is too large, the producer has failed permanently, or the wait times
    /// out.
    pub(crate) async fn put(
        self: &Arc<PartitionProducer>,
        message: &Message<'_>,
        routed_by: usize,
    ) -> Result<Option<Receipt>, Error> {
        let put = self.with_queue(routed_by, |queue, now| queue.put(message, now));
        if let Some(receipt) = put.transpose()?.flatten() {
            return Ok(Some(receipt));
        }
        self.inner.lock().blocked_tasks += 1;
        // Boxed, so that the future of every publish does not have the size of this rare wait.
        let put =
            Box::pin(tokio::time::timeout(self.timeout, self.wait_and_put(message, routed_by)));
        let put = put.await;
        self.inner.lock().blocked_tasks -= 1;
        put.unwrap_or_else(|_| {
            let doing = format!("waiting for send buffer capacity of {}", self.description);
            Err(Error::Timeout { doing, after: self.timeout })
        })
    }

    async fn wait_and_put(
        self: &Arc<PartitionProducer>,
        message: &Message<'_>,
        routed_by: usize,
    ) -> Result<Option<Receipt>, Error> {
        loop {
            let mut capacity_freed = std::pin::pin!(self.capacity_freed.notified());
            capacity_freed.as_mut().enable();
            match self.with_queue(routed_by, |queue, now| queue.put(message, now)).transpose()? {
                Some(Some(receipt)) => return Ok(Some(receipt)),
                Some(None) => capacity_freed.await,
                None => {
                    // Let the rerouting finish before the caller chooses again.
                    tokio::task::yield_now().await;
                    return Ok(None);
                }
            }
        }
    }

    /// Enqueues messages in order, waiting for capacity in the flow-control window if necessary.
    /// Stops early if the topic has more partitions than `routed_by`.
    ///
    /// # Errors
    /// Fails like [`put`](Self::put). The messages before the failing one stay enqueued.
    pub(crate) async fn put_all(
        self: &Arc<PartitionProducer>,
        mut messages: &[NewMessage],
        routed_by: usize,
        now_ms: u64,
        receipts: &mut Receipts,
    ) -> Result<(), Error> {
        while !messages.is_empty() {
            let before = receipts.len();
            let put = self.with_queue(routed_by, |queue, now| {
                for message in messages {
                    match queue.put(&message.to_wire_at(now_ms), &mut *now)? {
                        Some(receipt) => receipts.push(receipt),
                        None => break,
                    }
                }
                Ok::<(), Error>(())
            });
            put.transpose()?;
            messages = &messages[receipts.len() - before..];
            if let [first, rest @ ..] = messages {
                let Some(receipt) = self.put(&first.to_wire_at(now_ms), routed_by).await? else {
                    break;
                };
                receipts.push(receipt);
                messages = rest;
            }
        }
        Ok(())
    }

    /// Runs `add` on the send queue, then wakes the stream and the linger timer as needed. Writes
    /// the frame on this thread if no other message is expected to join it. Returns `None` instead
    /// if the topic has more partitions than `routed_by`.
    fn with_queue<T>(
        self: &Arc<PartitionProducer>,
        routed_by: usize,
        add: impl FnOnce(&mut SendQueue, &mut dyn FnMut() -> Instant) -> T,
    ) -> Option<T> {
        self.prefetch();
        let mut inner = self.inner.lock();
        if routed_by < inner.partition_count {
            return None;
        }
        let mut batch_started_at = None;
        let added = add(&mut inner.queue, &mut || *batch_started_at.insert(Instant::now()));
        let outbox = inner.mark_ready(self, || batch_started_at.unwrap_or_else(Instant::now));
        let is_lone = outbox.is_some() && inner.expects_lone_publish();
        let lingers = inner.queue.lingers();
        drop(inner);
        if batch_started_at.is_some() && lingers {
            self.deadline_changed.notify_one();
        }
        match outbox {
            Some(outbox) if is_lone => wake_here(outbox),
            Some(outbox) => outbox.wake(),
            None => {}
        }
        Some(added)
    }

    /// Closes the batch being filled so that it is sent without waiting for the linger time.
    /// Returns the states of all batches that the broker has not yet acknowledged or rejected.
    pub(crate) fn flush(self: &Arc<PartitionProducer>) -> Vec<Arc<BatchState>> {
        let mut inner = self.inner.lock();
        let batches = inner.queue.flush();
        let outbox = inner.mark_ready(self, Instant::now);
        drop(inner);
        outbox.into_iter().for_each(Waker::wake);
        batches
    }

    /// Starts closing the producer: flushes its messages, and closes it on the broker once all of
    /// them have been acknowledged or have failed. Does not wait.
    pub(crate) fn release(self: &Arc<PartitionProducer>) {
        let mut inner = self.inner.lock();
        inner.is_released = true;
        inner.queue.flush();
        let outbox = inner.mark_ready(self, Instant::now);
        drop(inner);
        self.changed.notify_one();
        outbox.into_iter().for_each(Waker::wake);
    }

    /// Adds the producer's pending requests and batches to a frame of the given stream.
    pub(crate) fn collect(
        &self,
        current: &BrokerStream,
        now: Instant,
        frame: &mut ClientFrame,
        budget: &mut FrameBudget,
    ) -> CollectResult {
        let mut inner = self.inner.lock();
        let inner = &mut *inner;
        // `now` is the start of the frame, which may be earlier than the time at which this
        // producer became ready.
        let now = if inner.queue.waits_for_time() { Instant::now() } else { now };
        let mut collected = CollectResult::default();
        let must_reopen = inner.must_reopen();
        match &mut inner.attachment {
            ProducerAttachment::Opening { stream, number, is_sent, mode }
                if std::ptr::eq(&**stream, current) =>
            {
                if !std::mem::replace(is_sent, true) {
                    inner.opened_with = inner.partition_count;
                    let open = self.spec.open(*number, *mode, inner.partition_count);
                    frame.rest.open_producers.push(open);
                }
            }
            ProducerAttachment::Attached { stream, number, is_closing }
                if std::ptr::eq(&**stream, current) =>
            {
                let was_in_flight = inner.queue.has_in_flight();
                collected.has_more =
                    !must_reopen && inner.queue.take(*number, now, budget, &mut frame.batches);
                collected.expects_response = !was_in_flight && inner.queue.has_in_flight();
                let is_leaving = must_reopen || (inner.is_released && inner.queue.is_empty());
                if is_leaving && !*is_closing {
                    *is_closing = true;
                    frame.rest.close_producers.push(CloseProducer { producer: *number });
                }
            }
            // The producer has moved to another stream and is on that stream's ready list.
            _ => return collected,
        }
        inner.ready_urgency = collected.has_more.then_some(SendUrgency::Urgent);
        collected
    }

    pub(crate) fn opened(self: &Arc<PartitionProducer>, opened: &ProducerOpened, broker_url: &str) {
        self.update(|inner| {
            if let ProducerAttachment::Opening { stream, number, .. } = &inner.attachment {
                let stream = stream.clone();
                let number = *number;
                inner.attachment =
                    ProducerAttachment::Attached { stream, number, is_closing: false };
                inner.is_volatile = opened.is_volatile;
                inner.queue.attached(opened, broker_url);
            }
        });
        self.changed.notify_one();
    }

    /// Handles the broker's response that the producer must open elsewhere.
    pub(crate) fn located(&self, partitions: Vec<PartitionOwner>) {
        self.inner.lock().attachment = ProducerAttachment::Located(partitions);
        self.changed.notify_one();
    }

    pub(crate) fn acked(self: &Arc<PartitionProducer>, ack: &PublishAck, now: Instant) {
        self.update_at(now, |inner| inner.queue.acked(ack));
    }

    /// Handles the broker's rejection of an open request or a publish. Returns whether the
    /// rejection ended the producer's use of this stream, in which case the stream must remove
    /// the producer.
    pub(crate) fn refused(self: &Arc<PartitionProducer>, refusal: PublishRefusal) -> bool {
        if let Some(following) = &self.spec.following
            && refusal.reason_code == Reason::PartitionsAdded.code()
        {
            following.refused.notify_one();
        }
        let mut is_detached = false;
        self.update(|inner| {
            let ended = match &inner.attachment {
                // The broker refused the `OpenProducer` request.
                ProducerAttachment::Opening { .. } => {
                    let ms = refusal.retry_after_ms;
                    let kind = refusal.refusal();
                    Some(StreamFailure::from_refusal(&self.description, kind, refusal.reason, ms))
                }
                _ => match inner.queue.refused(refusal, Instant::now()) {
                    QueueAction::Continue => None,
                    QueueAction::Reopen(failure) => Some(failure),
                    QueueAction::Fail(error) => Some(StreamFailure::Fatal(error)),
                },
            };
            if let Some(failure) = ended {
                is_detached = true;
                inner.end(failure);
            }
        });
        self.deadline_changed.notify_one();
        if is_detached {
            self.changed.notify_one();
        }
        is_detached
    }

    /// Handles the broker's confirmation of a close request.
    pub(crate) fn closed(self: &Arc<PartitionProducer>) {
        let mut inner = self.inner.lock();
        if inner.must_reopen() && !inner.is_done() {
            inner.end(self.reopening());
        } else {
            inner.attachment = ProducerAttachment::Closed;
        }
        drop(inner);
        self.changed.notify_one();
    }

    /// Handles the end of the broker stream: stops sending, and wakes the background task that
    /// reconnects the producer.
    pub(crate) fn detached(self: &Arc<PartitionProducer>, failure: StreamFailure) {
        self.inner.lock().end(failure);
        self.changed.notify_one();
    }

    /// Runs `change` on the producer's locked state. After releasing the lock, completes the
    /// receipts that now have a result and wakes the waiting tasks.
    fn update(self: &Arc<PartitionProducer>, change: impl FnOnce(&mut PartitionState)) {
        self.update_at(Instant::now(), change);
    }

    fn update_at(
        self: &Arc<PartitionProducer>,
        now: Instant,
        change: impl FnOnce(&mut PartitionState),
    ) {
        let mut inner = self.inner.lock();
        change(&mut inner);
        let resolutions = inner.queue.resolutions();
        let now = if inner.queue.waits_for_time() { Instant::now() } else { now };
        let outbox = inner.mark_ready(self, || now);
        let is_awaited = inner.blocked_tasks > 0;
        drop(inner);
        resolutions.into_iter().for_each(|resolution| resolution.deliver());
        if is_awaited {
            self.capacity_freed.notify_waiters();
        }
        outbox.into_iter().for_each(Waker::wake);
    }

    /// Fails all pending and future publishes with `error`.
    fn fail(self: &Arc<PartitionProducer>, error: Error) {
        self.update(|inner| inner.queue.fail(error));
    }
}

impl PartitionState {
    /// Marks the producer as disconnected because of `failure`. Returns the broker stream that it
    /// was in, if any, and its id in that stream.
    fn leave(&mut self, failure: StreamFailure) -> Option<(Arc<BrokerStream>, u32)> {
        let left = match &self.attachment {
            ProducerAttachment::Opening { stream, number, .. }
            | ProducerAttachment::Attached { stream, number, .. } => {
                Some((stream.clone(), *number))
            }
            _ => None,
        };
        self.end(failure);
        left
    }

    fn end(&mut self, failure: StreamFailure) {
        self.queue.detached();
        self.ready_urgency = None;
        self.attachment = ProducerAttachment::Ended(failure);
    }
}

impl ProducerSpec {
    fn open(&self, producer: u32, mode: OpenMode, partition_count: usize) -> OpenProducer {
        OpenProducer {
            producer,
            topic: self.topic.to_string(),
            producer_name: self.name.clone(),
            exclusive: self.exclusive,
            delivery: self.delivery.into(),
            schema: self.schema.clone(),
            locate: mode.locate.into(),
            task_queue: mode.task_queue,
            needs_reliable: self.delivery == Delivery::Reliable,
            partition_count: partition_count as u32,
        }
    }
}
