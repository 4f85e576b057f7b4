//! Creates a subscription before any consumer attaches.

use super::{Outcome, Stamp, TopicRef};
use crate::Catalog;
use danube_core::fault::Fault;
use danube_core::ids::Offset;
use danube_core::intent::Delivery;
use danube_core::name::{SubscriptionName, TopicName};
use danube_core::policy::SubscriptionType;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// Labels for the possible outcomes of this change. Tests check that each one is reached.
pub(super) const OUTCOMES: &[&str] = &[
    "created",
    "created on partitions",
    "type set",
    "unchanged",
    "unknown topic: not_found",
    "not reliable: precondition",
];

/// Creates a subscription on a topic or all its partitions, with the topic's failure policy. An
/// existing one changes to the given type; the broker must first check that no consumer is
/// connected.
///
/// ```
/// # use danube_core::{FaultKind, SubscriptionName, SubscriptionType, TopicName, WallMs};
/// # use danube_catalog::{Catalog, change::*};
/// let create = CreateSubscription {
///     topic: TopicName::parse("/default/jobs")?,
///     subscription: SubscriptionName::parse("workers")?,
///     kind: SubscriptionType::Shared,
///     starts: Default::default(),
/// };
/// let command = Command::new(create.into(), WallMs(5));
/// let fault = Catalog::default().apply(&command).expect_err("no such topic");
/// assert_eq!(fault.kind, FaultKind::NotFound);
/// # Ok::<(), danube_core::Fault>(())
/// ```
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct CreateSubscription {
    /// Name of a plain topic, of one partition, or of a partitioned topic (all its partitions).
    pub topic: TopicName,
    pub subscription: SubscriptionName,
    /// Subscription type, which decides how messages are distributed among consumers.
    pub kind: SubscriptionType,
    /// Start offset by partition; 0 for partitions not listed.
    pub starts: BTreeMap<TopicName, Offset>,
}

impl CreateSubscription {
    pub(super) fn apply(&self, catalog: &mut Catalog, stamp: Stamp) -> Result<Outcome, Fault> {
        let partitions = catalog.partitions(&self.topic);
        if partitions.is_empty() {
            return Err(Fault::not_found(format!("topic `{}` does not exist", self.topic)));
        }
        let mut topics = Vec::new();
        for name in partitions {
            let topic = catalog.topic_mut(&name).expect("the catalog listed it");
            if topic.delivery == Delivery::NonReliable {
                return Err(Fault::precondition(format!(
                    "topic `{name}` is NonReliable: its subscriptions exist only while a \
                     consumer is connected and cannot be created in advance"
                )));
            }
            if let Some(existing) = topic.subscriptions.get_mut(&self.subscription) {
                existing.kind = self.kind;
                continue;
            }
            let start = self.starts.get(&name).copied().unwrap_or(Offset(0));
            let id = topic.id;
            catalog.insert_subscription(&name, &self.subscription, self.kind, start, stamp.at)?;
            topics.push(TopicRef { id, name });
        }
        Ok(Outcome::SubscriptionCreated { topics })
    }
}
