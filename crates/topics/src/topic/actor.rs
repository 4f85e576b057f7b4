//! The actor that owns one topic partition.
//!
//! It works in turns. A turn takes what waits in the mailbox and what happened outside, runs every
//! decision to its end, and then sends off what it collected: one append for all its publishes,
//! one progress record for all its acks. That is what makes a busy topic cheap, and an idle one
//! costs nothing.
//!
//! Law: a turn never waits. Everything slow is started in it and wakes the actor when it is done.

use super::describe::{ConsumerDescription, TopicDescription};
use super::dispatch::{Dispatch, Refusal};
use super::entrance::Turned;
use super::fanout::FanoutTopic;
use super::handle::Shared;
use super::message::{AccessMode, BatchFault, Message, OpenedStream, PublishBatch, Subscribe};
use super::ownership::Ownership;
use super::reliable::ReliableTopic;
use super::stream::{Ended, Wire};
use super::tasks::TaskCall;
use super::vitals::Measured;
use crate::Few;
use danube_catalog as catalog;
use danube_catalog::change::{Change, DeleteSubscription};
use danube_catalog::settings::{Limit, Setting};
use danube_core::name::{ConsumerName, ProducerName};
use danube_core::ownership::Drain;
use danube_core::prefetch::{Footprint, Lines};
use danube_core::small_map::SmallMap;
use danube_core::{
    ConsumerId, Delivery, Fault, FaultKind, ProducerId, SubscriptionName, SubscriptionType, Tick,
    TopicPattern,
};
use std::collections::BTreeMap;
use std::future::poll_fn;
use std::pin::pin;
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;
use tokio::task::coop::consume_budget;

/// How old the topic's gauges may be.
pub(super) const MEASURE_DELAY_MS: u64 = 1_000;

/// A consumer that may open a stream.
struct Consumer {
    name: ConsumerName,
    subscription: SubscriptionName,
    key_filters: Vec<String>,
    pattern: Option<TopicPattern>,
}

/// The owner of one topic partition's state.
pub(super) struct TopicActor {
    shared: Arc<Shared>,
    dispatch: Box<dyn Dispatch>,
    consumers: SmallMap<ConsumerId, Consumer>,
    measured: Measured,
    /// When the gauges are brought up to date; `None` while they are.
    measure_at: Option<Tick>,
    /// What a turn touches, as it was a second ago at most while the topic is busy.
    footprint: Footprint<20>,
}

impl Drop for TopicActor {
    /// Also after a panic nobody waits for it: a request that is dropped is answered.
    fn drop(&mut self) {
        self.shared.mailbox.close();
    }
}

impl TopicActor {
    pub(super) fn load(shared: &Arc<Shared>, record: &catalog::Topic) -> TopicActor {
        let Shared { deps, topic, metrics, signals, vitals, .. } = &**shared;
        let mut consumers = SmallMap::default();
        for (name, subscription) in &record.subscriptions {
            for (consumer, known) in &subscription.consumers {
                let id = ConsumerId::derive(topic.id, name.as_str(), consumer.as_str());
                let consumer = Consumer {
                    name: consumer.clone(),
                    subscription: name.clone(),
                    key_filters: known.key_filters.clone(),
                    pattern: None,
                };
                consumers.insert(id, consumer);
            }
        }
        let mut dispatch: Box<dyn Dispatch> = match topic.delivery {
            Delivery::Reliable => {
                Box::new(ReliableTopic::load(deps, topic, record, metrics, signals))
            }
            Delivery::NonReliable => {
                Box::new(FanoutTopic::load(deps, topic, record, metrics, signals))
            }
        };
        metrics.subscriptions(dispatch.subscription_count());
        let (tick, published) = (deps.clock.now(), dispatch.range().next.0);
        let sums = dispatch.measure(tick);
        let mut measured = Measured::start(published, &sums);
        measured.write(vitals, tick, MEASURE_DELAY_MS, published, 0, &sums);
        TopicActor {
            shared: Arc::clone(shared),
            dispatch,
            consumers,
            measured,
            measure_at: None,
            footprint: Footprint::default(),
        }
    }

