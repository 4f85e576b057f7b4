//! Creates a plain topic, a partitioned topic, or a single partition for a producer.

use super::{Outcome, Stamp, TopicRef};
use crate::{
    Catalog, SYSTEM_NAMESPACE, SchemaConfig, Template, Topic, TopicOverrides, is_audit_topic,
};
use danube_core::fault::Fault;
use danube_core::intent::{Delivery, Intent, PoisonPolicy, StreamSettings, WalSyncMode};
use danube_core::name::TopicName;
use danube_core::pattern::TopicPattern;
use serde::{Deserialize, Serialize};

/// Labels for the possible outcomes of this change. Tests check that each one is reached.
pub(super) const OUTCOMES: &[&str] = &[
    "created plain",
    "created with partitions",
    "created one partition",
    "created one partition, with the schema of the others",
    "created with dead letters",
    "created, keeping the dead letters",
    "created as dead letters of its source",
    "reserved: precondition",
    "no namespace: not_found",
    "partition by name: invalid",
    "partition beyond the count: precondition",
    "partition number too high: invalid",
    "partition of a partition: invalid",
    "partition count: invalid",
    "name too long: invalid",
    "schema subject: invalid",
    "exists: already_exists",
    "plain and partitioned: already_exists",
    "dead letters not reliable: precondition",
    "dead letters partitioned: precondition",
    "created with dead letters elsewhere",
    "created by a template",
    "created one partition, by the template of the others",
    "its own dead letters: invalid",
    "dead letters on a non-reliable topic: precondition",
];

/// Maximum number of partitions per topic.
pub const PARTITIONS_MAX: u32 = 1024;
/// Longest schema subject, in bytes.
pub const SCHEMA_SUBJECT_LEN_MAX: usize = 255;

/// Creates a topic, and its dead-letter topic if its settings need one. The intent is expanded into
/// settings once, for all partitions.
///
/// A name ending in `-part-<n>` creates one partition. This requires `implicit`, and exists because
/// upstream clients create partitions one by one. An implicit topic takes its settings from its
/// sibling partitions, its dead-letter source or the most specific template.
///
/// ```
/// # use danube_catalog::{Catalog, change::*};
/// # use danube_core::{Delivery, Intent, TopicName, WallMs};
/// let jobs = TopicName::parse("/default/jobs")?;
/// let create = CreateTopic {
///     name: jobs.clone(),
///     partitions: Some(2),
///     intent: Some(Intent::TaskQueue),
///     delivery: Delivery::NonReliable, // the intent decides
///     schema_subject: None,
///     dead_letter_topic: None, // the intent decides
///     implicit: false,
/// };
/// let mut catalog = Catalog::default();
/// catalog.apply(&Command::new(create.into(), WallMs(5)))?;
/// let names: Vec<&str> = catalog.topics().map(|(name, _)| name.as_str()).collect();
/// assert_eq!(names, ["/default/jobs-dlq", "/default/jobs-part-0", "/default/jobs-part-1"]);
/// # Ok::<(), danube_core::Fault>(())
/// ```
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct CreateTopic {
    pub name: TopicName,
    /// `None` for a plain topic, else 1 to [`PARTITIONS_MAX`].
    pub partitions: Option<u32>,
    /// The use case from which the topic's settings are derived.
    pub intent: Option<Intent>,
    /// Delivery mode; ignored if an intent is given.
    pub delivery: Delivery,
    /// The schema subject that the topic's messages are validated against.
    pub schema_subject: Option<String>,
    /// Overrides the intent's dead-letter topic. Created if it does not exist.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub dead_letter_topic: Option<TopicName>,
    /// Whether the topic is being auto-created on first use.
    pub implicit: bool,
}

impl CreateTopic {
    /// Applies the `default` intent unless the request has one, or an auto-created topic inherits
    /// its settings from a template, sibling partition or dead-letter source. Never weakens
    /// reliable delivery.
    #[must_use]
    pub fn or_intent(self, catalog: &Catalog, default: Option<Intent>) -> CreateTopic {
        let keeps_reliability = |intent: &Intent| {
            self.delivery == Delivery::NonReliable || intent.delivery() == Delivery::Reliable
        };
        let has_settings =
            self.intent.is_some() || (self.implicit && inherits_settings(catalog, &self.name));
        match default.filter(keeps_reliability) {
            Some(intent) if !has_settings => CreateTopic { intent: Some(intent), ..self },
            _ => self,
        }
    }

