//! A consumer's state within one broker session: its outgoing requests and the delivery queues of
//! the topics that it joined.
//!
//! Whenever the connection can send, all pending acks, nacks, lease extensions and credit go out in
//! one frame. Each queue has a limited number of settlements (batches of acks, nacks and
//! extensions) in flight, and later ones accumulate. Acks that are not awaited linger, so that one
//! frame carries several.
//!
//! Invariant: a delivery can be settled only on the queue that it came from. Lock order:
//! supervisor, broker session, session consumer, prefetch buffer.

use super::crew::Crew;
use super::inbox::{Chunk, Room};
use super::ranges::{Range, Ranges};
use super::settle::{Answer, Answering, Outcome, Ticket};
use crate::error::Trouble;
use crate::message::millis;
use crate::session::link::{ByNumber, Haste, Link, Speaker};
use danube_wire::proto::stream::{
    CloseConsumer, Credit, Extension, Join, Joined, Left, Nack, Settle, Settled,
};
use danube_wire::stream::{ClientFrame, Deliveries};
use parking_lot::Mutex;
use smallvec::SmallVec;
use std::sync::Arc;
use std::task::Waker;
use std::time::{Duration, Instant};

/// Maximum number of settlement requests in flight per delivery queue.
const UNANSWERED_MAX: usize = 2;
/// Number of acked messages at which lingering acks are sent immediately.
const LINGERING_MAX: u64 = 100;

/// One consumer's state in the session with one broker.
#[derive(Debug)]
pub(crate) struct Member {
    number: u32,
    link: Arc<Link>,
    crew: Arc<Crew>,
    outgoing: Mutex<Outgoing>,
}

#[derive(Debug, Default)]
struct Outgoing {
    is_opened: bool,
    /// Topics whose join requests have not been sent yet.
    joins: Vec<String>,
    room: Room,
    queues: ByNumber<Sheet>,
    /// Numbers of the queues that have a settlement ready to send, without duplicates.
    waiting: Vec<u32>,
    /// Deadline until which the pending settlements may linger, or `None` if they must be sent now.
    lingers: Option<Instant>,
    /// Number of messages covered by the pending acks.
    acked: u64,
    last_id: u64,
    /// Urgency with which this consumer is on the session's ready list, or `None` if it is not on
    /// it.
    marked: Option<Haste>,
    close: Close,
}

/// The unsent and in-flight settlements of one delivery queue.
#[derive(Debug, Default)]
struct Sheet {
    acks: Ranges,
    /// Everything to send except acks: nacks, extensions, progress reports and parks.
    rest: Settle,
    answer: Option<Arc<Answer>>,
    /// Whether the queue is in `ready_queues`.
    is_waiting: bool,
    /// Settlements that await the broker's response, oldest first.
    unanswered: SmallVec<[Unanswered; UNANSWERED_MAX]>,
}

#[derive(Debug)]
struct Unanswered {
    id: u64,
    answer: Arc<Answer>,
    deadline: Instant,
}

#[derive(Debug, Default, Clone, Copy, PartialEq)]
enum Close {
    #[default]
    No,
    Wanted,
    Sent,
    /// The broker confirmed the close, or the session ended.
    Gone,
}

/// The stream of deliveries from one topic to one consumer, from its join until it leaves the
/// topic.
#[derive(Debug)]
pub(crate) struct Queue {
    number: u32,
    topic: Arc<str>,
    member: Arc<Member>,
}

impl Outgoing {
    /// Returns the urgency of the pending output, or `None` if there is none or it may still
    /// linger.
    fn haste(&self, has_credit: bool) -> Option<Haste> {
        if matches!(self.close, Close::Sent | Close::Gone) {
            return None;
        }
        if has_credit || !self.is_opened || !self.joins.is_empty() || self.close == Close::Wanted {
            return Some(Haste::Urgent);
        }
        (self.lingers.is_none() && !self.waiting.is_empty()).then_some(Haste::Patient)
    }

    /// Adds a queue to `ready_queues` if it has a pending settlement and is below the in-flight
    /// limit.
    fn wait(&mut self, queue: u32) {
        let Some(sheet) = self.queues.get_mut(&queue) else { return };
        let may_be_sent = sheet.answer.is_some() && sheet.unanswered.len() < UNANSWERED_MAX;
        if may_be_sent && !std::mem::replace(&mut sheet.is_waiting, true) {
            self.waiting.push(queue);
        }
    }

