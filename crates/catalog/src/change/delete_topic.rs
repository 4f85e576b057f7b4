//! Removes a topic.

use super::{Outcome, Stamp};
use crate::Catalog;
use danube_core::fault::Fault;
use danube_core::name::TopicName;
use serde::{Deserialize, Serialize};

/// Labels for the possible outcomes of this change. Tests check that each one is reached.
pub(super) const OUTCOMES: &[&str] = &[
    "deleted plain",
    "deleted with partitions",
    "deleted one partition",
    "single partition: precondition",
    "unknown: not_found",
];

/// Deletes a topic with its partitions, subscriptions and policies. Its dead-letter topic is kept.
///
/// A single partition can be deleted only if a producer created it individually.
///
/// ```
/// # use danube_catalog::{Catalog, change::*};
/// # use danube_core::{FaultKind, TopicName, WallMs};
/// let command =
///     Command::new(DeleteTopic { name: TopicName::parse("/default/jobs")? }.into(), WallMs(5));
/// let fault = Catalog::default().apply(&command).expect_err("no such topic");
/// assert_eq!(fault.kind, FaultKind::NotFound);
/// # Ok::<(), danube_core::Fault>(())
/// ```
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct DeleteTopic {
    /// Name of a plain topic, a partitioned topic, or an individually created partition.
    pub name: TopicName,
}

impl DeleteTopic {
    pub(super) fn apply(&self, catalog: &mut Catalog, stamp: Stamp) -> Result<Outcome, Fault> {
        let name = &self.name;
        let partitions = catalog.partitions(name);
        if partitions.is_empty() {
            return Err(Fault::not_found(format!("topic `{name}` does not exist")));
        }
        if let Some((base, _)) = name.partition()
            && let Some(count) = catalog.partition_count(&base)
        {
            return Err(Fault::precondition(format!(
                "topic `{name}` is one of {count} partitions and cannot be deleted alone; \
                 delete `{base}` with all of them"
            )));
        }
        if let Some((base, _)) = name.partition() {
            catalog.check_partitions_may_change(&base)?;
        }
        partitions.iter().for_each(|name| catalog.retain_topic_limits(name, stamp.authority));
        catalog.remove_partition_count(name);
        let deleted = partitions.iter().filter_map(|name| catalog.remove_topic(name)).collect();
        catalog.prune_pause(name);
        Ok(Outcome::TopicDeleted { deleted })
    }
}
