//! Begins, finishes or abandons the restore of topics from a backup.

use super::{Outcome, Stamp, TopicRef};
use crate::limits::Authority;
use crate::topic_restore::RunningRestore;
use crate::{Catalog, Map, Namespace, Pause, SUBJECTS_MAX, Subject, SubjectEvent, Topic};
use danube_core::intent::Persistence;
use danube_core::name::NamespaceName;
use danube_core::{Fault, Incarnation, NodeId, SubjectName, TopicId, TopicName};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

/// Labels for the possible outcomes of this change. Tests check that each one is reached.
pub(super) const OUTCOMES: &[&str] =
    &["begun", "finished", "abandoned", "another has begun: retry", "not running: precondition"];

/// One step in restoring topics from a backup. The broker that proposes it runs the restore.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case", deny_unknown_fields)]
pub enum RestoreTopics {
    /// Blocks the use of the topic `names` and reserves `count` topic ids. `number` must be the
    /// next restore number.
    Begin { number: u64, incarnation: Incarnation, names: BTreeSet<TopicName>, count: u32 },
    /// Adds the restored topics in `content`, with the proposer as their owner. They replace any
    /// topics under the names that `Begin` has blocked.
    Finish { number: u64, topic: TopicName, content: Box<RestoredContent> },
    /// Ensures that a `Begin` or `Finish` whose outcome is unknown has no later effect.
    Abandon { number: u64 },
}

/// The records that a restore adds to the catalog.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct RestoredContent {
    /// The restored partitions and their internal companion topics, under the ids that the restore
    /// has reserved.
    pub topics: BTreeMap<TopicName, Topic>,
    pub partitioned: BTreeMap<TopicName, u32>,
    pub pauses: BTreeMap<TopicName, Pause>,
    /// The namespaces of the restored topics. Each is added unless it exists.
    pub namespaces: BTreeMap<NamespaceName, Namespace>,
    /// The schema subjects that the restored topics need. Each version is added unless it exists.
    pub subjects: BTreeMap<SubjectName, Subject>,
}

impl RestoreTopics {
    pub(super) fn apply(&self, catalog: &mut Catalog, stamp: Stamp) -> Result<Outcome, Fault> {
        let mut created = Vec::new();
        match self {
            RestoreTopics::Begin { number, incarnation, names, count } => {
                check_accepts_topics(catalog, stamp.node)?;
                let ids = catalog.next_topic..skip_ids(catalog, *count)?;
                let state = &mut catalog.backups_mut().restores;
                if state.running.is_some() || state.last_number.checked_add(1) != Some(*number) {
                    return Err(Fault::retry("another restore came first; try again"));
                }
                state.last_number = *number;
                state.running = Some(RunningRestore {
                    broker: stamp.node,
                    incarnation: *incarnation,
                    names: names.clone(),
                    ids,
                });
            }
            RestoreTopics::Finish { number, content, .. } => {
                created = finish(catalog, *number, content, stamp)?;
            }
            RestoreTopics::Abandon { number } => {
                let state = &mut catalog.backups_mut().restores;
                if state.running_on(stamp.node, *number).is_some() {
                    catalog.end_restore();
                } else if state.running.is_none() {
                    state.last_number = state.last_number.max(*number);
                }
            }
        }
        Ok(Outcome::TopicConfigured { topics: Vec::new(), created })
    }
}

fn check_accepts_topics(catalog: &Catalog, node: NodeId) -> Result<(), Fault> {
    if catalog.broker(node).is_some_and(|broker| !broker.accepts_topics()) {
        return Err(Fault::precondition(format!(
            "broker {node} accepts no topics; send the command to an active broker"
        )));
    }
    Ok(())
}

/// Advances the topic id counter by `count`, and returns its new value.
fn skip_ids(catalog: &mut Catalog, count: u32) -> Result<TopicId, Fault> {
    let next = catalog.next_topic.0.checked_add(count);
    catalog.next_topic.0 = next.ok_or_else(|| Fault::at_limit("all topic IDs have been used"))?;
    Ok(catalog.next_topic)
}

