//! Templates: the settings for topics that are created automatically on first use.
//!
//! The first publish or subscribe creates the topic from the most specific template that matches
//! its name. The settings are copied, so later changes to the template do not affect the topic;
//! only the idle expiry is always read from the current template.
//!
//! Invariant: an accepted template always yields valid topics, as long as their namespace exists.

use crate::{Catalog, Map, ObjectKey, SYSTEM_NAMESPACE, SchemaConfig, TopicOverrides};
use danube_core::fault::Fault;
use danube_core::intent::{Delivery, Intent};
use danube_core::name::TopicName;
use danube_core::pattern::TopicPattern;
use serde::{Deserialize, Serialize};

/// Maximum number of topic templates. Each new topic is matched against them in a linear scan.
pub const TEMPLATES_MAX: usize = 1_000;

/// The settings given to a topic that is created automatically on first use.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Template {
    /// The intent (the preset for a use case, such as `task_queue`) of the created topics.
    pub intent: Option<Intent>,
    /// The delivery mode of the created topics; ignored if an intent is given.
    pub delivery: Delivery,
    /// The schema subject and validation settings of the created topics.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub schema: Option<SchemaConfig>,
    /// Settings that override the intent's defaults on the created topics.
    #[serde(default, skip_serializing_if = "TopicOverrides::is_empty")]
    pub overrides: TopicOverrides,
    /// How long a created topic may be unused, with no unfinished messages, before it is deleted,
    /// in milliseconds.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub expires_after_idle_ms: Option<u64>,
}

impl Template {
    /// Returns the delivery mode of the topics that this template creates.
    pub fn delivery(&self) -> Delivery {
        self.intent.map_or(self.delivery, Intent::delivery)
    }

    /// Checks that this template can create valid topics for names that match `pattern`.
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
                "{named} creates NonReliable topics, which store no messages, so it cannot \
                 set a wal_sync_mode, retention, ordered or a dead-letter topic"
            )));
        }
        if let Some(target) = &self.overrides.dead_letter_topic
            && (target.partition().is_some() || catalog.namespace(&target.namespace()).is_none())
        {
            return Err(Fault::precondition(format!(
                "{named} cannot send dead letters to `{target}`: the name is reserved for \
                 partitions, or its namespace does not exist; name another topic"
            )));
        }
        if let Some(level) = self.overrides.persistence {
            catalog.check_persistence(level, self.delivery())?;
        }
        if self.expires_after_idle_ms == Some(0) {
            return Err(Fault::invalid(format!(
                "{named} expires after 0 ms, so topics would be deleted before they are \
                 used; give a longer time, or omit it to keep topics"
            )));
        }
        self.overrides.check()
    }
}

impl Catalog {
    /// Returns all topic templates, most specific pattern first.
    pub fn templates(&self) -> impl Iterator<Item = (&TopicPattern, &Template)> {
        self.templates.iter()
    }

    /// Returns the topic template with exactly this pattern.
    pub fn template(&self, pattern: &TopicPattern) -> Option<&Template> {
        self.templates.get(pattern)
    }

    /// Returns the template from which `topic` would be created on first use. A partition uses the
    /// template of its parent topic.
    pub fn template_for(&self, topic: &TopicName) -> Option<(&TopicPattern, &Template)> {
        let base = topic.base();
        self.templates().find(|(pattern, _)| pattern.matches(&base))
    }

    /// Returns the pattern of the template that created the topic `base` or its partitions.
    pub fn source_template(&self, base: &TopicName) -> Option<&TopicPattern> {
        let first = self.partitions(base).into_iter().next()?;
        self.topic(&first)?.template.as_ref()
    }

    /// Returns the idle time after which the topic is deleted automatically, in milliseconds,
    /// according to the current version of its template. A topic does not expire if a manifest
    /// declares it, if it has schedules, or if it is the dead-letter topic of an existing topic.
    pub fn expires_after_idle_ms(&self, topic: &TopicName) -> Option<u64> {
        let base = topic.base();
        let template = self.template(self.source_template(&base)?)?;
        let source = base.source_of_dead_letters();
        let may_expire = source.is_none_or(|source| self.partitions(&source).is_empty())
            && self.topic(topic).is_none_or(|record| record.overrides.schedules.is_empty())
            && self.owner_of(&ObjectKey::Topic(base)).is_none();
        template.expires_after_idle_ms.filter(|_| may_expire)
    }

    /// Returns the topic's [idle expiry time](Self::expires_after_idle_ms), or `None` while the
    /// topic is paused and so cannot expire. Do not use this to decide where new subscriptions
    /// start, which a pause must not affect.
    pub fn unpaused_expiry_ms(&self, topic: &TopicName) -> Option<u64> {
        self.expires_after_idle_ms(topic).filter(|_| self.pause(&topic.base()).is_none())
    }

    /// Returns the topic names that a client of `base` should connect to: its existing partitions,
    /// or `base` itself if a template will create it on first use. Empty if the topic does not
    /// exist and no template matches.
    pub fn usable_partitions(&self, base: &TopicName) -> Vec<TopicName> {
        match self.partitions(base) {
            none if none.is_empty() && self.template_for(base).is_some() => vec![base.clone()],
            found => found,
        }
    }

    pub(crate) fn templates_mut(&mut self) -> &mut Map<TopicPattern, Template> {
        &mut self.templates
    }
}