    /// Returns whether this creates a broker's audit log topic, which requires format level 8.
    pub(super) fn is_audit_log(&self) -> bool {
        is_audit_topic(&self.name) && self.intent == Some(Intent::AuditLog)
    }

    pub(super) fn apply(&self, catalog: &mut Catalog, stamp: Stamp) -> Result<Outcome, Fault> {
        self.check(catalog)?;
        let origin = self.origin(catalog);
        let names = match self.partitions {
            None => vec![self.name.clone()],
            Some(count) => {
                let names: Result<_, _> =
                    (0..count).map(|index| self.name.with_partition(index)).collect();
                catalog.set_partition_count(self.name.clone(), count);
                names?
            }
        };
        let mut created = Vec::with_capacity(names.len());
        for name in names {
            let origin = origin.clone();
            let subject = self.schema_subject.clone();
            created.push(catalog.insert_topic(&name, stamp.node, |id| {
                let mut topic = Topic::new(id, stamp.at, origin.delivery, origin.settings, subject);
                topic.template = origin.template;
                topic.overrides = origin.overrides.into();
                if let Some((config, by)) = origin.schema {
                    topic.set_schema_config(config, stamp.at, &by);
                }
                topic
            })?);
        }
        super::set_webhook::inherit(catalog, &self.name, stamp)?;
        let first = created.first().and_then(|topic| catalog.topic(&topic.name));
        let target = first.and_then(|topic| topic.dead_letter_topic(&self.name));
        let dead_letter = match target {
            Some(target) => ensure_dead_letter_topic(catalog, &self.name, &target, stamp)?,
            None => None,
        };
        Ok(Outcome::TopicCreated { created, dead_letter })
    }

    /// Checks the namespace, schema subject and partitioning, and that the name is free.
    pub(super) fn check(&self, catalog: &Catalog) -> Result<(), Fault> {
        self.check_namespace(catalog)?;
        self.check_subject()?;
        self.check_partition(catalog)?;
        self.check_free(catalog)?;
        let partition = self.name.partition();
        partition.map_or(Ok(()), |(base, _)| catalog.check_partitions_may_change(&base))
    }

    fn check_namespace(&self, catalog: &Catalog) -> Result<(), Fault> {
        let name = &self.name;
        let namespace = self.name.namespace();
        if namespace.as_str() == SYSTEM_NAMESPACE && !self.is_audit_log() {
            return Err(Fault::precondition(format!(
                "topic `{name}` cannot be created: namespace `{namespace}` is reserved; use another"
            )));
        }
        if catalog.namespace(&namespace).is_none() {
            return Err(Fault::not_found(format!(
                "topic `{name}` cannot be created: namespace `{namespace}` does not exist; \
                 create it first"
            )));
        }
        Ok(())
    }

    fn check_subject(&self) -> Result<(), Fault> {
        match &self.schema_subject {
            Some(subject) if subject.is_empty() || subject.len() > SCHEMA_SUBJECT_LEN_MAX => {
                Err(Fault::invalid(format!(
                    "topic `{}` cannot be created: its schema subject has {} bytes, not 1 to \
                     {SCHEMA_SUBJECT_LEN_MAX}",
                    self.name,
                    subject.len()
                )))
            }
            _ => Ok(()),
        }
    }

    /// Validates the partition count and any `-part-<n>` suffix in the name.
    fn check_partition(&self, catalog: &Catalog) -> Result<(), Fault> {
        let name = &self.name;
        if let Some(count) = self.partitions
            && !(1..=PARTITIONS_MAX).contains(&count)
        {
            return Err(Fault::invalid(format!(
                "topic `{name}` cannot have `{count}` partitions; give 1 to {PARTITIONS_MAX}"
            )));
        }
        let Some((base, index)) = name.partition() else { return Ok(()) };
        if base.partition().is_some() {
            return Err(Fault::invalid(format!(
                "topic `{name}` would be a partition of the partition `{base}`; choose another name"
            )));
        }
        if !self.implicit || self.partitions.is_some() {
            return Err(Fault::invalid(format!(
                "topic `{name}` cannot be created: names ending in `-part-<number>` are for \
                 partitions; create `{base}` with a number of partitions, or choose another name"
            )));
        }
        match catalog.partition_count(&base) {
            Some(count) if index >= count => Err(Fault::precondition(format!(
                "topic `{name}` cannot be created: `{base}` has {count} partitions, numbered 0 to \
                 {}",
                count - 1
            ))),
            None if index >= PARTITIONS_MAX => Err(Fault::invalid(format!(
                "topic `{name}` cannot be created: the partition number in its name is too high; a \
                 topic has at most {PARTITIONS_MAX} partitions"
            ))),
            _ => Ok(()),
        }
    }

