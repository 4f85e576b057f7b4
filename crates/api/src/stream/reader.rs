//! The reading half of a stream: dispatches the client's frames to producers and consumers.
//!
//! Opening a producer and joining a topic run as background tasks, so that a slow topic does not
//! block the others.
//!
//! Invariant: frames are processed in order, reading pauses while the outbox is full, and a
//! protocol violation ends only this stream.

use super::consumers::{self, ConsumerOptions, JoinedTopic};
use super::frame_memory;
use super::left_out::LeftOut;
use super::locate::{OpenAnswer, open_or_locate};
use super::outbox::{Frames, Outbox, ReattachRequest, StreamError};
use super::patterns::{PatternMatch, Patterns};
use super::producers::Producers;
use super::refusal::Refused;
use crate::pattern_record::PendingRecord;
use crate::stream::deps::StreamDeps;
use danube_broker_access::guard::StreamAuthorization;
use danube_broker_access::peer::Peer;
use danube_broker_access::shares::{Account, Permit, Resource};
use danube_broker_access::workers::Client;
use danube_broker_cluster::gateway::relay::STREAM_WEIGHT;
use danube_broker_telemetry::Clock;
use danube_catalog::FollowedPattern;
use danube_catalog::access::Permission;
use danube_core::position::check_start_in_many;
use danube_core::{Fault, TopicId, TopicName, TopicPattern};
use danube_wire::proto::stream as proto;
use danube_wire::status::to_status;
use danube_wire::stream::{ClientFrame, ClientFrames};
use std::collections::HashMap;
use std::sync::{Arc, Weak};
use tokio::sync::{mpsc, watch};
use tokio::task::JoinSet;
use tonic::Status;

/// Maximum number of open producers in one stream, and separately of open consumers.
pub(super) const MEMBERS_MAX: usize = 100_000;
/// Maximum number of concurrent open and join tasks in a stream. At the limit the stream stops
/// reading requests.
const BACKGROUND_TASKS_MAX: usize = 256;
/// A consumer that joins a moving topic waits for the move only while the stream has fewer
/// background tasks than this. More waiting joins would block the stream's other topics.
const WAITING_JOINS: usize = BACKGROUND_TASKS_MAX / 2;
/// Pattern matches are joined only while fewer background tasks than this run, which leaves
/// capacity for joins by name.
const PATTERN_JOINS_MAX: usize = 128;
/// Error text for streams that end because the broker is shutting down.
const STOPPING: &str = "the broker is stopping; connect again";

/// The source of a stream's frames.
pub(super) enum Incoming {
    /// A client of `Stream/Session`.
    Client(ClientFrames),
    /// A client inside this broker.
    Local(mpsc::Receiver<ClientFrame>),
}

impl Incoming {
    async fn next(&mut self) -> Result<Option<ClientFrame>, Status> {
        match self {
            Incoming::Client(frames) => frames.next().await,
            Incoming::Local(frames) => Ok(frames.recv().await),
        }
    }
}

