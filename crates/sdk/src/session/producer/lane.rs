//! A producer on one topic partition: connects its send queue to a broker session. `attach` handles
//! reconnecting.
//!
//! Invariant: the partition producer's lock is taken before the session's, and no task is woken
//! while either is held.

mod attach;

use super::batch::Budget;
use super::queue::{Limits, Next, Queue};
use super::receipt::{BatchState, Receipt, Receipts};
use crate::error::{Error, Trouble};
use crate::message::NewMessage;
use crate::session::link::{Haste, Link, Speaker};
use danube_core::prefetch::Lines;
use danube_wire::proto::stream::{
    CloseProducer, Delivery, OpenProducer, ProducerOpened, PublishAck, PublishRefusal,
    SchemaReference,
};
use danube_wire::stream::{ClientFrame, Message};
use parking_lot::Mutex;
use std::sync::Arc;
use std::task::Waker;
use std::time::{Duration, Instant};
use tokio::sync::Notify;

/// The settings that a producer requests when it opens on a partition.
#[derive(Debug, Clone)]
pub(crate) struct Spec {
    pub(crate) topic: Arc<str>,
    pub(crate) name: String,
    pub(crate) exclusive: bool,
    pub(crate) delivery: Delivery,
    pub(crate) schema: Option<SchemaReference>,
}

/// Publishes to one topic partition through the session with its broker.
#[derive(Debug)]
pub(crate) struct Lane {
    spec: Spec,
    who: String,
    timeout: Duration,
    inner: Mutex<Inner>,
    /// Notified when a response may have freed capacity in the flow-control window.
    room: Notify,
    /// Notified when the attachment state changes or the producer is released.
    changed: Notify,
    /// Notified when the send queue may have an earlier deadline.
    sooner: Notify,
}

#[derive(Debug)]
struct Inner {
    queue: Queue,
    session: Session,
    /// Urgency with which this producer is on the session's ready list, or `None` if it is not on
    /// it.
    marked: Option<Haste>,
    /// Whether the application has closed or dropped the producer.
    is_released: bool,
    /// Number of tasks that are blocked by backpressure.
    waiting: usize,
}

#[derive(Debug)]
enum Session {
    None,
    Opening { link: Arc<Link>, number: u32, is_sent: bool },
    Attached { link: Arc<Link>, number: u32, is_closing: bool },
    Ended(Trouble),
    Closed,
}

/// The result of adding one producer's batches to a frame.
#[derive(Debug, Default)]
pub(crate) struct Collected {
    /// Whether the producer went from idle to having a batch in flight, so that one more separate
    /// response is expected.
    pub(crate) begins: bool,
    /// Whether the producer has more to send than fitted into the frame.
    pub(crate) has_more: bool,
}

impl Inner {
    /// Puts the producer on the session's ready list if it has something to send, or raises its
    /// urgency. Returns a waker to wake after unlocking.
    fn mark(&mut self, lane: &Arc<Lane>, now: impl FnOnce() -> Instant) -> Option<Waker> {
        let is_leaving = self.is_released && self.queue.is_empty();
        let (link, haste) = match &self.session {
            Session::Opening { link, is_sent: false, .. } => (link, Haste::Urgent),
            Session::Attached { link, is_closing: false, .. } => (
                link,
                if is_leaving || self.queue.has_sealed() { Haste::Urgent } else { Haste::Patient },
            ),
            _ => return None,
        };
        let is_opening = matches!(self.session, Session::Opening { .. });
        if self.marked >= Some(haste) || !(is_opening || is_leaving || self.queue.may_send(now())) {
            return None;
        }
        let is_new = self.marked.replace(haste).is_none();
        link.mark(is_new.then(|| Speaker::Producer(Arc::clone(lane))), haste)
    }
}

impl Lane {
    pub(crate) fn new(spec: Spec, limits: Limits) -> Arc<Lane> {
        let who = format!("producer `{}` on topic `{}`", spec.name, spec.topic);
        let timeout = limits.timeout;
        let queue = Queue::new(who.clone(), Arc::clone(&spec.topic), limits);
        let session = Session::None;
        let inner = Inner { queue, session, marked: None, is_released: false, waiting: 0 };
        Arc::new(Lane {
            spec,
            who,
            timeout,
            inner: Mutex::new(inner),
            room: Notify::new(),
            changed: Notify::new(),
            sooner: Notify::new(),
        })
    }

    /// Returns the broker's warning from the last attach, if any.
    pub(crate) fn warning(&self) -> Option<String> {
        self.inner.lock().queue.warning().map(str::to_owned)
    }

    /// Returns the schema id and version that the broker assigned at the last attach.
    pub(crate) fn schema(&self) -> Option<(u64, u32)> {
        self.inner.lock().queue.schema()
    }

