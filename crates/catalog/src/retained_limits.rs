//! Prevents an administrator from escaping a limit that was set with a wider [`Authority`] by
//! deleting and recreating a topic or namespace, by branching a topic, or by creating a topic that
//! bypasses its template.

use crate::limits::{Authority, LIMITS, Limit, ScopedLimit};
use crate::{Catalog, Map, ObjectKey};
use danube_core::ids::TopicId;
use danube_core::name::{NamespaceName, TopicName};
use std::collections::BTreeMap;

/// The limits of deleted topics and namespaces, kept until an object of the same name is created
/// again.
pub(crate) type RetainedLimits = Map<ObjectKey, BTreeMap<Limit, ScopedLimit>>;

impl Catalog {
    /// Saves the limits that were set with a wider scope than `authority` before the namespace is
    /// deleted, so that recreating it restores them.
    pub(crate) fn retain_namespace_limits(&mut self, name: &NamespaceName, authority: Authority) {
        let limits =
            LIMITS.map(|limit| (limit, self.namespace_limit(name, limit).above(authority)));
        self.retain_limits(ObjectKey::Namespace(name.clone()), limits);
    }

    /// Saves the limits that were set with a wider scope than `authority` before the topic is
    /// deleted, so that recreating it restores them. Limits from its template are skipped, because
    /// a recreated topic gets them anyway.
    pub(crate) fn retain_topic_limits(&mut self, name: &TopicName, authority: Authority) {
        let Some(topic) = self.topic(name).filter(|_| !authority.is_cluster()) else { return };
        let template = self.template_for(name).map(|(_, template)| &template.overrides);
        let limits = LIMITS.map(|limit| {
            let above = topic.overrides.scoped_limit(limit).above(authority);
            let is_inherited = template.is_some_and(|given| given.scoped_limit(limit) == above);
            (limit, if is_inherited { ScopedLimit::default() } else { above })
        });
        self.retain_limits(ObjectKey::Topic(name.base()), limits);
    }

    fn retain_limits(&mut self, object: ObjectKey, limits: [(Limit, ScopedLimit); LIMITS.len()]) {
        let set: BTreeMap<_, _> =
            limits.into_iter().filter(|(_, scoped)| scoped.value().is_some()).collect();
        if !set.is_empty() {
            self.retained_limits.insert_mut(object, set);
        }
    }

    /// Restores the limits saved from a deleted namespace on a new namespace of the same name.
    pub(crate) fn restore_namespace_limits(&mut self, name: &NamespaceName) {
        let object = ObjectKey::Namespace(name.clone());
        let Some(retained) = self.retained_limits.get(&object).cloned() else { return };
        self.retained_limits.remove_mut(&object);
        let namespace = self.namespace_mut(name).expect("it was just created");
        for (limit, scoped) in retained {
            namespace.update_limit(limit, |_| scoped);
        }
    }

    /// Gives a topic that was restored from a backup the limits that were saved under its name.
    pub(crate) fn limit_restored_topic(&mut self, name: &TopicName) {
        let object = ObjectKey::Topic(name.clone());
        let Some(retained) = self.retained_limits.get(&object).cloned() else { return };
        self.retained_limits.remove_mut(&object);
        for partition in self.partitions(name) {
            let topic = self.topic_mut(&partition).expect("the catalog listed it");
            for (limit, scoped) in &retained {
                topic.overrides.update_limit(*limit, |_| *scoped);
            }
        }
    }

    /// Applies template limits, and limits saved from deleted topics of the same name, to the
    /// topics that a change has just created (IDs from `first`).
    pub(crate) fn limit_new_topics(&mut self, first: TopicId, authority: Authority) {
        if authority.is_cluster() && self.retained_limits.is_empty() {
            return;
        }
        let created: Vec<TopicName> =
            self.topics_from(first).map(|(_, name)| name.clone()).collect();
        for name in &created {
            let template = self.template_for(name).map(|(_, found)| found.overrides.limits.clone());
            let retained = self.retained_limits.get(&ObjectKey::Topic(name.base())).cloned();
            let overrides = &mut self.topic_mut(name).expect("it was just created").overrides;
            if !authority.is_cluster() {
                for limit in LIMITS {
                    let cluster = template.as_ref().and_then(|limits| limits.get(limit));
                    let inherited = ScopedLimit { cluster, ..ScopedLimit::default() };
                    // Limits that a branch copies from its source count as set by the branch's
                    // creator.
                    overrides
                        .update_limit(limit, |copied| inherited.with(authority, copied.value()));
                }
            }
            for (limit, scoped) in retained.into_iter().flatten() {
                overrides.update_limit(limit, |own| ScopedLimit {
                    cluster: scoped.cluster.or(own.cluster),
                    namespace: scoped.namespace.or(own.namespace),
                    topic: own.topic,
                });
            }
        }
        for name in &created {
            self.retained_limits.remove_mut(&ObjectKey::Topic(name.base()));
        }
    }
}