/// Spawns the task that reads a stream's requests, and returns the frames for the client.
///
/// # Errors
/// `Exhausted` if the client has its share of open streams, and `Retry` while this broker has
/// stepped aside.
pub(super) fn serve(
    deps: Arc<StreamDeps>,
    auth: StreamAuthorization,
    peer: Option<&Peer>,
    client: Option<Client>,
    incoming: Incoming,
) -> Result<Frames, Fault> {
    if let Some(why) = deps.availability.why_stepped_aside() {
        return Err(Fault::retry(why));
    }
    let holder = auth.holder();
    let shares = deps.access.shares();
    let members = shares.pool(Resource::StreamMembers).account(&holder);
    let permit = members.try_take(STREAM_WEIGHT)?;
    let outbox = Arc::new(Outbox::new(&shares.pool(Resource::ResponseBytes).account(&holder)));
    if let Some(peer) = peer {
        let source: Weak<Outbox> = Arc::downgrade(&outbox);
        peer.add_role_source(source);
    }
    let stopping = deps.stopping.clone();
    let node = Arc::clone(&deps);
    let auth = Arc::new(auth);
    let reader = StreamReader {
        auth: Arc::clone(&auth),
        producers: Producers::new(&deps, &outbox, &holder),
        members,
        requests: shares.pool(Resource::RequestBytes).account(&holder),
        _permit: permit,
        consumers: HashMap::new(),
        unlisted: client,
        patterns: Patterns::default(),
        topic_created: deps.catalog.meta().watch_topics(),
        left_out: LeftOut::default(),
        catalog_changed: deps.catalog.watch(),
        background: JoinSet::new(),
        outbox: Arc::clone(&outbox),
        deps,
    };
    let reading = tokio::spawn(async move {
        let outbox = Arc::clone(&reader.outbox);
        let end = tokio::select! {
            end = reader.run(incoming) => end.err().map(StreamError::Client),
            () = stopping.cancelled() => Some(StreamError::Broker(Fault::retry(STOPPING))),
            // This broker may never respond to the pending requests. End the stream so that the
            // client looks its topics up again.
            why = node.availability.until_stepped_aside() => {
                outbox.abandon();
                Some(StreamError::Broker(Fault::retry(why)))
            }
            () = outbox.discard_on_overflow() => None,
            why = auth.ended(&node.access) => Some(StreamError::Broker(why)),
        };
        outbox.end(end);
    });
    Ok(Frames::new(outbox, reading.abort_handle()))
}

/// The result of a stream's background task: opening a producer, recording a pattern, joining a
/// topic or reattaching a queue.
enum BackgroundResult {
    Opened {
        number: u32,
        opened: Result<OpenAnswer, Refused>,
    },
    Recorded {
        consumer: u32,
        pattern: TopicPattern,
    },
    Joined {
        consumer: u32,
        topic: String,
        /// The pattern that matched the topic, if the pattern's confirmation waits for this join.
        initial_match_of: Option<TopicPattern>,
        joined: Result<(JoinedTopic, Permit), Refused>,
    },
    Reattached {
        queue: u32,
        joined: Result<JoinedTopic, Refused>,
    },
}

struct OpenConsumer {
    /// The parsed options, or the error from parsing them.
    options: Arc<Result<ConsumerOptions, Fault>>,
    /// Counts the consumer and its patterns against the limit on stream members.
    permit: Permit,
}

struct StreamReader {
    deps: Arc<StreamDeps>,
    auth: Arc<StreamAuthorization>,
    outbox: Arc<Outbox>,
    producers: Producers,
    /// The account that is charged for the stream, its consumers and each topic that they join.
    members: Account,
    /// The account that is charged for the memory of a decoded frame.
    requests: Account,
    _permit: Permit,
    consumers: HashMap<u32, OpenConsumer>,
    /// The client's description, kept here until its first consumer adds it to the broker's list of
    /// workers.
    unlisted: Option<Client>,
    patterns: Patterns,
    /// Changes when a topic is created.
    topic_created: watch::Receiver<TopicId>,
    left_out: LeftOut,
    catalog_changed: watch::Receiver<u64>,
    background: JoinSet<BackgroundResult>,
}

impl StreamReader {
    /// Processes frames until the client ends the stream.
    ///
    /// # Errors
    /// The status to send to the client after a transport error or a protocol violation.
    async fn run(mut self, mut incoming: Incoming) -> Result<(), Status> {
        loop {
            self.join_pattern_matches();
            tokio::select! {
                biased;
                // A task that panicked has been logged; the client's request times out.
                Some(done) = self.background.join_next() => done.into_iter().for_each(
                    |done| self.handle_result(done)
                ),
                requests = self.outbox.reattach_requests() =>
                    requests.into_iter().for_each(|queue| self.reattach(queue)),
                Ok(()) = self.topic_created.changed(), if !self.patterns.is_empty() => {}
                Ok(()) = self.catalog_changed.changed(), if !self.left_out.is_empty() =>
                    self.left_out.review(&self.deps.catalog.view()),
                frame = incoming.next() => match frame? {
                    Some(frame) => self.handle_frame(frame).await?,
                    None => break,
                }
            }
        }
        while let Some(done) = self.background.join_next().await {
            done.into_iter().for_each(|done| self.handle_result(done));
        }
        Ok(())
    }

