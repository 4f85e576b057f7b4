//! Has topics go on without the disk of a broker that is away.

use super::set_broker_state::unknown;
use super::{Outcome, Stamp};
use crate::{Catalog, is_audit_topic};
use danube_core::fault::Fault;
use danube_core::ids::NodeId;
use danube_core::name::TopicName;
use serde::{Deserialize, Serialize};

/// Every way this change can end.
pub(super) const OUTCOMES: &[&str] =
    &["begun", "it is there: precondition", "no heir: precondition", "unknown broker: not_found"];

/// Begins a failover of topics that would wait for their owner's disk, because a person accepts what is lost by that. They go on
/// with what a shared store has of them, or empty.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ForceMove {
    /// The broker that is away.
    pub broker: NodeId,
    /// A topic, with its partitions and dead letters; where it is absent, all but the broker's audit log.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub topic: Option<TopicName>,
}

impl ForceMove {
    pub(super) fn apply(&self, catalog: &mut Catalog, _: Stamp) -> Result<Outcome, Fault> {
        let broker = self.broker;
        if catalog.broker(broker).ok_or_else(|| unknown(broker))?.away_since.is_none() {
            return Err(Fault::precondition(format!(
                "broker {broker} is there, so nothing has to be lost; move its topics with all they have: danube ctl \
                 brokers unload --broker-id {broker}"
            )));
        }
        if catalog.least_loaded(Some(broker)).is_none() {
            return Err(Fault::precondition(
                "no other broker takes topics; activate one: danube ctl brokers activate",
            ));
        }
        let plan = catalog.plan_failover(broker, true, |company| {
            company.iter().any(|(name, _)| match &self.topic {
                Some(meant) => meant.company() == name.company(),
                None => !is_audit_topic(name),
            })
        });
        Ok(Outcome::BrokerChanged { moved: catalog.fail_over(broker, &plan) })
    }
}
