//! The way to a topic's actor: what the rest of the broker asks of a topic.
//!
//! A call through it outlasts the actor: where that has ended, the call goes to the topic's next one.
//!
//! Law: every call is answered, within [`CALL_TIMEOUT`] at the latest.

use super::TopicIdentity;
use super::actor::TopicActor;
use super::claim::{self, Claim, Outcome, Settling};
use super::deps::TopicDeps;
use super::describe::TopicDescription;
use super::entrance::Entrance;
use super::mailbox::Mailbox;
use super::message::{AccessMode, Message, OpenedProducer, OpenedStream, Reply, Subscribe};
use super::stream::{Signals, Wire};
use super::vitals::Vitals;
use crate::Few;
use danube_broker_node::CALL_TIMEOUT;
use danube_broker_registry::{Tagged, TopicGate};
use danube_broker_telemetry::metrics::TopicMetrics;
use danube_catalog as catalog;
use danube_catalog::settings::Limit;
use danube_core::name::ProducerName;
use danube_core::ownership::Drain;
use danube_core::prefetch::Lines;
use danube_core::{
    ConsumerId, Delivery, Fault, Offset, ProducerId, SubscriptionName, Tick, TopicName,
};
use danube_store::TopicLog;
use futures::FutureExt;
use std::ops::Deref;
use std::panic::AssertUnwindSafe;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use tokio::sync::oneshot;

/// How much longer a topic stays that has guests, in milliseconds: a message every few seconds shall not load it
/// each time.
const GUESTS_MS: u64 = 60_000;
/// Requests that may wait in a topic's mailbox.
const MAILBOX_LEN_MAX: usize = 1024;

/// The way to a topic's actor. Cheap to clone.
///
/// A call through it outlasts the actor: where that has ended, the call goes to the next one.
///
/// A handle pins its topic: the topic is not unloaded as idle while the handle exists. The only
/// exceptions are made by [`unpinned`](Self::unpinned), and a clone of those pins again.
pub struct TopicHandle(pub(super) Arc<Shared>, Pinning);

/// Whether a handle is counted in `Shared::pins`.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Pinning {
    Pinned,
    Unpinned,
}

impl Clone for TopicHandle {
    fn clone(&self) -> TopicHandle {
        TopicHandle::pin(&self.0)
    }
}

impl Drop for TopicHandle {
    fn drop(&mut self) {
        if self.1 == Pinning::Pinned {
            self.0.pins.fetch_sub(1, Ordering::Release);
        }
    }
}

/// What a topic's handles share with its actor.
pub(super) struct Shared {
    pub(super) deps: Arc<TopicDeps>,
    pub(super) topic: Arc<TopicIdentity>,
    pub(super) entrance: Entrance,
    gate: TopicGate,
    pub(super) metrics: Arc<TopicMetrics>,
    pub(super) vitals: Vitals,
    pub(super) signals: Arc<Signals>,
    pub(super) mailbox: Mailbox<Message>,
    /// There for a topic that keeps its messages.
    pub(super) log: Option<TopicLog>,
    /// How many guests it has ([`Stay`]), and how many of them are consumers.
    guests: AtomicUsize,
    guest_consumers: AtomicU64,
    /// The number of handles that keep the topic loaded.
    pins: AtomicUsize,
}

impl Shared {
    /// Has the actor take a request, once there is room for it.
    ///
    /// # Errors
    /// The request, when the actor has ended.
    pub(super) async fn ask(&self, message: Message) -> Result<(), Message> {
        self.mailbox.put(message).await.inspect(|()| self.signals.wake())
    }

    /// Producers that are there: on a stream, or by a sign of life.
    pub(super) fn producers(&self, now: Tick) -> usize {
        let consumers = self.guest_consumers.load(Ordering::Acquire) as usize;
        let on_streams = self.guests.load(Ordering::Acquire).saturating_sub(consumers);
        self.entrance.living_producers(now).max(on_streams)
    }
}

/// A handle for as long as a client is there.
pub struct ClientHandle {
    topic: TopicHandle,
    stay: Stay,
}

