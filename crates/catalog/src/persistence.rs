//! Derives the persistence level of the topics that name none from what the cluster has.
//!
//! Invariant: from [`DEFAULTS_LEVEL`](crate::DEFAULTS_LEVEL) on, such a topic acknowledges only
//! what its next owner will have. The level is stored in the topic's record, and stays as it is
//! while the owner is declared dead: a failover must know under which level that owner acknowledged
//! its last writes.

use crate::owner_index::OwnerIndex;
use crate::{Catalog, Companion, OnWaitTimeout, Topic, is_audit_topic};
use danube_core::ids::TopicId;
use danube_core::intent::Persistence;
use danube_core::name::TopicName;
use std::collections::BTreeSet;

impl Topic {
    /// Returns the level that the topic has unless it names one.
    pub(crate) fn inherited_persistence(&self) -> Persistence {
        match &self.settings {
            Some(settings) => settings.persistence,
            None => self.default_persistence.unwrap_or(Persistence::Wal),
        }
    }

    pub(crate) fn set_inherited_persistence(&mut self, level: Persistence) {
        self.default_persistence = None;
        match &mut self.settings {
            Some(settings) => settings.persistence = level,
            None if level == Persistence::Wal => {}
            None => self.default_persistence = Some(level),
        }
    }
}

impl Catalog {
    /// Returns the persistence level of the topics that store messages and name no level, or `None`
    /// until the upgrade to such a default is finalized.
    pub fn default_persistence(&self) -> Option<Persistence> {
        if !self.has_safe_defaults() {
            return None;
        }
        let Some(storage) = &self.storage else {
            return Some(if self.replicates() { Persistence::Tier } else { Persistence::Wal });
        };
        // A buffer that acknowledges while it is unreachable may lack what the next owner needs.
        let has_strict_buffer =
            self.write_buffer().is_some_and(|buffer| buffer.on_wait_timeout == OnWaitTimeout::Fail);
        let derived = if self.brokers.is_empty() {
            // The topics of a standalone broker have no next owner to wait for.
            Persistence::WalShipped
        } else if has_strict_buffer {
            Persistence::WalBuffered
        } else {
            Persistence::Tier
        };
        Some(storage.named_persistence().unwrap_or(derived))
    }

    /// Returns the number of topics that wait for a third broker or for shared storage. A topic
    /// that names its level does not, and neither does a cluster whose replication is turned off.
    pub(crate) fn count_topics_awaiting_copies(&self) -> usize {
        if !self.has_safe_defaults() || self.has_remote_logs() || self.is_replication_disabled() {
            return 0;
        }
        let pinned = self.brokers().flat_map(|(node, _)| self.pinned_topics(node));
        pinned
            .filter(|name| !name.is_dead_letter())
            .filter(|name| self.topic(name).is_some_and(|t| t.overrides.persistence.is_none()))
            .count()
    }

    /// Updates the levels that the changes since the catalog `before` have outdated. Returns
    /// whether there were any.
    pub(crate) fn align_persistence(&mut self, before: &Catalog) -> bool {
        let Some(default) = self.default_persistence() else { return false };
        if before.default_persistence() != Some(default) {
            let all = self.topics().map(|(_, topic)| topic.id).collect();
            return self.derive_persistence(all, default, before);
        }
        let mut candidates = self.topics.changed_since(&before.topics);
        for (node, _) in self.brokers() {
            if before.is_declared_dead(node) && !self.is_declared_dead(node) {
                candidates.extend(self.topics_owned_by(node).map(|(_, topic)| topic.id));
            }
        }
        self.derive_persistence(candidates, default, before)
    }

    /// Updates the levels of all topics, in a catalog that was not changed by a command.
    pub(crate) fn align_all_persistence(&mut self) {
        let before = self.clone();
        if let Some(default) = self.default_persistence() {
            let all = self.topics().map(|(_, topic)| topic.id).collect();
            self.derive_persistence(all, default, &before);
            self.align_companions(&before);
        }
        self.owner_index = OwnerIndex::build(self);
    }

    /// Removes the overrides by which dead-letter topics without an intent followed their source.
    pub(crate) fn forget_copied_persistence(&mut self) {
        let is_copied = |name: &TopicName, topic: &Topic| {
            let named = topic.overrides.persistence.filter(|_| topic.settings.is_none())?;
            let source = name.source_of_dead_letters()?;
            Some(self.highest_persistence(&source)? == named)
        };
        let copied = self.topics().filter(|(name, topic)| is_copied(name, topic) == Some(true));
        let copied: Vec<_> = copied.map(|(_, topic)| topic.id).collect();
        for id in copied {
            let topic = self.topics.by_id_mut(id).expect("the catalog listed it");
            topic.set_persistence(topic.persistence());
        }
    }

