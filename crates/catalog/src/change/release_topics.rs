//! Completes topic moves, for all members of a placement group on one broker at once.

use super::{Outcome, Stamp};
use crate::Catalog;
use crate::units::check_owner_changes;
use danube_core::fault::Fault;
use danube_core::ids::{Epoch, Incarnation, NodeId, TopicId, WallMs};
use serde::{Deserialize, Serialize};

/// Labels for the possible outcomes of this change. Tests check that each one is reached.
pub(super) const OUTCOMES: &[&str] = &["released or skipped", "too many: invalid"];

/// Transfers ownership of [groups of topics](Catalog::move_unit) from the proposing broker to the
/// broker that has received their logs. Each group is transferred or skipped as a whole. The
/// outcome is the number of transferred topics.
///
/// Skipping a group is final: a delayed duplicate of this change skips it too, so the owner may
/// resume serving the group.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ReleaseTopics {
    pub to: NodeId,
    /// The proposer's incarnation. All groups are skipped if it has restarted since.
    pub incarnation: Incarnation,
    /// The topics to release, with one complete list for each group that moves together, and at
    /// most [`OWNER_CHANGES_MAX`](crate::OWNER_CHANGES_MAX) topics in total. Deleted topics are
    /// ignored.
    pub groups: Vec<Vec<ReleasedTopic>>,
}

/// Identifies the move for which a topic's log was transferred.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ReleasedTopic {
    pub topic: TopicId,
    /// The topic's epoch under the releasing owner.
    pub epoch: Epoch,
    pub assigned_at: Option<WallMs>,
}

impl ReleaseTopics {
    pub(super) fn apply(&self, catalog: &mut Catalog, stamp: Stamp) -> Result<Outcome, Fault> {
        check_owner_changes(self.groups.iter().map(Vec::len).sum())?;
        let mut moved = 0;
        if self.incarnation == catalog.log_opened_by(stamp.node) {
            for group in &self.groups {
                moved += self.release(catalog, group, stamp);
            }
        }
        Ok(Outcome::BrokerChanged { moved })
    }

    /// Releases or skips one group. Returns the number of released topics.
    fn release(&self, catalog: &mut Catalog, group: &[ReleasedTopic], stamp: Stamp) -> u32 {
        let mut ids = Vec::with_capacity(group.len());
        for listed in group {
            let Some((_, topic)) = catalog.topic_by_id(listed.topic) else { continue };
            let is_same_move = topic.owner == stamp.node
                && topic.epoch == listed.epoch
                && topic.assigned_at == listed.assigned_at
                && topic.moving_to == Some(self.to);
            if !is_same_move {
                return 0;
            }
            ids.push(topic.id);
        }
        ids.sort_unstable();
        ids.dedup();
        let is_whole = ids
            .iter()
            .flat_map(|id| catalog.unit_of(*id))
            .all(|(_, member)| ids.binary_search(&member.id).is_ok());
        // The move's target may be dead: `LoseBroker` cancels a limited number of moves at a time,
        // and may not have reached this one.
        let is_target_dead = !catalog.brokers.is_empty() && catalog.is_declared_dead(self.to);
        if is_target_dead || !is_whole {
            // Cancel or reschedule the topic move, so that a delayed duplicate of this change
            // cannot succeed later, when the target is alive again or the listed topics form a
            // whole placement group.
            let to = if is_target_dead { stamp.node } else { self.to };
            for id in ids {
                catalog.update_unit(id, |member| member.schedule_move(to, stamp.at));
            }
            return 0;
        }
        for id in &ids {
            catalog.transfer_ownership(*id, self.to);
        }
        ids.len() as u32
    }
}
