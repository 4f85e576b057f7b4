//! The catalog: which namespaces, topics, templates and subscriptions exist, and how they are set up.
//!
//! A [`Catalog`] is a value. [`Catalog::apply`] moves it by one [`Command`], and nothing else
//! does; every broker that applies the same commands holds the same catalog. Who orders and keeps
//! the commands is left to the `meta` crate, who acts on them to the broker. Messages and cursors
//! are not here.
//!
//! Beside it stand the typed [`change`]s that move it, the [`settings`] that follow from it, and the
//! [`manifest`]s that declare what it should have.
//!
//! Law: a command that is refused changes nothing, and applying reads neither clock nor chance:
//! times come from the command's stamp, numbers from the catalog's own counters.

pub mod access;
pub mod balance;
pub mod change;
pub mod manifest;
pub mod security;
pub mod settings;
pub mod time_limits;

mod applied;
mod authorization;
mod broker;
mod diagnosis;
mod document;
mod failover;
mod index;
mod level;
mod limits;
mod load_manager;
mod namespace;
mod object_fields;
mod overrides;
mod retained_limits;
mod schedule;
mod snapshot;
mod storage;
mod subject;
mod subject_uses;
mod template;
#[cfg(test)]
mod tests;
mod tombstones;
mod topic;
mod touched;
mod wal;
mod write_buffer;

pub use applied::{
    AppliedRecord, Fields, OBJECT_KINDS, OBJECTS_MAX, OWNER_LEN_MAX, OWNERS_MAX, ObjectKey,
    Objects, TRAIL_LEN_MAX, TrailLine,
};
pub use broker::{BROKER_TEXT_LEN_MAX, Broker, BrokerAddresses, BrokerState, Tail};
pub use diagnosis::{Diagnosis, Finding, Presence};
pub use load_manager::{LoadManager, PROFILES, Rules, STRATEGIES};
pub use namespace::Namespace;
pub use overrides::{LABELS_MAX, TOPIC_LABEL_LEN_MAX, TopicOverrides};
pub use schedule::Schedule;
pub use storage::{Storage, StorageMode};
pub use subject::{
    DEFINITIONS_LEN_MAX, HISTORY_LEN_MAX, Promise, SUBJECTS_MAX, SchemaVersion, Subject,
    SubjectEvent, SubjectRecord, VERSIONS_MAX,
};
pub use template::{TEMPLATES_MAX, Template};
pub use tombstones::{TOMBSTONES_MAX, Tombstone, Tombstones};
pub use topic::{
    Branch, CONSUMERS_MAX, Consumer, Failover, POLICIES_AHEAD_MAX, SchemaConfig, Subscription,
    Topic, TopicSchema, TopicSchemaRecord,
};
pub use wal::Wal;
pub use write_buffer::{OnWaitTimeout, WriteBuffer};

use applied::Applied;
use danube_core::fault::{Fault, FaultKind};
use danube_core::ids::{Incarnation, NodeId, SchemaId, TopicId, WallMs};
use danube_core::name::{NamespaceName, TopicName};
use danube_core::pattern::TopicPattern;
use danube_core::schema::SubjectName;
use retained_limits::RetainedLimits;
use security::Security;
use std::collections::BTreeSet;
use std::ops::Bound;
use std::sync::Arc;
use subject_uses::SubjectUses;
use topic::TopicRef;
use touched::Touched;

/// A persistent map: a clone shares everything until one of the two changes.
pub type Map<K, V> = rpds::RedBlackTreeMapSync<K, V>;

/// The namespace that is there without being made.
pub const DEFAULT_NAMESPACE: &str = "default";
/// The namespace of the product's own topics.
pub const SYSTEM_NAMESPACE: &str = "system";
/// Where brokers write down who changed what, and who was denied. Nobody else can.
pub const AUDIT_TOPIC: &str = "/system/audit";

/// Where the broker `node` writes that down. Each of a cluster has a log of its own, which it can always write.
pub fn audit_topic(node: NodeId) -> String {
    if node.is_alone() { AUDIT_TOPIC.to_owned() } else { format!("{AUDIT_TOPIC}-{node}") }
}

/// Whether a topic is the audit log of a broker, or a part of it.
pub fn is_audit_topic(name: &TopicName) -> bool {
    let base = name.base();
    let rest = base.as_str().strip_prefix(AUDIT_TOPIC);
    rest.is_some_and(|rest| rest.is_empty() || rest.starts_with('-'))
}
/// Namespaces that are always there.
pub const BUILT_IN_NAMESPACES: [&str; 2] = [DEFAULT_NAMESPACE, SYSTEM_NAMESPACE];

