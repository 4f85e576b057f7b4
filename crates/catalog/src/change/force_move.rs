//! Forces failover of topics from an unreachable broker.

use super::set_broker_state::unknown_broker;
use super::{Outcome, Stamp};
use crate::{Catalog, is_audit_topic};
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
        let plan = catalog.plan_failover(broker, true, |group| {
            group.iter().any(|(name, _)| match &self.topic {
                Some(selected) => catalog.moves_with(selected, name),
                None => !is_audit_topic(name),
            })
        });
        catalog.accept_loss_of_all_replicas(broker);
        if self.topic.is_none() {
            catalog.declare_lost(broker);
        }
        Ok(Outcome::BrokerChanged { moved: catalog.start_failovers(broker, &plan) })
    }
}
