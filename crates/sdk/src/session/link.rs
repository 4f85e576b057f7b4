//! The one session from this client to one broker, shared by all its producers and consumers.
//!
//! The sending half is pulled: whenever the connection takes more, it asks [`Outbox`], which
//! gathers what everybody has ready into one frame. So batches grow by themselves while
//! the connection is busy, and messages wait nowhere but with their producer. [`pace`] says when a frame is
//! worth sending.
//!
//! Law: an answer reaches whom it names, or nobody.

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

/// Largest frame that is taken, in bytes: a message may be large, and many producers answered at once.
const FRAME_LEN_MAX: usize = 64 * 1024 * 1024;

/// How long a session stays after the last one has closed: who opens one producer after the other begins no session for each.
const UNUSED_MAX: Duration = Duration::from_secs(1);

/// What has a number in a session.
pub(crate) type ByNumber<T> = HashMap<u32, T, foldhash::fast::RandomState>;

/// See the module documentation.
#[derive(Debug)]
pub(crate) struct Link {
    route: Route,
    state: Mutex<State>,
    /// Nobody wants the session any more.
    stop: Notify,
}

#[derive(Debug)]
struct State {
    lanes: ByNumber<Arc<Lane>>,
    members: ByNumber<Arc<Member>>,
    /// What consumers have joined, by the broker's numbers.
    queues: ByNumber<Arc<Queue>>,
    last_number: u32,
    /// Those that have something to send; each at most once.
    ready: VecDeque<Speaker>,
    pace: Pace,
    /// Consumers whose acks wait for others until then; each at most once.
    lingering: BinaryHeap<Reverse<(Instant, u32)>>,
    outbox: Option<Waker>,
    /// When it ends, unless somebody joins before.
    unused_until: Option<Instant>,
    is_ended: bool,
    last_answer: Instant,
}

/// Who has something to send.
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

    /// The sending half, if it waits and has a frame to send.
    fn wake_if_due(&mut self) -> Option<Waker> {
        self.outbox.take_if(|_| self.pace.is_due(self.ready.len()))
    }

    fn number(&mut self) -> Option<u32> {
        (self.last_number, self.unused_until) = (self.last_number + 1, None);
        (!self.is_ended).then_some(self.last_number)
    }

    /// Without anybody it stays for a moment.
    fn wait_if_unused(&mut self) -> Option<Waker> {
        if !self.lanes.is_empty() || !self.members.is_empty() {
            return None;
        }
        self.unused_until = Some(Instant::now() + UNUSED_MAX);
        self.outbox.take()
    }

    /// After trouble, whoever comes next begins another session.
    fn end_if_unused(&mut self) -> Option<Waker> {
        if !self.lanes.is_empty() || !self.members.is_empty() {
            return None;
        }
        self.is_ended = true;
        self.outbox.take()
    }
}

impl Link {
    /// Begins a session with the broker of `route`.
    pub(crate) fn start(cluster: &Arc<Cluster>, route: Route) -> Arc<Link> {
        let link = Link::new(route);
        tokio::spawn(Arc::clone(&link).run(Arc::clone(cluster)));
        link
    }

    /// A session that nobody has begun.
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

    /// Whether nobody can join any more.
    pub(crate) fn is_ended(&self) -> bool {
        self.state.lock().is_ended
    }

    /// Changes something, then wakes the sending half if it waits for it.
    fn change<T>(&self, change: impl FnOnce(&mut State) -> (T, Option<Waker>)) -> T {
        let (changed, waker) = change(&mut self.state.lock());
        waker.into_iter().for_each(Waker::wake);
        changed
    }

    /// Takes a producer in and gives it a number; `None` when the session is over.
    pub(crate) fn add_producer(&self, lane: &Arc<Lane>) -> Option<u32> {
        let mut state = self.state.lock();
        let number = state.number()?;
        state.lanes.insert(number, Arc::clone(lane));
        Some(number)
    }

    /// Takes a consumer in, made for its number; `None` when the session is over.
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

    /// Somebody has something to send; `None` is one that has said so before, with less haste. Answers whom to wake once the
    /// caller holds no lock.
    #[must_use]
    pub(crate) fn mark(&self, speaker: Option<Speaker>, haste: Haste) -> Option<Waker> {
        let mut state = self.state.lock();
        state.ready.extend(speaker);
        state.pace.asked(haste);
        state.wake_if_due()
    }

    /// A consumer has something to send at `until`, or together with something else.
    pub(crate) fn linger(&self, consumer: u32, until: Instant) {
        self.change(|state| {
            let is_first = state.lingering.peek().is_none_or(|Reverse((first, _))| until < *first);
            state.lingering.push(Reverse((until, consumer)));
            ((), is_first.then(|| state.outbox.take()).flatten())
        });
    }

    /// A producer gives up on being answered. If nobody was answered for `silence_max`, the
    /// session itself is to blame and ends.
    pub(crate) fn leave(&self, producer: u32, silence_max: Duration) {
        self.state.lock().lanes.remove(&producer);
        self.end_if_silent(silence_max);
    }

    /// As [`leave`](Self::leave), for a consumer.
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
        // Last, so that those who were answered have had the time to say more.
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

    /// The answers whose addressee is still there, each with that one; the lock is taken once for all of them.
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

/// The frames of a link, gathered when they are asked for.
struct Outbox {
    link: Arc<Link>,
    /// Those whose turn has come. They are taken together, so that the application does not wait for the link's lock.
    speakers: VecDeque<Speaker>,
    /// Ends when the first of what waits may wait no more, or the session.
    timer: Option<Pin<Box<Sleep>>>,
}

/// What there is to do for the sending half.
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
            // One that has left has nothing to say.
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

    /// A frame that is sent anyway takes along those who have come while it was made.
    fn next_speaker(&mut self) -> Option<Speaker> {
        if self.speakers.is_empty() {
            self.link.state.lock().take_ready(&mut self.speakers);
        }
        self.speakers.pop_front()
    }

    /// What the speakers have to say, as far as it goes into one frame.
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