/// Everything the brokers have agreed upon. A clone costs a few reference counts.
#[derive(Debug, Clone, PartialEq)]
pub struct Catalog {
    /// The highest level that any applied command needed.
    level: u32,
    next_topic: TopicId,
    incarnation: Incarnation,
    /// The last start that had the log open.
    log_opened: Incarnation,
    /// How often another log was accepted.
    logs_lost: u64,
    namespaces: Map<NamespaceName, Namespace>,
    /// Topics that were made with a number of partitions; the partitions are in `topics`.
    partitioned: Map<TopicName, u32>,
    topics: Map<TopicName, Topic>,
    /// Follows from `topics`.
    names: Map<TopicId, TopicName>,
    templates: Map<TopicPattern, Template>,
    security: Security,
    next_schema: SchemaId,
    subjects: Map<SubjectName, Subject>,
    /// Follows from `subjects`.
    schema_names: Map<SchemaId, SubjectName>,
    /// Follows from `topics` and `subjects`.
    subject_uses: SubjectUses,
    /// Bytes of all definitions; follows from `subjects`.
    definitions_len: u64,
    /// How often anything changed that a broker validates by.
    schema_changes: u64,
    applied: Applied,
    /// Where the log is stored beside the brokers' own disks.
    storage: Option<Storage>,
    write_buffer: Option<WriteBuffer>,
    brokers: Map<NodeId, Broker>,
    load_manager: Arc<LoadManager>,
    wal: Wal,
    retained_limits: RetainedLimits,
    /// How many topics each broker owns; follows from `topics`.
    owned: Map<NodeId, u64>,
    touched: Touched,
}

impl Default for Catalog {
    /// The catalog of a new installation: the namespaces `default` and `system`, and no topics.
    fn default() -> Catalog {
        let mut namespaces = Map::new_sync();
        for name in BUILT_IN_NAMESPACES {
            let name = NamespaceName::parse(name).expect("our own names are well formed");
            namespaces.insert_mut(name, Namespace::new(WallMs(0)));
        }
        Catalog {
            level: 1,
            next_topic: TopicId(1),
            incarnation: Incarnation(0),
            log_opened: Incarnation(0),
            logs_lost: 0,
            namespaces,
            partitioned: Map::new_sync(),
            topics: Map::new_sync(),
            names: Map::new_sync(),
            templates: Map::new_sync(),
            security: Security::default(),
            next_schema: SchemaId(1),
            subjects: Map::new_sync(),
            schema_names: Map::new_sync(),
            subject_uses: SubjectUses::default(),
            definitions_len: 0,
            schema_changes: 0,
            applied: Applied::default(),
            storage: None,
            write_buffer: None,
            brokers: Map::new_sync(),
            load_manager: Arc::default(),
            wal: Wal::default(),
            retained_limits: Map::new_sync(),
            owned: Map::new_sync(),
            touched: Touched::default(),
        }
    }
}

impl Catalog {
    /// The format level that a broker must know to read this.
    pub fn level(&self) -> u32 {
        self.level
    }

    /// Returns whether commands of format `level` may be proposed.
    pub fn accepts_level(&self, level: u32) -> bool {
        self.brokers.is_empty() || level <= self.level
    }

    /// The topic, or topic partition, called `name`.
    pub fn topic(&self, name: &TopicName) -> Option<&Topic> {
        self.topics.get(name)
    }

    /// The topic, or topic partition, with the number `id`.
    pub fn topic_by_id(&self, id: TopicId) -> Option<(&TopicName, &Topic)> {
        let name = self.names.get(&id)?;
        self.topics.get_key_value(name)
    }

    /// Whether there was a topic with the number `id`, and it is gone. A number that this catalog has
    /// not given yet is that of a topic which it does not know of yet.
    pub fn was_deleted(&self, id: TopicId) -> bool {
        id < self.next_topic && !self.names.contains_key(&id)
    }

    /// The number that the next topic gets.
    pub fn next_topic(&self) -> TopicId {
        self.next_topic
    }

    /// The topics and topic partitions with the number `first` and above, in the order in which they were
    /// made.
    pub fn topics_from(&self, first: TopicId) -> impl Iterator<Item = (TopicId, &TopicName)> {
        self.names.range(first..).map(|(id, name)| (*id, name))
    }