    async fn handle_frame(&mut self, frame: ClientFrame) -> Result<(), Status> {
        let _memory = frame_memory::charge(&self.requests, &frame)?;
        let ClientFrame { batches, rest } = frame;
        for request in rest.open_producers {
            self.outbox.wait_for_capacity().await;
            self.open_producer(request).await;
        }
        self.producers.publish(&self.auth, batches).await;
        for proto::CloseProducer { producer } in rest.close_producers {
            self.outbox.wait_for_capacity().await;
            self.producers.close(producer);
        }
        for request in rest.open_consumers {
            self.open_consumer(request)?;
        }
        for proto::Join { consumer, topics } in rest.joins {
            for topic in topics {
                self.outbox.wait_for_capacity().await;
                self.join(consumer, topic).await;
            }
        }
        for credit in rest.credits {
            self.outbox.add_credit(credit);
        }
        self.outbox.prefetch(rest.settles.iter().map(|request| request.queue));
        for request in rest.settles {
            self.outbox.wait_for_capacity().await;
            super::settle::settle(&self.deps, &self.auth, &self.outbox, request).await;
        }
        for proto::CloseConsumer { consumer } in rest.close_consumers {
            self.outbox.wait_for_capacity().await;
            self.consumers.remove(&consumer);
            self.patterns.close(consumer);
            self.left_out.close(consumer);
            self.outbox.close_consumer(consumer);
        }
        for proto::Withdraw { consumer } in rest.withdraws {
            self.outbox.wait_for_capacity().await;
            self.outbox.withdraw_credit(consumer);
        }
        for proto::Watch { consumer } in rest.watches {
            self.outbox.wait_for_capacity().await;
            self.outbox.watch(consumer);
        }
        Ok(())
    }

    /// Spawns a background task, first waiting for one to finish if the stream is at its limit.
    async fn spawn_background(
        &mut self,
        work: impl Future<Output = BackgroundResult> + Send + 'static,
    ) {
        while self.background.len() >= BACKGROUND_TASKS_MAX
            && let Some(done) = self.background.join_next().await
        {
            done.into_iter().for_each(|done| self.handle_result(done));
        }
        self.background.spawn(work);
    }

    fn handle_result(&mut self, done: BackgroundResult) {
        match done {
            BackgroundResult::Opened { number, opened: Ok(OpenAnswer::Located(partitions)) } => {
                self.outbox.located(proto::Located { producer: number, partitions });
            }
            BackgroundResult::Opened { number, opened: Ok(OpenAnswer::Opened(opened)) } => {
                let (producer, opened) = *opened;
                self.outbox.producer_opened(opened, producer.topic());
                self.producers.add(number, producer);
            }
            BackgroundResult::Opened { number, opened: Err(refused) } => {
                self.outbox.refuse(number, 0, 0, refused);
            }
            BackgroundResult::Recorded { consumer, pattern } => {
                self.patterns.recorded(consumer, &pattern);
            }
            BackgroundResult::Joined { consumer, topic, initial_match_of, joined } => {
                self.outbox.joined(consumer, topic, joined);
                initial_match_of
                    .into_iter()
                    .for_each(|pattern| self.patterns.joined(consumer, &pattern));
            }
            BackgroundResult::Reattached { queue, joined } => self.outbox.reattached(queue, joined),
        }
    }

    /// Starts reattaching a dormant queue to its topic.
    fn reattach(
        &mut self,
        ReattachRequest { queue, consumer, name, topic: (id, pattern) }: ReattachRequest,
    ) {
        let view = self.deps.catalog.view();
        let successor = TopicName::parse(&name).ok().and_then(|name| view.topic(&name));
        if successor.is_some_and(|topic| topic.id != id && topic.restored_from.is_some()) {
            let restored = Fault::retry(format!("topic `{name}` was restored; look it up again"));
            return self.outbox.reattached(queue, Err(restored.into()));
        }
        let name = view.topic_by_id(id).map(|(name, _)| name.to_string());
        let (Some(topic), Some(OpenConsumer { options, .. })) =
            (name, self.consumers.get(&consumer))
        else {
            let gone = Refused::new(proto::Refusal::NotFound, "the topic was deleted");
            return self.outbox.reattached(queue, Err(gone));
        };
        let deps = Arc::clone(&self.deps);
        let options = Arc::clone(options);
        let auth = Arc::clone(&self.auth);
        // Not subject to the task limit: the number of queues in the stream bounds these tasks.
        self.background.spawn(async move {
            let joined = consumers::join(&deps, &auth, &topic, pattern, &options, false).await;
            BackgroundResult::Reattached { queue, joined: joined.map_err(Refused::from) }
        });
    }

