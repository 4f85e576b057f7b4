//! Checks that the logs of a backup are consistent with its catalog and with each other.
//!
//! A snapshot that was taken too early lacks the *end* of a topic, whereas retention and purges
//! remove its beginning. So a reference to a message counts as broken only if it points past the
//! end of that message's topic. Losses that the cluster itself has accepted, as in a forced
//! failover, are not reported.

mod children;
mod dead_letters;

use danube_catalog::{Catalog, Companion, Topic, is_audit_topic};
use danube_core::delivery::task_log::LogHeads;
use danube_core::task::TaskState;
use danube_core::{Fault, NodeId, Offset, TopicName, WallMs};
use danube_store::{ReadBatch, ReadLimit, Store, TopicLog};
use danube_wire::task_event::StoredEvent;
use danube_wire::task_log::heads_of;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::mpsc::sync_channel;

/// Maximum number of inconsistencies that the report describes individually.
const DESCRIBED: usize = 20;
const SCAN_LIMIT: ReadLimit = ReadLimit { records_max: 4_096, bytes_max: 4 << 20 };

/// A backup with all its logs open.
pub(super) struct OpenBackup {
    pub catalog: Catalog,
    pub logs: BTreeMap<NodeId, Store>,
    pub begun_at: WallMs,
}

#[derive(Default)]
pub(super) struct Inconsistencies {
    pub described: BTreeSet<String>,
    pub has_more: bool,
}

impl Inconsistencies {
    fn add(&mut self, description: String) {
        if self.described.len() < DESCRIBED {
            self.described.insert(description);
        } else {
            self.has_more = true;
        }
    }
}

/// A topic or partition, with its log at its owner.
struct StoredTopic<'a> {
    name: &'a TopicName,
    topic: &'a Topic,
    log: TopicLog,
}

impl StoredTopic<'_> {
    fn ends_before(&self, offset: Offset) -> bool {
        offset >= self.log.end().max(self.topic.reached_offset())
    }

    /// Returns whether a failover or a restore may have dropped messages of the topic.
    fn has_skipped_offsets(&self) -> bool {
        self.topic.first_offset > self.topic.ids_from
    }

    fn read(&self, from: Offset, limit: ReadLimit) -> Result<ReadBatch, Fault> {
        let (tx, rx) = sync_channel(1);
        self.log.read(from, limit, move |batch| drop(tx.send(batch)));
        Ok(rx.recv().map_err(|_| Fault::internal("the log is closed"))??)
    }

    /// Passes all messages to `visit`, a batch at a time.
    fn scan(&self, mut visit: impl FnMut(ReadBatch) -> Result<(), Fault>) -> Result<(), Fault> {
        let mut at = self.log.bounds().start;
        loop {
            let batch = self.read(at, SCAN_LIMIT)?;
            if batch.records.is_empty() {
                return Ok(());
            }
            at = batch.next;
            visit(batch)?;
        }
    }
}

impl OpenBackup {
    /// Returns the backup's inconsistencies. Blocks while it reads the histories and the step logs
    /// of all queues.
    pub(super) fn check(&self) -> Result<Inconsistencies, Fault> {
        let mut found = Inconsistencies::default();
        for (name, topic) in self.catalog.topics() {
            if topic.is_stateless() || is_audit_topic(name) {
                continue;
            }
            let Some(stored) = self.topic(name).filter(|stored| !self.is_misplaced(stored)) else {
                found.add(format!(
                    "topic `{name}` is missing from the log of its owner, broker {}",
                    topic.owner
                ));
                continue;
            };
            self.check_unfinished_tasks(&stored, &mut found)?;
            self.check_history(&stored, &mut found)?;
            self.check_dead_letters(&stored, &mut found)?;
        }
        Ok(found)
    }