    /// Works until it is told to end; answers who was attached.
    pub(super) async fn run(&mut self) -> Vec<ConsumerId> {
        let signals = Arc::clone(&self.shared.signals);
        let mut timer = pin!(tokio::time::sleep(Duration::ZERO));
        let mut armed = None;
        let why = loop {
            if let Some(why) = signals.stopping() {
                break why;
            }
            let deadline = self.dispatch.next_deadline().into_iter().chain(self.measure_at).min();
            self.shared.vitals.rest(deadline.is_none());
            signals.set_turn_ahead(self.measure_at.is_some());
            signals.set_waiting(true);
            // One that is early does no harm, and to move it at every turn would.
            if let Some(at) = deadline
                && armed.is_none_or(|armed| armed > at)
            {
                timer.as_mut().reset(self.shared.deps.clock.instant(at));
                armed = Some(at);
            }
            let mut has_slept = false;
            let woken = poll_fn(|cx| {
                if std::mem::replace(&mut has_slept, true) {
                    self.footprint.prefetch();
                }
                match signals.poll_woken(cx) {
                    Poll::Pending if armed.is_some() => timer.as_mut().poll(cx).map(|()| true),
                    woken => woken.map(|()| false),
                }
            });
            let by_timer = woken.await;
            signals.set_waiting(false);
            if by_timer {
                armed = None;
                if deadline.is_none_or(|at| at > self.shared.deps.clock.now()) {
                    continue;
                }
            }
            // Before anybody is answered, who would then let go of the topic.
            self.shared.vitals.rest(false);
            self.shared.metrics.turn(by_timer);
            self.turn(self.shared.mailbox.take());
            // One that always has something to do lets the others have their turns.
            consume_budget().await;
        };
        // What was asked before is done; what comes later finds the mailbox closed, and goes to the
        // topic's next actor.
        self.turn(self.shared.mailbox.close());
        self.end_streams(why);
        self.consumers.keys().copied().collect()
    }

    fn turn(&mut self, requests: Few<Message>) {
        let now = self.shared.deps.clock.now();
        for message in requests {
            self.on_message(now, message);
        }
        for subscription in self.dispatch.advance(now) {
            self.expire(subscription);
        }
        self.dispatch.flush(now);
        self.measure(now);
    }

    /// Brings the gauges up to date, though not at every turn of a busy topic.
    fn measure(&mut self, now: Tick) {
        match self.measure_at {
            Some(at) if at <= now => {
                let sums = self.dispatch.measure(now);
                self.shared.metrics.consumers(sums.consumers);
                let span_ms = MEASURE_DELAY_MS + now.0.saturating_sub(at.0);
                let (published, producers) =
                    (self.dispatch.range().next.0, self.shared.entrance.producer_count());
                self.measured.write(&self.shared.vitals, now, span_ms, published, producers, &sums);
                self.measure_at = None;
            }
            Some(_) => {}
            None => {
                self.measure_at = Some(now.after_ms(MEASURE_DELAY_MS));
                self.footprint = self.lines().collect();
            }
        }
    }

    fn lines(&self) -> impl Iterator<Item = Lines> {
        let Shared { signals, topic, metrics, .. } = &*self.shared;
        let own = [
            Lines::shared(signals),
            Lines::of(&*self.shared),
            Lines::of(&*self.dispatch),
            Lines::shared(topic),
        ];
        own.into_iter().chain(metrics.lines_of_turn()).chain(self.dispatch.lines())
    }

    fn on_message(&mut self, now: Tick, message: Message) {
        match message {
            Message::CreateProducer { name, mode, reply } => {
                let _ = reply.send(self.attach_producer(now, name, mode));
            }
            Message::Publish(name, batch) => self.on_publish(now, &name, *batch),
            Message::OpenProducer { name, mode, reply } => {
                match self.attach_producer(now, name, mode) {
                    Ok(id) => {
                        self.shared.entrance.streams(id);
                        self.dispatch.open_producer(id, reply);
                    }
                    Err(fault) => drop(reply.send(Err(fault))),
                }
            }
            Message::Admit { wish, reply } => {
                let admitted = self.admit(now, &wish);
                let _ = reply.send(admitted.map(|_| self.dispatch.range().next));
            }
            Message::Attach { wish, record, reply } => {
                let _ = reply.send(self.attach(now, *wish, &record));
            }
            Message::Open { consumer, wire, reply } => {
                let _ = reply.send(self.open(now, consumer, wire));
            }
            Message::Settle { subscription, claims, done } => {
                self.dispatch.settle(now, &subscription, claims, done);
            }
            Message::ConsumerHealth { consumer, reply } => {
                let _ = reply.send(self.known(consumer).map(|_| ()));
            }
            Message::ProducerHealth { producer, reply } => {
                let lives = self.shared.entrance.lives(now, producer);
                let _ = reply.send(lives.then_some(()).ok_or_else(|| {
                    Fault::not_found(format!(
                        "topic `{}` knows no producer {producer}",
                        self.shared.topic.name
                    ))
                }));
            }
            Message::CatalogChanged => self.follow(now),
            Message::Seek { subscription, to, before, reply } => {
                if let Some(old) = self.dispatch.seek(now, &subscription, to, reply) {
                    // Whoever asked may have gone away.
                    let _ = before.send(old);
                }
            }
            Message::Purge { to, reply } => self.dispatch.purge(now, to, reply),
            Message::Tasks(call) => self.on_tasks(now, *call),
            Message::Describe { reply } => {
                let _ = reply.send(Ok(self.describe(now)));
            }
        }
    }

