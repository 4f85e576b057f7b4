//! Marks a broker as overloaded or not.

use super::set_broker_state::unknown_broker;
use super::{Outcome, Stamp};
use crate::Catalog;
use danube_core::fault::Fault;
use danube_core::ids::NodeId;
use serde::{Deserialize, Serialize};

/// Labels for the possible outcomes of this change. Tests check that each one is reached.
pub(super) const OUTCOMES: &[&str] = &["set", "unknown broker: not_found"];

/// Sets a broker's busy flag, which steers new topics to other brokers. It is the only load data in
/// the catalog, and is written only when it changes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct SetBrokerBusy {
    pub broker: NodeId,
    pub is_busy: bool,
}

impl SetBrokerBusy {
    pub(super) fn apply(&self, catalog: &mut Catalog, _: Stamp) -> Result<Outcome, Fault> {
        let broker =
            catalog.brokers.get_mut(&self.broker).ok_or_else(|| unknown_broker(self.broker))?;
        broker.is_busy = self.is_busy;
        Ok(Outcome::BrokerChanged { moved: 0 })
    }
}
