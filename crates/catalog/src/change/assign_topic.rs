//! Assigns a topic to a broker.

use super::{Outcome, Stamp, TopicRef};
use crate::{Catalog, Topic};
use danube_core::fault::Fault;
use danube_core::ids::{Epoch, NodeId, TopicId};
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
/// A move is scheduled for the topic's whole [unit](Catalog::move_unit): the members of its
/// placement group on the same broker. Naming the present owner cancels the move.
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
    /// Whether the current owner is gone, so the assignment need not wait for a release. Only the
    /// named topic is then transferred.
    pub is_free: bool,
}

impl AssignTopic {
    pub(super) fn apply(&self, catalog: &mut Catalog, stamp: Stamp) -> Result<Outcome, Fault> {
        self.assign(catalog, stamp)?;
        Ok(assigned(catalog, self.topic))
    }

    /// Returns the number of topics whose owner or target changed. An error changes nothing.
    pub(super) fn assign(&self, catalog: &mut Catalog, stamp: Stamp) -> Result<u32, Fault> {
        let level = catalog.level();
        let (name, _) = at_epoch(catalog, self.topic, self.epoch)?;
        let unit = catalog.move_unit(self.topic);
        if let Some(failover) = unit.iter().find_map(|(_, member)| member.failover) {
            return Err(Fault::retry(format!(
                "topic `{name}` cannot be assigned: broker {} is taking it over; try again after \
                 that",
                failover.successor
            )));
        }
        if self.is_free {
            catalog.transfer_ownership(self.topic, self.to);
            return Ok(1);
        }
        let members: Vec<_> = unit.iter().map(|(_, member)| member.id).collect();
        let mut changed = 0;
        for id in members {
            let topic = catalog.topics.by_id_mut(id).expect("the unit listed it");
            changed += u32::from(topic.eventual_owner() != self.to);
            if level < super::MOVE_ID_LEVEL {
                topic.moving_to = Some(self.to).filter(|to| *to != topic.owner);
                topic.assigned_at = (level >= super::TASKS_LEVEL).then_some(stamp.at);
            } else if topic.moving_to != Some(self.to) {
                topic.schedule_move(self.to, stamp.at);
            }
        }
        Ok(changed)
    }
}

/// Returns the topic with this ID, or an error if it is missing or not at `epoch`.
pub(super) fn at_epoch(
    catalog: &Catalog,
    id: TopicId,
    epoch: Epoch,
) -> Result<(&TopicName, &Topic), Fault> {
    let Some((name, topic)) = catalog.topic_by_id(id) else {
        return Err(Fault::not_found(format!(
            "topic number {id} cannot be assigned: it does not exist; it was deleted"
        )));
    };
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
pub(super) fn assigned(catalog: &Catalog, id: TopicId) -> Outcome {
    let (name, topic) = catalog.topic_by_id(id).expect("it was found just now");
    let Topic { owner, epoch, moving_to, .. } = *topic;
    Outcome::TopicAssigned { topic: TopicRef { name: name.clone(), id }, owner, epoch, moving_to }
}

impl Catalog {
    /// Returns the moves that bring the partitions of `base` and their internal companion topics to
    /// the owner of the first partition. Only a broker that owns them all can expire the topic.
    pub fn plan_gather(&self, base: &TopicName) -> Vec<AssignTopic> {
        let names = self.partitions(base);
        let mut partitions = names.iter().filter_map(|name| self.topic(name)).peekable();
        let Some(to) = partitions.peek().map(|first| first.owner) else { return Vec::new() };
        partitions
            .flat_map(|topic| {
                let companions = self.companions(topic.id).map(|(_, companion)| companion);
                // A companion topic that moves together with its partition needs no move of its
                // own.
                let moves_alone = move |companion: &&Topic| {
                    !self.moves_groups() || companion.owner != topic.owner
                };
                std::iter::once(topic).chain(companions.filter(moves_alone))
            })
            .filter(|topic| topic.owner != to)
            .map(|topic| AssignTopic { topic: topic.id, epoch: topic.epoch, to, is_free: false })
            .collect()
    }
}
