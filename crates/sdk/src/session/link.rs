//! The streaming session between a client and one broker, shared by all its producers and
//! consumers.
//!
//! Sending is pull-based: when the connection can take more data, it polls [`Outbox`], which
//! gathers everything that is ready into one frame. Batches therefore grow while the connection is
//! busy, and messages are buffered only in their producer. [`pace`] decides when a frame is worth
//! sending. A response for a producer or consumer that has left the session is dropped.

mod pace;

pub(crate) use pace::Haste;

use crate::error::{Error, Trouble};
use crate::session::cluster::{Cluster, Route};
use crate::session::consumer::{Member, Queue};
use crate::session::producer::{Budget, Lane};
use danube_core::prefetch::Lines;
use danube_wire::stream::{self, BrokerFrame, ClientFrame};
use futures::Stream;
use pace::Pace;
use parking_lot::Mutex;
use std::cmp::Reverse;
use std::collections::{BinaryHeap, HashMap, VecDeque};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker, ready};
use std::time::{Duration, Instant};
use tokio::sync::Notify;
use tokio::time::{Sleep, sleep_until};

/// Maximum size of an incoming frame in bytes. It must allow for large messages and for responses
/// to many producers at once.
const FRAME_LEN_MAX: usize = 64 * 1024 * 1024;

/// How long a session stays open after its last producer or consumer closes, so that short-lived
/// producers can reuse it.
const UNUSED_MAX: Duration = Duration::from_secs(1);

/// A map keyed by the number of a producer, consumer or delivery queue within a session.
pub(crate) type ByNumber<T> = HashMap<u32, T, foldhash::fast::RandomState>;

/// A bidirectional stream to one broker that multiplexes producers and consumers.
#[derive(Debug)]
pub(crate) struct Link {
    route: Route,
    state: Mutex<State>,
    /// Stops the session's task.
    stop: Notify,
}

#[derive(Debug)]
struct State {
    lanes: ByNumber<Arc<Lane>>,
    members: ByNumber<Arc<Member>>,
    /// The delivery queues of joined topics, by broker-assigned number.
    queues: ByNumber<Arc<Queue>>,
    last_number: u32,
    /// Producers and consumers that have data to send, without duplicates.
    ready: VecDeque<Speaker>,
    pace: Pace,
    /// Linger deadlines of pending acks, each with its consumer number, earliest first.
    lingering: BinaryHeap<Reverse<(Instant, u32)>>,
    outbox: Option<Waker>,
    /// Time at which the idle session closes unless a producer or consumer joins it.
    unused_until: Option<Instant>,
    is_ended: bool,
    last_answer: Instant,
}

/// A producer or consumer that has data to send.
#[derive(Debug)]
pub(crate) enum Speaker {
    Producer(Arc<Lane>),
    Consumer(Arc<Member>),
}

impl State {
    fn take_ready(&mut self, speakers: &mut VecDeque<Speaker>) {
        speakers.append(&mut self.ready);
        self.pace.taken();
    }

    /// Takes the outbox's waker if it is waiting and a frame is due.
    fn wake_if_due(&mut self) -> Option<Waker> {
        self.outbox.take_if(|_| self.pace.is_due(self.ready.len()))
    }

    fn number(&mut self) -> Option<u32> {
        (self.last_number, self.unused_until) = (self.last_number + 1, None);
        (!self.is_ended).then_some(self.last_number)
    }

    /// Starts the idle timeout if the session has no producers or consumers.
    fn wait_if_unused(&mut self) -> Option<Waker> {
        if !self.lanes.is_empty() || !self.members.is_empty() {
            return None;
        }
        self.unused_until = Some(Instant::now() + UNUSED_MAX);
        self.outbox.take()
    }

    /// Ends the session immediately if it is unused. Called after a failure, so that the next
    /// attempt starts a new session.
    fn end_if_unused(&mut self) -> Option<Waker> {
        if !self.lanes.is_empty() || !self.members.is_empty() {
            return None;
        }
        self.is_ended = true;
        self.outbox.take()
    }
}

