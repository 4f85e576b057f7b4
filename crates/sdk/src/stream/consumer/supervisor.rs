//! The consumer supervisor: a background task that looks up the broker of each of a consumer's
//! topics, joins (subscribes to) the topic there, rejoins with exponential backoff after failures,
//! and extends the leases of prefetched messages.
//!
//! A consumer has one `StreamConsumer` for each broker that serves one of its topics. For a topic
//! pattern, the broker finds and joins the matching topics; the supervisor tracks such a topic
//! individually only once it has to be rejoined. When the consumer loses a topic, the prefetched
//! messages from it are discarded, because the broker redelivers them.

use super::chunk::{DeliveryChunk, FreedCredit};
use super::leases::WorkerLeases;
use super::prefetch::PrefetchBuffer;
use super::starts::StartTimer;
use super::stream_consumer::StreamConsumer;
use crate::error::{Error, StreamFailure};
use crate::stream::cluster::{BrokerRoute, ClusterConnections, is_pattern};
use crate::stream::growth::FollowedTopic;
use danube_core::FaultKind;
use danube_wire::proto::stream::{Credit, Left, OpenConsumer, Refusal};
use futures::StreamExt;
use futures::stream::FuturesUnordered;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::sync::{Notify, oneshot};

/// The settings of a consumer.
#[derive(Debug)]
pub(crate) struct ConsumerSpec {
    /// The request that opens the consumer on a broker. Each broker stream fills in its own id for
    /// the consumer.
    pub(crate) open: OpenConsumer,
    pub(crate) credit: Credit,
    /// How long acks are held back to be batched.
    pub(crate) ack_linger: Duration,
    /// The lease tracker of the task worker that owns this consumer, if any. If set, it receives
    /// the deliveries instead of the prefetch buffer.
    pub(crate) leases: Option<Arc<WorkerLeases>>,
}

/// Keeps one consumer subscribed to its topics on the brokers that serve them, and resubscribes
/// after failures.
#[derive(Debug)]
pub(crate) struct ConsumerSupervisor {
    spec: ConsumerSpec,
    cluster: Arc<ClusterConnections>,
    prefetch: PrefetchBuffer,
    start_timer: StartTimer,
    state: Mutex<SupervisorState>,
    /// Wakes the supervisor task before its next scheduled run.
    changed: Notify,
}

#[derive(Debug)]
struct SupervisorState {
    topics: BTreeMap<Arc<str>, TopicEntry>,
    streams: Vec<(BrokerRoute, Arc<StreamConsumer>)>,
    is_closing: bool,
    /// Time at which the supervisor task next wakes up to do scheduled work.
    wakes_at: Instant,
}

#[derive(Debug)]
struct TopicEntry {
    /// Whether the consumer receives from this topic only because it matches a topic pattern. A
    /// failure of such a topic is not reported to the application, and its entry is removed when
    /// the pattern is subscribed to again.
    is_from_pattern: bool,
    /// Whether the application was warned that this topic of a pattern cannot be joined.
    is_left_out: bool,
    status: JoinStatus,
    /// Number of consecutive failures to subscribe, or stay subscribed, to this topic. It
    /// determines the retry backoff.
    failures: u32,
    /// Time at which the last attempt to subscribe to this topic began.
    last_attempt: Instant,
    /// The channel that reports the result of the first attempt to subscribe to this topic to the
    /// waiting `subscribe` call, and the time at which that call gives up.
    first_join: Option<(oneshot::Sender<Result<(), Error>>, Instant)>,
}

/// The state of a consumer's attempt to subscribe to one topic.
#[derive(Debug)]
enum JoinStatus {
    /// The consumer waits until this time, then looks up the topic's broker.
    LookupDue(Instant),
    LookingUp,
    /// The subscribe request was sent through this stream and awaits a response. It times out at
    /// this time.
    Joining(Arc<StreamConsumer>, Instant),
    Joined(Arc<StreamConsumer>),
    Ended,
}

