//! Changes a topic's intent (its use-case preset).

use super::create_topic::ensure_dead_letter_topic;
use super::{Outcome, Stamp, TopicRef};
use crate::Catalog;
use danube_core::fault::Fault;
use danube_core::intent::Intent;
use danube_core::name::TopicName;
use serde::{Deserialize, Serialize};

/// Labels for the possible outcomes of this change. Tests check that each one is reached.
pub(super) const OUTCOMES: &[&str] = &[
    "set",
    "set on partitions",
    "set, creating the dead-letter topic",
    "unknown topic: not_found",
    "one partition: invalid",
    "other delivery: precondition",
];

/// Changes the intent (use-case preset) of a topic and all its partitions. The new intent must have
/// the same delivery mode. Existing subscriptions keep their failure policy.
///
/// ```
/// # use danube_core::{FaultKind, Intent, TopicName, WallMs};
/// # use danube_catalog::{Catalog, change::*};
/// let set = SetIntent { topic: TopicName::parse("/default/jobs")?, intent: Intent::AuditLog };
/// let command = Command::new(set.into(), WallMs(5));
/// let fault = Catalog::default().apply(&command).expect_err("no such topic");
/// assert_eq!(fault.kind, FaultKind::NotFound);
/// # Ok::<(), danube_core::Fault>(())
/// ```
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct SetIntent {
    /// A topic without partitions, or the base name of a partitioned topic.
    pub topic: TopicName,
    /// The topic's new intent.
    pub intent: Intent,
}

impl SetIntent {
    pub(super) fn apply(&self, catalog: &mut Catalog, stamp: Stamp) -> Result<Outcome, Fault> {
        let partitions = catalog.partitions(&self.topic);
        if partitions.is_empty() {
            return Err(Fault::not_found(format!("topic `{}` does not exist", self.topic)));
        }
        if let Some((base, _)) = self.topic.partition() {
            return Err(Fault::invalid(format!(
                "topic `{}` is one partition; all partitions share one intent, so set it on \
                 `{base}`",
                self.topic
            )));
        }
        let settings = self.intent.expand(&self.topic);
        let mut topics = Vec::with_capacity(partitions.len());
        for name in partitions {
            let topic = catalog.topic_mut(&name).expect("the catalog listed it");
            if topic.delivery != settings.delivery {
                return Err(Fault::precondition(format!(
                    "topic `{name}` is {}, and intent `{}` means {}; create another topic",
                    topic.delivery.as_str(),
                    self.intent,
                    settings.delivery.as_str()
                )));
            }
            let level = topic.inherited_persistence();
            topic.settings = Some(settings.clone());
            if level.needs_object_store() {
                topic.set_inherited_persistence(level);
            }
            topics.push(TopicRef { id: topic.id, name });
        }
        let first = topics.first().and_then(|topic| catalog.topic(&topic.name));
        let target = first.and_then(|topic| topic.dead_letter_topic(&self.topic));
        let created_dlq = match target {
            Some(target) => ensure_dead_letter_topic(catalog, &self.topic, &target, stamp)?,
            None => None,
        };
        Ok(Outcome::TopicConfigured { topics, created: created_dlq.into_iter().collect() })
    }
}