    fn end(&mut self) -> Vec<Arc<Answer>> {
        self.close = Close::Gone;
        self.waiting.clear();
        let sheets = std::mem::take(&mut self.queues);
        sheets.into_values().flat_map(Sheet::into_answers).collect()
    }
}

impl Sheet {
    fn into_answers(self) -> impl Iterator<Item = Arc<Answer>> {
        self.unanswered.into_iter().map(|first| first.answer).chain(self.answer)
    }
}

/// Fails the given settlements because no response will arrive.
fn lose(answers: impl IntoIterator<Item = Arc<Answer>>) {
    let lost = Outcome::Lost(
        "the consumer left the topic, or its session ended, before the broker responded",
    );
    answers.into_iter().for_each(|answer| answer.tell(lost.clone()));
}

impl Member {
    pub(super) fn new(number: u32, link: &Arc<Link>, crew: &Arc<Crew>) -> Arc<Member> {
        let (link, crew) = (Arc::clone(link), Arc::clone(crew));
        Arc::new(Member { number, link, crew, outgoing: Mutex::default() })
    }

    /// Modifies the pending output, then notifies the session if it became ready, more urgent, or
    /// started to linger.
    fn change<T>(self: &Arc<Member>, change: impl FnOnce(&mut Outgoing) -> T) -> T {
        let mut outgoing = self.outgoing.lock();
        let lingered = outgoing.lingers;
        let changed = change(&mut outgoing);
        let haste = outgoing.haste(self.crew.is_worth_telling(outgoing.room));
        let news = haste.filter(|haste| outgoing.marked < Some(*haste));
        let is_new = news.is_some_and(|haste| outgoing.marked.replace(haste).is_none());
        let lingers = outgoing.lingers.filter(|until| news.is_none() && lingered != Some(*until));
        drop(outgoing);
        if let Some(haste) = news {
            let speaker = is_new.then(|| Speaker::Consumer(Arc::clone(self)));
            self.link.mark(speaker, haste).into_iter().for_each(Waker::wake);
        }
        if let Some(until) = lingers {
            self.link.linger(self.number, until);
        }
        changed
    }

    /// Queues a request to join `topic`.
    pub(super) fn join(self: &Arc<Member>, topic: &str) {
        self.change(|outgoing| outgoing.joins.push(topic.to_owned()));
    }

    /// Adds freed credit to be sent to the broker.
    pub(super) fn give_back(self: &Arc<Member>, room: Room) {
        self.change(|outgoing| {
            outgoing.room.messages += room.messages;
            outgoing.room.bytes += room.bytes;
        });
    }

    /// Sends the pending settlements without lingering, because a caller awaits the response.
    pub(super) fn hurry(self: &Arc<Member>) {
        self.change(|outgoing| outgoing.lingers = None);
    }

    /// Queues a request to close the consumer, which releases its unacknowledged messages.
    pub(super) fn close(self: &Arc<Member>) {
        self.change(|outgoing| {
            if outgoing.close == Close::No {
                outgoing.close = Close::Wanted;
            }
        });
    }

    /// Returns whether the consumer is closed or its session has ended.
    pub(super) fn is_gone(&self) -> bool {
        self.outgoing.lock().close == Close::Gone
    }

    /// Removes the consumer from its session after a timeout, so that late responses are ignored.
    pub(super) fn abandon(&self, silence_max: Duration) {
        let answers = self.outgoing.lock().end();
        lose(answers);
        self.link.leave_consumer(self.number, silence_max);
    }

    /// Returns the earliest response deadline of the settlements in flight.
    pub(super) fn deadline(&self) -> Option<Instant> {
        let outgoing = self.outgoing.lock();
        let firsts = outgoing.queues.values().filter_map(|sheet| sheet.unanswered.first());
        firsts.map(|first| first.deadline).min()
    }

    /// Returns the numbers of the consumer's delivery queues.
    pub(crate) fn queues(&self) -> Vec<u32> {
        self.outgoing.lock().queues.keys().copied().collect()
    }

