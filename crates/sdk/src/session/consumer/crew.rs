//! Everything of a consumer but the messages: which topics it receives from, in which session, and beginning
//! again where one has ended.
//!
//! A consumer has a *member* in the session with each broker that serves one of its topics. One task looks
//! topics up, has their members join them, and keeps the leases of what waits for the application. Of a pattern
//! the broker finds the topics, now and later; this sees to one of them only where it does not go well.
//!
//! Law: what came from a queue is forgotten with it; it comes again from the next one. While nobody can be
//! reached the pauses grow.

use super::inbox::{Chunk, Inbox, Room};
use super::leases::Leases;
use super::member::Member;
use crate::error::{Error, Trouble};
use crate::session::cluster::{Cluster, Route, is_pattern};
use danube_core::FaultKind;
use danube_wire::proto::stream::{Credit, Left, OpenConsumer};
use futures::StreamExt;
use futures::stream::FuturesUnordered;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::sync::{Notify, oneshot};

/// What a consumer is to be.
#[derive(Debug)]
pub(crate) struct Spec {
    /// Its number in a session is put in by each member.
    pub(crate) open: OpenConsumer,
    pub(crate) credit: Credit,
    /// How long acks wait for others.
    pub(crate) ack_linger: Duration,
    /// Where deliveries go, if it is a worker.
    pub(crate) leases: Option<Arc<Leases>>,
}

/// See the module documentation.
#[derive(Debug)]
pub(crate) struct Crew {
    spec: Spec,
    cluster: Arc<Cluster>,
    inbox: Inbox,
    state: Mutex<State>,
    /// There is something to do earlier than was known.
    changed: Notify,
}

#[derive(Debug)]
struct State {
    topics: BTreeMap<Arc<str>, Topic>,
    members: Vec<(Route, Arc<Member>)>,
    is_closing: bool,
    /// When the task looks again by itself.
    wakes_at: Instant,
}

#[derive(Debug)]
struct Topic {
    /// A pattern of the consumer named it. It is no loss to the application, and goes with the pattern.
    is_found: bool,
    standing: Standing,
    /// Failures in a row.
    failures: u32,
    /// When it was asked for last.
    began: Instant,
    /// Whoever subscribed waits for the first answer, until then.
    first: Option<(oneshot::Sender<Result<(), Error>>, Instant)>,
}

/// How a consumer stands with a topic.
#[derive(Debug)]
enum Standing {
    /// To be looked up at that time.
    Wanted(Instant),
    LookedUp,
    /// A member has asked for it, and should be answered by then.
    Asked(Arc<Member>, Instant),
    Joined(Arc<Member>),
    Over,
}

impl Topic {
    fn wanted(now: Instant) -> Topic {
        let standing = Standing::Wanted(now);
        Topic { is_found: false, standing, failures: 0, began: now, first: None }
    }

    fn is_with(&self, member: &Member) -> bool {
        match &self.standing {
            Standing::Asked(with, _) | Standing::Joined(with) => std::ptr::eq(&**with, member),
            _ => false,
        }
    }
}

impl State {
    /// Forgets the found topics that are over, most of them because they were deleted.
    fn forget_found(&mut self) {
        self.topics
            .retain(|_, known| !(known.is_found && matches!(known.standing, Standing::Over)));
    }
}

impl Crew {
    /// A consumer of `topics`, and for each of them how the first try to join went.
    pub(crate) fn new(
        cluster: &Arc<Cluster>,
        spec: Spec,
        topics: impl IntoIterator<Item = String>,
    ) -> (Arc<Crew>, Vec<oneshot::Receiver<Result<(), Error>>>) {
        let now = Instant::now();
        let (mut known, mut firsts) = (BTreeMap::new(), Vec::new());
        for topic in topics {
            let (first, answer) = oneshot::channel();
            let first = Some((first, now + cluster.options.call_timeout));
            known.extend([(topic.into(), Topic { first, ..Topic::wanted(now) })]);
            firsts.push(answer);
        }
        let inbox = Inbox::new(known.len());
        let state = State { topics: known, members: Vec::new(), is_closing: false, wakes_at: now };
        let (cluster, state) = (Arc::clone(cluster), Mutex::new(state));
        let changed = Notify::new();
        (Arc::new(Crew { spec, cluster, inbox, state, changed }), firsts)
    }

    pub(crate) fn inbox(&self) -> &Inbox {
        &self.inbox
    }

    pub(crate) fn open(&self, consumer: u32) -> OpenConsumer {
        OpenConsumer { consumer, ..self.spec.open.clone() }
    }

    pub(crate) fn leases(&self) -> Option<&Arc<Leases>> {
        self.spec.leases.as_ref()
    }

    pub(crate) fn credit(&self) -> Credit {
        self.spec.credit
    }

    pub(crate) fn ack_linger(&self) -> Duration {
        self.spec.ack_linger
    }

    /// How long any answer may take.
    pub(crate) fn timeout(&self) -> Duration {
        self.cluster.options.call_timeout
    }

