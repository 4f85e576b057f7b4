//! Templates: what a topic is that nobody made before it was used.
//!
//! The first publish or subscription makes the topic with the most specific template that matches its
//! name. It is then a topic like any other: what it was made with stays with it, whatever becomes of
//! the template. Only when it expires is asked of the template, each time.
//!
//! Law: a template that the catalog took makes topics that the catalog takes, as long as their
//! namespace is there.

use crate::{Catalog, Map, ObjectKey, SYSTEM_NAMESPACE, SchemaConfig, TopicOverrides};
use danube_core::fault::Fault;
use danube_core::intent::{Delivery, Intent};
use danube_core::name::TopicName;
use danube_core::pattern::TopicPattern;
use serde::{Deserialize, Serialize};

/// Templates of one catalog; each new topic is held against them.
pub const TEMPLATES_MAX: usize = 1_000;

/// What a topic gets that is made by its first use.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Template {
    /// What it is for.
    pub intent: Option<Intent>,
    /// How messages travel; ignored where an intent is given.
    pub delivery: Delivery,
    /// Subject and validation.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub schema: Option<SchemaConfig>,
    /// What is set beside the intent.
    #[serde(default, skip_serializing_if = "TopicOverrides::is_empty")]
    pub overrides: TopicOverrides,
    /// After how long without use and without anything unfinished the topic goes, in milliseconds.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub expires_after_idle_ms: Option<u64>,
}

impl Template {
    /// How messages travel in the topics that it makes.
    pub fn delivery(&self) -> Delivery {
        self.intent.map_or(self.delivery, Intent::delivery)
    }

    /// Checks that topics under `pattern` can be made with it.
    pub(crate) fn check(&self, pattern: &TopicPattern, catalog: &Catalog) -> Result<(), Fault> {
        let named = format!("template `{pattern}`");
        if let Some(namespace) = pattern.namespace() {
            if namespace.as_str() == SYSTEM_NAMESPACE {
                return Err(Fault::precondition(format!(
                    "{named} cannot be set: namespace `{namespace}` is reserved; use another"
                )));
            }
            if catalog.namespace(&namespace).is_none() {
                return Err(Fault::not_found(format!(
                    "{named} cannot be set: namespace `{namespace}` does not exist; create it first"
                )));
            }
        }
        if let Some(subject) = self.schema.as_ref().and_then(|schema| schema.subject.as_deref())
            && catalog.subject(subject).is_none()
        {
            return Err(Fault::not_found(format!(
                "{named} cannot be set: schema subject `{subject}` does not exist; register a \
                 version of it first"
            )));
        }
        let needs_log = self.overrides.needs_log() || self.overrides.dead_letter_topic.is_some();
        if needs_log && self.delivery() == Delivery::NonReliable {
            return Err(Fault::precondition(format!(
                "{named} makes NonReliable topics: nothing is stored there, so they can have neither \
                 a wal_sync_mode, nor retention, nor a dead-letter topic"
            )));
        }
        if let Some(target) = &self.overrides.dead_letter_topic
            && (target.partition().is_some() || catalog.namespace(&target.namespace()).is_none())
        {
            return Err(Fault::precondition(format!(
                "{named} cannot send dead letters to `{target}`: that is a name for partitions, or its \
                 namespace does not exist; name another topic"
            )));
        }
        if let Some(level) = self.overrides.persistence {
            catalog.check_persistence(level, self.delivery())?;
        }
        if self.expires_after_idle_ms == Some(0) {
            return Err(Fault::invalid(format!(
                "{named} expires after 0 ms, so a topic would go before it is used; give a time, or \
                 leave it out to keep topics"
            )));
        }
        self.overrides.check()
    }
}

impl Catalog {
    /// All templates, the more specific first.
    pub fn templates(&self) -> impl Iterator<Item = (&TopicPattern, &Template)> {
        self.templates.iter()
    }

    /// The template with exactly this pattern.
    pub fn template(&self, pattern: &TopicPattern) -> Option<&Template> {
        self.templates.get(pattern)
    }

    /// The template that `topic` is made with when it is used and does not exist. Partitions have that
    /// of their base.
    pub fn template_for(&self, topic: &TopicName) -> Option<(&TopicPattern, &Template)> {
        let base = topic.base();
        self.templates().find(|(pattern, _)| pattern.matches(&base))
    }

    /// The template that made the topic `base`, or its partitions.
    pub fn made_by(&self, base: &TopicName) -> Option<&TopicPattern> {
        let first = self.partitions(base).into_iter().next()?;
        self.topic(&first)?.template.as_ref()
    }

    /// After how long without use the topic goes by itself, in milliseconds, as the template that made it
    /// says now. What a manifest declares stays, and so do dead letters while their topic is there.
    pub fn expires_after_idle_ms(&self, topic: &TopicName) -> Option<u64> {
        let base = topic.base();
        let template = self.template(self.made_by(&base)?)?;
        let source = base.source_of_dead_letters();
        let may_go = source.is_none_or(|source| self.partitions(&source).is_empty())
            && self.topic(topic).is_none_or(|it| it.overrides.schedules.is_empty())
            && self.owner_of(&ObjectKey::Topic(base)).is_none();
        template.expires_after_idle_ms.filter(|_| may_go)
    }

    /// What a client that wants to use `base` finds: its partitions, or the topic that its first use
    /// will make; nothing where only a producer that says how may make it.
    pub fn usable(&self, base: &TopicName) -> Vec<TopicName> {
        match self.partitions(base) {
            none if none.is_empty() && self.template_for(base).is_some() => vec![base.clone()],
            found => found,
        }
    }

    pub(crate) fn templates_mut(&mut self) -> &mut Map<TopicPattern, Template> {
        &mut self.templates
    }
}