    /// Gives the topics and templates that use the write buffer the level that replaces it.
    pub(crate) fn replace_buffered_persistence(&mut self) {
        let buffered =
            self.topics().filter(|(_, topic)| topic.persistence() == Persistence::WalBuffered);
        let buffered: Vec<_> =
            buffered.map(|(_, topic)| (topic.id, self.has_dead_owner(topic))).collect();
        for (id, has_dead_owner) in buffered {
            let topic = self.topics.by_id_mut(id).expect("the catalog listed it");
            if has_dead_owner {
                // The failover no longer reads the buffer, so the owner must republish what only
                // its disk has. The topic gets the default level afterwards.
                topic.set_persistence(Persistence::WalShipped);
            } else if topic.overrides.persistence.is_some() {
                topic.overrides.persistence = Some(Persistence::Tier);
            }
        }
        self.replace_buffered_templates();
    }

    pub(crate) fn replace_buffered_templates(&mut self) {
        for (pattern, template) in &self.templates.clone() {
            if template.overrides.persistence == Some(Persistence::WalBuffered) {
                let mut template = template.clone();
                template.overrides.persistence = Some(Persistence::Tier);
                self.templates.insert_mut(pattern.clone(), template);
            }
        }
    }

    fn has_dead_owner(&self, topic: &Topic) -> bool {
        self.broker(topic.owner).is_some_and(|owner| owner.unreachable_since.is_some())
    }

    /// Updates the `candidates`, and then their dead-letter topics. Returns whether a level has
    /// changed.
    fn derive_persistence(
        &mut self,
        candidates: Vec<TopicId>,
        default: Persistence,
        before: &Catalog,
    ) -> bool {
        let mut has_changed = false;
        let mut dead_letter_topics = BTreeSet::new();
        for id in candidates {
            let Some((name, topic)) = self.topic_by_id(id) else {
                // A dead-letter topic outlives its source, and then follows the cluster.
                let own = before.topic_by_id(id).and_then(|(name, _)| name.dead_letter().ok());
                dead_letter_topics.extend(own.and_then(|own| self.topics.id_of(&own)));
                continue;
            };
            if name.is_dead_letter() {
                dead_letter_topics.insert(id);
                continue;
            }
            if !follows_cluster(name, topic) {
                continue;
            }
            has_changed |= self.inherit_persistence(id, default, before);
            let (name, topic) = self.topic_by_id(id).expect("it was just found");
            let is_unchanged = before.topic_by_id(id).is_some_and(|(_, earlier)| {
                earlier.persistence() == topic.persistence()
                    && earlier.overrides.dead_letter_topic == topic.overrides.dead_letter_topic
            });
            if !is_unchanged && let Ok(own) = name.dead_letter() {
                dead_letter_topics.extend(self.topics.id_of(&own));
            }
        }
        for id in dead_letter_topics {
            let (name, topic) = self.topic_by_id(id).expect("it was just found");
            if follows_cluster(name, topic) {
                let level = self.dead_letter_persistence(name, default);
                has_changed |= self.inherit_persistence(id, level, before);
            }
        }
        has_changed
    }

    /// Returns the level of the dead-letter topic `name`, which is that of its source. A topic that
    /// merely has the matching name is never less durable than the `default`.
    fn dead_letter_persistence(&self, name: &TopicName, default: Persistence) -> Persistence {
        let Some(source) = name.source_of_dead_letters() else { return default };
        match self.highest_persistence(&source) {
            Some(level) if self.is_default_dead_letter_topic(&source, name) => level,
            Some(level) => level.max(default),
            None => default,
        }
    }

    fn inherit_persistence(&mut self, id: TopicId, level: Persistence, before: &Catalog) -> bool {
        let (_, topic) = self.topic_by_id(id).expect("the caller has found it");
        let is_kept = self.has_dead_owner(topic) && before.topic_by_id(id).is_some();
        if is_kept || topic.inherited_persistence() == level {
            return false;
        }
        self.topics.by_id_mut(id).expect("it was just found").set_inherited_persistence(level);
        true
    }
}

/// Returns whether the topic's default level follows the cluster. A companion has the level of its
/// queue instead, and a broker's own audit log never fails over.
fn follows_cluster(name: &TopicName, topic: &Topic) -> bool {
    let is_companion = Companion::of(name).is_some_and(|(kind, _)| kind.includes(topic));
    !(topic.is_stateless() || is_companion || is_audit_topic(name))
}
