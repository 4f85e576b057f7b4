//! One producer on one topic partition: its queue, and the session with a broker that it has.
//!
//! What is sent when is the queue's; how a session begins again is in `attach`.
//!
//! Law: locks are taken in the order lane, link, and nobody is woken under one.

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

/// What a producer wants to be.
#[derive(Debug, Clone)]
pub(crate) struct Spec {
    pub(crate) topic: Arc<str>,
    pub(crate) name: String,
    pub(crate) exclusive: bool,
    pub(crate) delivery: Delivery,
    pub(crate) schema: Option<SchemaReference>,
}

/// See the module documentation.
#[derive(Debug)]
pub(crate) struct Lane {
    spec: Spec,
    who: String,
    timeout: Duration,
    inner: Mutex<Inner>,
    /// Something was answered.
    room: Notify,
    /// The session changed, or the producer was let go.
    changed: Notify,
    /// There is an earlier deadline.
    sooner: Notify,
}

#[derive(Debug)]
struct Inner {
    queue: Queue,
    session: Session,
    /// With what haste it is in its link's list of those that have something to send, if it is.
    marked: Option<Haste>,
    /// The application let it go.
    is_released: bool,
    /// Tasks that wait for room.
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

/// What came of a producer's turn in a frame.
#[derive(Debug, Default)]
pub(crate) struct Collected {
    /// It had nothing under way, and has now: an answer is to come that is not joined to an earlier one.
    pub(crate) begins: bool,
    /// It has more than the frame took.
    pub(crate) has_more: bool,
}

impl Inner {
    /// Tells the link that `lane` has something to send, if that is news. Answers whom to wake.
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

    /// What the broker wanted a person to know when the producer was attached last.
    pub(crate) fn warning(&self) -> Option<String> {
        self.inner.lock().queue.warning().map(str::to_owned)
    }

    /// Id and version of the schema that the broker named when the producer was attached last.
    pub(crate) fn schema(&self) -> Option<(u64, u32)> {
        self.inner.lock().queue.schema()
    }

    /// Asks for its state ahead.
    pub(crate) fn prefetch(&self) {
        Lines::of(&self.inner).prefetch();
    }

    /// Asks for what an answer to its oldest batch touches.
    pub(crate) fn prefetch_oldest(&self) {
        self.inner.lock().queue.lines().into_iter().for_each(Lines::prefetch);
    }

    /// The longest that anything takes.
    pub(crate) fn timeout(&self) -> Duration {
        self.timeout
    }

    /// Adds a message, as soon as there is room for it.
    ///
    /// # Errors
    /// The message is too large, the producer is over, or there was no room in time.
    pub(crate) async fn put(self: &Arc<Lane>, message: &Message<'_>) -> Result<Receipt, Error> {
        if let Some(receipt) = self.try_put(message)? {
            return Ok(receipt);
        }
        self.inner.lock().waiting += 1;
        let put = tokio::time::timeout(self.timeout, self.put_when_there_is_room(message)).await;
        self.inner.lock().waiting -= 1;
        put.unwrap_or_else(|_| {
            let doing = format!("room for a message of {}", self.who);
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

    /// Adds messages one after the other, each as soon as there is room for it.
    ///
    /// # Errors
    /// As [`put`](Self::put); those before the one that is refused are added.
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

    /// Adds something to the queue, and wakes whoever has to know of it.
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

    /// All batches that are not answered; what waits is sent without lingering.
    pub(crate) fn flush(self: &Arc<Lane>) -> Vec<Arc<BatchState>> {
        let mut inner = self.inner.lock();
        let batches = inner.queue.flush();
        let outbox = inner.mark(self, Instant::now);
        drop(inner);
        outbox.into_iter().for_each(Waker::wake);
        batches
    }

    /// The application needs it no more: it is closed once everything is answered.
    pub(crate) fn release(self: &Arc<Lane>) {
        let mut inner = self.inner.lock();
        inner.is_released = true;
        inner.queue.flush();
        let outbox = inner.mark(self, Instant::now);
        drop(inner);
        self.changed.notify_one();
        outbox.into_iter().for_each(Waker::wake);
    }

    /// Adds to `frame` what it has to send over `link`.
    pub(crate) fn collect(
        &self,
        over: &Link,
        now: Instant,
        frame: &mut ClientFrame,
        budget: &mut Budget,
    ) -> Collected {
        let mut inner = self.inner.lock();
        let inner = &mut *inner;
        // `now` is when the frame was begun: it may be before the moment for which the lane was marked.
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
            // It has another link by now, and is marked there.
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

    /// Returns whether the producer's number on the link is free again.
    pub(crate) fn refused(self: &Arc<Lane>, refusal: PublishRefusal) -> bool {
        let mut is_over = false;
        self.step(|inner| {
            let ended = match &inner.session {
                // The answer to an `OpenProducer`.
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

    /// The broker let the producer go, as was asked.
    pub(crate) fn closed(self: &Arc<Lane>) {
        self.inner.lock().session = Session::Closed;
        self.changed.notify_one();
    }

    /// The session is over.
    pub(crate) fn detached(self: &Arc<Lane>, trouble: Trouble) {
        self.inner.lock().end(trouble);
        self.changed.notify_one();
    }

    /// Changes something, then tells whoever waits for what came of it.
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

    /// Fails everything for good.
    fn over(self: &Arc<Lane>, error: Error) {
        self.step(|inner| inner.queue.fail(error));
    }
}

impl Inner {
    /// Ends the session, and says which number on which link it had.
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