impl Link {
    /// Opens a session with the broker of `route` in a background task.
    pub(crate) fn start(cluster: &Arc<Cluster>, route: Route) -> Arc<Link> {
        let link = Link::new(route);
        tokio::spawn(Arc::clone(&link).run(Arc::clone(cluster)));
        link
    }

    /// Creates the session state without connecting.
    pub(crate) fn new(route: Route) -> Arc<Link> {
        let state = State {
            lanes: ByNumber::default(),
            members: ByNumber::default(),
            queues: ByNumber::default(),
            last_number: 0,
            ready: VecDeque::new(),
            pace: Pace::default(),
            lingering: BinaryHeap::new(),
            outbox: None,
            unused_until: None,
            is_ended: false,
            last_answer: Instant::now(),
        };
        Arc::new(Link { route, state: Mutex::new(state), stop: Notify::new() })
    }

    /// Returns whether the session has ended and accepts no more producers or consumers.
    pub(crate) fn is_ended(&self) -> bool {
        self.state.lock().is_ended
    }

    /// Modifies the state, then wakes the returned waker after releasing the lock.
    fn change<T>(&self, change: impl FnOnce(&mut State) -> (T, Option<Waker>)) -> T {
        let (changed, waker) = change(&mut self.state.lock());
        waker.into_iter().for_each(Waker::wake);
        changed
    }

    /// Registers a producer and returns its number, or `None` if the session has ended.
    pub(crate) fn add_producer(&self, lane: &Arc<Lane>) -> Option<u32> {
        let mut state = self.state.lock();
        let number = state.number()?;
        state.lanes.insert(number, Arc::clone(lane));
        Some(number)
    }

    /// Registers the consumer that `make` builds from its assigned number. Returns `None` if the
    /// session has ended.
    pub(crate) fn add_consumer(
        &self,
        make: impl FnOnce(u32) -> Arc<Member>,
    ) -> Option<Arc<Member>> {
        let mut state = self.state.lock();
        let number = state.number()?;
        let member = make(number);
        state.members.insert(number, Arc::clone(&member));
        Some(member)
    }

    /// Adds a sender to the ready list. Pass `None` to raise the urgency of a sender that is
    /// already on it.
    ///
    /// The caller must wake the returned waker after releasing its locks.
    #[must_use]
    pub(crate) fn mark(&self, speaker: Option<Speaker>, haste: Haste) -> Option<Waker> {
        let mut state = self.state.lock();
        state.ready.extend(speaker);
        state.pace.asked(haste);
        state.wake_if_due()
    }

    /// Schedules a consumer's pending acks to be sent no later than `until`.
    pub(crate) fn linger(&self, consumer: u32, until: Instant) {
        self.change(|state| {
            let is_first = state.lingering.peek().is_none_or(|Reverse((first, _))| until < *first);
            state.lingering.push(Reverse((until, consumer)));
            ((), is_first.then(|| state.outbox.take()).flatten())
        });
    }

    /// Removes a producer that timed out. Ends the whole session if the broker has sent nothing for
    /// `silence_max`.
    pub(crate) fn leave(&self, producer: u32, silence_max: Duration) {
        self.state.lock().lanes.remove(&producer);
        self.end_if_silent(silence_max);
    }

    /// Removes a consumer that timed out. Ends the whole session if the broker has sent nothing for
    /// `silence_max`.
    pub(crate) fn leave_consumer(&self, consumer: u32, silence_max: Duration) {
        self.forget_consumer(consumer);
        self.end_if_silent(silence_max);
    }

    fn end_if_silent(&self, silence_max: Duration) {
        self.change(|state| {
            if state.last_answer.elapsed() < silence_max {
                return ((), state.end_if_unused());
            }
            state.is_ended = true;
            self.stop.notify_one();
            ((), state.outbox.take())
        });
    }

    async fn run(self: Arc<Link>, cluster: Arc<Cluster>) {
        let served = tokio::select! {
            served = self.serve(&cluster) => served,
            () = self.stop.notified() => Ok(()),
        };
        let trouble = match served {
            Err(error) => Trouble::from_error(error),
            Ok(()) => {
                let why = "the broker ended the session".to_owned();
                let url = self.route.broker_url.clone();
                Trouble::Passing { why: Error::Unreachable { url, why }, after: Duration::ZERO }
            }
        };
        cluster.session_ended();
        self.end(&trouble);
    }

