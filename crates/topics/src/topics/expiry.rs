//! Topics that go by themselves: made by a template, unused for their time, and finished.
//!
//! A topic that nobody uses is not loaded, so its time begins when its actor ends; one task looks whose
//! is up. Such a topic is held for a moment: calls wait. If the log has nothing of it that anybody may
//! still want, the catalog removes it. Then the calls go on, to the same topic or to one that they make
//! anew.
//!
//! Law: whether a topic goes is decided while nobody can publish to it, and the catalog removes nothing
//! but what was looked at.

use super::Topics;
use danube_broker_telemetry::Clock;
use danube_catalog as catalog;
use danube_catalog::Catalog;
use danube_catalog::change::{DeleteTopic, EXPIRE_TOPICS_MAX, ExpireTopics, Outcome, UnusedTopic};
use danube_core::ownership::Drain;
use danube_core::{Fault, Tick, TopicName};
use std::sync::Arc;
use std::time::Duration;

/// Pause between two looks: how much longer than its time a topic may stay.
const LOOK_INTERVAL: Duration = Duration::from_secs(10);

impl Topics {
    /// Removes topics whose time is up, for as long as there is a broker.
    pub fn start_expiring(self: &Arc<Topics>) {
        let topics = Arc::downgrade(self);
        tokio::spawn(async move {
            while let Some(topics) = topics.upgrade() {
                topics.expire(topics.deps.clock.now()).await;
                drop(topics);
                tokio::time::sleep(LOOK_INTERVAL).await;
            }
        });
    }

    /// Removes the topics whose time is up at `now`.
    pub async fn expire(&self, now: Tick) {
        self.follow_templates(now);
        loop {
            // Each may have dead letters that go with it.
            let due = self.unused.lock().take_due(now, EXPIRE_TOPICS_MAX / 2);
            if due.is_empty() {
                return;
            }
            self.remove_unused(now, &due).await;
        }
    }

    /// What a template has made before it had a time counts from now on.
    fn follow_templates(&self, now: Tick) {
        let mut unused = self.unused.lock();
        let view = self.deps.catalog.view();
        let timed = view.templates().filter_map(|(pattern, template)| {
            Some((pattern.clone(), template.expires_after_idle_ms?))
        });
        let new = unused.follow(timed.collect());
        if new.is_empty() {
            return;
        }
        for (name, topic) in view.topics() {
            if let Some(template) = topic.template.as_ref().filter(|made| new.contains(made)) {
                unused.rests(now, template, name);
            }
        }
    }

    /// Removes those of the topics that nobody uses and that are finished.
    async fn remove_unused(&self, now: Tick, due: &[TopicName]) {
        let view = self.deps.catalog.view();
        let mut held = Held { topics: self, unused: Vec::new() };
        let due = due.iter().filter(|name| view.expires_after_idle_ms(name).is_some());
        let with_letters = due.flat_map(|name| [Some(name.clone()), name.dead_letter().ok()]);
        for name in with_letters.flatten() {
            held.add(UnusedTopic::of(&view, &name));
        }
        let is_finished = |topic: &&UnusedTopic| self.is_finished(&view, &topic.name);
        let finished: Vec<_> = held.unused.iter().filter(is_finished).cloned().collect();
        if !finished.is_empty() {
            match self.deps.catalog.commit(ExpireTopics { topics: finished }).await {
                Ok(Outcome::TopicDeleted { deleted }) => {
                    for topic in deleted {
                        tracing::info!(topic = %topic.name, "expired: unused for its time, and finished");
                    }
                }
                Ok(_) => {}
                Err(fault) => tracing::warn!(%fault, "unused topics stay for now"),
            }
        }
        // For those that stay, the time begins anew.
        let view = self.deps.catalog.view();
        let mut unused = self.unused.lock();
        for topic in &held.unused {
            if let Some(template) = view.made_by(&topic.name) {
                unused.rests(now, template, &topic.name);
            }
        }
    }

    /// Removes a topic for `by` that has no message and no subscription, and that nobody uses. Whether it did.
    ///
    /// # Errors
    /// Whatever the catalog refuses.
    pub async fn remove_if_empty(&self, name: &TopicName, by: String) -> Result<bool, Fault> {
        let view = self.deps.catalog.view();
        let Some(topic) = view.topic(name).filter(|topic| topic.subscriptions.is_empty()) else {
            return Ok(false);
        };
        if !self.is_finished(&view, name) {
            return Ok(false);
        }
        self.drain(topic.id, Drain::Unload).await;
        let mut held = Held { topics: self, unused: Vec::new() };
        held.add(UnusedTopic::of(&view, name));
        // Now nobody can publish to it.
        let is_empty = !held.unused.is_empty() && self.is_finished(&view, name);
        if is_empty {
            let change = DeleteTopic { name: name.clone() };
            self.deps.catalog.meta().propose_by(change, Clock::wall(), by).await?;
        }
        Ok(is_empty)
    }

    /// Whether nobody can still want the topic or a message of it. Of one that another broker serves that is not
    /// known here.
    fn is_finished(&self, view: &Catalog, name: &TopicName) -> bool {
        let partitions = view.partitions(name);
        let mut partitions = partitions.iter().filter_map(|name| Some((name, view.topic(name)?)));
        partitions.all(|(name, topic)| {
            topic.owner == self.deps.catalog.node()
                && !view.awaits_recovery(topic.id)
                && !self.is_wanted(topic.id)
                && !self.has_waiting(name, topic)
                && !self.is_unheard(topic)
        })
    }

    /// Whether there are messages that no subscription was there for.
    fn is_unheard(&self, topic: &catalog::Topic) -> bool {
        let bounds = self.deps.store.topic(topic.id, topic.epoch).bounds();
        topic.subscriptions.is_empty() && bounds.next > bounds.start
    }
}

/// Topics that nobody uses, and nobody can use until this is dropped.
struct Held<'a> {
    topics: &'a Topics,
    unused: Vec<UnusedTopic>,
}

impl Held<'_> {
    /// Holds a topic, if it is there and nobody uses it. One that is in use is heard of again when that
    /// is over.
    fn add(&mut self, topic: UnusedTopic) {
        let mut partitions = topic.partitions.iter();
        let is_unused = partitions.all(|partition| self.topics.table.hold(partition.topic));
        if is_unused && !topic.partitions.is_empty() {
            self.unused.push(topic);
        } else {
            self.release(&topic);
        }
    }

    fn release(&self, topic: &UnusedTopic) {
        topic.partitions.iter().for_each(|partition| self.topics.table.release(partition.topic));
    }
}

impl Drop for Held<'_> {
    fn drop(&mut self) {
        self.unused.iter().for_each(|topic| self.release(topic));
    }
}