    async fn open_producer(&mut self, request: proto::OpenProducer) {
        if self.producers.len() + self.background.len() >= MEMBERS_MAX {
            let reason = format!("one session can have {MEMBERS_MAX} producers; open another");
            let refused = Refused::new(proto::Refusal::Precondition, reason);
            return self.outbox.refuse(request.producer, 0, 0, refused);
        }
        let deps = Arc::clone(&self.deps);
        let auth = Arc::clone(&self.auth);
        self.spawn_background(async move {
            let opened = open_or_locate(&deps, &auth, &request).await;
            BackgroundResult::Opened {
                number: request.producer,
                opened: opened.map_err(Refused::from),
            }
        })
        .await;
    }

    fn open_consumer(&mut self, request: proto::OpenConsumer) -> Result<(), Status> {
        let number = request.consumer;
        if self.consumers.len() >= MEMBERS_MAX {
            return Err(Status::resource_exhausted(format!(
                "one session can have {MEMBERS_MAX} consumers; open another session"
            )));
        }
        let options = ConsumerOptions::parse(request, &self.auth);
        let permit = self.members.try_take(ConsumerOptions::weight(&options));
        let permit = permit.map_err(|fault| to_status(&fault))?;
        if !self
            .outbox
            .open_consumer(number, options.as_ref().ok().map(ConsumerOptions::subscription))
        {
            return Err(Status::invalid_argument(format!(
                "consumer `{number}` is open already; use a unique number for each consumer \
                 of a session"
            )));
        }
        self.consumers.insert(number, OpenConsumer { options: Arc::new(options), permit });
        if let Some(client) = self.unlisted.take() {
            let roles: Weak<Outbox> = Arc::downgrade(&self.outbox);
            self.deps.access.workers().add_stream(client, roles);
        }
        Ok(())
    }

    async fn join(&mut self, consumer: u32, topic: String) {
        let Some(OpenConsumer { options, permit }) = self.consumers.get_mut(&consumer) else {
            let reason = format!("this session has no consumer `{consumer}`; open it first");
            let refused = Refused::new(proto::Refusal::Invalid, reason);
            return self.outbox.joined(consumer, topic, Err(refused));
        };
        if topic.contains('*') {
            let options = Arc::clone(options);
            let admitted = TopicPattern::parse(&topic).and_then(|pattern| {
                let weight = ConsumerOptions::weight(&options);
                permit.shrink_to(weight + self.patterns.count_of(consumer));
                permit.try_grow(1)?;
                Ok(pattern)
            });
            let followed = match admitted {
                Ok(pattern) => self.follow(consumer, pattern, &options).await,
                Err(fault) => Err(fault),
            };
            if let Err(fault) = followed {
                self.outbox.joined(consumer, topic, Err(fault.into()));
            }
            return;
        }
        let may_wait = self.background.len() < WAITING_JOINS;
        let awaited = TopicName::parse(&topic).ok().filter(|_| may_wait);
        let topics = Arc::clone(&self.deps.topics);
        let join = Join { consumer, topic, pattern: None, initial_match_of: None, is_new: false };
        let joining = join_task(&self.deps, &self.auth, &self.members, options, join);
        self.spawn_background(async move {
            // Wait for a moving topic instead of refusing the join. Each refusal doubles the
            // client's backoff, during which its tasks cannot finish.
            if let Some(name) = awaited {
                topics.wait_while_suspended(&name).await;
            }
            joining.await
        })
        .await;
    }

