//! Decides which order a subscription keeps beyond that of its type.

use crate::{Catalog, Companion, ObjectKey, Subscription, Topic};
use danube_core::key_moves::PartitionHistory;
use danube_core::{Fault, Intent, SubscriptionName, SubscriptionType, TopicName, WallMs};
use serde_json::Value;
use std::collections::BTreeSet;

/// Producers create a topic's partitions one by one. Those that follow each other within this many
/// milliseconds count as created together.
const CREATED_TOGETHER_MS: u64 = 1_000;

/// What a topic or a subscription says about order.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Order {
    /// Whether one message of a partition is in flight at a time.
    pub is_ordered: bool,
    /// Whether the order of an audit log applies.
    pub is_audit_log: bool,
}

/// A subscription's own settings for order.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct DeclaredOrder {
    is_ordered: bool,
    is_unordered: bool,
}

impl Order {
    /// Returns the order of a subscription of the type `kind`, if `self` is that of its topic.
    #[must_use]
    pub fn of_subscription(self, kind: SubscriptionType, declared: DeclaredOrder) -> Order {
        let is_audit_log = self.is_audit_log && !declared.is_unordered;
        let has_no_order_by_type = kind == SubscriptionType::Shared;
        Order {
            is_ordered: self.is_ordered
                || declared.is_ordered
                || (is_audit_log && has_no_order_by_type),
            is_audit_log,
        }
    }

    /// Returns whether a message that is parked or not due holds back later ones.
    pub fn waits_for_parked(self) -> bool {
        self.is_ordered || self.is_audit_log
    }
}

impl Subscription {
    pub fn declared_order(&self) -> DeclaredOrder {
        DeclaredOrder { is_ordered: self.is_ordered, is_unordered: self.is_unordered }
    }
}

impl Topic {
    fn has_audit_log_intent(&self) -> bool {
        self.settings.as_ref().is_some_and(|settings| settings.intent == Intent::AuditLog)
    }

    /// Returns whether the record needs format level 23 for what it says about order.
    pub(crate) fn has_new_order_fields(&self) -> bool {
        self.subscriptions.values().any(|record| record.is_unordered || record.may_have_workflows)
            || self.branch_of.as_ref().is_some_and(|branch| branch.partition_since.is_some())
    }

    /// Returns when this partition began to take keys. A branch has its source's history.
    pub(crate) fn partition_since(&self) -> WallMs {
        let inherited = self.branch_of.as_ref().and_then(|branch| branch.partition_since);
        inherited.unwrap_or(self.created_at)
    }
}

impl Catalog {
    /// Returns the order that `topic` gives its subscriptions.
    pub fn topic_order(&self, topic: &Topic) -> Order {
        Order {
            is_ordered: topic.overrides.ordered == Some(true),
            is_audit_log: self.has_safe_defaults() && topic.has_audit_log_intent(),
        }
    }

    /// Returns the order of the subscription `name`. A missing one counts as a new shared one.
    pub fn order(&self, topic: &Topic, name: &SubscriptionName) -> Order {
        let record = topic.subscriptions.get(name);
        self.topic_order(topic).of_subscription(
            record.map_or(SubscriptionType::Shared, |record| record.kind),
            record.map(Subscription::declared_order).unwrap_or_default(),
        )
    }

    /// Returns whether a subscription of the topic `name` has an audit log's order by default.
    pub fn orders_as_audit_log(&self, name: &TopicName) -> bool {
        self.first_partition(name).is_some_and(|topic| self.topic_order(topic).is_audit_log)
    }

    /// Fails if the subscription waits for parked messages, and so cannot run workflows.
    pub fn check_runs_workflows(
        &self,
        name: &TopicName,
        subscription: &SubscriptionName,
    ) -> Result<(), Fault> {
        let order = self.topic(name).map(|topic| self.order(topic, subscription));
        let Some(order) = order.filter(|order| order.waits_for_parked()) else { return Ok(()) };
        let way_out = if order.is_audit_log {
            format!(
                ", or give up the audit log's order with `danube ctl topics create-subscription \
                 {} -s {subscription} --no-ordered`",
                name.base()
            )
        } else {
            String::new()
        };
        Err(Fault::precondition(format!(
            "subscription `{subscription}` of `{name}` is ordered, so it cannot run a workflow: \
             each of its waits would stop all later messages. Use a plain handler, which can \
             submit a workflow's task to another queue{way_out}"
        )))
    }

    /// Returns the partition counts that the topic `base` has had.
    pub fn partition_history(&self, base: &TopicName) -> PartitionHistory {
        let partitions = self.partitions(base);
        let created =
            partitions.iter().filter_map(|name| Some(self.topic(name)?.partition_since()));
        let is_declared = self.partition_count(base).is_some();
        PartitionHistory::of(created, if is_declared { 0 } else { CREATED_TOGETHER_MS })
    }

    /// Exempts a subscription from its audit log's order if a manifest declares `ordered: false`.
    /// The catalog does not know which subscription has a log's workflows, so it marks them all.
    /// Every audit log counts as changed, so that its owner applies the order.
    pub(crate) fn adopt_audit_log_order(&mut self) {
        let audit_logs = self.topics().filter(|(_, topic)| topic.has_audit_log_intent());
        let audit_logs: Vec<TopicName> = audit_logs.map(|(name, _)| name.clone()).collect();
        let has_steps = |name: &&TopicName| {
            self.topic(name).and_then(|topic| self.companion(topic.id, Companion::Steps)).is_some()
        };
        let with_workflows: BTreeSet<TopicName> =
            audit_logs.iter().filter(has_steps).map(TopicName::base).collect();
        for name in &audit_logs {
            let base = name.base();
            let topic = self.topic(name).filter(|topic| topic.overrides.ordered != Some(true));
            let subscriptions = topic.into_iter().flat_map(|topic| topic.subscriptions.keys());
            let declared: Vec<(SubscriptionName, bool)> = subscriptions
                .map(|own| (own.clone(), self.is_declared_unordered(&base, own)))
                .collect();
            let Some(topic) = self.topic_mut(name) else { continue };
            for (subscription, is_unordered) in declared {
                if let Some(record) = topic.subscriptions.get_mut(&subscription)
                    && !record.is_ordered
                {
                    record.is_unordered = is_unordered;
                    record.may_have_workflows = !is_unordered && with_workflows.contains(&base);
                }
            }
        }
    }

    fn is_declared_unordered(&self, topic: &TopicName, subscription: &SubscriptionName) -> bool {
        let key = ObjectKey::Subscription(topic.clone(), subscription.clone());
        let mut records = self.owners().filter_map(|(_, objects)| objects.get(&key));
        records.any(|record| record.fields.get("ordered") == Some(&Value::Bool(false)))
    }
}