fn finish(
    catalog: &mut Catalog,
    number: u64,
    content: &RestoredContent,
    stamp: Stamp,
) -> Result<Vec<TopicRef>, Fault> {
    let Some(running) = catalog.topic_restores().running_on(stamp.node, number).cloned() else {
        return Err(Fault::precondition("the restore was interrupted; run it again"));
    };
    check_accepts_topics(catalog, stamp.node)?;
    catalog.end_restore();
    // Advance the topic id counter, because brokers, and comparisons of stored catalogs, detect new
    // topics by it.
    skip_ids(catalog, 1)?;
    for name in &running.names {
        for partition in catalog.partitions(name) {
            catalog.retain_topic_limits(&partition, Authority::Topic);
            catalog.remove_topic(&partition);
        }
        catalog.remove_partition_count(name);
        if let Some(count) = content.partitioned.get(name) {
            catalog.set_partition_count(name.clone(), *count);
        }
        catalog.set_pause(name, content.pauses.get(name).cloned().unwrap_or_default());
    }
    for (name, namespace) in &content.namespaces {
        if catalog.namespace(name).is_none() {
            catalog.insert_namespace(name.clone(), namespace.clone());
        }
    }
    for (name, subject) in &content.subjects {
        add_versions(catalog, name, subject, stamp)?;
    }
    catalog.schema_changed();
    let mut created = Vec::new();
    for (name, stored) in &content.topics {
        let is_free = catalog.topic(name).is_none() && catalog.topic_by_id(stored.id).is_none();
        if !is_free || !running.ids.contains(&stored.id) {
            return Err(Fault::precondition(format!("the name or id of `{name}` is in use")));
        }
        let mut topic = Topic { owner: stamp.node, assigned_at: Some(stamp.at), ..stored.clone() };
        fit_persistence(catalog, &mut topic);
        fit_first_new_topics(catalog, &mut topic);
        catalog.forget_deleted_queue(name);
        created.push(catalog.add_topic(name, topic));
    }
    for name in &running.names {
        catalog.limit_restored_topic(name);
    }
    Ok(created)
}

/// Lowers the topic IDs that the subscriptions of a restored topic store to this catalog's next
/// one. A backup of another cluster can have higher IDs, which would make later topics seem old.
fn fit_first_new_topics(catalog: &Catalog, topic: &mut Topic) {
    for (name, stored) in &topic.subscriptions.clone() {
        if stored.first_new_topic > Some(catalog.next_topic)
            && let Some(subscription) = topic.subscriptions.get_mut(name)
        {
            subscription.first_new_topic = Some(catalog.next_topic);
        }
    }
}

/// Replaces a persistence level that this deployment does not offer with the nearest one.
fn fit_persistence(catalog: &Catalog, topic: &mut Topic) {
    if let Some(default) = catalog.default_persistence().filter(|_| !topic.is_stateless()) {
        topic.set_inherited_persistence(default);
    }
    if catalog.check_persistence(topic.persistence(), topic.delivery).is_ok() {
        return;
    }
    if catalog.has_remote_logs() {
        topic.overrides.persistence = Some(Persistence::Tier);
    } else {
        topic.set_persistence(Persistence::Wal);
    }
}

/// Adds schema versions under their former id and numbers, by which stored messages name them.
fn add_versions(
    catalog: &mut Catalog,
    name: &SubjectName,
    stored: &Subject,
    stamp: Stamp,
) -> Result<(), Fault> {
    catalog.check_same_subject(name, stored)?;
    if catalog.subject_record(name.as_str()).is_none() {
        if catalog.subjects.size() >= SUBJECTS_MAX {
            return Err(Fault::at_limit(format!(
                "schema subject `{name}` cannot be added: there are {SUBJECTS_MAX} subjects"
            )));
        }
        catalog.next_schema.0 = catalog.next_schema.0.max(stored.id.0.saturating_add(1));
        catalog.schema_names.insert_mut(stored.id, name.clone());
        let empty = Subject { versions: Map::new_sync(), ..stored.clone() };
        catalog.subjects.insert_mut(name.clone(), empty);
    }
    for (number, version) in &stored.versions {
        let subject = catalog.subject_mut(name.as_str()).expect("the subject exists by now");
        if subject.versions.contains_key(number) {
            continue;
        }
        let is_only = subject.versions.is_empty();
        if is_only {
            subject.compatibility = stored.compatibility;
            subject.levels = stored.levels;
        }
        subject.versions.insert_mut(*number, version.clone());
        subject.next_version = subject.next_version.max(stored.next_version);
        subject.revision += 1;
        let event = SubjectEvent::Registered {
            version: *number,
            schema_type: version.schema_type,
            fingerprint: version.fingerprint.as_ref().into(),
        };
        subject.record_event(stamp.at, "a restore", event);
        catalog.add_definition(version.definition.len())?;
        catalog.footprints.add_version(name, version, is_only);
        catalog.subject_uses.add_version(name, *number, version);
    }
    Ok(())
}

impl Catalog {
    /// Checks that the id and the version numbers of a backup's schema subject do not identify
    /// another schema in this catalog.
    pub(crate) fn check_same_subject(
        &self,
        name: &SubjectName,
        stored: &Subject,
    ) -> Result<(), Fault> {
        let is_same = match self.subject_record(name.as_str()) {
            Some(current) => {
                current.id == stored.id
                    && stored.versions.iter().all(|(number, version)| {
                        let found = current.versions.get(number);
                        found.is_none_or(|found| found.fingerprint == version.fingerprint)
                    })
            }
            None => !self.schema_names.contains_key(&stored.id),
        };
        if is_same {
            return Ok(());
        }
        Err(Fault::precondition(format!(
            "its messages name schema subject `{name}` by the id {} and by version numbers, which \
             mean another schema here; restore the whole backup on a spare machine instead",
            stored.id
        )))
    }
}
