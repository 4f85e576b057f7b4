//! Describes what a restore has brought back, and what differs from the backup.

use super::Restore;
use danube_catalog::{Catalog, PlannedLog, Topic};
use danube_store::TopicLog;
use danube_wire::proto::control::RestoredTopic;
use std::collections::BTreeSet;

/// Returns the largest backlog among the topic's subscriptions, or its message count if it has no
/// subscription.
fn unfinished(log: &TopicLog, topic: &Topic) -> u64 {
    let subscriptions = topic.subscriptions.iter().filter(|(name, _)| !topic.is_for_export(name));
    let backlogs = subscriptions
        .map(|(_, record)| log.subscription(record.id, record.start).backlog(log.end()));
    backlogs.max().unwrap_or(u64::MAX).min(log.count())
}

fn parked(log: &TopicLog, topic: &Topic) -> usize {
    let mut count = 0;
    for record in topic.subscriptions.values() {
        count += log.read_subscription(record.id, record.start, |progress| {
            progress.tasks().saved.parks().count()
        });
    }
    count
}

impl Restore {
    /// Counts the contents of the restored topics. Call it before they are served.
    pub(super) fn describe_topics(
        &self,
        before: &Catalog,
        logs: &[PlannedLog],
    ) -> Vec<RestoredTopic> {
        let mut topics = Vec::new();
        for name in self.plan.names() {
            let mut described = RestoredTopic {
                name: name.to_string(),
                has_replaced: !before.partitions(&name).is_empty(),
                ..RestoredTopic::default()
            };
            let mut subscriptions = BTreeSet::new();
            let mut webhooks = BTreeSet::new();
            let mut schedules = BTreeSet::new();
            for PlannedLog { restored, .. } in logs.iter().filter(|log| log.name.base() == name) {
                let log = self.restorer.store.topic(restored.id, restored.epoch);
                described.partitions += 1;
                described.messages += log.count();
                described.unfinished += unfinished(&log, restored);
                schedules.extend(restored.overrides.schedules.keys().cloned());
                for (name, record) in &restored.subscriptions {
                    subscriptions.insert(name.to_string());
                    webhooks.extend(record.webhook.as_ref().map(|_| name.to_string()));
                }
            }
            described.subscriptions.extend(subscriptions);
            described.webhooks.extend(webhooks);
            described.schedules.extend(schedules);
            topics.push(described);
        }
        topics
    }

    /// Returns notes for the operator on the restored content, such as a topic without messages.
    /// Call it before the topics are served.
    pub(super) fn content_notes(&self, logs: &[PlannedLog]) -> Vec<String> {
        let mut messages = 0;
        let mut parked_tasks = 0;
        let mut webhooks = BTreeSet::new();
        for PlannedLog { name, restored, .. } in logs {
            if name.base() == self.request.target {
                let log = self.restorer.store.topic(restored.id, restored.epoch);
                messages += log.count();
                parked_tasks += parked(&log, restored);
            }
            if restored.subscriptions.values().any(|record| record.webhook.is_some()) {
                webhooks.insert(name.base());
            }
        }
        let mut notes = Vec::new();
        if messages == 0 {
            notes.push(format!(
                "`{}` has no messages in this backup. If it had been deleted and created again by \
                 then, restore an earlier one with --backup NUMBER --replace; danube tier ls lists \
                 them",
                self.request.source
            ));
        }
        if self.manifest.writer.is_disputed {
            notes.push(
                "this backup may come from a copy of the data directory; compare the writers in \
                 danube tier ls"
                    .to_owned(),
            );
        }
        if parked_tasks > 0 {
            notes.push(format!(
                "parked tasks: {parked_tasks}. Signals and answers that were sent after the backup \
                 are lost; send them again, and before new ones, which would get the idempotency \
                 keys of the lost steps"
            ));
        }
        for name in webhooks {
            notes.push(format!(
                "`{name}` has webhooks again, perhaps with an address or secret that was withdrawn \
                 after the backup; check them with danube ctl topics describe {name}"
            ));
        }
        notes
    }

    pub(super) fn notes(&self, before: &Catalog, after: &Catalog) -> Vec<String> {
        let source = &self.request.source;
        let target = &self.request.target;
        let mut notes = Vec::new();
        if after.partitions(target).iter().any(|partition| after.runs_tasks(partition)) {
            notes.push(
                "tasks that handlers submit again, children of plain workers and repeated firings \
                 of schedules get new idempotency keys; the children of workflows keep theirs"
                    .to_owned(),
            );
            notes.push(
                "a task that failed or was cancelled after the backup continues, although its \
                 deferred tasks may have undone its steps; cancel it before workers start"
                    .to_owned(),
            );
            notes.push(
                "a parent whose child was lost, or was cancelled after the backup, fails with \
                 ChildFailed; run it again with danube ctl tasks retry ID --from-start"
                    .to_owned(),
            );
        }
        for name in self.plan.kept(before).keys() {
            notes.push(format!(
                "the dead-letter topic `{name}` stays as it is. Tasks that died after the backup \
                 run again, so replay-dlq refuses their dead letters; an SQS move task would \
                 repeat them. Retries made after the backup are lost, yet skipped as replayed \
                 before: find them with danube ctl tasks list --state failed, and use tasks retry \
                 ID --again"
            ));
        }
        if let Some(stored) = self.plan.backup().first_partition(source)
            && let Some(current) = after.first_partition(target)
            && stored.overrides.limits != current.overrides.limits
        {
            notes.push(format!("`{target}` keeps the limits that were set on it after the backup"));
        }
        let restored = after.partitions(target);
        if before.partitions(target).iter().any(|replaced| !restored.contains(replaced)) {
            notes.push(format!(
                "the replaced `{target}` had other partitions; restart its workers, consumers and \
                 producers"
            ));
        }
        if source != target {
            notes.push(format!(
                "task ids now begin with `{target}`, and schedules were left out. Parents still \
                 look for their children in `{source}`. While a task also exists there, cancelling \
                 its copy spares its children. Replay earlier dead letters only under one of the \
                 two names"
            ));
        }
        let namespaces: BTreeSet<_> =
            self.plan.names().iter().map(|name| name.namespace()).collect();
        for name in namespaces.iter().filter(|name| before.namespace(name).is_none()) {
            notes.push(format!(
                "namespace `{name}` was restored with its limits, but not its templates or bindings"
            ));
        }
        for (name, stored) in self.plan.subjects() {
            let Some(current) = before.subject(name.as_str()) else {
                notes.push(format!("schema subject `{name}` was restored"));
                continue;
            };
            if stored.versions.keys().any(|number| !current.versions.contains_key(number)) {
                notes.push(format!(
                    "versions of schema subject `{name}` were deleted after the backup, and stay \
                     deleted; restored messages may name them"
                ));
            }
        }
        if let Some(stored) = self.plan.backup().first_partition(source).map(Topic::persistence)
            && let Some(current) = after.first_partition(target).map(Topic::persistence)
            && stored != current
            && after.check_persistence(stored, danube_core::Delivery::Reliable).is_err()
        {
            notes.push(format!(
                "persistence {} is not available here, so `{target}` has {}",
                stored.as_str(),
                current.as_str()
            ));
        }
        if after.pause(target).is_some() {
            notes.push(format!("delivery is paused; see danube ctl topics describe {target}"));
        }
        if self.restorer.catalog.in_cluster() && after.partitions(target).len() > 1 {
            notes.push(format!(
                "broker {} has all partitions; spread them with danube ctl brokers rebalance",
                self.restorer.catalog.node()
            ));
        }
        notes
    }
}