    /// Subscribes a consumer to a pattern, and starts recording that if the catalog lacks it.
    async fn follow(
        &mut self,
        consumer: u32,
        pattern: TopicPattern,
        options: &Result<ConsumerOptions, Fault>,
    ) -> Result<(), Fault> {
        let view = self.deps.catalog.view();
        let Ok(options) = options else {
            return self.patterns.follow(&view, consumer, pattern, view.next_topic(), false);
        };
        check_start_in_many(pattern.as_str(), options.start())?;
        let followed = FollowedPattern {
            pattern: pattern.clone(),
            subscription: options.subscription(),
            principal: self.auth.restricted_principal(&self.deps.access),
        };
        let followed_from = followed.first_new_topic(&view, Clock::wall());
        let record = PendingRecord::of(&view, &followed, options.start());
        self.patterns.follow(&view, consumer, pattern.clone(), followed_from, record.is_some())?;
        if let Some(record) = record {
            let catalog = self.deps.catalog.clone();
            self.spawn_background(async move {
                record.commit(&catalog).await;
                BackgroundResult::Recorded { consumer, pattern }
            })
            .await;
        }
        Ok(())
    }

    /// Starts joining topics that match the consumers' patterns, up to the limit on background
    /// tasks.
    fn join_pattern_matches(&mut self) {
        if self.patterns.is_empty() {
            return;
        }
        let view = self.deps.catalog.view();
        while self.background.len() < PATTERN_JOINS_MAX
            && let Some(PatternMatch { consumer, topic, pattern, initial_match_of, is_new }) =
                self.left_out.next_joinable().or_else(|| self.patterns.next(&view))
        {
            let Some(OpenConsumer { options, .. }) = self.consumers.get(&consumer) else {
                continue;
            };
            // Silently skip matches that the client is not authorized to consume.
            if !self.auth.may(&self.deps.access, Permission::Consume, &topic) {
                initial_match_of
                    .into_iter()
                    .for_each(|pattern| self.patterns.joined(consumer, &pattern));
                continue;
            }
            if let Ok(subscription) = Result::as_ref(options).map(ConsumerOptions::subscription)
                && let Err(fault) = view.check_pattern_may_join(&topic, &subscription)
            {
                let refused = Refused::new(proto::Refusal::Invalid, fault.message);
                self.outbox.joined(consumer, topic.to_string(), Err(refused));
                if let Some(pattern) = initial_match_of {
                    self.patterns.joined(consumer, &pattern);
                }
                if let Ok(permit) = self.members.try_take(1) {
                    let found =
                        PatternMatch { consumer, topic, pattern, initial_match_of: None, is_new };
                    self.left_out.insert(&view, found, subscription, permit);
                }
                continue;
            }
            let topic = topic.to_string();
            let join = Join { consumer, topic, pattern: Some(pattern), initial_match_of, is_new };
            let joining = join_task(&self.deps, &self.auth, &self.members, options, join);
            self.background.spawn(joining);
        }
        for (consumer, pattern) in self.patterns.complete() {
            self.outbox.pattern_joined(consumer, pattern);
        }
    }
}

/// A consumer that is to join a topic.
struct Join {
    consumer: u32,
    topic: String,
    /// The pattern that has selected the topic, if one has.
    pattern: Option<TopicPattern>,
    /// The pattern that has selected the topic, but only if the topic existed when the consumer
    /// began to follow that pattern.
    initial_match_of: Option<TopicPattern>,
    is_new: bool,
}

fn join_task(
    deps: &Arc<StreamDeps>,
    auth: &Arc<StreamAuthorization>,
    members: &Account,
    options: &Arc<Result<ConsumerOptions, Fault>>,
    Join { consumer, topic, pattern, initial_match_of, is_new }: Join,
) -> impl Future<Output = BackgroundResult> + Send + 'static {
    let deps = Arc::clone(deps);
    let auth = Arc::clone(auth);
    let options = Arc::clone(options);
    let permit = members.try_take(ConsumerOptions::weight(&options));
    async move {
        let joined = match permit {
            Ok(permit) => {
                let joined = consumers::join(&deps, &auth, &topic, pattern, &options, is_new).await;
                joined.map(|joined| (joined, permit))
            }
            Err(refusal) => Err(refusal),
        };
        BackgroundResult::Joined {
            consumer,
            topic,
            initial_match_of,
            joined: joined.map_err(Refused::from),
        }
    }
}
