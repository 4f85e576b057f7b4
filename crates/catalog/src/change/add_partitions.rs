//! Adds partitions to a partitioned topic.

use super::{Outcome, PARTITIONS_MAX, Stamp, TopicRef};
use crate::{Catalog, Map, SPREAD_LEVEL, Subscription, Topic};
use danube_core::fault::Fault;
use danube_core::ids::Offset;
use danube_core::name::TopicName;
use serde::{Deserialize, Serialize};

/// Labels for the possible outcomes of this change. Tests check that each one is reached.
pub(super) const OUTCOMES: &[&str] = &[
    "added",
    "unchanged",
    "no partitions: precondition",
    "fewer: precondition",
    "too many: invalid",
];

/// Raises a topic's partition count. New partitions copy the first one's settings and
/// subscriptions; the subscriptions start at offset 0, so they miss no message.
///
/// The mapping of keys to partitions changes with the count.
///
/// ```
/// # use danube_core::{FaultKind, TopicName, WallMs};
/// # use danube_catalog::{Catalog, change::*};
/// let add = AddPartitions { topic: TopicName::parse("/default/jobs")?, partitions: 4 };
/// let command = Command::new(add.into(), WallMs(5));
/// let fault = Catalog::default().apply(&command).expect_err("no such topic");
/// assert_eq!(fault.kind, FaultKind::Precondition);
/// # Ok::<(), danube_core::Fault>(())
/// ```
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct AddPartitions {
    /// The base name of a partitioned topic.
    pub topic: TopicName,
    /// The new total number of partitions.
    pub partitions: u32,
}

impl AddPartitions {
    pub(super) fn apply(&self, catalog: &mut Catalog, stamp: Stamp) -> Result<Outcome, Fault> {
        let base = &self.topic;
        let requested = self.partitions;
        if requested > PARTITIONS_MAX {
            return Err(Fault::invalid(format!(
                "topic `{base}` cannot have `{requested}` partitions; give at most {PARTITIONS_MAX}"
            )));
        }
        let first = catalog.partitions(base).into_iter().next();
        let first = first.filter(|first| first != base).and_then(|first| catalog.topic(&first));
        let fills_gaps = catalog.level() >= SPREAD_LEVEL;
        // Producers create partitions one by one, so some may be missing.
        let implied = || Some(catalog.partitions(base).last()?.partition()?.1 + 1);
        let count = catalog.partition_count(base).or_else(|| implied().filter(|_| fills_gaps));
        let first_new = catalog.partition_count(base).unwrap_or(0);
        let (Some(first), Some(count)) = (first.cloned(), count) else {
            return Err(Fault::precondition(format!(
                "topic `{base}` was not created with a partition count, so partitions cannot be \
                 added"
            )));
        };
        if requested < count {
            return Err(Fault::precondition(format!(
                "topic `{base}` has {count} partitions; reducing them to {requested} would lose \
                 messages"
            )));
        }
        if requested as usize != catalog.partitions(base).len() {
            catalog.check_partitions_may_change(base)?;
        }
        let mut created = Vec::new();
        for index in first_new..requested {
            let name = base.with_partition(index)?;
            if catalog.topic(&name).is_some() {
                continue;
            }
            created.push(
                catalog
                    .insert_topic(&name, stamp.node, |id| new_partition_like(&first, id, stamp))?,
            );
            // The default persistence of new topics must not set this partition apart.
            if catalog.level() >= SPREAD_LEVEL
                && let Some(added) = catalog.topic_mut(&name)
            {
                added.settings.clone_from(&first.settings);
            }
        }
        // A schedule's key may map to another partition now, so all owners must re-examine theirs.
        for name in catalog.partitions(base) {
            catalog.topic_mut(&name);
        }
        catalog.set_partition_count(base.clone(), requested);
        let view = &*catalog;
        let topics = view.partitions(base).into_iter();
        let topics = topics.filter_map(|name| Some(TopicRef { id: view.topic(&name)?.id, name }));
        Ok(Outcome::TopicConfigured { topics: topics.collect(), created })
    }
}

fn new_partition_like(first: &Topic, id: danube_core::ids::TopicId, stamp: Stamp) -> Topic {
    let blank = Topic::new(
        id,
        stamp.at,
        first.delivery,
        first.settings.clone(),
        first.schema_subject.clone(),
    );
    let fresh = |subscription: &Subscription| Subscription {
        start: Offset(0),
        created_at: stamp.at,
        consumers: Map::new_sync(),
        ..subscription.clone()
    };
    Topic {
        schema: first.schema.clone(),
        template: first.template.clone(),
        overrides: first.overrides.clone(),
        cancelled: first.cancelled.clone(),
        dedups_by_routing_key: first.dedups_by_routing_key,
        subscriptions: first
            .subscriptions
            .iter()
            .map(|(name, subscription)| (name.clone(), fresh(subscription)))
            .collect(),
        pending_policies: first.pending_policies.clone(),
        next_subscription: first.next_subscription,
        ..blank
    }
}