/// What a client needs of a topic while it neither sends nor gets anything. Guests do not keep it loaded: they come
/// back by themselves when it is needed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Stay {
    /// Its place, which must not go to somebody else.
    Place,
    /// To be a guest that hears of the next message.
    Listen,
    /// To be a guest that may publish.
    Publish,
}

impl Deref for ClientHandle {
    type Target = TopicHandle;

    fn deref(&self) -> &TopicHandle {
        &self.topic
    }
}

impl Drop for ClientHandle {
    fn drop(&mut self) {
        let shared = &self.topic.0;
        if self.stay == Stay::Listen {
            shared.guest_consumers.fetch_sub(1, Ordering::Release);
        }
        if self.stay != Stay::Place {
            shared.guests.fetch_sub(1, Ordering::Release);
        }
    }
}

/// Who was attached to a topic when it ended, and is to attach again.
#[derive(Debug, Default)]
pub struct Attached {
    pub(crate) consumers: Vec<ConsumerId>,
    pub(crate) producers: Vec<ProducerId>,
}

impl TopicHandle {
    fn pin(shared: &Arc<Shared>) -> TopicHandle {
        shared.pins.fetch_add(1, Ordering::Relaxed);
        TopicHandle(Arc::clone(shared), Pinning::Pinned)
    }

    /// Returns a handle that does not keep the topic loaded.
    pub(crate) fn unpinned(&self) -> TopicHandle {
        TopicHandle(Arc::clone(&self.0), Pinning::Unpinned)
    }

    /// Validates a message against the topic's schema, as its validation policy demands.
    pub fn check_schema(&self, message: Tagged<'_>) -> Result<(), Fault> {
        self.0.gate.check(&self.0.deps.schemas, message)
    }

    /// Makes a topic's state from the catalog and the log: the way to its actor, and what that does
    /// until it is told to end and the log has answered its last write. The actor lies within that future, so
    /// build on it with combinators: an `async` block that awaits it keeps room for it twice.
    pub(crate) fn load(
        deps: &Arc<TopicDeps>,
        catalog: &catalog::Catalog,
        name: &TopicName,
        topic: &catalog::Topic,
    ) -> (TopicHandle, impl Future<Output = Attached> + Send + use<>) {
        let settings = deps.catalog.settings(catalog, name, topic);
        let identity = Arc::new(TopicIdentity::new(name, topic, settings));
        let metrics = deps.metrics.topic(name);
        let gate = TopicGate::new(name, &metrics);
        gate.set(&deps.schemas, catalog, topic);
        let is_kept = identity.delivery == Delivery::Reliable;
        let shared = Arc::new(Shared {
            deps: Arc::clone(deps),
            entrance: Entrance::new(&identity),
            gate,
            metrics,
            vitals: Vitals::default(),
            signals: Arc::default(),
            mailbox: Mailbox::new(MAILBOX_LEN_MAX),
            log: is_kept.then(|| deps.store.topic(identity.id, identity.epoch)),
            guests: AtomicUsize::new(0),
            pins: AtomicUsize::new(0),
            guest_consumers: AtomicU64::new(0),
            topic: identity,
        });
        let mut actor = TopicActor::load(&shared, topic);
        let handle = TopicHandle::pin(&shared);
        let life = async move {
            // A defect of one topic must not keep it from being loaded again.
            let ended = AssertUnwindSafe(actor.run()).catch_unwind().await;
            drop(actor);
            let identity = &shared.topic;
            let consumers = ended.unwrap_or_else(|_| {
                tracing::error!(topic = %identity.name, "the topic's actor failed, which is a defect of the broker; please report it. The next call loads the topic again");
                Vec::new()
            });
            let producers = shared.entrance.close();
            identity.writes.close();
            identity.writes.wait().await;
            match shared.signals.stopping() {
                // Whoever comes back finds it as it was, and need not be told.
                Some(Drain::Idle) => Attached::default(),
                _ => Attached { consumers, producers },
            }
        };
        (handle, life)
    }

    /// Tells the actor to end, after everything that it was asked before.
    pub(crate) fn stop(&self, why: Drain) {
        self.0.signals.stop(why);
    }

