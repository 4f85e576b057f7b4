//! Creates a branch: a topic that starts with another topic's messages.

use super::{CreateTopic, Outcome, Stamp, create_topic};
use crate::topic::Branch;
use crate::{Catalog, Topic};
use danube_core::fault::Fault;
use danube_core::ids::Offset;
use danube_core::intent::Delivery;
use danube_core::name::TopicName;
use serde::{Deserialize, Serialize};

/// Labels for the possible outcomes of this change. Tests check that each one is reached.
pub(super) const OUTCOMES: &[&str] = &[
    "branched",
    "branched with its partitions",
    "no source: not_found",
    "not reliable: precondition",
    "partition count changed: retry",
    "target exists: already_exists",
];

/// Creates `target` with the settings and messages of `source`, but without its subscriptions. The
/// owning broker shares the messages in its log.
///
/// ```
/// # use danube_core::{FaultKind, Offset, TopicName, WallMs};
/// # use danube_catalog::{Catalog, change::*};
/// let branch = BranchTopic {
///     source: TopicName::parse("/default/jobs")?,
///     target: TopicName::parse("/default/jobs-again")?,
///     ends: vec![Offset(700)],
/// };
/// let applied = Catalog::default().apply(&Command::new(branch.into(), WallMs(5)));
/// let fault = applied.expect_err("no such topic");
/// assert_eq!(fault.kind, FaultKind::NotFound);
/// # Ok::<(), danube_core::Fault>(())
/// ```
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct BranchTopic {
    /// The existing topic to branch from.
    pub source: TopicName,
    /// The topic to create.
    pub target: TopicName,
    /// Exclusive end offset of the shared messages, for each partition in order.
    pub ends: Vec<Offset>,
}

impl BranchTopic {
    pub(super) fn apply(&self, catalog: &mut Catalog, stamp: Stamp) -> Result<Outcome, Fault> {
        let BranchTopic { source, target, ends } = self;
        let sources = catalog.partitions(source);
        let sources: Vec<(TopicName, Topic)> = sources
            .into_iter()
            .filter_map(|name| Some((name.clone(), catalog.topic(&name)?.clone())))
            .collect();
        let Some((_, first)) = sources.first() else {
            return Err(Fault::not_found(format!(
                "topic `{source}` not found, so there is nothing to branch"
            )));
        };
        if first.delivery == Delivery::NonReliable {
            return Err(Fault::precondition(format!(
                "topic `{source}` keeps no messages: it is NonReliable, so there is nothing to \
                 branch"
            )));
        }
        if sources.len() != ends.len() {
            return Err(Fault::retry(format!(
                "the partition count of topic `{source}` changed during the request; branch \
                 it again"
            )));
        }
        let count = catalog.partition_count(source);
        let create = CreateTopic {
            name: target.clone(),
            partitions: count,
            intent: None,
            delivery: first.delivery,
            schema_subject: None,
            dead_letter_topic: None,
            implicit: false,
        };
        create.check(catalog)?;
        if let Some(count) = count {
            catalog.set_partition_count(target.clone(), count);
        }
        let is_resized =
            catalog.has_safe_defaults() && catalog.partition_history(source).0.len() > 1;
        let mut created = Vec::with_capacity(sources.len());
        for ((from, topic), end) in sources.iter().zip(ends) {
            let name = match from.partition() {
                Some((_, index)) => target.with_partition(index)?,
                None => target.clone(),
            };
            // The branch gets the source's owner, whose log holds the shared messages.
            created.push(catalog.insert_topic_with_owner(&name, topic.owner, |id| {
                let settings = topic.settings.clone();
                let subject = topic.schema_subject.clone();
                let mut branch = Topic::new(id, stamp.at, topic.delivery, settings, subject);
                branch.schema = topic.schema.clone();
                branch.overrides = topic.overrides.clone();
                branch.dedups_by_routing_key = topic.dedups_by_routing_key;
                // Schedules are not copied, or they would fire twice.
                branch.overrides.schedules.clear();
                branch.overrides.schedule_creators.clear();
                // New subscriptions skip the shared messages by default, so work is not repeated.
                branch.unsubscribed_from = *end;
                branch.branch_of = Some(Box::new(Branch {
                    source: from.clone(),
                    id: topic.id,
                    end: *end,
                    partition_since: is_resized.then(|| topic.partition_since()),
                }));
                branch
            })?);
        }
        let dlq = created.first().and_then(|branch| catalog.topic(&branch.name));
        let dlq = dlq.and_then(|topic| topic.dead_letter_topic(target));
        let dead_letter = match dlq {
            Some(dlq) => create_topic::ensure_dead_letter_topic(catalog, target, &dlq, stamp)?,
            None => None,
        };
        Ok(Outcome::TopicCreated { created, dead_letter })
    }
}
