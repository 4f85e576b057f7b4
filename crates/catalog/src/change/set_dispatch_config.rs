//! Limits a subscription's in-flight deliveries.

use super::{Outcome, Stamp, TopicRef};
use crate::Catalog;
use danube_core::fault::Fault;
use danube_core::intent::Delivery;
use danube_core::name::{SubscriptionName, TopicName};
use serde::{Deserialize, Serialize};

/// Labels for the possible outcomes of this change. Tests check that each one is reached.
pub(super) const OUTCOMES: &[&str] = &[
    "set",
    "set on partitions",
    "unknown topic: not_found",
    "unknown subscription: not_found",
    "not reliable: precondition",
    "window: invalid",
];

/// The highest allowed value of a subscription's in-flight limit, `max_unacked_messages`.
pub const UNACKED_MESSAGES_MAX: u32 = 10_000;

/// Sets a subscription's in-flight limit on a topic, or on each partition that has the
/// subscription.
///
/// ```
/// # use danube_core::{FaultKind, SubscriptionName, TopicName, WallMs};
/// # use danube_catalog::{Catalog, change::*};
/// let set = SetDispatchConfig {
///     topic: TopicName::parse("/default/jobs")?,
///     subscription: SubscriptionName::parse("workers")?,
///     max_unacked_messages: Some(256),
/// };
/// let command = Command::new(set.into(), WallMs(5));
/// let fault = Catalog::default().apply(&command).expect_err("no such topic");
/// assert_eq!(fault.kind, FaultKind::NotFound);
/// # Ok::<(), danube_core::Fault>(())
/// ```
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct SetDispatchConfig {
    /// Name of a plain topic, of one partition, or of a partitioned topic (all its partitions).
    pub topic: TopicName,
    pub subscription: SubscriptionName,
    /// Maximum number of delivered but unacknowledged messages, 1 to [`UNACKED_MESSAGES_MAX`].
    /// `None` returns to the broker's default, and needs format level 23.
    pub max_unacked_messages: Option<u32>,
}

impl SetDispatchConfig {
    pub(super) fn apply(&self, catalog: &mut Catalog, _: Stamp) -> Result<Outcome, Fault> {
        let partitions = catalog.partitions(&self.topic);
        if partitions.is_empty() {
            return Err(Fault::not_found(format!("topic `{}` does not exist", self.topic)));
        }
        if let Some(window) = self.max_unacked_messages
            && !(1..=UNACKED_MESSAGES_MAX).contains(&window)
        {
            return Err(Fault::invalid(format!(
                "max_unacked_messages of subscription `{}` on `{}` cannot be `{window}`; give 1 to \
                 {UNACKED_MESSAGES_MAX}",
                self.subscription, self.topic
            )));
        }
        let mut topics = Vec::new();
        for name in partitions {
            let topic = catalog.topic_mut(&name).expect("the catalog listed it");
            if topic.delivery == Delivery::NonReliable {
                return Err(Fault::precondition(format!(
                    "topic `{name}` is NonReliable: it does not wait for acks, so subscription \
                     `{}` can have no max_unacked_messages",
                    self.subscription
                )));
            }
            if let Some(existing) = topic.subscriptions.get_mut(&self.subscription) {
                existing.max_unacked_messages = self.max_unacked_messages;
                topics.push(TopicRef { name, id: topic.id });
            }
        }
        if topics.is_empty() {
            return Err(Fault::not_found(format!(
                "topic `{}` has no subscription `{}`; create the subscription first",
                self.topic, self.subscription
            )));
        }
        Ok(Outcome::DispatchConfigSet { topics })
    }
}
