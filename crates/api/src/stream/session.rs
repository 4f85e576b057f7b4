//! The reading half of a session: what the client says, handed to whoever does it.
//!
//! What takes time (opening a producer, joining a topic) is done beside, so that nobody waits for somebody
//! else's topic. What this leaves to others: producers, consumers, and all answers.
//!
//! Law: frames are taken in their order, no more is read than can be answered, and whoever breaks the contract
//! ends nothing but this session.

use super::consumers::{self, Joined, Wish};
use super::outbox::{Frames, Outbox, Return};
use super::patterns::{Found, Patterns};
use super::producers::{self, Producer, Producers};
use super::refusal::Refused;
use crate::stream::deps::SessionDeps;
use danube_broker_access::guard::Pass;
use danube_broker_access::peer::Peer;
use danube_broker_node::STALLED;
use danube_catalog::access::Permission;
use danube_core::{Fault, Position, TopicId, TopicPattern};
use danube_wire::proto::stream as proto;
use danube_wire::status::to_status;
use danube_wire::stream::{ClientFrame, ClientFrames};
use std::collections::HashMap;
use std::sync::{Arc, Weak};
use tokio::sync::{mpsc, watch};
use tokio::task::JoinSet;
use tonic::Status;

/// Producers that one session may have open, and consumers.
pub(super) const MEMBERS_MAX: usize = 100_000;
/// Openings and joinings that are worked on at a time; the session is not read further meanwhile.
const BESIDE_MAX: usize = 256;
/// As many of them may be topics that patterns name, so that what is asked for by name gets on.
const FOUND_MAX: usize = 128;
/// Error text for the streams that a stop ends.
pub(super) const STOPPING: &str = "the broker is stopping; connect again";

/// The source of a session's frames.
pub(super) enum Incoming {
    /// A client of `Stream/Session`.
    Client(ClientFrames),
    /// An [adapter](super::adapter) of another RPC.
    Adapter(mpsc::Receiver<ClientFrame>),
}

impl Incoming {
    async fn next(&mut self) -> Result<Option<ClientFrame>, Status> {
        match self {
            Incoming::Client(frames) => frames.next().await,
            Incoming::Adapter(frames) => Ok(frames.recv().await),
        }
    }
}

/// Starts to serve a session; what the broker says is its other half.
pub(super) fn serve(
    deps: Arc<SessionDeps>,
    pass: Pass,
    peer: Option<&Peer>,
    incoming: Incoming,
) -> Frames {
    let outbox = Arc::new(Outbox::default());
    if let Some(peer) = peer {
        let server: Weak<Outbox> = Arc::downgrade(&outbox);
        peer.served_by(server);
    }
    let stopping = deps.stopping.clone();
    let (node, pass) = (Arc::clone(&deps), Arc::new(pass));
    let reader = Reader {
        pass: Arc::clone(&pass),
        producers: Producers::new(&deps, &outbox),
        consumers: HashMap::new(),
        patterns: Patterns::default(),
        made: deps.catalog.meta().watch_topics(),
        beside: JoinSet::new(),
        outbox: Arc::clone(&outbox),
        deps,
    };
    let reading = tokio::spawn(async move {
        let outbox = Arc::clone(&reader.outbox);
        let end = tokio::select! {
                            end = reader.run(incoming) => end.err(),
                            () = stopping.cancelled() => {
                                Some(Status::unavailable(STOPPING))
                            }
                            // What it has sent is never answered, so it would not look for its topics elsewhere.
                () = node.availability.next_stall() => {
        outbox.abandon();
        Some(Status::unavailable(STALLED))
        }
                            why = pass.ended(&node.access) => Some(to_status(&why)),
                        };
        outbox.end(end);
    });
    Frames::new(outbox, reading.abort_handle())
}

/// What was done beside.
enum Done {
    Opened {
        number: u32,
        opened: Result<Box<(Producer, proto::ProducerOpened)>, Refused>,
    },
    Joined {
        consumer: u32,
        topic: String,
        /// The pattern that named it, if that waits for it.
        of: Option<TopicPattern>,
        joined: Result<Joined, Refused>,
    },
    Returned {
        queue: u32,
        joined: Result<Joined, Refused>,
    },
}

