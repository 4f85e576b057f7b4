//! Removes a broker from the catalog.

use super::set_broker_state::unknown_broker;
use super::{Outcome, Stamp};
use crate::Catalog;
use danube_core::fault::Fault;
use danube_core::ids::NodeId;
use serde::{Deserialize, Serialize};

/// Labels for the possible outcomes of this change. Tests check that each one is reached.
pub(super) const OUTCOMES: &[&str] =
    &["removed", "has topics: precondition", "unknown broker: not_found"];

/// Removes a broker from the catalog. Fails if it still owns topics.
///
/// ```
/// # use danube_catalog::{Catalog, change::*};
/// # use danube_core::{FaultKind, NodeId, WallMs};
/// let remove = RemoveBroker { broker: NodeId(7) };
/// let applied = Catalog::default().apply(&Command::new(remove.into(), WallMs(5)));
/// let fault = applied.expect_err("no such broker");
/// assert_eq!(fault.kind, FaultKind::NotFound);
/// ```
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct RemoveBroker {
    pub broker: NodeId,
}

impl RemoveBroker {
    pub(super) fn apply(&self, catalog: &mut Catalog, _: Stamp) -> Result<Outcome, Fault> {
        let broker = self.broker;
        if !catalog.brokers.contains_key(&broker) {
            return Err(unknown_broker(broker));
        }
        let owned = catalog.topics_owned(broker);
        if owned > 0 {
            let advice = match catalog.broker(broker).and_then(|record| record.unreachable_since) {
                Some(_) => {
                    "bring it back; only if its disk is lost, continue without its data: danube \
                     ctl topics force-move --accept-loss"
                }
                None => "move them away first: danube ctl brokers unload",
            };
            return Err(Fault::precondition(format!(
                "broker {broker} cannot be removed: it has {owned} topics, and its disk may have \
                 the only copy of them; {advice} --broker-id {broker}"
            )));
        }
        catalog.replication_mut().is_active = catalog.replicates();
        catalog.replication_mut().remove_broker(broker);
        catalog.brokers.remove_mut(&broker);
        catalog.owned.remove_mut(&broker);
        Ok(Outcome::BrokerChanged { moved: 0 })
    }
}