    /// What this is on `topic`, for errors.
    pub(crate) fn who(&self, topic: &str) -> String {
        let OpenConsumer { consumer_name, subscription, .. } = &self.spec.open;
        format!("consumer `{consumer_name}` of subscription `{subscription}` on topic `{topic}`")
    }

    /// Whether this much room should be told to the broker.
    pub(crate) fn is_worth_telling(&self, room: Room) -> bool {
        let Credit { messages, bytes, .. } = self.spec.credit;
        let enough = if self.spec.leases.is_some() { 1 } else { messages.div_ceil(4) };
        room.messages >= enough || room.bytes >= bytes / 4
    }

    /// The application is done: what it holds goes back.
    pub(crate) fn close(&self) {
        self.state.lock().is_closing = true;
        self.changed.notify_one();
    }

    /// Takes in what a topic has for the consumer.
    pub(crate) fn receive(&self, chunk: Chunk) {
        let extend_at = chunk.extend_at();
        let state = self.state.lock();
        let (is_closing, is_sooner) =
            (state.is_closing, extend_at.is_some_and(|at| at < state.wakes_at));
        drop(state);
        if !is_closing {
            self.inbox.push(chunk);
        }
        if is_sooner {
            self.changed.notify_one();
        }
    }

    pub(crate) fn joined(&self, member: &Member, topic: &str) {
        let mut state = self.state.lock();
        if !state.topics.contains_key(topic) {
            // A pattern named it, and the broker is not done with that.
            let until = Instant::now() + self.timeout();
            let waiting = state.topics.values_mut().filter(|known| known.is_with(member));
            for known in waiting {
                if let Standing::Asked(_, at) = &mut known.standing {
                    *at = until;
                }
            }
            return;
        }
        let known = state.topics.get_mut(topic).filter(|known| known.is_with(member));
        let Some(known) = known else { return };
        known.standing = match std::mem::replace(&mut known.standing, Standing::LookedUp) {
            Standing::Asked(member, _) => Standing::Joined(member),
            other => other,
        };
        if let Some((first, _)) = known.first.take() {
            // Whoever subscribed may have gone away meanwhile.
            let _ = first.send(Ok(()));
        }
    }

    pub(crate) fn left(&self, member: &Member, left: Left) {
        let (why, ms) = (left.why(), left.retry_after_ms);
        let trouble = Trouble::from_refusal(&self.who(&left.topic), why, left.reason, ms);
        let mut state = self.state.lock();
        let topic: Arc<str> = left.topic.into();
        if !state.topics.contains_key(&topic) {
            let found = Topic { is_found: true, ..Topic::wanted(Instant::now()) };
            let known = state.topics.entry(Arc::clone(&topic)).or_insert(found);
            self.failed(&topic, known, &trouble);
        } else if let Some(known) =
            state.topics.get_mut(&topic).filter(|known| known.is_with(member))
        {
            self.failed(&topic, known, &trouble);
        }
        state.forget_found();
        drop(state);
        self.changed.notify_one();
    }

    /// A member has been closed, or its session has ended.
    pub(crate) fn member_is_gone(&self, member: &Member, trouble: Option<&Trouble>) {
        self.inbox.forget(|queue| queue.is_of(member));
        let mut state = self.state.lock();
        state.members.retain(|(_, known)| !std::ptr::eq(&**known, member));
        if let Some(trouble) = trouble {
            let had_pattern = state
                .topics
                .iter()
                .any(|(topic, known)| is_pattern(topic) && known.is_with(member));
            let with_it = state.topics.iter_mut().filter(|(_, known)| known.is_with(member));
            with_it.for_each(|(topic, known)| self.failed(topic, known, trouble));
            // A pattern that begins anew finds them again; one that goes on at another broker has named them for good.
            let is_joined =
                |known: &Topic| matches!(known.standing, Standing::Asked(..) | Standing::Joined(_));
            state.topics.retain(|_, known| !(had_pattern && known.is_found) || is_joined(known));
            state.forget_found();
        }
        drop(state);
        self.changed.notify_one();
    }

    /// Tries a topic again after a pause, or gives it up.
    fn failed(&self, topic: &str, known: &mut Topic, trouble: &Trouble) {
        let (options, now) = (&self.cluster.options, Instant::now());
        // One that ends soon, again and again, is a failure too: two of one name, say.
        if now.duration_since(known.began) > options.pause_max {
            known.failures = 0;
        }
        known.failures += 1;
        let (who, why) = (self.who(topic), trouble.why().clone());
        let after = match trouble {
            Trouble::Passing { after, .. } => Some(after),
            // Somebody else has it; one of many topics is worth another try.
            Trouble::Final(Error::Refused { kind: FaultKind::Precondition, .. })
                if known.is_found =>
            {
                Some(&Duration::ZERO)
            }
            Trouble::Final(_) => None,
        };
        if let Some(after) = after {
            let pause = (*after).max(options.pause(known.failures));
            if known.first.as_ref().is_none_or(|(_, give_up_at)| now + pause <= *give_up_at) {
                tracing::warn!(error = %why, ?pause, "{who} joins again");
                known.standing = Standing::Wanted(now + pause);
                return;
            }
        }
        if !known.is_found {
            tracing::warn!(error = %why, "{who} is over");
        }
        self.over(known, Some(why));
    }