impl TopicEntry {
    fn due_at(now: Instant) -> TopicEntry {
        let status = JoinStatus::LookupDue(now);
        TopicEntry {
            is_from_pattern: false,
            is_left_out: false,
            status,
            failures: 0,
            last_attempt: now,
            first_join: None,
        }
    }

    fn stream(&self) -> Option<&Arc<StreamConsumer>> {
        match &self.status {
            JoinStatus::Joining(attached, _) | JoinStatus::Joined(attached) => Some(attached),
            _ => None,
        }
    }

    fn is_attached_through(&self, consumer: &StreamConsumer) -> bool {
        self.stream().is_some_and(|attached| std::ptr::eq(&**attached, consumer))
    }
}

impl SupervisorState {
    /// Returns the stream through which the consumer's patterns are joined. They all share one,
    /// because a broker reports a topic only once even if several patterns match it.
    fn pattern_stream(&self) -> Option<Arc<StreamConsumer>> {
        let mut patterns = self.topics.iter().filter(|(topic, _)| is_pattern(topic));
        patterns.find_map(|(_, entry)| entry.stream()).cloned()
    }

    /// Stops tracking the topics that rejoining the patterns will rediscover. Keeps those that are
    /// joined through another broker.
    fn remove_topics_to_rediscover(&mut self) {
        self.topics.retain(|_, entry| !entry.is_from_pattern || entry.stream().is_some());
    }

    /// Stops tracking the topics that matched a topic pattern and have failed permanently, usually
    /// because they were deleted.
    fn remove_ended_pattern_topics(&mut self) {
        self.topics.retain(|_, entry| {
            !(entry.is_from_pattern && matches!(entry.status, JoinStatus::Ended))
        });
    }
}

impl ConsumerSupervisor {
    /// Creates the supervisor of a consumer of `topics`. Also returns, for each topic, a channel
    /// that receives the result of the initial subscribe.
    pub(crate) fn new(
        cluster: &Arc<ClusterConnections>,
        spec: ConsumerSpec,
        topics: impl IntoIterator<Item = String>,
    ) -> (Arc<ConsumerSupervisor>, Vec<oneshot::Receiver<Result<(), Error>>>) {
        let now = Instant::now();
        let mut entries = BTreeMap::new();
        let mut first_join_receivers = Vec::new();
        for topic in topics {
            let (first, first_rx) = oneshot::channel();
            let first = Some((first, now + cluster.options.call_timeout));
            entries.extend([(
                topic.into(),
                TopicEntry { first_join: first, ..TopicEntry::due_at(now) },
            )]);
            first_join_receivers.push(first_rx);
        }
        let prefetch = PrefetchBuffer::new(entries.len());
        let state = SupervisorState {
            topics: entries,
            streams: Vec::new(),
            is_closing: false,
            wakes_at: now,
        };
        let supervisor = ConsumerSupervisor {
            spec,
            cluster: Arc::clone(cluster),
            prefetch,
            start_timer: StartTimer::default(),
            state: Mutex::new(state),
            changed: Notify::new(),
        };
        (Arc::new(supervisor), first_join_receivers)
    }

    /// Makes the supervisor task compute its next deadline again.
    pub(super) fn wake(&self) {
        self.changed.notify_one();
    }

    pub(super) fn start_timer(&self) -> &StartTimer {
        &self.start_timer
    }

    /// Logs a warning, and passes it to the application's callback. The caller must hold no lock.
    pub(super) fn warn(&self, topic: &str, warning: &str) {
        tracing::warn!(topic, "{warning}");
        if let Some(report) = &self.cluster.options.on_warning {
            report.0(warning);
        }
    }

    pub(crate) fn prefetch(&self) -> &PrefetchBuffer {
        &self.prefetch
    }

    pub(crate) fn open(&self, consumer: u32) -> OpenConsumer {
        OpenConsumer { consumer, ..self.spec.open.clone() }
    }

