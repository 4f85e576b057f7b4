//! Deletes topics that a template created, once they have been idle for the template's expiry time
//! and have no pending messages or stored results.
//!
//! Idle time starts when the topic's actor ends. During the check the topic is held: requests wait,
//! and then continue with the same topic or recreate it.
//!
//! Invariant: nothing can be published between a topic's expiry check and its deletion, even while
//! the deletion's outcome is unknown. The catalog deletes a topic only in the state that was
//! checked.

mod spread;

use super::Topics;
use super::table::Table;
use crate::scan;
use crate::topic::{TopicHandle, sessions};
use crate::wall_time;
use danube_broker_node::Hold;
use danube_broker_telemetry::Clock;
use danube_catalog as catalog;
use danube_catalog::change::{
    Command, DeleteTopic, EXPIRE_TOPICS_MAX, ExpireTopics, Outcome, UnusedTopic,
};
use danube_catalog::{Catalog, Companion};
use danube_core::ownership::DrainReason;
use danube_core::{Fault, Position, Tick, TopicId, TopicName};
use futures::future::join_all;
use std::sync::Arc;
use std::time::Duration;

/// Interval between expiry checks, and so the longest that a topic outlives its expiry time.
const EXPIRY_CHECK_INTERVAL: Duration = Duration::from_secs(10);

impl Topics {
    /// Starts the task that deletes expired topics. It ends when `self` is dropped.
    pub fn start_expiring(self: &Arc<Topics>) {
        let topics = Arc::downgrade(self);
        tokio::spawn(async move {
            while let Some(topics) = topics.upgrade() {
                topics.expire(topics.deps.clock.now()).await;
                drop(topics);
                tokio::time::sleep(EXPIRY_CHECK_INTERVAL).await;
            }
        });
    }

    /// Deletes the idle topics whose expiry time has passed at `now`.
    pub async fn expire(&self, now: Tick) {
        self.sync_template_timeouts(now);
        loop {
            // Take half the limit, because each topic's dead-letter topic is deleted with it.
            let due = self.unused.lock().take_due(now, EXPIRE_TOPICS_MAX / 2);
            if due.is_empty() {
                return;
            }
            let view = self.deps.catalog.view();
            let (whole, spread): (Vec<_>, Vec<_>) =
                due.into_iter().partition(|name| view.plan_gather(name).is_empty());
            self.remove_unused(now, &whole).await;
            join_all(spread.iter().map(|name| self.gather_if_idle(now, name))).await;
        }
    }

    /// Starts the idle timer of a topic that this broker has just become the owner of.
    pub(crate) fn start_idle_timer(&self, name: &TopicName, topic: &catalog::Topic) {
        if let Some(template) = &topic.template {
            self.unused.lock().mark_idle(self.deps.clock.now(), template, name);
        }
    }

    /// Starts the idle timer for existing topics whose template has just gained an expiry time.
    fn sync_template_timeouts(&self, now: Tick) {
        let mut unused = self.unused.lock();
        let view = self.deps.catalog.view();
        let timeouts = view.templates().filter_map(|(pattern, template)| {
            Some((pattern.clone(), template.expires_after_idle_ms?))
        });
        let new = unused.set_timeouts(timeouts.collect());
        if new.is_empty() {
            return;
        }
        for (name, topic) in view.topics() {
            if let Some(template) = topic.template.as_ref().filter(|pattern| new.contains(pattern))
            {
                unused.mark_idle(now, template, name);
            }
        }
    }

    /// Deletes those topics in `due` that are unused and have no pending messages.
    async fn remove_unused(&self, now: Tick, due: &[TopicName]) {
        let view = self.deps.catalog.view();
        let due = due.iter().filter(|name| view.unpaused_expiry_ms(name).is_some());
        let with_dead_letter_topics =
            due.flat_map(|name| [Some(name.clone()), name.dead_letter().ok()]);
        let names: Vec<TopicName> = with_dead_letter_topics.flatten().collect();
        let mut checked = Vec::new();
        let mut finished = Vec::new();
        let mut holds = Vec::new();
        for name in names {
            let topic = UnusedTopic::of(&view, &name);
            let Some(held) = HeldTopic::take(&self.table, &topic) else {
                // The topic is loaded, or still locked by an earlier attempt to delete it. Restart
                // its idle timer only if it is not loaded, because unloading restarts the timer
                // anyway.
                if topic.partitions.iter().all(|one| self.if_loaded(one.topic).is_none()) {
                    checked.push(name);
                }
                continue;
            };
            if self.can_expire(&view, &name).await {
                finished.push(topic);
                holds.push(held);
            }
            checked.push(name);
        }
        if !finished.is_empty() {
            let command = Command::new(ExpireTopics { topics: finished }.into(), Clock::wall());
            match self.deps.catalog.commit_holding(command, Hold::new(holds)).await {
                Ok(Outcome::TopicDeleted { deleted }) => {
                    for topic in deleted {
                        tracing::info!(
                            topic = %topic.name,
                            "deleted an expired topic: it was idle and had no pending messages"
                        );
                    }
                }
                Ok(_) => {}
                Err(fault) => tracing::warn!(%fault, "cannot delete expired topics yet"),
            }
        }
        // Restart the idle timer of the topics that were not deleted.
        let view = self.deps.catalog.view();
        let mut unused = self.unused.lock();
        for name in &checked {
            if let Some(template) = view.source_template(name) {
                unused.mark_idle(now, template, name);
            }
        }
    }