    /// Checks that neither the name nor its other form, plain or partitioned, is taken.
    fn check_free(&self, catalog: &Catalog) -> Result<(), Fault> {
        let name = &self.name;
        let base = self.name.base();
        let exists = |why: String| Fault::already_exists(format!("topic `{name}` {why}"));
        if catalog.topic(name).is_some() {
            return Err(exists("exists".to_owned()));
        }
        if catalog.topic(&base).is_some() {
            return Err(exists(format!(
                "cannot be created: `{base}` exists and has no partitions; delete it first or \
                 choose another name"
            )));
        }
        // A partition may join partitions; anything else must be the first of its base.
        let is_partition = base != *name;
        let partitions = catalog.partitions(name);
        if is_partition || partitions.is_empty() {
            return Ok(());
        }
        let count = partitions.len();
        Err(if self.partitions.is_some() {
            exists(format!("exists, with {count} partitions"))
        } else {
            exists(format!("exists, with {count} partitions; it cannot also be a plain topic"))
        })
    }

    /// Resolves the new topic's settings. An auto-created topic inherits from a sibling partition,
    /// else its dead-letter source, else the most specific template.
    pub(super) fn origin(&self, catalog: &Catalog) -> InitialTopicSettings {
        let requested = InitialTopicSettings {
            delivery: self.delivery,
            settings: self.intent.map(|intent| intent.expand(&self.name)),
            schema: None,
            overrides: TopicOverrides {
                dead_letter_topic: self.dead_letter_topic.clone(),
                ..TopicOverrides::default()
            },
            template: None,
        };
        if !self.implicit || self.intent.is_some() {
            return requested;
        }
        if let Some(first) = first_sibling(catalog, &self.name) {
            return InitialTopicSettings::of_sibling(first, requested);
        }
        if let Some((settings, template)) = settings_from_source(catalog, &self.name) {
            return InitialTopicSettings { settings: Some(settings), template, ..requested };
        }
        match catalog.template_for(&self.name) {
            Some((pattern, template)) => {
                InitialTopicSettings::of_template(&self.name, pattern, template)
            }
            None => requested,
        }
    }
}

/// The resolved settings of a topic that is being created.
#[derive(Clone)]
pub(super) struct InitialTopicSettings {
    delivery: Delivery,
    pub(super) settings: Option<StreamSettings>,
    /// The schema configuration, and the author to record in its history.
    schema: Option<(SchemaConfig, String)>,
    pub(super) overrides: TopicOverrides,
    template: Option<TopicPattern>,
}

impl InitialTopicSettings {
    /// Inherits settings from a sibling partition. Delivery and overrides other than `ordered` are
    /// copied only if a template created it, so that older Raft logs replay to the same state.
    fn of_sibling(first: &Topic, requested: InitialTopicSettings) -> InitialTopicSettings {
        let (delivery, overrides) = match &first.template {
            Some(_) => (first.delivery, (*first.overrides).clone()),
            None => (
                requested.delivery,
                TopicOverrides { ordered: first.overrides.ordered, ..requested.overrides },
            ),
        };
        // Schema history is always empty below format level 3.
        let has_schema = !first.schema.history.is_empty();
        InitialTopicSettings {
            delivery,
            settings: first.settings.clone(),
            schema: has_schema.then(|| (first.schema_config(), "its partitions".to_owned())),
            overrides,
            template: first.template.clone(),
        }
    }