    /// Prefetches the producer's state into the CPU cache.
    pub(crate) fn prefetch(&self) {
        Lines::of(&self.inner).prefetch();
    }

    /// Prefetches into the CPU cache the memory that an ack of the oldest batch will touch.
    pub(crate) fn prefetch_oldest(&self) {
        self.inner.lock().queue.lines().into_iter().for_each(Lines::prefetch);
    }

    /// Returns the publish timeout.
    pub(crate) fn timeout(&self) -> Duration {
        self.timeout
    }

    /// Enqueues a message, waiting for capacity in the flow-control window if necessary.
    ///
    /// # Errors
    /// Fails if the message is too large, the producer has failed permanently, or the wait times
    /// out.
    pub(crate) async fn put(self: &Arc<Lane>, message: &Message<'_>) -> Result<Receipt, Error> {
        if let Some(receipt) = self.try_put(message)? {
            return Ok(receipt);
        }
        self.inner.lock().waiting += 1;
        let put = tokio::time::timeout(self.timeout, self.put_when_there_is_room(message)).await;
        self.inner.lock().waiting -= 1;
        put.unwrap_or_else(|_| {
            let doing = format!("waiting for send buffer capacity of {}", self.who);
            Err(Error::Timeout { doing, after: self.timeout })
        })
    }

    async fn put_when_there_is_room(
        self: &Arc<Lane>,
        message: &Message<'_>,
    ) -> Result<Receipt, Error> {
        loop {
            let mut room = std::pin::pin!(self.room.notified());
            room.as_mut().enable();
            if let Some(receipt) = self.try_put(message)? {
                return Ok(receipt);
            }
            room.await;
        }
    }

    /// Enqueues messages in order, waiting for capacity in the flow-control window if necessary.
    ///
    /// # Errors
    /// Fails like [`put`](Self::put). The messages before the failing one stay enqueued.
    pub(crate) async fn put_all(
        self: &Arc<Lane>,
        mut messages: &[NewMessage],
        now_ms: u64,
        receipts: &mut Receipts,
    ) -> Result<(), Error> {
        while !messages.is_empty() {
            let before = receipts.len();
            self.with_queue(|queue, now| {
                for message in messages {
                    match queue.put(&message.on_wire_at(now_ms), &mut *now)? {
                        Some(receipt) => receipts.push(receipt),
                        None => break,
                    }
                }
                Ok::<(), Error>(())
            })?;
            messages = &messages[receipts.len() - before..];
            if let [first, rest @ ..] = messages {
                receipts.push(self.put(&first.on_wire_at(now_ms)).await?);
                messages = rest;
            }
        }
        Ok(())
    }

    fn try_put(self: &Arc<Lane>, message: &Message<'_>) -> Result<Option<Receipt>, Error> {
        self.with_queue(|queue, now| queue.put(message, now))
    }

    /// Runs `add` on the send queue, then wakes the session and the linger timer as needed.
    fn with_queue<T>(
        self: &Arc<Lane>,
        add: impl FnOnce(&mut Queue, &mut dyn FnMut() -> Instant) -> T,
    ) -> T {
        self.prefetch();
        let mut inner = self.inner.lock();
        let mut begun = None;
        let added = add(&mut inner.queue, &mut || *begun.insert(Instant::now()));
        let outbox = inner.mark(self, || begun.unwrap_or_else(Instant::now));
        let lingers = inner.queue.lingers();
        drop(inner);
        if begun.is_some() && lingers {
            self.sooner.notify_one();
        }
        outbox.into_iter().for_each(Waker::wake);
        added
    }

    /// Seals the open batch so that it is sent without lingering, and returns all unresolved
    /// batches.
    pub(crate) fn flush(self: &Arc<Lane>) -> Vec<Arc<BatchState>> {
        let mut inner = self.inner.lock();
        let batches = inner.queue.flush();
        let outbox = inner.mark(self, Instant::now);
        drop(inner);
        outbox.into_iter().for_each(Waker::wake);
        batches
    }

    /// Flushes the producer and closes it once all its messages are resolved.
    pub(crate) fn release(self: &Arc<Lane>) {
        let mut inner = self.inner.lock();
        inner.is_released = true;
        inner.queue.flush();
        let outbox = inner.mark(self, Instant::now);
        drop(inner);
        self.changed.notify_one();
        outbox.into_iter().for_each(Waker::wake);
    }

