//! Records that a consumer has subscribed to a pattern.

use super::{Outcome, Stamp};
use crate::pattern_records::PatternRecord;
use crate::{Catalog, FollowedPattern, ORDER_LEVEL};
use danube_core::{Fault, NamespaceName, SubscriptionName, TopicId, TopicPattern, WallMs};
use serde::{Deserialize, Serialize};

/// Labels for the possible outcomes of this change. Tests check that each one is reached.
pub(super) const OUTCOMES: &[&str] = &["recorded", "unchanged", "unknown namespace: not_found"];

/// Records from which ID on topics are new to a pattern and its subscription, unless there is such
/// a record. It lasts until the subscription is deleted from a matching topic.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct RecordPattern {
    /// The namespace against whose limit the record counts; `None` for the cluster's.
    pub namespace: Option<NamespaceName>,
    pub pattern: TopicPattern,
    pub subscription: SubscriptionName,
    pub first_new_topic: TopicId,
}

impl RecordPattern {
    /// Returns the change that records `followed`. Returns `None` if the cluster's format level is
    /// too low, or if the consumer may not consume from any topic that could match.
    pub fn of(catalog: &Catalog, followed: &FollowedPattern, now: WallMs) -> Option<RecordPattern> {
        if !catalog.accepts_level(ORDER_LEVEL) {
            return None;
        }
        Some(RecordPattern {
            namespace: followed.record_owners(catalog).into_iter().next()?,
            pattern: followed.pattern.clone(),
            subscription: followed.subscription.clone(),
            first_new_topic: followed.first_new_topic(catalog, now),
        })
    }

    pub(super) fn apply(&self, catalog: &mut Catalog, _: Stamp) -> Result<Outcome, Fault> {
        if let Some(name) = &self.namespace
            && catalog.namespace(name).is_none()
        {
            return Err(Fault::not_found(format!("namespace `{name}` does not exist")));
        }
        let record = PatternRecord {
            pattern: self.pattern.clone(),
            subscription: self.subscription.clone(),
            first_new_topic: self.first_new_topic,
        };
        catalog.add_pattern_record(self.namespace.as_ref(), record);
        Ok(Outcome::SubscriptionCreated { topics: Vec::new() })
    }
}
