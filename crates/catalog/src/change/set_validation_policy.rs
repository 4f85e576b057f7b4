//! Sets how a topic handles messages that fail schema validation.

use super::configure_topic_schema::update_schema_config;
use super::{Outcome, Stamp};
use crate::{Catalog, SchemaConfig};
use danube_core::fault::Fault;
use danube_core::name::TopicName;
use danube_core::schema::ValidationPolicy;
use serde::{Deserialize, Serialize};

/// Labels for the possible outcomes of this change. Tests check that each one is reached.
pub(super) const OUTCOMES: &[&str] =
    &["set", "set on partitions", "unknown topic: not_found", "no subject: precondition"];

/// Sets the schema validation policy and payload validation of a topic or all its partitions. The
/// topic must already have a schema subject.
///
/// ```
/// # use danube_core::{FaultKind, TopicName, ValidationPolicy, WallMs};
/// # use danube_catalog::{Catalog, change::*};
/// let set = SetValidationPolicy {
///     topic: TopicName::parse("/default/orders")?,
///     validation_policy: ValidationPolicy::Warn,
///     enable_payload_validation: false,
///     by: "docs".into(),
/// };
/// let command = Command::new(set.into(), WallMs(5));
/// let fault = Catalog::default().apply(&command).expect_err("no such topic");
/// assert_eq!(fault.kind, FaultKind::NotFound);
/// # Ok::<(), danube_core::Fault>(())
/// ```
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct SetValidationPolicy {
    /// Name of a plain topic, of one partition, or of a partitioned topic (all its partitions).
    pub topic: TopicName,
    /// How the broker handles a message that fails schema validation.
    pub validation_policy: ValidationPolicy,
    /// Whether payloads are decoded and checked, not only their schema ids.
    pub enable_payload_validation: bool,
    /// Identity of the requester, as determined by the broker.
    pub by: String,
}

impl SetValidationPolicy {
    pub(super) fn apply(&self, catalog: &mut Catalog, stamp: Stamp) -> Result<Outcome, Fault> {
        let partitions = catalog.partitions(&self.topic);
        if partitions.is_empty() {
            return Err(Fault::not_found(format!("topic `{}` does not exist", self.topic)));
        }
        let without_subject = partitions
            .iter()
            .find(|name| catalog.topic(name).is_some_and(|topic| topic.schema_subject.is_none()));
        if let Some(without_subject) = without_subject {
            return Err(Fault::precondition(format!(
                "topic `{without_subject}` has no schema subject to validate against; set one with \
                 `topics configure-schema`, or connect a producer that has a schema"
            )));
        }
        Ok(update_schema_config(catalog, partitions, stamp, &self.by, |current| SchemaConfig {
            validation_policy: self.validation_policy,
            enable_payload_validation: self.enable_payload_validation,
            ..current
        }))
    }
}