    /// Adds the producer's pending requests and batches to a frame of the given session.
    pub(crate) fn collect(
        &self,
        over: &Link,
        now: Instant,
        frame: &mut ClientFrame,
        budget: &mut Budget,
    ) -> Collected {
        let mut inner = self.inner.lock();
        let inner = &mut *inner;
        // `now` is the start of the frame, which may be earlier than the time at which this
        // producer became ready.
        let now = if inner.queue.waits_for_time() { Instant::now() } else { now };
        let mut collected = Collected::default();
        match &mut inner.session {
            Session::Opening { link, number, is_sent } if std::ptr::eq(&**link, over) => {
                if !std::mem::replace(is_sent, true) {
                    frame.rest.open_producers.push(self.spec.open(*number));
                }
            }
            Session::Attached { link, number, is_closing } if std::ptr::eq(&**link, over) => {
                let was_under_way = inner.queue.is_under_way();
                collected.has_more = inner.queue.take(*number, now, budget, &mut frame.batches);
                collected.begins = !was_under_way && inner.queue.is_under_way();
                if inner.is_released && inner.queue.is_empty() && !*is_closing {
                    *is_closing = true;
                    frame.rest.close_producers.push(CloseProducer { producer: *number });
                }
            }
            // The producer has moved to another session and is on that session's ready list.
            _ => return collected,
        }
        inner.marked = collected.has_more.then_some(Haste::Urgent);
        collected
    }

    pub(crate) fn opened(self: &Arc<Lane>, opened: &ProducerOpened, broker_url: &str) {
        self.step(|inner| {
            if let Session::Opening { link, number, .. } = &inner.session {
                let (link, number) = (link.clone(), *number);
                inner.session = Session::Attached { link, number, is_closing: false };
                inner.queue.attached(opened, broker_url);
            }
        });
        self.changed.notify_one();
    }

    pub(crate) fn acked(self: &Arc<Lane>, ack: &PublishAck, now: Instant) {
        self.step_at(now, |inner| inner.queue.acked(ack));
    }

    /// Handles a refusal from the broker. Returns whether it detached the producer, which the
    /// session must then remove.
    pub(crate) fn refused(self: &Arc<Lane>, refusal: PublishRefusal) -> bool {
        let mut is_over = false;
        self.step(|inner| {
            let ended = match &inner.session {
                // The broker refused the `OpenProducer` request.
                Session::Opening { .. } => {
                    let ms = refusal.retry_after_ms;
                    let kind = refusal.refusal();
                    Some(Trouble::from_refusal(&self.who, kind, refusal.reason, ms))
                }
                _ => match inner.queue.refused(refusal, Instant::now()) {
                    Next::Go => None,
                    Next::Reopen(trouble) => Some(trouble),
                    Next::Over(error) => Some(Trouble::Final(error)),
                },
            };
            if let Some(trouble) = ended {
                is_over = true;
                inner.end(trouble);
            }
        });
        self.sooner.notify_one();
        if is_over {
            self.changed.notify_one();
        }
        is_over
    }

    /// Handles the broker's confirmation of a close request.
    pub(crate) fn closed(self: &Arc<Lane>) {
        self.inner.lock().session = Session::Closed;
        self.changed.notify_one();
    }

    /// Handles the end of the session.
    pub(crate) fn detached(self: &Arc<Lane>, trouble: Trouble) {
        self.inner.lock().end(trouble);
        self.changed.notify_one();
    }

    /// Modifies the state, then resolves receipts and wakes waiters after releasing the lock.
    fn step(self: &Arc<Lane>, change: impl FnOnce(&mut Inner)) {
        self.step_at(Instant::now(), change);
    }

    fn step_at(self: &Arc<Lane>, now: Instant, change: impl FnOnce(&mut Inner)) {
        let mut inner = self.inner.lock();
        change(&mut inner);
        let resolutions = inner.queue.resolutions();
        let now = if inner.queue.waits_for_time() { Instant::now() } else { now };
        let outbox = inner.mark(self, || now);
        let is_awaited = inner.waiting > 0;
        drop(inner);
        resolutions.into_iter().for_each(|resolution| resolution.tell());
        if is_awaited {
            self.room.notify_waiters();
        }
        outbox.into_iter().for_each(Waker::wake);
    }

    /// Fails all pending and future publishes with `error`.
    fn over(self: &Arc<Lane>, error: Error) {
        self.step(|inner| inner.queue.fail(error));
    }
}

impl Inner {
    /// Detaches the producer, and returns the session that it was in with its number there.
    fn leave(&mut self, trouble: Trouble) -> Option<(Arc<Link>, u32)> {
        let left = match &self.session {
            Session::Opening { link, number, .. } | Session::Attached { link, number, .. } => {
                Some((link.clone(), *number))
            }
            _ => None,
        };
        self.end(trouble);
        left
    }

    fn end(&mut self, trouble: Trouble) {
        self.queue.detached();
        self.marked = None;
        self.session = Session::Ended(trouble);
    }
}

impl Spec {
    fn open(&self, producer: u32) -> OpenProducer {
        OpenProducer {
            producer,
            topic: self.topic.to_string(),
            producer_name: self.name.clone(),
            exclusive: self.exclusive,
            delivery: self.delivery.into(),
            schema: self.schema.clone(),
        }
    }
}
