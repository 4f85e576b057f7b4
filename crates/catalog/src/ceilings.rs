//! Keeps limits that were set with a wider [`Authority`] in force against a narrower one.
//!
//! A request to raise or remove such a limit is refused. Deleting and recreating its topic or
//! namespace, branching, and creating a topic past its template do not shed it either.

use crate::change::{Change, Stamp};
use crate::settings::authority::{ScopedLimit, exceeds, resolve};
use crate::settings::{Authority, BrokerDefaults, LIMITS, Limit, Limits, TopicSettings};
use crate::{Catalog, Map, ObjectKey};
use danube_core::fault::{Fault, FaultKind};
use danube_core::ids::TopicId;
use danube_core::name::{NamespaceName, SubscriptionName, TopicName};
use std::collections::BTreeMap;

/// The limits of deleted topics and namespaces, until one of the same name is created.
pub(crate) type RetainedLimits = Map<ObjectKey, BTreeMap<Limit, ScopedLimit>>;

impl Catalog {
    /// Checks that `change`, requested with `authority`, lifts no limit of a wider authority.
    ///
    /// # Errors
    /// `Denied` with the ceiling; `Exhausted` for a subscription too many.
    pub fn check_ceilings(
        &self,
        change: &Change,
        authority: Authority,
        broker: &BrokerDefaults,
    ) -> Result<(), Fault> {
        if authority.is_cluster() {
            return Ok(());
        }
        match change {
            Change::SetNamespacePolicies(change) => {
                let object = ObjectKey::Namespace(change.namespace.clone());
                requested(&change.set, change.clear.iter().copied()).try_for_each(|request| {
                    let current = self.namespace_limit(&change.namespace, request.limit);
                    let above = current.above(authority);
                    let ceiling = resolve(request.limit, broker, above, ScopedLimit::default());
                    request.check(
                        &object,
                        current.is_only_set_above(authority),
                        ceiling.value,
                        broker,
                    )
                })
            }
            Change::ConfigureTopic(change) => {
                let object = ObjectKey::Topic(change.topic.clone());
                let namespace = change.topic.namespace();
                for name in self.partitions(&change.topic) {
                    let Some(topic) = self.topic(&name) else { continue };
                    let cleared = change.clear.iter().filter_map(|name| Limit::parse(name).ok());
                    for request in requested(&change.set.limits, cleared) {
                        let current = topic.overrides.scoped_limit(request.limit);
                        let above = current.above(authority);
                        let policy = self.namespace_limit(&namespace, request.limit);
                        let ceiling =
                            resolve(request.limit, broker, policy.above(authority), above);
                        request.check(
                            &object,
                            current.is_only_set_above(authority),
                            ceiling.value,
                            broker,
                        )?;
                    }
                }
                Ok(())
            }
            Change::CreateSubscription(change) => {
                self.check_subscription_count(&change.topic, &change.subscription, broker)
            }
            _ => Ok(()),
        }
    }

    /// Checks that `max_subscriptions_per_topic` leaves room for `subscription` on every partition.
    ///
    /// # Errors
    /// `Exhausted`, naming the limit.
    pub fn check_subscription_count(
        &self,
        base: &TopicName,
        subscription: &SubscriptionName,
        broker: &BrokerDefaults,
    ) -> Result<(), Fault> {
        for name in self.partitions(base) {
            let Some(topic) = self.topic(&name) else { continue };
            let settings = TopicSettings::resolve(self, &name, topic, broker);
            let max = settings.limit(Limit::MaxSubscriptionsPerTopic).value;
            let is_full = max > 0 && topic.subscriptions.size() >= max as usize;
            if is_full && !topic.subscriptions.contains_key(subscription) {
                return Err(Fault::exhausted(format!(
                    "topic `{name}` is at its max_subscriptions_per_topic of {max}; remove a \
                     subscription first"
                )));
            }
        }
        Ok(())
    }

    pub(crate) fn namespace_limit(&self, name: &NamespaceName, limit: Limit) -> ScopedLimit {
        self.namespace(name).map(|found| found.scoped_limit(limit)).unwrap_or_default()
    }

    /// Retains the limits of a namespace that `authority` is about to delete and may not lift.
    pub(crate) fn retain_namespace_limits(&mut self, name: &NamespaceName, authority: Authority) {
        let limits =
            LIMITS.map(|limit| (limit, self.namespace_limit(name, limit).above(authority)));
        self.retain_limits(ObjectKey::Namespace(name.clone()), limits);
    }

    /// Retains the limits of a topic that `authority` is about to delete and may not lift. Those
    /// of its template are left out, because the next topic of that name gets them anyway.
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

    /// Gives a new namespace the limits that were retained for its name.
    pub(crate) fn restore_namespace_limits(&mut self, name: &NamespaceName) {
        let object = ObjectKey::Namespace(name.clone());
        let Some(retained) = self.retained_limits.get(&object).cloned() else { return };
        self.retained_limits.remove_mut(&object);
        let namespace = self.namespace_mut(name).expect("it was just created");
        for (limit, scoped) in retained {
            namespace.update_limit(limit, |_| scoped);
        }
    }

    /// Puts the topics that a change has created, numbered from `first`, under their ceilings.
    pub(crate) fn limit_new_topics(&mut self, first: TopicId, stamp: Stamp) {
        if stamp.authority.is_cluster() && self.retained_limits.is_empty() {
            return;
        }
        let created: Vec<TopicName> =
            self.topics_from(first).map(|(_, name)| name.clone()).collect();
        for name in &created {
            let template = self.template_for(name).map(|(_, found)| found.overrides.limits.clone());
            let retained = self.retained_limits.get(&ObjectKey::Topic(name.base())).cloned();
            let overrides = &mut self.topic_mut(name).expect("it was just created").overrides;
            if !stamp.authority.is_cluster() {
                for limit in LIMITS {
                    let cluster = template.as_ref().and_then(|limits| limits.get(limit));
                    let inherited = ScopedLimit { cluster, ..ScopedLimit::default() };
                    // What a branch copies from its source counts as set by its creator.
                    overrides.update_limit(limit, |copied| {
                        inherited.with(stamp.authority, copied.value())
                    });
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

/// A request to set one limit, or to unset it.
struct LimitRequest {
    limit: Limit,
    value: Option<u32>,
}

fn requested(
    set: &Limits,
    cleared: impl Iterator<Item = Limit>,
) -> impl Iterator<Item = LimitRequest> {
    let set = set.iter().map(|(limit, value)| LimitRequest { limit, value: Some(value) });
    set.chain(cleared.map(|limit| LimitRequest { limit, value: None }))
}

impl LimitRequest {
    /// Refuses a value above `ceiling`, and unsetting where only a wider authority has set a value.
    fn check(
        &self,
        object: &ObjectKey,
        is_only_set_above: bool,
        ceiling: u32,
        broker: &BrokerDefaults,
    ) -> Result<(), Fault> {
        let name = self.limit.as_str();
        let why = match self.value {
            Some(value) if exceeds(broker.capped(self.limit, value), ceiling) => format!(
                "{name} of {object} cannot be {value}: an administrator of a wider scope, or the \
                 broker's configuration, limits it to {ceiling}; give 1 to {ceiling}"
            ),
            None if is_only_set_above => format!(
                "{name} of {object} cannot be unset: an administrator of a wider scope has set it"
            ),
            _ => return Ok(()),
        };
        Err(Fault::new(FaultKind::Denied, why))
    }
}