    /// Nothing will come from a topic any more.
    fn over(&self, known: &mut Topic, why: Option<Error>) {
        if matches!(known.standing, Standing::Over) {
            return;
        }
        known.standing = Standing::Over;
        if known.is_found {
            return;
        }
        match known.first.take() {
            Some((first, _)) => {
                let closed = || Error::Closed { who: self.spec.open.consumer_name.clone() };
                let _ = first.send(Err(why.unwrap_or_else(closed)));
                self.inbox.over(None);
            }
            None => self.inbox.over(why),
        }
    }

    /// Keeps the consumer with its topics until it is closed, or all of them are over.
    pub(crate) async fn run(self: Arc<Crew>) {
        let mut lookups = FuturesUnordered::new();
        while let Some(next) = self.look(Instant::now(), |topic| {
            let cluster = Arc::clone(&self.cluster);
            lookups.push(async move {
                let route = cluster.route(&topic).await;
                (topic, route)
            });
        }) {
            tokio::select! {
                Some((topic, route)) = lookups.next() => self.looked_up(&topic, route),
                () = self.changed.notified() => {}
                () = tokio::time::sleep_until(next.into()) => {}
            }
        }
        self.leave().await;
    }

    /// Does what is due and says when to look again; `None` when there is nothing left to do.
    fn look(&self, now: Instant, mut look_up: impl FnMut(Arc<str>)) -> Option<Instant> {
        let (due, extend_at) = self.inbox.due(now);
        due.into_iter().for_each(|(queue, extensions)| queue.keep(extensions));
        let limit = self.timeout();
        let mut state = self.state.lock();
        let mut next = extend_at.unwrap_or(now + limit);
        let mut is_over = true;
        let mut silent = Vec::new();
        for (topic, known) in &mut state.topics {
            is_over &= known.is_found || matches!(known.standing, Standing::Over);
            match &known.standing {
                Standing::Wanted(at) if *at <= now => {
                    (known.standing, known.began) = (Standing::LookedUp, now);
                    look_up(Arc::clone(topic));
                }
                Standing::Asked(member, until) if *until <= now => silent.push(Arc::clone(member)),
                Standing::Wanted(at) | Standing::Asked(_, at) => next = next.min(*at),
                _ => {}
            }
        }
        for (_, member) in &state.members {
            match member.deadline() {
                Some(until) if until <= now => silent.push(Arc::clone(member)),
                until => next = until.map_or(next, |until| next.min(until)),
            }
        }
        state.wakes_at = next;
        if state.is_closing || is_over {
            return None;
        }
        drop(state);
        for member in silent {
            let doing = format!("an answer to {}", self.spec.open.consumer_name);
            let why = Error::Timeout { doing, after: limit };
            member.abandon(limit);
            self.member_is_gone(&member, Some(&Trouble::Passing { why, after: Duration::ZERO }));
        }
        Some(next)
    }

    /// Has a topic joined where it is served.
    fn looked_up(self: &Arc<Crew>, topic: &Arc<str>, route: Result<Route, Error>) {
        let mut state = self.state.lock();
        let member = match route {
            Ok(route) => Ok(self.member(&mut state, route)),
            Err(error) => Err(Trouble::from_error(error)),
        };
        let Some(known) = state.topics.get_mut(topic) else { return };
        match member {
            Ok(member) => {
                let until = Instant::now() + self.timeout();
                known.standing = Standing::Asked(Arc::clone(&member), until);
                drop(state);
                member.join(topic);
            }
            Err(trouble) => self.failed(topic, known, &trouble),
        }
    }

    /// The member in the session with the broker of `route`, which begins now if need be.
    fn member(self: &Arc<Crew>, state: &mut State, route: Route) -> Arc<Member> {
        if let Some((_, member)) = state.members.iter().find(|(known, _)| *known == route) {
            return Arc::clone(member);
        }
        loop {
            let link = self.cluster.link(&route);
            // One that has just ended takes nobody in; the next question begins another.
            if let Some(member) = link.add_consumer(|number| Member::new(number, &link, self)) {
                state.members.push((route, Arc::clone(&member)));
                return member;
            }
        }
    }

    /// Gives back what is held, after what was settled is answered.
    async fn leave(&self) {
        let members: Vec<_> =
            self.state.lock().members.iter().map(|(_, m)| Arc::clone(m)).collect();
        members.iter().for_each(Member::close);
        let left = async {
            while !members.iter().all(|member| member.is_gone()) {
                self.changed.notified().await;
            }
        };
        // A broker that does not answer is left; it sees the session end.
        if tokio::time::timeout(self.timeout(), left).await.is_err() {
            members.iter().for_each(|member| member.abandon(self.timeout()));
        }
        let mut state = self.state.lock();
        state.members.clear();
        state.topics.values_mut().for_each(|known| self.over(known, None));
    }
}