    /// Deletes a topic on behalf of the principal `by` if it has no messages, subscriptions or
    /// clients. Returns whether it was deleted.
    ///
    /// # Errors
    /// The catalog's error if the deletion is rejected.
    pub async fn remove_if_empty(&self, name: &TopicName, by: String) -> Result<bool, Fault> {
        let view = self.deps.catalog.view();
        let Some(topic) = view.topic(name).filter(|topic| topic.subscriptions.is_empty()) else {
            return Ok(false);
        };
        if !self.is_finished(&view, name) {
            return Ok(false);
        }
        self.drain(topic.id, DrainReason::Unload).await;
        let unused = UnusedTopic::of(&view, name);
        let Some(held) = HeldTopic::take(&self.table, &unused) else { return Ok(false) };
        // Check again, now that publishes are blocked.
        if !self.is_finished(&view, name) {
            return Ok(false);
        }
        let command = Command::new(DeleteTopic { name: name.clone() }.into(), Clock::wall()).by(by);
        self.deps.catalog.commit_holding(command, Hold::new(held).of_topic(unused)).await?;
        Ok(true)
    }

    /// Returns whether the topic has no pending work, and no retained task names, results, errors,
    /// output or data for retries.
    async fn can_expire(&self, view: &Catalog, name: &TopicName) -> bool {
        if !self.is_finished(view, name) {
            return false;
        }
        for partition in view.partitions(name) {
            let Some(queue) = view.topic(&partition) else { continue };
            if !queue.is_stateless()
                && sessions::has_names(&self.deps.store.topic(queue.id, queue.epoch))
            {
                return false;
            }
            for (kind, companion) in view.companions(queue.id) {
                // Skip the steps topic: a task's last step is always followed by an event in the
                // history topic, which is checked.
                if kind == Companion::Steps || companion.owner != self.deps.catalog.node() {
                    continue;
                }
                let kept_ms = companion.overrides.retention_time_ms.filter(|ms| *ms > 0);
                let kept_ms = kept_ms.unwrap_or(u64::MAX);
                let kept_from = Position::Time(wall_time::horizon().expired_before(kept_ms));
                let log = self.deps.store.topic(companion.id, companion.epoch);
                let first_kept = scan::locate(&log, kept_from).await;
                if !first_kept.is_ok_and(|first| first >= log.bounds().next) {
                    return false;
                }
            }
        }
        true
    }

    /// Returns whether the topic has no pending messages or unpublished child tasks, and no dormant
    /// consumer that subscribed to it by name. Returns `false` if another broker owns any
    /// partition.
    pub(crate) fn is_finished(&self, view: &Catalog, name: &TopicName) -> bool {
        let partitions = view.partitions(name);
        let mut partitions = partitions.iter().filter_map(|name| Some((name, view.topic(name)?)));
        partitions.all(|(name, topic)| {
            topic.owner == self.deps.catalog.node()
                && !view.awaits_recovery(topic.id)
                && !self.has_named_dormant_consumer(topic.id)
                && !self.has_backlog(name, topic)
                && !self.has_messages_without_subscription(topic)
                && self.owing_tasks(topic, None).is_empty()
        })
    }

    /// Returns whether the topic has messages but no subscription.
    fn has_messages_without_subscription(&self, topic: &catalog::Topic) -> bool {
        let bounds = self.deps.store.topic(topic.id, topic.epoch).bounds();
        !topic.is_subscribed() && bounds.next > bounds.start
    }
}

/// Guard that keeps the partitions of an unused topic from being loaded until it is dropped.
struct HeldTopic {
    table: Table<TopicHandle>,
    partitions: Vec<TopicId>,
}

impl HeldTopic {
    /// Blocks the loading of a topic's partitions, if the topic exists and is neither in use nor
    /// already blocked.
    fn take(table: &Table<TopicHandle>, topic: &UnusedTopic) -> Option<HeldTopic> {
        let mut held = HeldTopic { table: table.clone(), partitions: Vec::new() };
        for partition in &topic.partitions {
            if !table.hold(partition.topic) {
                return None;
            }
            held.partitions.push(partition.topic);
        }
        (!held.partitions.is_empty()).then_some(held)
    }
}

impl Drop for HeldTopic {
    fn drop(&mut self) {
        self.partitions.iter().for_each(|id| self.table.release(*id));
    }
}
