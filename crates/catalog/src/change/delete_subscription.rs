//! Removes a subscription.

use super::{Outcome, Stamp, TopicRef};
use crate::footprint::subscription_bytes;
use crate::{Catalog, ORDER_LEVEL};
use danube_core::fault::Fault;
use danube_core::ids::Offset;
use danube_core::name::{SubscriptionName, TopicName};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// Labels for the possible outcomes of this change. Tests check that each one is reached.
pub(super) const OUTCOMES: &[&str] = &[
    "deleted",
    "deleted on partitions",
    "unknown topic: not_found",
    "unknown subscription: not_found",
];

/// The format level from which an exporter's subscription does not count as a topic's last.
const EXPORT_LEVEL: u32 = 19;

/// Removes a subscription with its failure policy, from a topic or from all its partitions that
/// have it.
///
/// ```
/// # use danube_core::{FaultKind, SubscriptionName, TopicName, WallMs};
/// # use danube_catalog::{Catalog, change::*};
/// let delete = DeleteSubscription {
///     topic: TopicName::parse("/default/jobs")?,
///     subscription: SubscriptionName::parse("workers")?,
///     ends: Default::default(),
/// };
/// let command = Command::new(delete.into(), WallMs(5));
/// let fault = Catalog::default().apply(&command).expect_err("no such topic");
/// assert_eq!(fault.kind, FaultKind::NotFound);
/// # Ok::<(), danube_core::Fault>(())
/// ```
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct DeleteSubscription {
    /// Name of a plain topic, of one partition, or of a partitioned topic (all its partitions).
    pub topic: TopicName,
    pub subscription: SubscriptionName,
    /// Current end offset by partition. If the last subscription is deleted, messages from there on
    /// are kept for the next one. Requires format level 7.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub ends: BTreeMap<TopicName, Offset>,
}

impl DeleteSubscription {
    pub(super) fn apply(&self, catalog: &mut Catalog, _: Stamp) -> Result<Outcome, Fault> {
        let partitions = catalog.partitions(&self.topic);
        if partitions.is_empty() {
            return Err(Fault::not_found(format!("topic `{}` does not exist", self.topic)));
        }
        // A lone broker may stay at a lower level, but has no older replica that would disagree.
        let knows_exports = catalog.level >= EXPORT_LEVEL || catalog.brokers().count() <= 1;
        let retires = catalog.has_safe_defaults();
        let remembers_deletions = catalog.level >= ORDER_LEVEL && !retires;
        let mut deleted = Vec::new();
        for name in partitions {
            let topic = catalog.topic_mut(&name).expect("the catalog listed it");
            if let Some(existing) = topic.subscriptions.get(&self.subscription) {
                let id = existing.id;
                let bytes = subscription_bytes(existing);
                let was_export = topic.is_for_export(&self.subscription);
                topic.subscriptions.remove_mut(&self.subscription);
                if retires {
                    topic.retire(&self.subscription);
                }
                let was_last = if knows_exports {
                    !was_export && !topic.is_subscribed()
                } else {
                    topic.subscriptions.is_empty()
                };
                match self.ends.get(&name) {
                    Some(end) if was_last => topic.unsubscribed_from = *end,
                    Some(end) if remembers_deletions && !was_export => {
                        topic.remember_deletion(&self.subscription, *end);
                    }
                    _ => {}
                }
                deleted.push((TopicRef { name: name.clone(), id: topic.id }, id));
                catalog.footprints.resize_subscriptions(&name, bytes, 0);
                catalog.end_pattern_records(&name, &self.subscription);
            }
        }
        if deleted.is_empty() {
            return Err(Fault::not_found(format!(
                "topic `{}` has no subscription `{}`",
                self.topic, self.subscription
            )));
        }
        catalog.prune_pause(&self.topic);
        Ok(Outcome::SubscriptionDeleted { deleted })
    }
}