    /// The topics that a broker may have to treat otherwise than when this was `before`: those made,
    /// changed or deleted since, also those made and deleted; and those whose namespace or schemas
    /// have changed.
    pub fn affected_since(&self, before: &Catalog) -> BTreeSet<TopicId> {
        let mut affected = match self.touched.since(&before.touched) {
            Some(touched) => touched.collect(),
            None => self.compared_with(before),
        };
        let limited = self.namespaces().filter(|(name, now)| before.namespace(name) != Some(*now));
        let limited = limited.flat_map(|(name, _)| self.topics_in(name));
        affected.extend(limited.map(|(_, topic)| topic.id));
        if self.has_other_schemas(before) {
            let checked = self.topics().filter(|(_, topic)| topic.schema_subject.is_some());
            affected.extend(checked.map(|(_, topic)| topic.id));
        }
        affected
    }

    /// The topics made, changed or deleted since this was `before`, found by looking at all of them.
    fn compared_with(&self, before: &Catalog) -> BTreeSet<TopicId> {
        // Where a log was lost a million numbers were left out, and a broker that starts has loaded none.
        let made =
            if self.logs_lost == before.logs_lost { self.next_topic } else { before.next_topic };
        let made = (before.next_topic.0..made.0).map(TopicId);
        let known = before.names.keys().copied().chain(made);
        let deleted = known.filter(|id| !self.names.contains_key(id));
        // Catalogs share what is the same in both.
        let is_same = |(name, topic): &(&TopicName, &Topic)| {
            before.topic(name).is_some_and(|known| std::ptr::eq(known, *topic))
        };
        let others = self.topics().filter(|known| !is_same(known)).map(|(_, topic)| topic.id);
        deleted.chain(others).collect()
    }

    /// Whether a schema is another than when this was `before`, beside which topic has which.
    fn has_other_schemas(&self, before: &Catalog) -> bool {
        self.schema_changes != before.schema_changes
            && self.subjects.iter().any(|(name, subject)| {
                before.subjects.get(name).is_none_or(|known| !std::ptr::eq(known, subject))
            })
    }

    /// All topics and topic partitions, by name.
    pub fn topics(&self) -> impl Iterator<Item = (&TopicName, &Topic)> {
        self.topics.iter()
    }

    /// The topics and topic partitions of `namespace`, by name.
    pub fn topics_in(
        &self,
        namespace: &NamespaceName,
    ) -> impl Iterator<Item = (&TopicName, &Topic)> {
        // `-` is the lowest character that a name may have.
        self.topics_with_prefix(format!("/{namespace}/"), "-")
    }

    /// The namespace called `name`.
    pub fn namespace(&self, name: &NamespaceName) -> Option<&Namespace> {
        self.namespaces.get(name)
    }

    /// All namespaces, by name.
    pub fn namespaces(&self) -> impl Iterator<Item = (&NamespaceName, &Namespace)> {
        self.namespaces.iter()
    }

    /// What `base` consists of: a plain topic or a single partition of itself, a partitioned topic
    /// of its partitions by number, an unknown one of nothing.
    pub fn partitions(&self, base: &TopicName) -> Vec<TopicName> {
        if self.topics.contains_key(base) {
            return vec![base.clone()];
        }
        let mut found: Vec<(u32, TopicName)> = self
            .topics_with_prefix(format!("{base}-part-"), "")
            .filter_map(|(name, _)| match name.partition() {
                Some((of, index)) if of == *base => Some((index, name.clone())),
                _ => None,
            })
            .collect();
        found.sort();
        found.into_iter().map(|(_, name)| name).collect()
    }

    /// With how many partitions `base` was made; `None` for a plain topic, and for one whose
    /// partitions were made one by one by their producers.
    pub fn partition_count(&self, base: &TopicName) -> Option<u32> {
        self.partitioned.get(base).copied()
    }

    /// Topics that were made with a number of partitions, by name.
    pub fn partitioned(&self) -> impl Iterator<Item = (&TopicName, u32)> {
        self.partitioned.iter().map(|(name, count)| (name, *count))
    }

    /// The last process start that was granted; 0 before the first.
    pub fn incarnation(&self) -> Incarnation {
        self.incarnation
    }

    /// The last process start that had the log open, as far as the catalog knows; 0 for none.
    pub fn log_opened(&self) -> Incarnation {
        self.log_opened
    }