    /// Moves the consumer's pending requests into `frame`.
    pub(crate) fn collect(&self, now: Instant, frame: &mut ClientFrame) {
        let mut outgoing = self.outgoing.lock();
        let outgoing = &mut *outgoing;
        outgoing.marked = None;
        if matches!(outgoing.close, Close::Sent | Close::Gone) {
            return;
        }
        let (consumer, rest) = (self.number, &mut frame.rest);
        if !std::mem::replace(&mut outgoing.is_opened, true) {
            rest.open_consumers.push(self.crew.open(consumer));
            rest.credits.push(Credit { consumer, ..self.crew.credit() });
        }
        if !outgoing.joins.is_empty() {
            let topics = std::mem::take(&mut outgoing.joins);
            rest.joins.push(Join { consumer, topics });
        }
        if self.crew.is_worth_telling(outgoing.room) {
            let Room { messages, bytes } = std::mem::take(&mut outgoing.room);
            rest.credits.push(Credit { consumer, messages, bytes });
        }
        let closes = outgoing.close == Close::Wanted;
        let deadline = now + self.crew.timeout();
        // A frame is being sent anyway, so include the lingering acks.
        (outgoing.lingers, outgoing.acked) = (None, 0);
        if closes {
            outgoing.waiting = outgoing.queues.keys().copied().collect();
        }
        for queue in outgoing.waiting.drain(..) {
            let Some(sheet) = outgoing.queues.get_mut(&queue) else { continue };
            sheet.is_waiting = false;
            let Some(answer) = sheet.answer.take() else { continue };
            outgoing.last_id += 1;
            let id = outgoing.last_id;
            sheet.unanswered.push(Unanswered { id, answer, deadline });
            rest.settles.push(Settle {
                queue,
                id,
                acks: std::mem::take(&mut sheet.acks).into_sorted(),
                ..std::mem::take(&mut sheet.rest)
            });
        }
        if closes {
            outgoing.close = Close::Sent;
            rest.close_consumers.push(CloseConsumer { consumer });
        }
    }

    /// Handles a join confirmation and returns the new delivery queue. The confirmation of a
    /// pattern has no queue.
    pub(crate) fn joined(self: &Arc<Member>, joined: Joined) -> Option<Arc<Queue>> {
        let Joined { queue: number, topic, .. } = joined;
        let topic: Arc<str> = topic.into();
        self.crew.joined(self, &topic);
        (number > 0).then(|| {
            self.outgoing.lock().queues.insert(number, Sheet::default());
            let queue = Arc::new(Queue { number, topic, member: Arc::clone(self) });
            self.crew.leases().inspect(|leases| leases.joined(&queue));
            queue
        })
    }

    pub(crate) fn left(self: &Arc<Member>, left: Left) {
        let sheet = self.outgoing.lock().queues.remove(&left.queue);
        lose(sheet.into_iter().flat_map(Sheet::into_answers));
        let room = self.crew.inbox().forget(|queue| queue.is(self, left.queue));
        self.give_back(room);
        self.crew.leases().inspect(|leases| leases.left(&left));
        self.crew.left(self, left);
    }

    /// Handles the broker's confirmation of a close request.
    pub(crate) fn closed(&self) {
        let answers = self.outgoing.lock().end();
        lose(answers);
        self.crew.member_is_gone(self, None);
    }

    /// Handles the end of the session.
    pub(crate) fn detached(&self, trouble: &Trouble) {
        let answers = self.outgoing.lock().end();
        lose(answers);
        self.crew.member_is_gone(self, Some(trouble));
    }
}

impl Queue {
    pub(crate) fn number(&self) -> u32 {
        self.number
    }

    pub(crate) fn topic(&self) -> &Arc<str> {
        &self.topic
    }

    /// Returns whether this queue belongs to the given session consumer.
    pub(super) fn is_of(&self, member: &Member) -> bool {
        std::ptr::eq(&*self.member, member)
    }

    fn is(&self, member: &Member, number: u32) -> bool {
        self.number == number && self.is_of(member)
    }

    /// Adds freed credit to be sent to the broker.
    pub(super) fn give_back(&self, room: Room) {
        self.member.give_back(room);
    }