    fn on_tasks(&mut self, now: Tick, call: TaskCall) {
        if let TaskCall::Interrupted { .. } = call {
            // Who has cancelled is answered once that holds here, however far behind the news of the catalog is.
            self.follow(now);
        }
        let name = |id| self.consumers.get(&id).map(|it| it.name.to_string());
        self.dispatch.tasks(now, call, &|id| {
            name(id).unwrap_or_else(|| format!("consumer {id}, which is away"))
        });
    }

    /// Brings settings and subscriptions up to the catalog.
    fn follow(&mut self, now: Tick) {
        let view = self.shared.deps.catalog.view();
        // One that is gone is about to end.
        let Some((_, record)) = view.topic_by_id(self.shared.topic.id) else { return };
        self.shared.entrance.settings_changed();
        self.dispatch.cancel(now, &record.cancelled);
        self.dispatch.settings_changed(now);
        for (name, id) in self.dispatch.subscriptions() {
            // One that was made again is another one.
            if record.subscriptions.get(&name).is_none_or(|known| known.id != id) {
                self.unsubscribed(&name);
            }
        }
        for (name, known) in &record.subscriptions {
            self.dispatch.follow(now, name, known);
        }
        self.shared.metrics.subscriptions(self.dispatch.subscription_count());
    }

    fn attach_producer(
        &self,
        now: Tick,
        name: ProducerName,
        mode: AccessMode,
    ) -> Result<ProducerId, Fault> {
        let (attached, count) = self.shared.entrance.attach(now, name, mode);
        self.shared.metrics.producers(count);
        attached
    }

    fn on_publish(&mut self, now: Tick, name: &ProducerName, batch: PublishBatch) {
        let count = batch.batch.len() as u64;
        match self.shared.entrance.admit(now, batch.producer, name, count) {
            Ok(()) => self.dispatch.publish(batch),
            // It is closed only after this actor has ended.
            Err(Turned::Away) => {}
            Err(Turned::Down(fault)) => (batch.done)(Err(BatchFault::Fault(fault))),
        }
    }

    fn admit(&self, now: Tick, wish: &Subscribe) -> Result<ConsumerId, Fault> {
        let consumer = ConsumerId::derive(
            self.shared.topic.id,
            wish.subscription.as_str(),
            wish.consumer.as_str(),
        );
        let Subscribe { subscription, kind, .. } = wish;
        let admitted = self.dispatch.admit(now, consumer, subscription, Some(*kind));
        admitted.map_err(|refusal| self.refused(subscription, refusal))?;
        self.check_limits(wish, consumer)?;
        Ok(consumer)
    }

    fn refused(&self, subscription: &SubscriptionName, refusal: Refusal) -> Fault {
        let topic = &self.shared.topic.name;
        Fault::precondition(match refusal {
            Refusal::Held(holder) => {
                let holder = self.consumers.get(&holder);
                let holder = holder.map_or("another consumer", |holder| holder.name.as_str());
                format!(
                    "subscription `{subscription}` of `{topic}` is Exclusive and `{holder}` holds \
                     it; wait until that consumer is gone, or use another subscription"
                )
            }
            Refusal::InUse(kind) => format!(
                "subscription `{subscription}` of `{topic}` is {kind:?} and has consumers; it can \
                 take another type once they are gone"
            ),
        })
    }

    fn check_limits(&self, wish: &Subscribe, consumer: ConsumerId) -> Result<(), Fault> {
        let settings = self.shared.topic.settings.load();
        let check = |limit: Limit, count: usize| {
            let Setting { value: max, origin } = settings.limit(limit);
            if max == 0 || count < max as usize {
                return Ok(());
            }
            Err(Fault::exhausted(format!(
                "topic `{}` is at its {} of {max} ({}); remove one or raise the limit",
                self.shared.topic.name,
                limit.as_str(),
                origin.as_str()
            )))
        };
        if !self.dispatch.has(&wish.subscription) {
            let count = self.dispatch.subscription_count();
            check(Limit::MaxSubscriptionsPerTopic, count)?;
        }
        if self.consumers.contains_key(&consumer) {
            return Ok(());
        }
        let on_same = self.consumers.values().filter(|c| c.subscription == wish.subscription);
        check(Limit::MaxConsumersPerSubscription, on_same.count())?;
        check(Limit::MaxConsumersPerTopic, self.consumers.len())
    }

    fn attach(
        &mut self,
        now: Tick,
        wish: Subscribe,
        record: &catalog::Subscription,
    ) -> Result<ConsumerId, Fault> {
        // Somebody else may have come in while the catalog was being asked.
        let id = self.admit(now, &wish)?;
        self.dispatch.attach(now, id, &wish, record);
        let Subscribe { subscription, consumer: name, key_filters, pattern, .. } = wish;
        self.consumers.insert(id, Consumer { name, subscription, key_filters, pattern });
        self.shared.metrics.subscriptions(self.dispatch.subscription_count());
        Ok(id)
    }