    /// Where the log is stored beside the brokers' own disks, if anywhere.
    pub fn storage(&self) -> Option<&Storage> {
        self.storage.as_ref()
    }

    /// The same without a word of where it is stored, and how to get in there: as it is stored there itself.
    #[must_use]
    pub fn without_storage(&self) -> Catalog {
        let write_buffer = self.write_buffer.as_ref().map(WriteBuffer::shown);
        Catalog { storage: None, write_buffer, ..self.clone() }
    }

    /// Where what was published is until the shared store has it, if anywhere.
    pub fn write_buffer(&self) -> Option<&WriteBuffer> {
        self.write_buffer.as_ref()
    }

    /// What was set for the load manager.
    pub fn load_manager(&self) -> &LoadManager {
        &self.load_manager
    }

    /// The same with other settings of the load manager.
    #[must_use]
    pub fn with_load_manager(&self, set: LoadManager) -> Catalog {
        Catalog { load_manager: set.into(), ..self.clone() }
    }

    /// What was set for the log on each broker's own disk.
    pub fn wal(&self) -> Wal {
        self.wal
    }

    /// The subject called `name`, unless it has no version.
    pub fn subject(&self, name: &str) -> Option<&Subject> {
        self.subject_record(name).filter(|subject| !subject.versions.is_empty())
    }

    /// The subject called `name`, also when all its versions were deleted: its history is kept.
    pub fn subject_record(&self, name: &str) -> Option<&Subject> {
        self.subjects.get(name)
    }

    /// The subject with the number `id`, unless it has no version.
    pub fn subject_by_id(&self, id: SchemaId) -> Option<(&SubjectName, &Subject)> {
        let name = self.schema_names.get(&id)?;
        self.subjects.get_key_value(name).filter(|(_, subject)| !subject.versions.is_empty())
    }

    /// All subjects that have a version, by name.
    pub fn subjects(&self) -> impl Iterator<Item = (&SubjectName, &Subject)> {
        self.subjects.iter().filter(|(_, subject)| !subject.versions.is_empty())
    }

    /// Grows with every change that a broker validates by: a version, a topic's subject or policy.
    pub fn schema_changes(&self) -> u64 {
        self.schema_changes
    }

    /// The topics and topic partitions whose messages belong to `subject`, by name.
    pub fn topics_of_subject(&self, subject: &str) -> impl Iterator<Item = &TopicName> {
        self.subject_uses.topics(subject)
    }

    /// Topics whose name begins with `prefix`, seeking to `prefix` + `seek`.
    fn topics_with_prefix(
        &self,
        prefix: String,
        seek: &str,
    ) -> impl Iterator<Item = (&TopicName, &Topic)> {
        // No topic can have a prefix that is too long for a name.
        let start = TopicName::parse(&format!("{prefix}{seek}")).ok();
        start
            .map(|start| self.topics.range((Bound::Included(start), Bound::Unbounded)))
            .into_iter()
            .flatten()
            .take_while(move |(name, _)| name.as_str().starts_with(&prefix))
    }
}

/// What the changes are made of.
impl Catalog {
    pub(crate) fn insert_namespace(&mut self, name: NamespaceName, namespace: Namespace) {
        self.namespaces.insert_mut(name.clone(), namespace);
        self.restore_namespace_limits(&name);
    }

    pub(crate) fn namespace_mut(&mut self, name: &NamespaceName) -> Option<&mut Namespace> {
        self.namespaces.get_mut(name)
    }

    pub(crate) fn remove_namespace(&mut self, name: &NamespaceName) -> bool {
        self.namespaces.remove_mut(name)
    }

    pub(crate) fn set_partition_count(&mut self, base: TopicName, count: u32) {
        self.partitioned.insert_mut(base, count);
    }

    /// Adds a topic that `proposer` makes, under the next free number.
    pub(crate) fn insert_topic(
        &mut self,
        name: &TopicName,
        proposer: NodeId,
        make: impl FnOnce(TopicId) -> Topic,
    ) -> Result<TopicRef, Fault> {
        let owner = self.owner_of_new(name, proposer);
        self.insert_topic_of(name, owner, make)
    }

