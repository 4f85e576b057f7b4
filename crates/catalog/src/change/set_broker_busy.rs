//! Says whether a broker has much more to do than others.

use super::set_broker_state::unknown;
use super::{Outcome, Stamp};
use crate::Catalog;
use danube_core::fault::Fault;
use danube_core::ids::NodeId;
use serde::{Deserialize, Serialize};

/// Every way this change can end.
pub(super) const OUTCOMES: &[&str] = &["set", "unknown broker: not_found"];

/// Says whether a broker is busy: new topics go to others then. This is all that the catalog knows of loads, and is written only
/// when it changes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct SetBrokerBusy {
    /// The broker.
    pub broker: NodeId,
    /// Whether it is.
    pub is_busy: bool,
}

impl SetBrokerBusy {
    pub(super) fn apply(&self, catalog: &mut Catalog, _: Stamp) -> Result<Outcome, Fault> {
        let broker = catalog.brokers.get_mut(&self.broker).ok_or_else(|| unknown(self.broker))?;
        broker.is_busy = self.is_busy;
        Ok(Outcome::BrokerChanged { moved: 0 })
    }
}
