//! Forces failover of topics from an unreachable broker.

use super::set_broker_state::unknown_broker;
use super::{Outcome, Stamp};
use crate::failover::Selection;
use crate::{Catalog, OWNER_CHANGES_MAX};
use danube_core::fault::Fault;
use danube_core::ids::NodeId;
use danube_core::name::TopicName;
use serde::{Deserialize, Serialize};

/// Labels for the possible outcomes of this change. Tests check that each one is reached.
pub(super) const OUTCOMES: &[&str] = &[
    "failover started",
    "broker reachable: precondition",
    "no successor: precondition",
    "unknown broker: not_found",
];

/// Starts failover of topics that would otherwise wait for their owner's disk, after an operator
/// accepts the data loss. They resume from remote storage, or empty.
///
/// One change moves a limited number of topics, so it must be proposed again until no topic is left
/// to move, like [`LoseBroker`](super::LoseBroker).
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ForceMove {
    /// The unreachable broker.
    pub broker: NodeId,
    /// The topic to move, with its partitions and dead-letter topic. `None` moves all but the
    /// broker's audit log.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub topic: Option<TopicName>,
}

impl ForceMove {
    pub(super) fn apply(&self, catalog: &mut Catalog, _: Stamp) -> Result<Outcome, Fault> {
        let broker = self.broker;
        if catalog.broker(broker).ok_or_else(|| unknown_broker(broker))?.unreachable_since.is_none()
        {
            return Err(Fault::precondition(format!(
                "broker {broker} is reachable, so a forced move is not needed; move its topics \
                 with their data: danube ctl brokers unload --broker-id {broker}"
            )));
        }
        if catalog.least_loaded(Some(broker)).is_none() {
            return Err(Fault::precondition(
                "no other broker accepts topics; activate one: danube ctl brokers activate",
            ));
        }
        let selection = self.topic.as_ref().map_or(Selection::Forced, Selection::ForcedTopic);
        let moved = catalog.start_failovers(broker, selection, OWNER_CHANGES_MAX);
        catalog.accept_loss_of_all_replicas(broker);
        if self.topic.is_none() {
            catalog.declare_lost(broker);
        }
        Ok(Outcome::BrokerChanged { moved: moved as u32 })
    }
}