    fn topic(&self, name: &TopicName) -> Option<StoredTopic<'_>> {
        let (name, topic) = self.catalog.topic_by_id(self.catalog.topic(name)?.id)?;
        let store = self.logs.get(&topic.owner).filter(|_| !topic.is_stateless())?;
        Some(StoredTopic { name, topic, log: store.topic(topic.id, topic.epoch) })
    }

    fn companion(&self, queue: &StoredTopic<'_>, kind: Companion) -> Option<StoredTopic<'_>> {
        self.topic(&kind.topic(queue.topic.id))
    }

    /// Returns whether a topic is missing from its owner's log, although it is known to have been
    /// stored.
    fn is_misplaced(&self, stored: &StoredTopic<'_>) -> bool {
        let topic = stored.topic;
        if stored.log.is_recorded() || stored.has_skipped_offsets() || topic.branch_of.is_some() {
            return false;
        }
        // A topic that has moved must be in its new owner's log, because a move always writes the
        // topic's state there.
        let has_moved =
            topic.assigned_at.is_some() && topic.moving_to.is_none() && topic.epoch.0 > 1;
        has_moved
            || self.logs.iter().any(|(broker, store)| {
                // An empty copy of the topic on another broker does not prove that the topic was
                // ever stored, because a cancelled failover can leave such a copy.
                topic.moving_to != Some(*broker)
                    && store.has_topic(topic.id)
                    && store.topic(topic.id, topic.epoch).count() > 0
            })
    }

    fn check_unfinished_tasks(
        &self,
        queue: &StoredTopic<'_>,
        found: &mut Inconsistencies,
    ) -> Result<(), Fault> {
        for subscription in queue.topic.subscriptions.values() {
            let progress = queue.log.subscription(subscription.id, subscription.start);
            for (task, log) in progress.tasks().logs.iter() {
                self.check_heads(queue, task, log.heads(), found);
                if let Some(head) = log.heads().steps.filter(|_| log.counts.children > 0) {
                    self.check_children(queue, task, head, None, found)?;
                }
            }
            let logs = &progress.tasks().logs;
            for (task, handover) in logs.handovers() {
                let heads = LogHeads { steps: Some(handover.head), output: None };
                self.check_heads(queue, task, heads, found);
            }
            let deferred = logs.deferrals.iter().map(|(_, deferral)| deferral.spawn);
            for spawn in logs.spawns().map(|(_, spawn)| *spawn).chain(deferred) {
                let heads = LogHeads { steps: Some(spawn.head()), output: None };
                self.check_heads(queue, spawn.task, heads, found);
            }
        }
        Ok(())
    }

    fn check_history(
        &self,
        queue: &StoredTopic<'_>,
        found: &mut Inconsistencies,
    ) -> Result<(), Fault> {
        let Some(history) = self.companion(queue, Companion::History) else { return Ok(()) };
        let since = children::recent_from(self.begun_at);
        history.scan(|batch| {
            for (_, record) in batch.records {
                let event = StoredEvent::parse(record).and_then(|event| event.decode());
                let Some(event) = event else { continue };
                let task = Offset(event.offset);
                if queue.ends_before(task) {
                    found
                        .add(format!("task `{}@{task}` has a history, but no message", queue.name));
                }
                self.check_heads(queue, task, heads_of(&event), found);
                if let Some(head) = heads_of(&event).steps
                    && event.state() == TaskState::Done
                    && event.at >= since.0
                {
                    self.check_children(queue, task, head, Some(&event), found)?;
                }
            }
            Ok(())
        })
    }

    fn check_heads(
        &self,
        queue: &StoredTopic<'_>,
        task: Offset,
        heads: LogHeads,
        found: &mut Inconsistencies,
    ) {
        for (kind, head) in [(Companion::Steps, heads.steps), (Companion::Output, heads.output)] {
            if let Some(head) = head
                && self.companion(queue, kind).is_none_or(|records| records.ends_before(head.last))
            {
                found.add(format!("task `{}@{task}` lacks records of its {kind}", queue.name));
            }
        }
    }
}
