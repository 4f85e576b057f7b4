//! Sets a subscription's order and filter, and creates the subscription if it is missing.

use super::{CreateSubscription, Outcome, Stamp, TopicRef};
use crate::footprint::filter_bytes;
use crate::{Catalog, Subscription};
use danube_core::{AttributeFilter, Fault, Offset, SubscriptionName, SubscriptionType, TopicName};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::sync::Arc;

/// Labels for the possible outcomes of this change. Tests check that each one is reached.
pub(super) const OUTCOMES: &[&str] = &[
    "created",
    "changed",
    "unknown topic: not_found",
    "one partition: invalid",
    "filter: invalid",
    "not reliable: precondition",
];

/// Changes a subscription on all partitions of a topic, and creates it on those that lack it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ConfigureSubscription {
    pub topic: TopicName,
    pub subscription: SubscriptionName,
    /// `None` keeps the type, and makes a new subscription shared. Before it changes a type, the
    /// broker must check that no consumer is connected.
    pub kind: Option<SubscriptionType>,
    /// As in [`CreateSubscription`].
    pub starts: BTreeMap<TopicName, Offset>,
    pub set: SubscriptionUpdate,
}

/// New values for a subscription's order and filter. An absent one stays as it is.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct SubscriptionUpdate {
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ordered: Option<bool>,
    /// Whether the subscription is exempt from an audit log's order. Needs format level 23.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub unordered: Option<bool>,
    /// Replaces the whole filter. An empty one removes it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub filter: Option<Arc<AttributeFilter>>,
}

impl SubscriptionUpdate {
    /// Returns the values that `record` has.
    pub(super) fn of(record: &Subscription) -> SubscriptionUpdate {
        SubscriptionUpdate {
            ordered: Some(record.is_ordered),
            unordered: Some(record.is_unordered),
            filter: record.filter.clone(),
        }
    }

    /// Returns the update for a user who sets `ordered` on a subscription of `topic`. In an audit
    /// log, `false` also exempts it from the log's order.
    pub fn of_order(catalog: &Catalog, topic: &TopicName, ordered: Option<bool>) -> Self {
        let is_exempt = ordered == Some(false) && catalog.orders_as_audit_log(topic);
        SubscriptionUpdate { ordered, unordered: is_exempt.then_some(true), filter: None }
    }

    pub fn is_empty(&self) -> bool {
        *self == SubscriptionUpdate::default()
    }

    /// Applies the values to the subscription `name` of `partition`. Both must exist.
    pub(super) fn apply(
        &self,
        catalog: &mut Catalog,
        partition: &TopicName,
        name: &SubscriptionName,
    ) -> Result<(), Fault> {
        let topic = catalog.topic_mut(partition).expect("the caller has found the topic");
        let record = topic.subscriptions.get_mut(name).expect("the caller has created it");
        record.is_ordered = self.ordered.unwrap_or(record.is_ordered);
        record.is_unordered = !record.is_ordered && self.unordered.unwrap_or(record.is_unordered);
        record.may_have_workflows &= !record.is_ordered && !record.is_unordered;
        let Some(filter) = &self.filter else { return Ok(()) };
        filter.check()?;
        let before = filter_bytes(record.filter.as_deref());
        record.filter = (!filter.0.is_empty()).then(|| Arc::clone(filter));
        catalog.footprints.resize_subscriptions(partition, before, filter_bytes(Some(filter)));
        Ok(())
    }
}

impl ConfigureSubscription {
    pub(super) fn apply(&self, catalog: &mut Catalog, stamp: Stamp) -> Result<Outcome, Fault> {
        if let Some((base, _)) = self.topic.partition() {
            return Err(Fault::invalid(format!(
                "a subscription's order and filter cover all partitions; name the topic `{base}`"
            )));
        }
        let existing = catalog.subscription(&self.topic, &self.subscription);
        let kind = self.kind.or(existing.map(|record| record.kind));
        // Partitions that lack the subscription get the values that the others keep.
        let set = SubscriptionUpdate {
            ordered: self.set.ordered.or(existing.map(|record| record.is_ordered)),
            unordered: self.set.unordered.or(existing.map(|record| record.is_unordered)),
            filter: self.set.filter.clone().or_else(|| existing?.filter.clone()),
        };
        let create = CreateSubscription {
            topic: self.topic.clone(),
            subscription: self.subscription.clone(),
            kind: kind.unwrap_or(SubscriptionType::Shared),
            starts: self.starts.clone(),
        };
        create.apply(catalog, stamp)?;
        let mut topics = Vec::new();
        for name in catalog.partitions(&self.topic) {
            set.apply(catalog, &name, &self.subscription)?;
            let id = catalog.topic(&name).expect("the catalog listed it").id;
            topics.push(TopicRef { name, id });
        }
        Ok(Outcome::DispatchConfigSet { topics })
    }
}

impl Catalog {
    /// Returns the change that lets a subscription of the partition `name` go on with its
    /// workflows, if it [may have had them](Subscription::may_have_workflows) before the upgrade.
    pub fn exemption_for_workflows(
        &self,
        name: &TopicName,
        subscription: &SubscriptionName,
    ) -> Option<ConfigureSubscription> {
        let topic = self.topic(name).filter(|topic| !self.topic_order(topic).is_ordered)?;
        topic.subscriptions.get(subscription).filter(|record| record.may_have_workflows)?;
        Some(ConfigureSubscription {
            topic: name.base(),
            subscription: subscription.clone(),
            kind: None,
            starts: BTreeMap::new(),
            set: SubscriptionUpdate { unordered: Some(true), ..SubscriptionUpdate::default() },
        })
    }
}