    async fn serve(self: &Arc<Link>, cluster: &Arc<Cluster>) -> Result<(), Error> {
        let url = &self.route.connect_url;
        let mut channel = cluster.channel(url).await?;
        let doing = format!("a session with the broker at `{url}`");
        let failed = |status| Error::from_status(url, &doing, &status);
        let outbox = Outbox::new(self);
        let session = stream::open(&mut channel, self.route.request(outbox), FRAME_LEN_MAX);
        let mut frames = cluster.options.call(session).await.map_err(failed)?;
        tracing::debug!(broker = url, "session is open");
        while let Some(frame) = frames.message().await.map_err(failed)? {
            self.take(frame);
        }
        Ok(())
    }

    fn end(&self, trouble: &Trouble) {
        let (lanes, members) = self.change(|state| {
            state.is_ended = true;
            state.ready.clear();
            state.queues.clear();
            let gone = (std::mem::take(&mut state.lanes), std::mem::take(&mut state.members));
            (gone, state.outbox.take())
        });
        lanes.into_values().for_each(|lane| lane.detached(trouble.clone()));
        members.into_values().for_each(|member| member.detached(trouble));
    }

    fn take(&self, frame: BrokerFrame) {
        let (BrokerFrame { deliveries, rest }, now) = (frame, Instant::now());
        let answers = rest.acks.len() + rest.refusals.len() + rest.settled.len();
        for opened in rest.producers_opened {
            if let Some(lane) = self.lane(opened.producer) {
                lane.opened(&opened, &self.route.broker_url);
            }
        }
        let acks = self.find(rest.acks, |state, ack| state.lanes.get(&ack.producer));
        acks.iter().for_each(|(lane, _)| lane.prefetch());
        acks.iter().for_each(|(lane, _)| lane.prefetch_oldest());
        for (lane, ack) in acks {
            lane.acked(&ack, now);
        }
        for refusal in rest.refusals {
            let number = refusal.producer;
            if let Some(lane) = self.lane(number)
                && lane.refused(refusal)
            {
                self.change(|state| (state.lanes.remove(&number), state.end_if_unused()));
            }
        }
        for closed in rest.producers_closed {
            let number = closed.producer;
            let lane = self.change(|state| (state.lanes.remove(&number), state.wait_if_unused()));
            if let Some(lane) = lane {
                lane.closed();
            }
        }
        for joined in rest.joined {
            if let Some(member) = self.member(joined.consumer)
                && let Some(queue) = member.joined(joined)
            {
                self.state.lock().queues.insert(queue.number(), queue);
            }
        }
        for (queue, of_queue) in self.find(deliveries, |state, it| state.queues.get(&it.queue)) {
            queue.delivered(of_queue, now);
        }
        for (queue, settled) in self.find(rest.settled, |state, it| state.queues.get(&it.queue)) {
            queue.settled(settled);
        }
        for left in rest.left {
            self.state.lock().queues.remove(&left.queue);
            if let Some(member) = self.member(left.consumer) {
                member.left(left);
            }
        }
        for closed in rest.consumers_closed {
            if let Some(member) = self.forget_consumer(closed.consumer) {
                member.closed();
            }
        }
        // Update the pacer last, so that the senders that got responses have had time to enqueue
        // more.
        self.change(|state| {
            state.last_answer = now;
            state.pace.answered(answers);
            ((), state.wake_if_due())
        });
    }

    fn lane(&self, number: u32) -> Option<Arc<Lane>> {
        self.state.lock().lanes.get(&number).cloned()
    }

    fn member(&self, number: u32) -> Option<Arc<Member>> {
        self.state.lock().members.get(&number).cloned()
    }

