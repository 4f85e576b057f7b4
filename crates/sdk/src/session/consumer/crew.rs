//! The consumer supervisor: a task that looks up a consumer's topics, joins them on their brokers,
//! rejoins with exponential backoff after failures, and extends the leases of prefetched messages.
//!
//! A consumer has one `SessionConsumer` for each broker that serves one of its topics. For a
//! pattern, the broker finds the matching topics, and the supervisor tracks one of them only after
//! it has failed. When a delivery queue ends, its prefetched messages are discarded, because the
//! broker redelivers them.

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

/// The settings of a consumer.
#[derive(Debug)]
pub(crate) struct Spec {
    /// Template of the open request. Each session fills in its own consumer number.
    pub(crate) open: OpenConsumer,
    pub(crate) credit: Credit,
    /// How long acks are held back to be batched.
    pub(crate) ack_linger: Duration,
    /// Receives the deliveries in place of the prefetch buffer if the consumer belongs to a worker.
    pub(crate) leases: Option<Arc<Leases>>,
}

/// Keeps one consumer joined to its topics across all brokers.
#[derive(Debug)]
pub(crate) struct Crew {
    spec: Spec,
    cluster: Arc<Cluster>,
    inbox: Inbox,
    state: Mutex<State>,
    /// Wakes the supervisor task before its next scheduled run.
    changed: Notify,
}

#[derive(Debug)]
struct State {
    topics: BTreeMap<Arc<str>, Topic>,
    members: Vec<(Route, Arc<Member>)>,
    is_closing: bool,
    /// Next scheduled run of the supervisor task.
    wakes_at: Instant,
}

#[derive(Debug)]
struct Topic {
    /// Whether the topic was discovered through a pattern. Its failure is not reported to the
    /// application, and it is dropped with the pattern.
    is_found: bool,
    standing: Standing,
    /// Number of consecutive failures.
    failures: u32,
    /// Start of the last join attempt.
    began: Instant,
    /// Sender for the result of the first join, and the deadline until which `subscribe` waits for
    /// it.
    first: Option<(oneshot::Sender<Result<(), Error>>, Instant)>,
}

/// The progress of a consumer in joining one topic.
#[derive(Debug)]
enum Standing {
    /// A topic lookup is due at this time.
    Wanted(Instant),
    LookedUp,
    /// A join request was sent through this session, and times out at this time.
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
    /// Removes the pattern-discovered topics that have ended, usually because they were deleted.
    fn forget_found(&mut self) {
        self.topics
            .retain(|_, known| !(known.is_found && matches!(known.standing, Standing::Over)));
    }
}

impl Crew {
    /// Creates a supervisor for `topics`. Also returns, for each topic, a receiver for the result
    /// of the first join.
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

    /// Returns the call timeout.
    pub(crate) fn timeout(&self) -> Duration {
        self.cluster.options.call_timeout
    }

    /// Describes this consumer on `topic`, for error messages.
    pub(crate) fn who(&self, topic: &str) -> String {
        let OpenConsumer { consumer_name, subscription, .. } = &self.spec.open;
        format!("consumer `{consumer_name}` of subscription `{subscription}` on topic `{topic}`")
    }

    /// Returns whether enough credit has been freed to send it to the broker: a quarter of the
    /// prefetch limit, or one task for a worker.
    pub(super) fn is_worth_telling(&self, room: Room) -> bool {
        let Credit { messages, bytes, .. } = self.spec.credit;
        let enough = if self.spec.leases.is_some() { 1 } else { messages.div_ceil(4) };
        room.messages >= enough || room.bytes >= bytes / 4
    }

    /// Tells the supervisor task to close the consumer and release its messages.
    pub(crate) fn close(&self) {
        self.state.lock().is_closing = true;
        self.changed.notify_one();
    }