    /// Returns whether enough credit has been freed to send it to the broker.
    pub(super) fn is_worth_telling(&self, room: Room) -> bool {
        self.member.crew.is_worth_telling(room)
    }

    pub(crate) fn delivered(self: &Arc<Queue>, deliveries: Deliveries, now: Instant) {
        let crew = &self.member.crew;
        match crew.leases() {
            Some(leases) => leases.delivered(self, deliveries),
            None => crew.receive(Chunk::new(Arc::clone(self), deliveries, now)),
        }
    }

    pub(crate) fn settled(self: &Arc<Queue>, settled: Settled) {
        if !settled.failure.is_empty() {
            let (who, reason) = (self.member.crew.who(&self.topic), &settled.failure);
            tracing::warn!(%reason, "the broker failed to record the acks of {who}");
        }
        self.member.crew.leases().inspect(|leases| leases.settled(&self.topic, &settled));
        if !settled.stale.is_empty() {
            let room = self.member.crew.inbox().forget_stale(self, &settled.stale);
            self.give_back(room);
        }
        let answered = self.member.change(|outgoing| {
            let sheet = outgoing.queues.get_mut(&self.number)?;
            let at = sheet.unanswered.iter().position(|it| it.id == settled.id);
            let answered = at.map(|at| sheet.unanswered.remove(at));
            outgoing.wait(self.number);
            answered
        });
        if let Some(Unanswered { answer, .. }) = answered {
            answer.tell(Outcome::Settled(Arc::new(settled)));
        }
    }

    /// Adds a request to this queue's next settlement, which is sent after `linger` or with an
    /// earlier frame.
    fn ask(
        &self,
        deliveries: Ranges,
        linger: Duration,
        acked: u64,
        add: impl FnOnce(&mut Sheet, &Ranges),
    ) -> Ticket {
        let member = &self.member;
        let asked = member.change(|outgoing| {
            if matches!(outgoing.close, Close::Sent | Close::Gone) {
                return None;
            }
            let sheet = outgoing.queues.get_mut(&self.number)?;
            add(sheet, &deliveries);
            let new = || Arc::new(Answer::new(Arc::downgrade(member)));
            let answer = Arc::clone(sheet.answer.get_or_insert_with(new));
            let nothing_waited = outgoing.waiting.is_empty();
            outgoing.wait(self.number);
            outgoing.acked += acked;
            if linger.is_zero() || outgoing.acked >= LINGERING_MAX {
                outgoing.lingers = None;
            } else if nothing_waited {
                outgoing.lingers = Some(Instant::now() + linger);
            }
            Some(answer)
        });
        let answering = match asked {
            Some(answer) => Answering::Asked(answer),
            None => Answering::Known(Err(
                "the consumer has left the topic or reconnected since the delivery",
            )),
        };
        Ticket::new(Arc::clone(&self.topic), deliveries, answering)
    }

    pub(crate) fn ack(&self, deliveries: Ranges) -> Ticket {
        let acked = deliveries.iter().map(|range| u64::from(range.count)).sum();
        self.ask(deliveries, self.member.crew.ack_linger(), acked, |sheet, deliveries| {
            deliveries.iter().for_each(|range| sheet.acks.push(*range));
        })
    }

    /// Adds a request other than an ack to the next settlement, and sends it without lingering.
    pub(super) fn say(&self, of: Ranges, add: impl FnOnce(&mut Settle)) -> Ticket {
        self.ask(of, Duration::ZERO, 0, |sheet, _| add(&mut sheet.rest))
    }

    pub(crate) fn nack(&self, range: Range, delay: Duration, reason: String) -> Ticket {
        let nack = Nack { range: Some(range), delay_ms: millis(delay), reason };
        self.say(Ranges::one(range), |settle| settle.nacks.push(nack))
    }

    pub(crate) fn extend(&self, range: Range, by: Duration) -> Ticket {
        let extension = Extension { range: Some(range), by_ms: millis(by) };
        self.say(Ranges::one(range), |settle| settle.extensions.push(extension))
    }

    /// Extends the leases of prefetched messages without waiting for the response.
    pub(super) fn keep(&self, extensions: Vec<Extension>) {
        drop(self.say(Ranges::default(), |settle| settle.extensions.extend(extensions)));
    }
}
