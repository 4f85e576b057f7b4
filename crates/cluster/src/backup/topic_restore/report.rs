//! Describes what a restore has brought back, and what differs from the backup.

use super::Restore;
use danube_catalog::{Catalog, PlannedLog, Topic};
use danube_store::TopicLog;
use danube_wire::proto::control::RestoredTopic;
use std::collections::BTreeSet;

/// Returns the largest backlog of a subscription, or all messages if there is none.
fn unfinished(log: &TopicLog, topic: &Topic) -> u64 {
    let subscriptions = topic.subscriptions.iter().filter(|(name, _)| !topic.is_for_export(name));
    let backlogs = subscriptions
        .map(|(_, record)| log.subscription(record.id, record.start).backlog(log.end()));
    backlogs.max().unwrap_or(u64::MAX).min(log.count())
}

impl Restore {
    /// Counts what the copies hold. Call it before they are served.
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

    pub(super) fn notes(&self, before: &Catalog, after: &Catalog) -> Vec<String> {
        let source = &self.request.source;
        let target = &self.request.target;
        let mut notes = Vec::new();
        for name in &self.kept {
            notes.push(format!(
                "the dead-letter topic `{name}` has stored messages, and stays as it is; to get \
                 the backup's dead letters, restore that topic too"
            ));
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
                 look for their children in `{source}`, and earlier dead letters are replayed there"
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