struct Reader {
    deps: Arc<SessionDeps>,
    pass: Arc<Pass>,
    outbox: Arc<Outbox>,
    producers: Producers,
    /// What each open consumer wants, or what is wrong with that.
    consumers: HashMap<u32, Arc<Result<Wish, Fault>>>,
    patterns: Patterns,
    /// Tells when topics were made.
    made: watch::Receiver<TopicId>,
    beside: JoinSet<Done>,
}

impl Reader {
    /// Reads until the client ends the session.
    ///
    /// # Errors
    /// What the client is told that broke the stream, or the contract.
    async fn run(mut self, mut incoming: Incoming) -> Result<(), Status> {
        loop {
            self.join_found();
            tokio::select! {
                biased;
                // One that panicked has said so in the log; its client times out.
                Some(done) = self.beside.join_next() => done.into_iter().for_each(|done| self.done(done)),
                returns = self.outbox.returns() => returns.into_iter().for_each(|queue| self.bring_back(queue)),
                Ok(()) = self.made.changed(), if !self.patterns.is_empty() => {}
                frame = incoming.next() => match frame? {
                    Some(frame) => self.take(frame).await?,
                    None => break,
                }
            }
        }
        while let Some(done) = self.beside.join_next().await {
            done.into_iter().for_each(|done| self.done(done));
        }
        Ok(())
    }

    async fn take(&mut self, frame: ClientFrame) -> Result<(), Status> {
        let ClientFrame { batches, rest } = frame;
        for request in rest.open_producers {
            self.open_producer(request).await;
        }
        self.producers.publish(&self.pass, batches).await;
        for proto::CloseProducer { producer } in rest.close_producers {
            self.producers.close(producer);
        }
        for request in rest.open_consumers {
            self.open_consumer(request)?;
        }
        for proto::Join { consumer, topics } in rest.joins {
            for topic in topics {
                self.join(consumer, topic).await;
            }
        }
        for credit in rest.credits {
            self.outbox.give(credit);
        }
        self.outbox.prefetch(rest.settles.iter().map(|request| request.queue));
        for request in rest.settles {
            self.outbox.room().await;
            consumers::settle(&self.outbox, request).await;
        }
        for proto::CloseConsumer { consumer } in rest.close_consumers {
            self.consumers.remove(&consumer);
            self.patterns.close(consumer);
            self.outbox.close_consumer(consumer);
        }
        Ok(())
    }

    /// Starts something beside, when there is room for it.
    async fn start(&mut self, work: impl Future<Output = Done> + Send + 'static) {
        while self.beside.len() >= BESIDE_MAX
            && let Some(done) = self.beside.join_next().await
        {
            done.into_iter().for_each(|done| self.done(done));
        }
        self.beside.spawn(work);
    }

    fn done(&mut self, done: Done) {
        match done {
            Done::Opened { number, opened: Ok(opened) } => {
                let (producer, opened) = *opened;
                self.outbox.producer_opened(opened, producer.topic());
                self.producers.add(number, producer);
            }
            Done::Opened { number, opened: Err(refused) } => {
                self.outbox.refuse(number, 0, 0, refused);
            }
            Done::Joined { consumer, topic, of, joined } => {
                self.outbox.joined(consumer, topic, joined);
                of.into_iter().for_each(|pattern| self.patterns.joined(consumer, &pattern));
            }
            Done::Returned { queue, joined } => self.outbox.returned(queue, joined),
        }
    }

    /// Brings a queue that rested back to its topic.
    fn bring_back(&mut self, Return { queue, consumer, topic: (id, pattern) }: Return) {
        let view = self.deps.catalog.view();
        let known = view.topic_by_id(id).map(|(name, _)| name.to_string());
        let (Some(topic), Some(wish)) = (known, self.consumers.get(&consumer)) else {
            let gone = Refused::new(proto::Refusal::NotFound, "the topic was deleted");
            return self.outbox.returned(queue, Err(gone));
        };
        let (deps, wish) = (Arc::clone(&self.deps), Arc::clone(wish));
        let pass = Arc::clone(&self.pass);
        // As many as the session has queues, which it has joined before.
        self.beside.spawn(async move {
            let joined = consumers::join(&deps, &pass, (&topic, pattern), &wish, None).await;
            Done::Returned { queue, joined: joined.map_err(Refused::from) }
        });
    }