    /// Adds a topic of `owner` under the next free number.
    pub(crate) fn insert_topic_of(
        &mut self,
        name: &TopicName,
        owner: NodeId,
        make: impl FnOnce(TopicId) -> Topic,
    ) -> Result<TopicRef, Fault> {
        let id = self.next_topic;
        self.next_topic = TopicId(id.0.checked_add(1).ok_or_else(|| {
            Fault::new(
                FaultKind::Exhausted,
                format!("topic `{name}` cannot be created: all topic numbers have been used"),
            )
        })?);
        self.count_owned(owner, 1);
        let mut topic = Topic { owner, ..make(id) };
        if let Some(storage) = &self.storage
            && let Some(settings) = &mut topic.settings
        {
            // A topic of which nothing is known but that it is reliable promises what it always did.
            settings.ship(storage.level());
        }
        self.subject_uses.set_topic(name, None, topic.schema_subject.as_deref());
        self.topics.insert_mut(name.clone(), topic);
        self.names.insert_mut(id, name.clone());
        self.touched.add(id);
        Ok(TopicRef { name: name.clone(), id })
    }

    /// Removes a topic, and the base record of that name; `None` when there was no such topic.
    pub(crate) fn remove_topic(&mut self, name: &TopicName) -> Option<TopicRef> {
        let Topic { id, owner, ref schema_subject, .. } = *self.topics.get(name)?;
        self.subject_uses.set_topic(name, schema_subject.as_deref(), None);
        self.count_owned(owner, -1);
        self.topics.remove_mut(name);
        self.names.remove_mut(&id);
        self.touched.add(id);
        Some(TopicRef { name: name.clone(), id })
    }

    pub(crate) fn remove_partition_count(&mut self, base: &TopicName) {
        self.partitioned.remove_mut(base);
    }

    pub(crate) fn topic_mut(&mut self, name: &TopicName) -> Option<&mut Topic> {
        let topic = self.topics.get_mut(name)?;
        self.touched.add(topic.id);
        Some(topic)
    }

    /// Adds a subject under the next free number.
    pub(crate) fn insert_subject(&mut self, name: &SubjectName) -> Result<(), Fault> {
        if self.subjects.size() >= SUBJECTS_MAX && !self.forget_oldest_subject() {
            return Err(Fault::exhausted(format!(
                "schema subject `{name}` cannot be added: there are {SUBJECTS_MAX}; delete one that \
                 nobody uses"
            )));
        }
        let id = self.next_schema;
        self.next_schema = SchemaId(
            id.0.checked_add(1).ok_or_else(|| Fault::exhausted("all schema ids have been used"))?,
        );
        self.subjects.insert_mut(name.clone(), Subject::new(id));
        self.schema_names.insert_mut(id, name.clone());
        Ok(())
    }

    /// Forgets the subject that has had no version for the longest time; whether there was one.
    fn forget_oldest_subject(&mut self) -> bool {
        let empty = self.subjects.iter().filter(|(_, subject)| subject.versions.is_empty());
        let oldest = empty.min_by_key(|(_, subject)| subject.history.last().map(|line| line.at));
        let Some((name, id)) = oldest.map(|(name, subject)| (name.clone(), subject.id)) else {
            return false;
        };
        self.schema_names.remove_mut(&id);
        self.subjects.remove_mut(&name)
    }

    pub(crate) fn subject_mut(&mut self, name: &str) -> Option<&mut Subject> {
        self.subjects.get_mut(name)
    }

    /// Counts a definition that is added; refuses one that is too much.
    pub(crate) fn add_definition(&mut self, len: usize) -> Result<(), Fault> {
        let total = self.definitions_len.saturating_add(len as u64);
        if total > DEFINITIONS_LEN_MAX {
            return Err(Fault::exhausted(format!(
                "the registry has {} bytes of definitions and may have {DEFINITIONS_LEN_MAX}; \
                 delete versions that nobody uses",
                self.definitions_len
            )));
        }
        self.definitions_len = total;
        Ok(())
    }

    pub(crate) fn remove_definition(&mut self, len: usize) {
        self.definitions_len = self.definitions_len.saturating_sub(len as u64);
    }

    pub(crate) fn schema_changed(&mut self) {
        self.schema_changes += 1;
    }

    pub(crate) fn start_incarnation(&mut self) -> Result<Incarnation, Fault> {
        let next = self.incarnation.0.checked_add(1).ok_or_else(|| {
            Fault::new(FaultKind::Exhausted, "all process start numbers have been used")
        })?;
        self.incarnation = Incarnation(next);
        Ok(self.incarnation)
    }
}
