//! Sets a topic's schema subject from its first producer.

use super::configure_topic_schema::update_schema_config;
use super::delete_schema::unknown_subject;
use super::{Outcome, Stamp};
use crate::{Catalog, SchemaConfig};
use danube_core::fault::Fault;
use danube_core::name::TopicName;
use danube_core::schema::SubjectName;
use serde::{Deserialize, Serialize};

/// Labels for the possible outcomes of this change. Tests check that each one is reached.
pub(super) const OUTCOMES: &[&str] = &[
    "adopted",
    "unchanged",
    "unknown topic: not_found",
    "unknown subject: not_found",
    "other subject: precondition",
];

/// Sets the schema subject on each partition of a topic that has none. Idempotent; fails if the
/// topic has a different subject.
///
/// ```
/// # use danube_core::{FaultKind, SubjectName, TopicName, WallMs};
/// # use danube_catalog::{Catalog, change::*};
/// let adopt = AdoptSchemaSubject {
///     topic: TopicName::parse("/default/orders")?,
///     subject: SubjectName::parse("orders")?,
///     by: "docs".into(),
/// };
/// let command = Command::new(adopt.into(), WallMs(5));
/// let fault = Catalog::default().apply(&command).expect_err("no such topic");
/// assert_eq!(fault.kind, FaultKind::NotFound);
/// # Ok::<(), danube_core::Fault>(())
/// ```
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct AdoptSchemaSubject {
    /// A topic or a topic partition.
    pub topic: TopicName,
    pub subject: SubjectName,
    /// Identity of the producer, as determined by the broker.
    pub by: String,
}

impl AdoptSchemaSubject {
    pub(super) fn apply(&self, catalog: &mut Catalog, stamp: Stamp) -> Result<Outcome, Fault> {
        let topic = catalog
            .topic(&self.topic)
            .ok_or_else(|| Fault::not_found(format!("topic `{}` does not exist", self.topic)))?;
        if let Some(other) = &topic.schema_subject
            && other != self.subject.as_str()
        {
            return Err(other_subject(&self.topic, &self.subject, other));
        }
        if catalog.subject(self.subject.as_str()).is_none() {
            return Err(unknown_subject(&self.subject));
        }
        let mut without_subject = catalog.partitions(&self.topic.base());
        without_subject
            .retain(|name| catalog.topic(name).is_some_and(|topic| topic.schema_subject.is_none()));
        Ok(update_schema_config(catalog, without_subject, stamp, &self.by, |current| {
            SchemaConfig { subject: Some(self.subject.as_str().into()), ..current }
        }))
    }
}

/// Returns the error for a producer whose schema subject differs from the topic's.
pub fn other_subject(topic: &TopicName, wanted: &SubjectName, actual: &str) -> Fault {
    Fault::precondition(format!(
        "topic `{topic}` has schema subject `{actual}` and cannot use `{wanted}`; use that \
         subject, or let an administrator set another with `topics configure-schema`"
    ))
}