    /// Whether nobody would notice if the topic were unloaded at `now`, and a restart would not load it
    /// either. To be asked where nobody can get another handle meanwhile.
    pub(crate) fn is_idle(&self, now: Tick) -> bool {
        let shared = &self.0;
        // Acquire: what the holder of the last pin did is visible from here on.
        if shared.pins.load(Ordering::Acquire) > 0 {
            return false;
        }
        let guests = shared.guests.load(Ordering::Acquire);
        let consumers = shared.guest_consumers.load(Ordering::Acquire);
        let now = if guests > 0 { Tick(now.0.saturating_sub(GUESTS_MS)) } else { now };
        let letters = shared.log.as_ref().filter(|_| shared.topic.name.is_dead_letter());
        let has_letters = letters.map(TopicLog::bounds).is_some_and(|log| log.next > log.start);
        shared.vitals.are_at_rest(consumers) && !has_letters && shared.entrance.is_deserted(now)
    }

    /// Keeps the handle for a client.
    pub fn for_client(self, stay: Stay) -> ClientHandle {
        if stay != Stay::Place {
            self.0.guests.fetch_add(1, Ordering::Release);
        }
        if stay == Stay::Listen {
            self.0.guest_consumers.fetch_add(1, Ordering::Release);
        }
        ClientHandle { topic: if stay == Stay::Place { self } else { self.unpinned() }, stay }
    }

    pub fn identity(&self) -> &Arc<TopicIdentity> {
        &self.0.topic
    }

    /// What a call touches first.
    pub fn lines_of_call(&self) -> [Lines; 2] {
        [Lines::of(&self.0.mailbox), Lines::of(&self.0.signals)]
    }

    /// One of the limits that hold now; 0 is no limit.
    pub fn limit(&self, limit: Limit) -> u32 {
        self.0.topic.limit(limit)
    }

    /// Its figures as its actor left them last.
    pub fn vitals(&self) -> &Vitals {
        &self.0.vitals
    }

    /// Whether a producer showed life of late.
    pub fn has_producer(&self, producer: ProducerId) -> bool {
        self.0.entrance.is_living(self.0.deps.clock.now(), producer)
    }

    /// What a message has to pass before it is published.
    pub fn gate(&self) -> &TopicGate {
        &self.0.gate
    }

    pub fn metrics(&self) -> &Arc<TopicMetrics> {
        &self.0.metrics
    }

    /// The handle of the topic's next life, which begins now if need be.
    pub(super) async fn next(&self) -> Result<TopicHandle, Fault> {
        let name = &self.0.topic.name;
        let next = self.0.deps.route()?.served(self.0.topic.id).await?;
        let next = next.ok_or_else(|| Fault::retry(format!("topic `{name}` was deleted")))?;
        if Arc::ptr_eq(&next.0, &self.0) { Err(self.failed()) } else { Ok(next) }
    }

    fn failed(&self) -> Fault {
        Fault::retry(format!(
            "topic `{}` failed and is loaded again; it is not known whether the request took \
             effect, so look before trying again",
            self.0.topic.name
        ))
    }

    /// Puts a message into the mailbox of whoever serves the topic.
    async fn send(&self, message: Message) -> Result<(), Fault> {
        let mut sent = self.0.ask(message).await;
        let mut last: Option<TopicHandle> = None;
        while let Err(unsent) = sent {
            let next = Box::pin(last.as_ref().unwrap_or(self).next()).await?;
            sent = last.insert(next).0.ask(unsent).await;
        }
        Ok(())
    }

    /// Waits for what `send` has asked for, as long as a call may take.
    pub(super) async fn answered<T>(
        &self,
        sent: impl Future<Output = Result<(), Fault>>,
        answer: oneshot::Receiver<Result<T, Fault>>,
    ) -> Result<T, Fault> {
        let answered = async {
            sent.await?;
            answer.await.map_err(|_| self.failed())?
        };
        tokio::time::timeout(CALL_TIMEOUT, answered).await.unwrap_or_else(|_| {
            Err(Fault::retry(format!(
                "topic `{}` did not answer within {} s; it is not known whether the request \
                 took effect",
                self.0.topic.name,
                CALL_TIMEOUT.as_secs()
            )))
        })
    }

    pub(super) async fn call<T>(&self, make: impl FnOnce(Reply<T>) -> Message) -> Result<T, Fault> {
        let (reply, answer) = oneshot::channel();
        self.answered(self.send(make(reply)), answer).await
    }

