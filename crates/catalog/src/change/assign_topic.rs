//! Assigns a topic to a broker.

use super::{Outcome, Stamp, TopicRef};
use crate::{Catalog, Topic};
use danube_core::fault::Fault;
use danube_core::ids::{Epoch, NodeId, TopicId, WallMs};
use danube_core::name::TopicName;
use serde::{Deserialize, Serialize};

/// Labels for the possible outcomes of this change. Tests check that each one is reached.
pub(super) const OUTCOMES: &[&str] = &[
    "assigned",
    "move pending",
    "move cancelled",
    "unknown topic: not_found",
    "stale epoch: retry",
    "failover in progress: retry",
];

/// Assigns a topic to a broker, either immediately or once its owner releases it. Each change of
/// owner starts a new epoch, which fences writes from earlier ones.
///
/// ```
/// # use danube_catalog::{Catalog, change::*};
/// # use danube_core::{Epoch, FaultKind, NodeId, TopicId, WallMs};
/// let assign = AssignTopic { topic: TopicId(1), epoch: Epoch(1), to: NodeId(2), is_free: false };
/// let command = Command::new(assign.into(), WallMs(5));
/// let fault = Catalog::default().apply(&command).expect_err("no such topic");
/// assert_eq!(fault.kind, FaultKind::NotFound);
/// ```
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct AssignTopic {
    pub topic: TopicId,
    /// Expected topic epoch. A mismatch means that a concurrent assignment won.
    pub epoch: Epoch,
    /// The broker that will own the topic.
    pub to: NodeId,
    /// Whether the current owner is gone, so the assignment need not wait for a release.
    pub is_free: bool,
}

impl AssignTopic {
    pub(super) fn apply(&self, catalog: &mut Catalog, stamp: Stamp) -> Result<Outcome, Fault> {
        let assigned_at = (catalog.level() >= super::TASKS_LEVEL).then_some(stamp.at);
        let identifies_move = catalog.level() >= super::HANDOVER_LEVEL;
        let (name, topic) = at_epoch(catalog, self.topic, self.epoch)?;
        if let Some(failover) = topic.failover {
            return Err(Fault::retry(format!(
                "topic `{name}` cannot be assigned: broker {} is taking it over; try again after \
                 that",
                failover.successor
            )));
        }
        if self.is_free {
            catalog.transfer_ownership(&name, self.to);
        } else if !(identifies_move && topic.moving_to == Some(self.to)) {
            // The timestamp identifies the move, so it must increase despite clock skew.
            let later = topic
                .assigned_at
                .filter(|_| identifies_move)
                .map(|at| WallMs(at.0.saturating_add(1)));
            topic.moving_to = Some(self.to).filter(|to| *to != topic.owner);
            topic.assigned_at = assigned_at.max(later);
        }
        Ok(assigned(catalog, name))
    }
}

/// Returns the topic with this ID, or an error if it is missing or not at `epoch`.
pub(super) fn at_epoch(
    catalog: &mut Catalog,
    id: TopicId,
    epoch: Epoch,
) -> Result<(TopicName, &mut Topic), Fault> {
    let Some((name, _)) = catalog.topic_by_id(id) else {
        return Err(Fault::not_found(format!(
            "topic number {id} cannot be assigned: it does not exist; it was deleted"
        )));
    };
    let name = name.clone();
    let topic = catalog.topic_mut(&name).expect("it was found by its ID");
    if topic.epoch != epoch {
        return Err(Fault::retry(format!(
            "topic `{name}` cannot be assigned: it is in epoch {}, not {epoch}; look up its \
             current owner",
            topic.epoch
        )));
    }
    Ok((name, topic))
}

/// Builds the `TopicAssigned` outcome from the topic's current state.
pub(super) fn assigned(catalog: &Catalog, name: TopicName) -> Outcome {
    let topic = catalog.topic(&name).expect("it was found just now");
    let Topic { id, owner, epoch, moving_to, .. } = *topic;
    Outcome::TopicAssigned { topic: TopicRef { name, id }, owner, epoch, moving_to }
}

impl Catalog {
    /// Returns the moves that bring the partitions of `base` and their companions to the owner
    /// of the first partition. Only a broker that has them all can expire the topic.
    pub fn plan_gather(&self, base: &TopicName) -> Vec<AssignTopic> {
        let names = self.partitions(base);
        let mut partitions = names.iter().filter_map(|name| self.topic(name)).peekable();
        let Some(to) = partitions.peek().map(|first| first.owner) else { return Vec::new() };
        partitions
            .flat_map(|topic| {
                let companions = self.companions(topic.id).map(|(_, companion)| companion);
                std::iter::once(topic).chain(companions)
            })
            .filter(|topic| topic.owner != to)
            .map(|topic| AssignTopic { topic: topic.id, epoch: topic.epoch, to, is_free: false })
            .collect()
    }
}
