//! Sets a topic's schema subject and validation policy.

use super::delete_schema::unknown_subject;
use super::{Outcome, Stamp, TopicRef};
use crate::{Catalog, SchemaConfig};
use danube_core::fault::Fault;
use danube_core::name::TopicName;
use danube_core::schema::{SubjectName, ValidationPolicy};
use serde::{Deserialize, Serialize};

/// Labels for the possible outcomes of this change. Tests check that each one is reached.
pub(super) const OUTCOMES: &[&str] = &[
    "set",
    "set on partitions",
    "unchanged",
    "unknown topic: not_found",
    "unknown subject: not_found",
];

/// Replaces the schema subject, validation policy and payload validation of a topic or all its
/// partitions.
///
/// ```
/// # use danube_core::{FaultKind, SubjectName, TopicName, ValidationPolicy, WallMs};
/// # use danube_catalog::{Catalog, change::*};
/// let configure = ConfigureTopicSchema {
///     topic: TopicName::parse("/default/orders")?,
///     subject: SubjectName::parse("orders")?,
///     validation_policy: ValidationPolicy::Enforce,
///     enable_payload_validation: true,
///     by: "docs".into(),
/// };
/// let command = Command::new(configure.into(), WallMs(5));
/// let fault = Catalog::default().apply(&command).expect_err("no such topic");
/// assert_eq!(fault.kind, FaultKind::NotFound);
/// # Ok::<(), danube_core::Fault>(())
/// ```
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ConfigureTopicSchema {
    /// Name of a plain topic, of one partition, or of a partitioned topic (all its partitions).
    pub topic: TopicName,
    pub subject: SubjectName,
    /// How the broker handles a message that fails schema validation.
    pub validation_policy: ValidationPolicy,
    /// Whether payloads are decoded and checked, not only their schema ids.
    pub enable_payload_validation: bool,
    /// Identity of the requester, as determined by the broker.
    pub by: String,
}

impl ConfigureTopicSchema {
    pub(super) fn apply(&self, catalog: &mut Catalog, stamp: Stamp) -> Result<Outcome, Fault> {
        let partitions = catalog.partitions(&self.topic);
        if partitions.is_empty() {
            return Err(Fault::not_found(format!("topic `{}` does not exist", self.topic)));
        }
        if catalog.subject(self.subject.as_str()).is_none() {
            return Err(unknown_subject(&self.subject));
        }
        let to = SchemaConfig {
            subject: Some(self.subject.as_str().into()),
            validation_policy: self.validation_policy,
            enable_payload_validation: self.enable_payload_validation,
        };
        Ok(update_schema_config(catalog, partitions, stamp, &self.by, |_| to.clone()))
    }
}

/// Updates the schema configuration of each topic by applying `to` to the current one.
pub(super) fn update_schema_config(
    catalog: &mut Catalog,
    topics: Vec<TopicName>,
    stamp: Stamp,
    by: &str,
    to: impl Fn(SchemaConfig) -> SchemaConfig,
) -> Outcome {
    let mut touched = Vec::with_capacity(topics.len());
    let mut changed = false;
    for name in topics {
        let topic = catalog.topic_mut(&name).expect("the catalog listed it");
        let id = topic.id;
        let old = topic.schema_subject.clone();
        let next = to(topic.schema_config());
        let new = next.subject.clone();
        changed |= topic.set_schema_config(next, stamp.at, by);
        catalog.subject_uses.set_topic(&name, old.as_deref(), new.as_deref());
        touched.push(TopicRef { name, id });
    }
    if changed {
        catalog.schema_changed();
    }
    Outcome::TopicSchemaSet { topics: touched }
}