    pub async fn create_producer(
        &self,
        name: ProducerName,
        mode: AccessMode,
    ) -> Result<ProducerId, Fault> {
        self.call(|reply| Message::CreateProducer { name, mode, reply }).await
    }

    /// Whether a consumer may attach; the answer is where a new subscription would start.
    pub(crate) async fn admit(&self, wish: Subscribe) -> Result<Offset, Fault> {
        self.call(|reply| Message::Admit { wish: Box::new(wish), reply }).await
    }

    pub(crate) async fn attach(
        &self,
        wish: Subscribe,
        record: catalog::Subscription,
    ) -> Result<ConsumerId, Fault> {
        let (wish, record) = (Box::new(wish), Box::new(record));
        self.call(|reply| Message::Attach { wish, record, reply }).await
    }

    /// Opens the stream of an attached consumer; one that it had before ends.
    pub async fn open(&self, consumer: ConsumerId, wire: Wire) -> Result<OpenedStream, Fault> {
        self.call(|reply| Message::Open { consumer, wire, reply }).await
    }

    /// Attaches a producer that numbers its messages; its earlier streams are fenced.
    pub async fn open_producer(
        &self,
        name: ProducerName,
        mode: AccessMode,
    ) -> Result<OpenedProducer, Fault> {
        self.call(|reply| Message::OpenProducer { name, mode, reply }).await
    }

    /// Takes in what a client says of messages that it was given; the outcome of each claim, once
    /// a restart would know of it.
    pub async fn settle(
        &self,
        subscription: SubscriptionName,
        claims: Vec<Claim>,
    ) -> Result<Few<Outcome>, Fault> {
        let (reply, answer) = oneshot::channel();
        // Whoever asked may have gone away.
        let done: Settling = Box::new(move |outcomes| drop(reply.send(outcomes)));
        self.answered(self.settle_then(subscription, claims, done), answer).await
    }

    /// As [`settle`](Self::settle), with the outcomes for `done`.
    ///
    /// # Errors
    /// Nobody serves the topic any more; `done` is dropped.
    pub async fn settle_then(
        &self,
        subscription: SubscriptionName,
        claims: Vec<Claim>,
        done: Settling,
    ) -> Result<(), Fault> {
        if let Err(fault) = claim::check(&claims) {
            done(Err(fault));
            return Ok(());
        }
        self.send(Message::Settle { subscription, claims, done }).await
    }

    pub async fn consumer_health(&self, consumer: ConsumerId) -> Result<(), Fault> {
        self.call(|reply| Message::ConsumerHealth { consumer, reply }).await
    }

    pub async fn producer_health(&self, producer: ProducerId) -> Result<(), Fault> {
        self.call(|reply| Message::ProducerHealth { producer, reply }).await
    }

    pub async fn describe(&self) -> Result<TopicDescription, Fault> {
        self.call(|reply| Message::Describe { reply }).await
    }

    /// Brings the topic up to the catalog: what its producers meet at once, the rest in the actor's
    /// next turn.
    pub(crate) async fn follow(
        &self,
        catalog: &catalog::Catalog,
        name: &TopicName,
        topic: &catalog::Topic,
    ) {
        let settings = self.0.deps.catalog.settings(catalog, name, topic);
        self.0.topic.settings.store(settings);
        self.0.gate.set(&self.0.deps.schemas, catalog, topic);
        // One that has just ended reads the catalog when it is loaded again.
        let _ = self.0.ask(Message::CatalogChanged).await;
    }

    /// Tells the topic that its log has more than it appended itself.
    pub fn log_grew(&self) {
        self.0.signals.wake();
    }

    /// Removes everything below `to`; answers once a restart would know.
    pub async fn purge(&self, to: Offset) -> Result<(), Fault> {
        self.call(|reply| Message::Purge { to, reply }).await
    }

    /// Puts the cursor of a subscription; answers where it was, once a restart would know.
    pub async fn seek(&self, subscription: SubscriptionName, to: Offset) -> Result<Offset, Fault> {
        let (before, old) = oneshot::channel();
        self.call(|reply| Message::Seek { subscription, to, before, reply }).await?;
        old.await.map_err(|_| self.failed())
    }
}
