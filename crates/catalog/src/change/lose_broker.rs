//! Marks a broker unreachable and starts failover of its topics.

use super::set_broker_state::unknown_broker;
use super::{Outcome, Stamp};
use crate::failover::Selection;
use crate::owner_index::List;
use crate::{Catalog, OWNER_CHANGES_MAX};
use danube_core::fault::Fault;
use danube_core::ids::NodeId;
use serde::{Deserialize, Serialize};

/// Labels for the possible outcomes of this change. Tests check that each one is reached.
pub(super) const OUTCOMES: &[&str] = &["marked unreachable", "unknown broker: not_found"];

/// Maximum number of topics without stored messages that one change reassigns. A change that
/// reports at least this many topics of any kind may have left some, and must be proposed again.
pub const LOSE_TOPICS_MAX: usize = 1_024;

/// Marks a broker unreachable, and cancels the moves to it. Up to [`LOSE_TOPICS_MAX`] topics
/// without stored messages are reassigned at once. Topics in remote storage get a reachable
/// successor. The rest wait for the broker to return.
///
/// From [`GROUP_MOVE_LEVEL`](crate::GROUP_MOVE_LEVEL) on, one change covers at most
/// [`OWNER_CHANGES_MAX`] topics in total.
///
/// ```
/// # use danube_catalog::{Catalog, change::*};
/// # use danube_core::{FaultKind, NodeId, WallMs};
/// let lose = LoseBroker { broker: NodeId(7) };
/// let applied = Catalog::default().apply(&Command::new(lose.into(), WallMs(5)));
/// let fault = applied.expect_err("no such broker");
/// assert_eq!(fault.kind, FaultKind::NotFound);
/// ```
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct LoseBroker {
    pub broker: NodeId,
}

impl LoseBroker {
    pub(super) fn apply(&self, catalog: &mut Catalog, stamp: Stamp) -> Result<Outcome, Fault> {
        let broker =
            catalog.brokers.get_mut(&self.broker).ok_or_else(|| unknown_broker(self.broker))?;
        broker.unreachable_since.get_or_insert(stamp.at);
        let mut moved = self.reassign_stateless(catalog);
        moved +=
            catalog.start_failovers(self.broker, Selection::Recoverable, OWNER_CHANGES_MAX - moved);
        moved += self.cancel_arrivals(catalog, OWNER_CHANGES_MAX.saturating_sub(moved));
        Ok(Outcome::BrokerChanged { moved: moved as u32 })
    }

    /// Gives topics without stored messages to other brokers, and returns their number.
    fn reassign_stateless(&self, catalog: &mut Catalog) -> usize {
        let listed = catalog.listed(List::Stateless(self.broker));
        let candidates_max = if catalog.moves_groups() { LOSE_TOPICS_MAX } else { usize::MAX };
        let mut stateless: Vec<_> =
            listed.take(candidates_max).map(|(name, topic)| (name.clone(), topic.id)).collect();
        stateless.sort();
        let mut moved = 0;
        for (name, id) in stateless.into_iter().take(LOSE_TOPICS_MAX) {
            let Some(successor) = catalog.preferred_broker(&name) else { break };
            catalog.transfer_ownership(id, successor);
            moved += 1;
        }
        moved
    }

    /// Cancels pending moves to the broker, and returns the number of topics.
    fn cancel_arrivals(&self, catalog: &mut Catalog, topics_max: usize) -> usize {
        let mut cancelled = Vec::new();
        for unit in catalog.units(catalog.topics_arriving(self.broker)) {
            if catalog.moves_groups() && cancelled.len() + unit.len() > topics_max {
                break;
            }
            let arriving = unit.iter().filter(|(_, topic)| topic.moving_to == Some(self.broker));
            cancelled.extend(arriving.map(|(_, topic)| topic.id));
        }
        for id in &cancelled {
            catalog.topics.by_id_mut(*id).expect("the index listed it").moving_to = None;
        }
        cancelled.len()
    }
}
