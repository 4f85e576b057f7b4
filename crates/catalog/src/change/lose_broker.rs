//! Marks a broker unreachable and starts failover of its topics.

use super::set_broker_state::unknown_broker;
use super::{Outcome, Stamp};
use crate::Catalog;
use crate::failover::fails_over;
use danube_core::fault::Fault;
use danube_core::ids::NodeId;
use danube_core::name::TopicName;
use serde::{Deserialize, Serialize};

/// Labels for the possible outcomes of this change. Tests check that each one is reached.
pub(super) const OUTCOMES: &[&str] = &["marked unreachable", "unknown broker: not_found"];

/// Maximum number of topics reassigned by one change, to bound its duration.
pub const LOSE_TOPICS_MAX: usize = 1_024;

/// Marks a broker unreachable. Up to [`LOSE_TOPICS_MAX`] topics without stored messages are
/// reassigned at once; propose again for more. Topics in remote storage get a reachable successor.
/// The rest wait for the broker to return.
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
        let owned = catalog.topics().filter(|(_, topic)| topic.owner == self.broker);
        let stateless = owned.filter(|(_, topic)| topic.is_stateless()).take(LOSE_TOPICS_MAX);
        let stateless: Vec<TopicName> = stateless.map(|(name, _)| name.clone()).collect();
        let mut moved = 0;
        for name in stateless {
            let Some(successor) = catalog.preferred_broker(&name) else { break };
            catalog.transfer_ownership(&name, successor);
            moved += 1;
        }
        let plan = catalog.plan_failover(self.broker, false, fails_over);
        moved += catalog.start_failovers(self.broker, &plan);
        // Cancel pending moves to the unreachable broker.
        let incoming = catalog.topics().filter(|(_, topic)| topic.moving_to == Some(self.broker));
        let incoming: Vec<_> = incoming.map(|(name, _)| name.clone()).collect();
        for name in incoming {
            catalog.topic_mut(&name).into_iter().for_each(|topic| topic.moving_to = None);
            moved += 1;
        }
        Ok(Outcome::BrokerChanged { moved })
    }
}