    async fn open_producer(&mut self, request: proto::OpenProducer) {
        if self.producers.len() + self.beside.len() >= MEMBERS_MAX {
            let reason = format!("one session can have {MEMBERS_MAX} producers; open another");
            let refused = Refused::new(proto::Refusal::Precondition, reason);
            return self.outbox.refuse(request.producer, 0, 0, refused);
        }
        let (deps, pass) = (Arc::clone(&self.deps), Arc::clone(&self.pass));
        self.start(async move {
            let opened = producers::open(&deps, &pass, &request).await;
            Done::Opened {
                number: request.producer,
                opened: opened.map(Box::new).map_err(Refused::from),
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
        let wish = Wish::parse(request);
        if !self.outbox.open_consumer(number, wish.as_ref().ok().map(Wish::subscription)) {
            return Err(Status::invalid_argument(format!(
                "consumer `{number}` is open; give each consumer of a session a number of its own"
            )));
        }
        self.consumers.insert(number, Arc::new(wish));
        Ok(())
    }

    async fn join(&mut self, consumer: u32, topic: String) {
        let Some(wish) = self.consumers.get(&consumer) else {
            let reason = format!("this session has no consumer `{consumer}`; open it first");
            let refused = Refused::new(proto::Refusal::Invalid, reason);
            return self.outbox.joined(consumer, topic, Err(refused));
        };
        if topic.contains('*') {
            let pattern = TopicPattern::parse(&topic);
            let followed = pattern.and_then(|pattern| {
                self.patterns.follow(&self.deps.catalog.view(), consumer, pattern)
            });
            if let Err(fault) = followed {
                self.outbox.joined(consumer, topic, Err(fault.into()));
            }
            return;
        }
        let client = (&self.deps, &self.pass);
        let joining = joining(client, wish, (consumer, topic, None), None, None);
        self.start(joining).await;
    }

    /// Begins to join topics that patterns name, as many as there is room for.
    fn join_found(&mut self) {
        if self.patterns.is_empty() {
            return;
        }
        let view = self.deps.catalog.view();
        while self.beside.len() < FOUND_MAX
            && let Some(Found { consumer, topic, pattern, of }) = self.patterns.next(&view)
        {
            let Some(wish) = self.consumers.get(&consumer) else { continue };
            // A pattern names what its client may consume, and says nothing of the rest.
            if !self.pass.may(&self.deps.access, Permission::Consume, &topic) {
                of.into_iter().for_each(|pattern| self.patterns.joined(consumer, &pattern));
                continue;
            }
            // Nothing is missed of a topic that was made after somebody asked for it.
            let start = of.is_none().then_some(Position::Earliest);
            let found = (consumer, topic.to_string(), of);
            let client = (&self.deps, &self.pass);
            let joining = joining(client, wish, found, Some(pattern), start);
            self.beside.spawn(joining);
        }
        for (consumer, pattern) in self.patterns.complete() {
            self.outbox.follows(consumer, pattern);
        }
    }
}

fn joining(
    (deps, pass): (&Arc<SessionDeps>, &Arc<Pass>),
    wish: &Arc<Result<Wish, Fault>>,
    (consumer, topic, of): (u32, String, Option<TopicPattern>),
    pattern: Option<TopicPattern>,
    start: Option<Position>,
) -> impl Future<Output = Done> + Send + 'static {
    let (deps, pass, wish) = (Arc::clone(deps), Arc::clone(pass), Arc::clone(wish));
    async move {
        let joined = consumers::join(&deps, &pass, (&topic, pattern), &wish, start).await;
        Done::Joined { consumer, topic, of, joined: joined.map_err(Refused::from) }
    }
}
