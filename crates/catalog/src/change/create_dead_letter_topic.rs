//! Creates `TOPIC-dlq` for a topic whose intent has no dead-letter topic.

use super::create_topic::ensure_dead_letter_topic;
use super::{Outcome, SetFailurePolicy, Stamp};
use crate::{Catalog, ORDER_LEVEL, SYSTEM_NAMESPACE};
use danube_core::{Fault, PoisonPolicy, TopicName};
use serde::{Deserialize, Serialize};

/// Labels for the possible outcomes of this change. Tests check that each one is reached.
pub(super) const OUTCOMES: &[&str] =
    &["created", "unchanged", "unknown topic: not_found", "not reliable: precondition"];

/// Creates a topic's `-dlq` topic unless it exists. No subscription starts to use it by this.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct CreateDeadLetterTopic {
    /// The topic in which the messages fail.
    pub topic: TopicName,
}

impl CreateDeadLetterTopic {
    /// Returns the change that must precede `set`, if its policy sends dead letters to the topic's
    /// own `-dlq` and that is missing. Any other missing name may be a typo, and is not created.
    pub fn needed_by(set: &SetFailurePolicy, catalog: &Catalog) -> Option<CreateDeadLetterTopic> {
        let topic = set.topic.base();
        let target = set.policy.dead_letter_topic.as_ref()?;
        let is_needed = set.policy.poison_policy == PoisonPolicy::DeadLetter
            && topic.dead_letter().is_ok_and(|own| own == *target)
            && catalog.partitions(target).is_empty()
            && target.namespace().as_str() != SYSTEM_NAMESPACE;
        (is_needed && catalog.accepts_level(ORDER_LEVEL)).then_some(CreateDeadLetterTopic { topic })
    }

    pub(super) fn apply(&self, catalog: &mut Catalog, stamp: Stamp) -> Result<Outcome, Fault> {
        if catalog.partitions(&self.topic).is_empty() {
            return Err(Fault::not_found(format!("topic `{}` does not exist", self.topic)));
        }
        let target = self.topic.dead_letter()?;
        let dead_letter = ensure_dead_letter_topic(catalog, &self.topic, &target, stamp)?;
        Ok(Outcome::TopicCreated { created: Vec::new(), dead_letter })
    }
}