    /// Adds deliveries to the prefetch buffer, and wakes the supervisor task if their leases need
    /// extending before its next run.
    pub(super) fn receive(&self, chunk: Chunk) {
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
            // The topic matched a pattern that the broker is still resolving, so extend the join
            // deadline.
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
            // The subscribe call may have been cancelled.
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

    /// Handles the end of a session consumer: discards its prefetched messages and, after a
    /// failure, schedules its topics to be rejoined.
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
            // Rejoining a pattern rediscovers its topics. Keep those that are joined through
            // another broker, because the pattern will not report them again.
            let is_joined =
                |known: &Topic| matches!(known.standing, Standing::Asked(..) | Standing::Joined(_));
            state.topics.retain(|_, known| !(had_pattern && known.is_found) || is_joined(known));
            state.forget_found();
        }
        drop(state);
        self.changed.notify_one();
    }

    /// Schedules a topic to be rejoined after a backoff, or ends it if the failure is fatal.
    fn failed(&self, topic: &str, known: &mut Topic, trouble: &Trouble) {
        let (options, now) = (&self.cluster.options, Instant::now());
        // Reset the backoff only after a long-lived join. Short ones, as when two consumers share a
        // name, count as consecutive failures.
        if now.duration_since(known.began) > options.pause_max {
            known.failures = 0;
        }
        known.failures += 1;
        let (who, why) = (self.who(topic), trouble.why().clone());
        let after = match trouble {
            Trouble::Passing { after, .. } => Some(after),
            // Another consumer holds the subscription. A pattern-discovered topic is retried
            // anyway.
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
                tracing::warn!(error = %why, ?pause, "{who} lost its attachment; rejoining");
                known.standing = Standing::Wanted(now + pause);
                return;
            }
        }
        if !known.is_found {
            tracing::warn!(error = %why, "{who} failed permanently");
        }
        self.over(known, Some(why));
    }

    /// Marks a topic as ended, and reports the error to the pending subscribe call or to the
    /// application.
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

    /// Runs the supervisor task until the consumer is closed or all its topics have ended.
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

    /// Starts due lookups, extends leases and handles timeouts. Returns the time of the next run,
    /// or `None` if the consumer is finished.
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
            let doing = format!("request of consumer `{}`", self.spec.open.consumer_name);
            let why = Error::Timeout { doing, after: limit };
            member.abandon(limit);
            self.member_is_gone(&member, Some(&Trouble::Passing { why, after: Duration::ZERO }));
        }
        Some(next)
    }

    /// Handles a lookup result by sending a join request to the topic's broker.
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

    /// Returns this consumer's state in the session with the broker of `route`, opening both if
    /// necessary.
    fn member(self: &Arc<Crew>, state: &mut State, route: Route) -> Arc<Member> {
        if let Some((_, member)) = state.members.iter().find(|(known, _)| *known == route) {
            return Arc::clone(member);
        }
        loop {
            let link = self.cluster.link(&route);
            // A session that has just ended rejects new consumers; the next iteration starts a new
            // one.
            if let Some(member) = link.add_consumer(|number| Member::new(number, &link, self)) {
                state.members.push((route, Arc::clone(&member)));
                return member;
            }
        }
    }

    /// Closes the consumer in every session, after its pending settlements, and waits for the
    /// brokers to confirm.
    async fn leave(&self) {
        let members: Vec<_> =
            self.state.lock().members.iter().map(|(_, m)| Arc::clone(m)).collect();
        members.iter().for_each(Member::close);
        let left = async {
            while !members.iter().all(|member| member.is_gone()) {
                self.changed.notified().await;
            }
        };
        // Do not wait for an unresponsive broker; it will notice when the session ends.
        if tokio::time::timeout(self.timeout(), left).await.is_err() {
            members.iter().for_each(|member| member.abandon(self.timeout()));
        }
        let mut state = self.state.lock();
        state.members.clear();
        state.topics.values_mut().for_each(|known| self.over(known, None));
    }
}
