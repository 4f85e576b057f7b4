//! Sets a subscription's redelivery and dead-letter policy.

use super::{Outcome, Stamp, TopicRef};
use crate::{Catalog, POLICIES_AHEAD_MAX};
use danube_core::fault::Fault;
use danube_core::intent::{Delivery, PoisonPolicy};
use danube_core::name::{SubscriptionName, TopicName};
use danube_core::policy::FailurePolicy;
use serde::{Deserialize, Serialize};

/// Labels for the possible outcomes of this change. Tests check that each one is reached.
pub(super) const OUTCOMES: &[&str] = &[
    "set",
    "set on partitions",
    "set in advance",
    "unknown topic: not_found",
    "not reliable: precondition",
    "policy: invalid",
    "own dead letters: invalid",
    "no dead-letter topic: precondition",
    "dead letters partitioned: precondition",
    "dead letters not reliable: precondition",
    "too many pending policies: precondition",
];

/// Sets a subscription's failure policy on a topic or all its partitions. If the subscription does
/// not exist yet, the policy applies when it is created.
///
/// ```
/// # use danube_core::{FailurePolicy, FaultKind, SubscriptionName, TopicName, WallMs};
/// # use danube_catalog::{Catalog, change::*};
/// let set = SetFailurePolicy {
///     topic: TopicName::parse("/default/jobs")?,
///     subscription: SubscriptionName::parse("workers")?,
///     policy: FailurePolicy::default(),
///     by_hand: true,
/// };
/// let command = Command::new(set.into(), WallMs(5));
/// let fault = Catalog::default().apply(&command).expect_err("no such topic");
/// assert_eq!(fault.kind, FaultKind::NotFound);
/// # Ok::<(), danube_core::Fault>(())
/// ```
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct SetFailurePolicy {
    /// Name of a plain topic, of one partition, or of a partitioned topic (all its partitions).
    pub topic: TopicName,
    pub subscription: SubscriptionName,
    pub policy: FailurePolicy,
    /// Whether an operator set the policy explicitly, so that it survives a change of the topic's
    /// intent. Requires format level 5.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub by_hand: bool,
}

impl SetFailurePolicy {
    pub(super) fn apply(&self, catalog: &mut Catalog, _: Stamp) -> Result<Outcome, Fault> {
        let partitions = catalog.partitions(&self.topic);
        if partitions.is_empty() {
            return Err(Fault::not_found(format!("topic `{}` does not exist", self.topic)));
        }
        self.policy.check()?;
        self.check_dead_letters(catalog, &partitions)?;
        let mut topics = Vec::with_capacity(partitions.len());
        for name in partitions {
            topics.push(self.set(catalog, name)?);
        }
        Ok(Outcome::FailurePolicySet { topics })
    }

    fn set(&self, catalog: &mut Catalog, name: TopicName) -> Result<TopicRef, Fault> {
        let topic = catalog.topic_mut(&name).expect("the catalog listed it");
        if topic.delivery == Delivery::NonReliable {
            return Err(Fault::precondition(format!(
                "topic `{name}` is NonReliable: it never redelivers messages, so subscription \
                 `{}` can have no failure policy",
                self.subscription
            )));
        }
        let subscription = self.subscription.clone();
        let policy = self.policy.clone();
        if let Some(existing) = topic.subscriptions.get_mut(&subscription) {
            existing.failure_policy = Some(policy);
            existing.policy_set_manually |= self.by_hand;
        } else if topic.pending_policies.contains_key(&subscription)
            || topic.pending_policies.size() < POLICIES_AHEAD_MAX
        {
            topic.pending_policies.insert_mut(subscription, policy);
        } else {
            return Err(Fault::at_limit(format!(
                "topic `{name}` has {POLICIES_AHEAD_MAX} failure policies for subscriptions \
                     that do not exist; create subscription `{subscription}` first"
            )));
        }
        Ok(TopicRef { name, id: topic.id })
    }

    fn check_dead_letters(&self, catalog: &Catalog, sources: &[TopicName]) -> Result<(), Fault> {
        let Some(target) = &self.policy.dead_letter_topic else { return Ok(()) };
        if self.policy.poison_policy != PoisonPolicy::DeadLetter {
            return Ok(());
        }
        if sources.contains(target) {
            return Err(Fault::invalid(format!(
                "topic `{target}` cannot be its own dead-letter topic; name another"
            )));
        }
        match catalog.topic(target) {
            Some(topic) if topic.delivery == Delivery::Reliable => Ok(()),
            Some(_) => Err(Fault::precondition(format!(
                "dead-letter topic `{target}` is NonReliable and would lose the dead letters; \
                 name a Reliable one"
            ))),
            None if !catalog.partitions(target).is_empty() => Err(Fault::precondition(format!(
                "dead-letter topic `{target}` has partitions; name a plain topic"
            ))),
            None => Err(Fault::precondition(format!(
                "dead-letter topic `{target}` does not exist; create it first"
            ))),
        }
    }
}
