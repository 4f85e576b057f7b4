//! Schedules the moves of many topics.

use super::{AssignTopic, Outcome, Stamp};
use crate::owner_index::List;
use crate::units::check_owner_changes;
use crate::{Broker, Catalog, OWNER_CHANGES_MAX};
use danube_core::fault::Fault;
use danube_core::ids::NodeId;
use serde::{Deserialize, Serialize};

/// Labels for the possible outcomes of this change. Tests check that each one is reached.
pub(super) const OUTCOMES: &[&str] = &["assigned or skipped", "too many: invalid"];

/// Applies up to [`OWNER_CHANGES_MAX`] assignments in order, and skips those that fail. The outcome
/// counts the topics whose assignment changed.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct AssignTopics {
    /// The moves. One entry is enough for each [unit](Catalog::move_unit) of topics that move
    /// together.
    pub moves: Vec<AssignTopic>,
}

impl AssignTopics {
    pub(super) fn apply(&self, catalog: &mut Catalog, stamp: Stamp) -> Result<Outcome, Fault> {
        check_owner_changes(self.moves.len())?;
        let moved = self.moves.iter().filter_map(|entry| entry.assign(catalog, stamp).ok()).sum();
        Ok(Outcome::BrokerChanged { moved })
    }
}

impl Catalog {
    /// Returns up to [`OWNER_CHANGES_MAX`] moves that bring the internal companion topics and
    /// dead-letter topics on `owner` to the broker of their queue. A placement group is skipped
    /// while it is changing owner, and while that broker cannot take it.
    pub fn plan_reunion(&self, owner: NodeId) -> Vec<AssignTopic> {
        if !self.moves_groups() {
            return Vec::new();
        }
        let separated = self.listed_where(|list| match list {
            List::Separated { owner: holder, queue_owner, is_in_transit: false } => {
                holder == owner && self.broker(queue_owner).is_some_and(Broker::accepts_topics)
            }
            _ => false,
        });
        let moves = self.units(separated).filter_map(|unit| {
            let (_, first) = unit.first()?;
            let to = self.distant_queue_of(first.id)?.owner;
            let assign = AssignTopic { topic: first.id, epoch: first.epoch, to, is_free: false };
            (!self.has_suffix_of(to, unit.into_iter())).then_some(assign)
        });
        moves.take(OWNER_CHANGES_MAX).collect()
    }
}
