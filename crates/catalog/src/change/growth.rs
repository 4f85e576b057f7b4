//! Computes what a change would add to the catalog, so that a broker can limit each namespace
//! before it proposes the change.

use super::{AddPartitions, CancelTree, Change};
use crate::footprint::{namespace_of_subject, schema_bytes};
use crate::{Catalog, Footprint, SYSTEM_NAMESPACE};
use danube_core::WallMs;
use danube_core::name::{NamespaceName, TopicName};

/// What a change adds to the footprint of one namespace.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Growth {
    pub namespace: NamespaceName,
    pub added: Footprint,
}

impl Catalog {
    /// Returns what `change` would add to a tenant's namespace `now`, apart from the dead-letter
    /// topics and companions that come with it. Returns `None` for what only brokers and the
    /// cluster's administrators can add: system topics, subjects without a namespace, and
    /// manifests.
    pub fn growth(&self, change: &Change, now: WallMs) -> Option<Growth> {
        let growth = match change {
            Change::CreateTopic(create) if self.partitions(&create.name).is_empty() => {
                of_topics(&create.name, create.partitions.unwrap_or(1) as usize)
            }
            Change::BranchTopic(branch) => {
                of_topics(&branch.target, self.partitions(&branch.source).len())
            }
            Change::AddPartitions(add) => self.growth_of_partitions(add),
            Change::CancelTree(cancel) => self.growth_of_cancellation(cancel, now),
            Change::RegisterSchema(new) => Growth {
                namespace: namespace_of_subject(&new.subject)?,
                added: Footprint {
                    subjects: self.subject(new.subject.as_str()).is_none().into(),
                    schema_bytes: schema_bytes(&new.definition, &new.description, &new.tags),
                    ..Footprint::default()
                },
            },
            _ => return None,
        };
        (growth.namespace.as_str() != SYSTEM_NAMESPACE).then_some(growth)
    }

    /// A new partition gets the tombstones of the first.
    fn growth_of_partitions(&self, add: &AddPartitions) -> Growth {
        let existing = self.partitions(&add.topic);
        let count = (add.partitions as usize).saturating_sub(existing.len());
        let first = existing.first().and_then(|name| self.topic(name));
        let mut growth = of_topics(&add.topic, count);
        growth.added.cancellation_bytes =
            growth.added.topics * first.map_or(0, |topic| topic.cancelled.bytes());
        growth
    }

    /// Evicted tombstones are deducted, because only a cancellation evicts any.
    fn growth_of_cancellation(&self, cancel: &CancelTree, now: WallMs) -> Growth {
        let mut added = Footprint::default();
        for name in self.partitions(&cancel.topic) {
            let Some(topic) = self.topic(&name) else { continue };
            let after = cancel.tombstones_after(&name, topic, now).bytes();
            added.cancellation_bytes += after.saturating_sub(topic.cancelled.bytes());
        }
        Growth { namespace: cancel.topic.namespace(), added }
    }
}

/// A count above the limit on partitions is left to the change, which refuses it as invalid.
fn of_topics(name: &TopicName, count: usize) -> Growth {
    let is_valid = count <= super::create_topic::PARTITIONS_MAX as usize;
    let topics = if is_valid { count as u64 } else { 0 };
    Growth { namespace: name.namespace(), added: Footprint { topics, ..Footprint::default() } }
}