    pub(crate) fn leases(&self) -> Option<&Arc<WorkerLeases>> {
        self.spec.leases.as_ref()
    }

    /// Returns the credit with which the consumer opens. A worker opens without message credit,
    /// which its scheduler grants later.
    pub(crate) fn credit(&self) -> Credit {
        let messages = if self.spec.leases.is_some() { 0 } else { self.spec.credit.messages };
        Credit { messages, ..self.spec.credit }
    }

    pub(crate) fn ack_linger(&self) -> Duration {
        self.spec.ack_linger
    }

    /// Returns the client's RPC timeout.
    pub(crate) fn timeout(&self) -> Duration {
        self.cluster.options.call_timeout
    }

    /// Describes this consumer on `topic`, for error messages.
    pub(crate) fn describe(&self, topic: &str) -> String {
        let OpenConsumer { consumer_name, subscription, .. } = &self.spec.open;
        format!("consumer `{consumer_name}` of subscription `{subscription}` on topic `{topic}`")
    }

    /// Returns whether `freed` is enough flow-control credit to be worth a message to the broker: a
    /// quarter of the prefetch limit, or a single message if the consumer belongs to a task worker.
    pub(super) fn should_send_credit(&self, freed: FreedCredit) -> bool {
        let Credit { messages, bytes, .. } = self.spec.credit;
        let enough = if self.spec.leases.is_some() { 1 } else { messages.div_ceil(4) };
        freed.messages >= enough || freed.bytes >= bytes / 4
    }

    /// Signals the supervisor task to close the consumer, which returns its unacknowledged messages
    /// to the broker.
    pub(crate) fn close(&self) {
        self.state.lock().is_closing = true;
        self.changed.notify_one();
    }

    /// Adds deliveries to the prefetch buffer, and wakes the supervisor task if their leases need
    /// extending before its next run. `may_repeat` tells whether the buffer may have some of them.
    pub(super) fn receive(&self, chunk: DeliveryChunk, may_repeat: bool) {
        let extend_at = chunk.extend_at();
        let state = self.state.lock();
        let is_closing = state.is_closing;
        let is_sooner = extend_at.is_some_and(|at| at < state.wakes_at);
        drop(state);
        if is_closing {
            return;
        }
        if may_repeat {
            let queue = Arc::clone(&chunk.queue);
            queue.return_credit(self.prefetch.push_repeated(chunk));
        } else {
            self.prefetch.push(chunk);
        }
        if is_sooner {
            self.changed.notify_one();
        }
    }

    pub(crate) fn joined(&self, consumer: &StreamConsumer, topic: &str) {
        let mut state = self.state.lock();
        if !state.topics.contains_key(topic) {
            // The topic matched a pattern that the broker is still resolving, so extend the join
            // deadline.
            let until = Instant::now() + self.timeout();
            let waiting =
                state.topics.values_mut().filter(|entry| entry.is_attached_through(consumer));
            for entry in waiting {
                if let JoinStatus::Joining(_, at) = &mut entry.status {
                    *at = until;
                }
            }
            return;
        }
        let entry = state.topics.get_mut(topic).filter(|entry| entry.is_attached_through(consumer));
        let Some(entry) = entry else { return };
        entry.status = match std::mem::replace(&mut entry.status, JoinStatus::LookingUp) {
            JoinStatus::Joining(consumer, _) => JoinStatus::Joined(consumer),
            other => other,
        };
        if std::mem::take(&mut entry.is_left_out) {
            tracing::info!("{} has joined", self.describe(topic));
        }
        if let Some((first, _)) = entry.first_join.take() {
            // The subscribe call may have been cancelled.
            let _ = first.send(Ok(()));
        }
    }