    /// Pairs each response with its recipient under one lock, and drops responses whose recipient
    /// is gone.
    fn find<A, T>(
        &self,
        answers: Vec<A>,
        whose: impl for<'a> Fn(&'a State, &A) -> Option<&'a Arc<T>>,
    ) -> Vec<(Arc<T>, A)> {
        let state = self.state.lock();
        let each = answers.iter().filter_map(|answer| whose(&state, answer));
        each.for_each(|found| Lines::counts(found).prefetch());
        let found = |answer| Some((Arc::clone(whose(&state, &answer)?), answer));
        answers.into_iter().filter_map(found).collect()
    }

    fn forget_consumer(&self, number: u32) -> Option<Arc<Member>> {
        self.change(|state| {
            let member = state.members.remove(&number);
            if let Some(member) = &member {
                member.queues().iter().for_each(|queue| drop(state.queues.remove(queue)));
            }
            (member, state.wait_if_unused())
        })
    }
}

/// The stream of a session's outgoing frames. Each frame is assembled when the connection polls for
/// it.
struct Outbox {
    link: Arc<Link>,
    /// Senders taken from the ready list. They are taken in bulk to keep the session lock free for
    /// application threads.
    speakers: VecDeque<Speaker>,
    /// Fires at the earliest pacing, linger or idle deadline.
    timer: Option<Pin<Box<Sleep>>>,
}

/// The next action of the outgoing frame stream.
enum Next {
    Gather,
    Wait(Option<Instant>),
    End,
}

impl Outbox {
    fn new(link: &Arc<Link>) -> Outbox {
        Outbox { link: Arc::clone(link), speakers: VecDeque::new(), timer: None }
    }

    fn next(&mut self, now: Instant, context: &Context<'_>) -> Next {
        let mut state = self.link.state.lock();
        let held_until = state.pace.deadline(now);
        while let Some(Reverse((until, consumer))) = state.lingering.peek().copied()
            && until <= now
        {
            state.lingering.pop();
            // A consumer that has left the session is skipped.
            self.speakers.extend(state.members.get(&consumer).cloned().map(Speaker::Consumer));
        }
        if !self.speakers.is_empty() || state.pace.is_due(state.ready.len()) {
            state.take_ready(&mut self.speakers);
            return Next::Gather;
        }
        state.is_ended |= state.unused_until.is_some_and(|until| until <= now);
        if state.is_ended {
            return Next::End;
        }
        state.outbox = Some(context.waker().clone());
        let lingers = state.lingering.peek().map(|Reverse((until, _))| *until);
        Next::Wait([held_until, lingers, state.unused_until].into_iter().flatten().min())
    }

    /// Returns the next sender for the current frame, including those that became ready while it
    /// was being assembled.
    fn next_speaker(&mut self) -> Option<Speaker> {
        if self.speakers.is_empty() {
            self.link.state.lock().take_ready(&mut self.speakers);
        }
        self.speakers.pop_front()
    }

    /// Collects data from the ready senders until the frame is full.
    fn gather(&mut self, now: Instant) -> ClientFrame {
        let batches = Vec::with_capacity(self.speakers.len());
        let mut frame = ClientFrame { batches, ..ClientFrame::default() };
        let (mut budget, mut answers) = (Budget::of_frame(), 0);
        while !budget.is_used_up()
            && let Some(speaker) = self.next_speaker()
        {
            match self.speakers.get(2) {
                Some(Speaker::Producer(lane)) => lane.prefetch(),
                Some(Speaker::Consumer(member)) => Lines::shared(member).prefetch(),
                None => {}
            }
            match speaker {
                Speaker::Producer(lane) => {
                    let collected = lane.collect(&self.link, now, &mut frame, &mut budget);
                    answers += usize::from(collected.begins);
                    if collected.has_more {
                        self.speakers.push_back(Speaker::Producer(lane));
                    }
                }
                Speaker::Consumer(member) => member.collect(now, &mut frame),
            }
        }
        self.link.state.lock().pace.sent(answers + frame.rest.settles.len(), now);
        frame
    }
}

impl Stream for Outbox {
    type Item = ClientFrame;

    fn poll_next(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<ClientFrame>> {
        loop {
            let now = Instant::now();
            match self.next(now, context) {
                Next::Gather => {
                    let frame = self.gather(now);
                    if !frame.is_empty() {
                        return Poll::Ready(Some(frame));
                    }
                }
                Next::End => return Poll::Ready(None),
                Next::Wait(None) => return Poll::Pending,
                Next::Wait(Some(until)) => {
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