    fn known(&self, consumer: ConsumerId) -> Result<&Consumer, Fault> {
        self.consumers.get(&consumer).ok_or_else(|| {
            Fault::not_found(format!(
                "topic `{}` knows no consumer {consumer}",
                self.shared.topic.name
            ))
        })
    }

    /// Opens the stream of a consumer that is attached, or was before the last restart.
    fn open(&mut self, now: Tick, consumer: ConsumerId, wire: Wire) -> Result<OpenedStream, Fault> {
        let known = self.known(consumer)?;
        let (subscription, filters) = (known.subscription.clone(), known.key_filters.clone());
        let admitted = self.dispatch.admit(now, consumer, &subscription, None);
        admitted.map_err(|refusal| self.refused(&subscription, refusal))?;
        let mut opened = self.dispatch.open(now, consumer, &subscription, &filters, wire)?;
        let Shared { deps, topic, .. } = &*self.shared;
        if let Some(ownership) = Ownership::of(deps, (topic.id, topic.epoch)) {
            let view = deps.catalog.view();
            let known =
                view.topic_by_id(topic.id).and_then(|(_, it)| it.subscriptions.get(&subscription));
            let is_ordered = known.is_some_and(|it| it.kind != SubscriptionType::Shared);
            let is_worker = matches!(wire, Wire::Native { concurrency: Some(_), .. });
            opened.reader.guard(ownership, is_ordered || is_worker);
        }
        Ok(opened)
    }

    fn unsubscribed(&mut self, subscription: &SubscriptionName) {
        let fault = Fault::retry(format!(
            "subscription `{subscription}` of topic `{}` was removed",
            self.shared.topic.name
        ));
        self.dispatch.remove(subscription, &fault);
        self.consumers.retain(|_, consumer| consumer.subscription != *subscription);
        self.shared.metrics.subscriptions(self.dispatch.subscription_count());
    }

    /// Removes a subscription that nobody has used for too long, here and from the catalog.
    fn expire(&mut self, subscription: SubscriptionName) {
        let is_listed = self.dispatch.subscriptions().iter().any(|(name, _)| *name == subscription);
        self.unsubscribed(&subscription);
        if !is_listed {
            return;
        }
        let change = Change::DeleteSubscription(DeleteSubscription {
            topic: self.shared.topic.name.clone(),
            subscription: subscription.clone(),
            ends: BTreeMap::new(),
        });
        let (deps, topic) = (Arc::clone(&self.shared.deps), self.shared.topic.name.clone());
        tokio::spawn(async move {
            match deps.catalog.commit(change).await {
                Err(fault) if fault.kind != FaultKind::NotFound => {
                    tracing::warn!(%topic, %subscription, %fault, "cannot remove an idle subscription from the catalog");
                }
                _ => tracing::info!(%topic, %subscription, "removed an idle subscription"),
            }
        });
    }

    fn describe(&mut self, now: Tick) -> TopicDescription {
        let range = self.dispatch.range();
        let mut subscriptions = self.dispatch.describe(now);
        for subscription in &mut subscriptions {
            let own = self.consumers.iter().filter(|(_, c)| c.subscription == subscription.name);
            subscription.consumers = own
                .map(|(id, consumer)| {
                    let (connected, in_flight) = self.dispatch.consumer(&subscription.name, *id);
                    ConsumerDescription {
                        id: *id,
                        name: consumer.name.clone(),
                        connected,
                        in_flight,
                        key_filters: consumer.key_filters.clone(),
                        pattern: consumer.pattern.clone(),
                    }
                })
                .collect();
            subscription.consumers.sort_by(|a, b| a.name.cmp(&b.name));
        }
        let producers = self.shared.producers(now);
        TopicDescription { start: range.start, next: range.next, subscriptions, producers }
    }

    fn end_streams(&mut self, why: Drain) {
        let name = &self.shared.topic.name;
        let stopped = |why: String| Ended::Stopped(Fault::retry(why));
        self.dispatch.stop(&match why {
            Drain::Delete => Ended::Deleted(Fault::retry(format!("topic `{name}` was deleted"))),
            Drain::Idle => {
                Ended::Rests(Fault::retry(format!("topic `{name}` was unloaded; look it up again")))
            }
            Drain::Unload => stopped(format!("topic `{name}` was unloaded; look it up again")),
            Drain::Move(node) => {
                stopped(format!("broker {node} serves topic `{name}` now; look it up again"))
            }
            Drain::Shutdown => stopped("the broker is stopping; connect again".to_owned()),
        });
    }
}