    pub(crate) fn left(&self, consumer: &StreamConsumer, left: Left) {
        let why = left.why();
        let ms = left.retry_after_ms;
        let who = self.describe(&left.topic);
        let failure = StreamFailure::from_refusal(&who, why, left.reason, ms);
        let mut state = self.state.lock();
        let topic: Arc<str> = left.topic.into();
        let is_new = !state.topics.contains_key(&topic);
        let entry = state.topics.entry(Arc::clone(&topic)).or_insert_with(|| TopicEntry {
            is_from_pattern: true,
            ..TopicEntry::due_at(Instant::now())
        });
        let mut warning = None;
        if is_new || entry.is_attached_through(consumer) {
            // A topic that has moved or was deleted is no reason for a warning.
            let is_refused = !matches!(why, Refusal::Retry | Refusal::Moved | Refusal::NotFound);
            let was_left_out = entry.is_left_out;
            entry.is_left_out |= entry.is_from_pattern && is_refused;
            self.failed(&topic, entry, &failure);
            if entry.is_left_out && !was_left_out {
                let is_retried = !matches!(entry.status, JoinStatus::Ended);
                let until = if is_retried { " until it can be joined" } else { "" };
                let cause = failure.error();
                warning =
                    Some(format!("topic `{topic}` is left out of the pattern{until}: {cause}"));
            }
        }
        state.remove_ended_pattern_topics();
        drop(state);
        if let Some(warning) = warning {
            self.warn(&topic, &warning);
        }
        self.changed.notify_one();
    }

    /// Handles the end of this consumer's stream to one broker: discards the messages prefetched
    /// from that broker and, if the stream failed, schedules its topics to be resubscribed.
    pub(crate) fn stream_consumer_ended(
        &self,
        consumer: &StreamConsumer,
        failure: Option<&StreamFailure>,
    ) {
        self.prefetch.discard(|queue| queue.belongs_to(consumer));
        let mut state = self.state.lock();
        state.streams.retain(|(_, entry)| !std::ptr::eq(&**entry, consumer));
        if let Some(failure) = failure {
            let had_pattern = state
                .topics
                .iter()
                .any(|(topic, entry)| is_pattern(topic) && entry.is_attached_through(consumer));
            let affected =
                state.topics.iter_mut().filter(|(_, entry)| entry.is_attached_through(consumer));
            affected.for_each(|(topic, entry)| self.failed(topic, entry, failure));
            if had_pattern {
                state.remove_topics_to_rediscover();
            }
            state.remove_ended_pattern_topics();
        }
        drop(state);
        self.changed.notify_one();
    }

    /// Handles a failure on one topic: schedules a resubscribe after a backoff, or stops consuming
    /// from the topic if the failure is permanent.
    fn failed(&self, topic: &str, entry: &mut TopicEntry, failure: &StreamFailure) {
        let options = &self.cluster.options;
        let now = Instant::now();
        // Reset the backoff only after a long-lived join. Short ones, as when two consumers share a
        // name, count as consecutive failures.
        if now.duration_since(entry.last_attempt) > options.backoff_max {
            entry.failures = 0;
        }
        entry.failures += 1;
        let who = self.describe(topic);
        let why = failure.error().clone();
        let after = match failure {
            StreamFailure::Transient { after, .. } => Some(after),
            // Another consumer holds the subscription. A pattern-discovered topic is retried
            // anyway.
            StreamFailure::Fatal(Error::Refused { kind: FaultKind::Precondition, .. })
                if entry.is_from_pattern =>
            {
                Some(&Duration::ZERO)
            }
            StreamFailure::Fatal(_) => None,
        };
        if let Some(after) = after {
            let backoff = (*after).max(options.backoff(entry.failures));
            if entry.first_join.as_ref().is_none_or(|(_, give_up_at)| now + backoff <= *give_up_at)
            {
                if !entry.is_left_out {
                    tracing::warn!(error = %why, ?backoff, "{who} is disconnected; resubscribing");
                }
                entry.status = JoinStatus::LookupDue(now + backoff);
                return;
            }
        }
        if !entry.is_from_pattern {
            tracing::warn!(error = %why, "{who} failed permanently");
        }
        self.end_topic(entry, Some(why));
    }