    fn of_template(
        name: &TopicName,
        pattern: &TopicPattern,
        template: &Template,
    ) -> InitialTopicSettings {
        let mut overrides = template.overrides.clone();
        // A topic cannot be its own dead-letter topic.
        overrides.dead_letter_topic = overrides.dead_letter_topic.filter(|to| *to != name.base());
        InitialTopicSettings {
            delivery: template.delivery,
            settings: template.intent.map(|intent| intent.expand(name)),
            schema: template.schema.clone().map(|schema| (schema, format!("template {pattern}"))),
            overrides,
            template: Some(pattern.clone()),
        }
    }
}

/// Creates `target` as the dead-letter topic of the existing topic `source`, unless it already
/// exists.
pub(super) fn ensure_dead_letter_topic(
    catalog: &mut Catalog,
    source: &TopicName,
    target: &TopicName,
    stamp: Stamp,
) -> Result<Option<TopicRef>, Fault> {
    let refused = |why: &str| {
        Fault::precondition(format!(
            "topic `{source}` cannot send dead letters to `{target}`: {why}; name another topic \
             for them, or delete `{target}` first"
        ))
    };
    let sources = catalog.partitions(source);
    if sources.contains(target) || target == source {
        return Err(Fault::invalid(format!(
            "topic `{target}` cannot be its own dead-letter topic; name another"
        )));
    }
    let first = sources.first().and_then(|name| catalog.topic(name));
    if first.is_some_and(|topic| topic.delivery == Delivery::NonReliable) {
        return Err(Fault::precondition(format!(
            "topic `{source}` is NonReliable: it never redelivers messages, so it has no dead \
             letters; omit the dead-letter topic"
        )));
    }
    let mode = first.map(Topic::wal_sync_mode).unwrap_or(WalSyncMode::OsCacheFlush);
    match catalog.topic(target) {
        Some(topic) if topic.delivery == Delivery::Reliable => return Ok(None),
        Some(_) => return Err(refused("that topic is NonReliable and would lose them")),
        None if !catalog.partitions(target).is_empty() => {
            return Err(refused("that topic is partitioned"));
        }
        None => {}
    }
    let namespace = target.namespace();
    if catalog.namespace(&namespace).is_none() {
        return Err(refused(&format!("namespace `{namespace}` does not exist")));
    }
    let settings = dead_letter_settings(target, mode);
    // A dedicated dead-letter topic inherits its source's template; a shared one does not.
    let is_own = target.source_of_dead_letters().is_some_and(|of| of == source.base());
    let template = first.and_then(|topic| topic.template.clone()).filter(|_| is_own);
    let make = |id| Topic {
        template,
        ..Topic::new(id, stamp.at, settings.delivery, Some(settings), None)
    };
    catalog.insert_topic(target, stamp.node, make).map(Some)
}

/// Returns the settings for a new dead-letter topic. It gets its source topic's WAL sync mode and
/// the `Block` poison policy, so that it needs no dead-letter topic of its own.
fn dead_letter_settings(name: &TopicName, wal_sync_mode: WalSyncMode) -> StreamSettings {
    StreamSettings {
        wal_sync_mode,
        poison_policy: PoisonPolicy::Block,
        dlq_suffix: None,
        ..Intent::EventStream.expand(name)
    }
}

/// Returns whether auto-creating `name` would inherit settings from a sibling partition,
/// dead-letter source or template.
fn inherits_settings(catalog: &Catalog, name: &TopicName) -> bool {
    first_sibling(catalog, name).is_some()
        || settings_from_source(catalog, name).is_some()
        || catalog.template_for(name).is_some()
}

/// Returns the first existing partition of the same topic, if `name` is a partition.
fn first_sibling<'a>(catalog: &'a Catalog, name: &TopicName) -> Option<&'a Topic> {
    let (base, _) = name.partition()?;
    catalog.topic(catalog.partitions(&base).first()?)
}

/// Returns the settings and template that the topic `name` inherits if it is the dead-letter topic
/// of an existing topic, or `None` if it is not.
fn settings_from_source(
    catalog: &Catalog,
    name: &TopicName,
) -> Option<(StreamSettings, Option<TopicPattern>)> {
    let source = name.source_of_dead_letters()?;
    let first = catalog.partitions(&source).into_iter().next()?;
    let topic = catalog.topic(&first)?;
    let settings = topic.settings.as_ref()?;
    (settings.dead_letter_topic(&first).as_ref() == Some(name))
        .then(|| (dead_letter_settings(name, settings.wal_sync_mode), topic.template.clone()))
}
