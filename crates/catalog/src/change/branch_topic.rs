//! Makes a topic that begins with what another one has.

use super::{CreateTopic, Outcome, Stamp, create_topic};
use crate::topic::Branch;
use crate::{Catalog, Topic};
use danube_core::fault::Fault;
use danube_core::ids::Offset;
use danube_core::intent::Delivery;
use danube_core::name::TopicName;
use serde::{Deserialize, Serialize};

/// Every way this change can end.
pub(super) const OUTCOMES: &[&str] = &[
    "branched",
    "branched with its partitions",
    "no source: not_found",
    "nothing kept: precondition",
    "other partitions: retry",
    "taken: already_exists",
];

/// Makes `target`, which is set up as `source` is and has its messages, but none of its subscriptions. Who serves the
/// topic has the log share them.
///
/// ```
/// # use danube_core::{FaultKind, Offset, TopicName, WallMs};
/// # use danube_catalog::{Catalog, change::*};
/// let branch = BranchTopic {
///     source: TopicName::parse("/default/jobs")?,
///     target: TopicName::parse("/default/jobs-again")?,
///     ends: vec![Offset(700)],
/// };
/// let fault = Catalog::default().apply(&Command::new(branch.into(), WallMs(5))).expect_err("no such topic");
/// assert_eq!(fault.kind, FaultKind::NotFound);
/// # Ok::<(), danube_core::Fault>(())
/// ```
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct BranchTopic {
    /// The topic that there is.
    pub source: TopicName,
    /// The one that is made.
    pub target: TopicName,
    /// One past the last offset that they share, for each partition in order.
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
                "topic `{source}` keeps no messages: it is NonReliable, so there is nothing to branch"
            )));
        }
        if sources.len() != ends.len() {
            return Err(Fault::retry(format!(
                "topic `{source}` has other partitions than a moment ago; branch it again"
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
        let mut created = Vec::with_capacity(sources.len());
        for ((from, topic), end) in sources.iter().zip(ends) {
            let name = match from.partition() {
                Some((_, index)) => target.with_partition(index)?,
                None => target.clone(),
            };
            // What they share is in its log.
            created.push(catalog.insert_topic_of(&name, topic.owner, |id| {
                let (settings, subject) = (topic.settings.clone(), topic.schema_subject.clone());
                let mut made = Topic::new(id, stamp.at, topic.delivery, settings, subject);
                made.schema = topic.schema.clone();
                made.overrides = topic.overrides.clone();
                // A branch is for what was; nothing is to run twice because of it.
                made.overrides.schedules.clear();
                made.overrides.schedule_creators.clear();
                // What is shared was for others: nobody is to do their work again unless he asks for it.
                made.unheard_from = *end;
                made.branch_of = Some(Branch { source: from.clone(), id: topic.id, end: *end });
                made
            })?);
        }
        let letters = created.first().and_then(|made| catalog.topic(&made.name));
        let letters = letters.and_then(|topic| topic.dead_letter_topic(target));
        let dead_letter = match letters {
            Some(letters) => create_topic::make_dead_letters(catalog, target, &letters, stamp)?,
            None => None,
        };
        Ok(Outcome::TopicCreated { created, dead_letter })
    }
}