    /// Stops consuming from a topic for good. Reports the error to the `subscribe` call if that is
    /// still waiting, and otherwise through the consumer's message stream.
    fn end_topic(&self, entry: &mut TopicEntry, why: Option<Error>) {
        if matches!(entry.status, JoinStatus::Ended) {
            return;
        }
        entry.status = JoinStatus::Ended;
        if entry.is_from_pattern {
            return;
        }
        match entry.first_join.take() {
            Some((first, _)) => {
                let closed = || Error::Closed { who: self.spec.open.consumer_name.clone() };
                let _ = first.send(Err(why.unwrap_or_else(closed)));
                self.prefetch.end_topic(None);
            }
            None => self.prefetch.end_topic(why),
        }
    }

    /// Runs the supervisor task until the consumer is closed or all its topics have ended.
    /// Meanwhile it joins the partitions that are added to the `followed` topics.
    pub(crate) async fn run(self: Arc<ConsumerSupervisor>, followed: Vec<FollowedTopic>) {
        let mut following: FuturesUnordered<_> =
            followed.into_iter().map(|topic| self.follow(topic)).collect();
        let mut reporting = std::pin::pin!(self.report_starts());
        let mut lookups = FuturesUnordered::new();
        while let Some(next) = self.run_due_work(Instant::now(), |topic| {
            let cluster = Arc::clone(&self.cluster);
            lookups.push(async move {
                let route = cluster.route(&topic).await;
                (topic, route)
            });
        }) {
            tokio::select! {
                Some((topic, route)) = lookups.next() => self.looked_up(&topic, route),
                Some(()) = following.next() => {}
                () = &mut reporting => {}
                () = self.changed.notified() => {}
                () = tokio::time::sleep_until(next.into()) => {}
            }
        }
        self.leave().await;
    }

    /// Sends the starts that have waited long enough. Never returns.
    async fn report_starts(&self) {
        loop {
            for queue in self.start_timer.due().await {
                queue.send_due_starts();
            }
            self.prefetch.retry_failed_starts();
        }
    }

    /// Joins each partition that is added to `topic`. Never returns.
    async fn follow(&self, mut topic: FollowedTopic) {
        loop {
            topic.partitions = topic.grown(&self.cluster).await;
            self.join_missing(&topic.partitions);
        }
    }

    /// Starts joining those of `partitions` that the consumer does not have yet.
    pub(crate) fn join_missing(&self, partitions: &[String]) {
        let mut state = self.state.lock();
        for partition in partitions {
            state.topics.entry(partition.as_str().into()).or_insert_with(|| {
                self.prefetch.add_topic();
                TopicEntry::due_at(Instant::now())
            });
        }
        drop(state);
        self.changed.notify_one();
    }

    /// Runs one iteration of the supervisor task: starts the topic lookups that are due, extends
    /// the leases of prefetched messages and handles timeouts. Returns the time of the next
    /// iteration, or `None` if the consumer is closing or has no topics left.
    fn run_due_work(&self, now: Instant, mut look_up: impl FnMut(Arc<str>)) -> Option<Instant> {
        let (due, extend_at) = self.prefetch.due_extensions(now);
        due.into_iter().for_each(|(queue, extensions)| queue.extend_prefetched(extensions));
        let limit = self.timeout();
        let mut state = self.state.lock();
        let mut next = extend_at.unwrap_or(now + limit);
        let mut all_ended = true;
        let mut timed_out = Vec::new();
        for (topic, entry) in &mut state.topics {
            all_ended &= entry.is_from_pattern || matches!(entry.status, JoinStatus::Ended);
            match &entry.status {
                JoinStatus::LookupDue(at) if *at <= now => {
                    entry.status = JoinStatus::LookingUp;
                    entry.last_attempt = now;
                    look_up(Arc::clone(topic));
                }
                JoinStatus::Joining(consumer, until) if *until <= now => {
                    timed_out.push(Arc::clone(consumer))
                }
                JoinStatus::LookupDue(at) | JoinStatus::Joining(_, at) => next = next.min(*at),
                _ => {}
            }
        }
        for (_, consumer) in &state.streams {
            match consumer.deadline() {
                Some(until) if until <= now => timed_out.push(Arc::clone(consumer)),
                until => next = until.map_or(next, |until| next.min(until)),
            }
        }
        state.wakes_at = next;
        if state.is_closing || all_ended {
            return None;
        }
        drop(state);
        for consumer in timed_out {
            let doing = format!("request of consumer `{}`", self.spec.open.consumer_name);
            let why = Error::Timeout { doing, after: limit };
            consumer.abandon(limit);
            self.stream_consumer_ended(
                &consumer,
                Some(&StreamFailure::Transient { why, after: Duration::ZERO }),
            );
        }
        Some(next)
    }

