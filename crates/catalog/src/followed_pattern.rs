//! Decides which topics are new to a consumer that follows a pattern.
//!
//! Topic IDs increase with creation, so the answer is one ID. A
//! [record](crate::pattern_records) stores it, and so do the pattern's subscriptions. Only those
//! from before format level 22 are compared with topics by their creation times.

use crate::access::Permission;
use crate::security::{Principal, Scope, Target};
use crate::topic_role::overlaps;
use crate::{Catalog, Topic};
use danube_core::clock::is_in_future;
use danube_core::{
    Delivery, NamespaceName, SubscriptionName, TopicId, TopicName, TopicPattern, WallMs,
};

/// A pattern, with the subscription and the rights of the consumer that follows it.
#[derive(Debug, Clone)]
pub struct FollowedPattern {
    pub pattern: TopicPattern,
    pub subscription: SubscriptionName,
    /// The principal whose bindings limit the consumer; `None` if it may do everything.
    pub principal: Option<Principal>,
}

impl FollowedPattern {
    /// Returns the lowest ID of the topics that are new to the pattern, which is the next ID if it
    /// has not been followed yet. Takes time linear in the number of matching topics.
    pub fn first_new_topic(&self, catalog: &Catalog, now: WallMs) -> TopicId {
        let mut first = self.recorded(catalog).unwrap_or(catalog.next_topic());
        let mut since: Option<WallMs> = None;
        for (name, topic) in self.candidates(catalog) {
            let Some(stored) = topic.subscriptions.get(&self.subscription) else { continue };
            if !self.covers(catalog, name) {
                continue;
            }
            match stored.first_new_topic {
                Some(id) => first = first.min(id),
                None => since = since.into_iter().chain([stored.created_at]).min(),
            }
        }
        let Some(since) = since else { return first };
        // If the clock has been set back since then, the order is unknown. All topics then count as
        // new, so that no message is skipped.
        if is_in_future(since, now) {
            return TopicId(0);
        }
        let later = self
            .candidates(catalog)
            .filter(|(name, topic)| since <= topic.created_at && self.covers(catalog, name));
        later.map(|(_, topic)| topic.id).fold(first, TopicId::min)
    }

    /// Returns whether the pattern needs no new record. At the limit, a subscription stands in for
    /// one, so that consumers do not evict each other's records whenever they subscribe.
    pub fn is_stored(&self, catalog: &Catalog) -> bool {
        if self.recorded(catalog).is_some() {
            return true;
        }
        let owner = self.record_owners(catalog).into_iter().next();
        owner.is_none_or(|owner| catalog.has_full_pattern_records(owner.as_ref()))
            && self.candidates(catalog).any(|(name, topic)| {
                let stored = topic.subscriptions.get(&self.subscription);
                stored.is_some_and(|stored| stored.first_new_topic.is_some())
                    && topic.delivery == Delivery::Reliable
                    && self.covers(catalog, name)
            })
    }

    /// Returns the namespaces whose records the consumer may read and add to, the preferred one
    /// first. These are the ones in which it may consume from a topic that would match. `None`
    /// stands for the records of the cluster, and needs a right that no namespace limits.
    pub(crate) fn record_owners(&self, catalog: &Catalog) -> Vec<Option<NamespaceName>> {
        let named = self.pattern.namespace();
        let mut granted = Vec::new();
        match &self.principal {
            None => granted.push(None),
            Some(principal) => {
                for scope in catalog.scopes_with(principal, Permission::Consume) {
                    match scope {
                        Scope::Cluster => granted.push(None),
                        Scope::Namespace(own) if named.as_ref().is_none_or(|name| name == own) => {
                            granted.push(Some(own.clone()));
                        }
                        Scope::Topic(own) if overlaps(own, &self.pattern) => {
                            granted.push(own.namespace());
                        }
                        Scope::Namespace(_) | Scope::Topic(_) => {}
                    }
                }
            }
        }
        if named.is_some() && granted.contains(&None) {
            granted.insert(0, named);
        }
        granted.retain(|owner| owner.as_ref().is_none_or(|name| catalog.namespace(name).is_some()));
        granted
    }

    fn recorded(&self, catalog: &Catalog) -> Option<TopicId> {
        let owners = self.record_owners(catalog);
        let records = owners.iter().flat_map(|owner| catalog.pattern_records(owner.as_ref()));
        let own = records.filter(|record| {
            record.subscription == self.subscription && record.pattern == self.pattern
        });
        own.map(|record| record.first_new_topic).min()
    }

    fn covers(&self, catalog: &Catalog, name: &TopicName) -> bool {
        catalog.pattern_selects(&self.pattern, name)
            && self.principal.as_ref().is_none_or(|principal| {
                catalog.allows(principal, Permission::Consume, Target::Topic(name))
            })
    }

    /// Returns the topics whose names begin like the pattern.
    fn candidates<'a>(
        &self,
        catalog: &'a Catalog,
    ) -> Box<dyn Iterator<Item = (&'a TopicName, &'a Topic)> + 'a> {
        let fixed = self.pattern.as_str().split('*').next().unwrap_or_default();
        let fixed = fixed.trim_end_matches('/');
        if TopicName::parse(fixed).is_ok() {
            return Box::new(catalog.topics_with_prefix(fixed.to_owned(), ""));
        }
        match self.pattern.namespace() {
            // `-` is the lowest character that a name may have.
            Some(namespace) => Box::new(catalog.topics_with_prefix(format!("/{namespace}/"), "-")),
            None => Box::new(catalog.topics()),
        }
    }
}