    /// Handles the result of a topic lookup: sends a subscribe request to the topic's broker, or
    /// records the failure.
    fn looked_up(
        self: &Arc<ConsumerSupervisor>,
        topic: &Arc<str>,
        route: Result<BrokerRoute, Error>,
    ) {
        let mut state = self.state.lock();
        // If a pattern rediscovered the topic during this lookup, a second lookup has started. Only
        // the first result may join: a second join would replace the first, which the broker
        // reports as a takeover by another consumer.
        let entry = state.topics.get(topic);
        if !entry.is_some_and(|entry| matches!(entry.status, JoinStatus::LookingUp)) {
            return;
        }
        let shared = if is_pattern(topic) { state.pattern_stream() } else { None };
        let consumer = match (route, shared) {
            (Ok(_), Some(consumer)) => Ok(consumer),
            (Ok(route), None) => Ok(self.stream_consumer(&mut state, route)),
            (Err(error), _) => Err(StreamFailure::from_error(error)),
        };
        let Some(entry) = state.topics.get_mut(topic) else { return };
        match consumer {
            Ok(consumer) => {
                let until = Instant::now() + self.timeout();
                entry.status = JoinStatus::Joining(Arc::clone(&consumer), until);
                drop(state);
                consumer.join(topic);
            }
            Err(failure) => self.failed(topic, entry, &failure),
        }
    }

    /// Returns this consumer's state in the stream to the broker of `route`. Starts the stream
    /// and registers the consumer in it if necessary.
    fn stream_consumer(
        self: &Arc<ConsumerSupervisor>,
        state: &mut SupervisorState,
        route: BrokerRoute,
    ) -> Arc<StreamConsumer> {
        if let Some((_, consumer)) = state.streams.iter().find(|(entry, _)| *entry == route) {
            return Arc::clone(consumer);
        }
        loop {
            let stream = self.cluster.stream(&route);
            // A stream that has just ended rejects new consumers; the next iteration starts a new
            // one.
            if let Some(consumer) =
                stream.add_consumer(|number| StreamConsumer::new(number, &stream, self))
            {
                state.streams.push((route, Arc::clone(&consumer)));
                return consumer;
            }
        }
    }

    /// Closes the consumer on every broker, after sending its pending acks and nacks, and waits up
    /// to the call timeout for the brokers to confirm.
    async fn leave(&self) {
        let consumers: Vec<_> =
            self.state.lock().streams.iter().map(|(_, consumer)| Arc::clone(consumer)).collect();
        consumers.iter().for_each(StreamConsumer::close);
        let left = async {
            while !consumers.iter().all(|consumer| consumer.is_closed()) {
                self.changed.notified().await;
            }
        };
        // Do not wait for an unresponsive broker; it will notice when the stream ends.
        if tokio::time::timeout(self.timeout(), left).await.is_err() {
            consumers.iter().for_each(|consumer| consumer.abandon(self.timeout()));
        }
        let mut state = self.state.lock();
        state.streams.clear();
        state.topics.values_mut().for_each(|entry| self.end_topic(entry, None));
    }
}
