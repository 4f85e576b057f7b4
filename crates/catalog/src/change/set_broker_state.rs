//! Sets whether a broker accepts topics.

use super::{Outcome, Stamp};
use crate::broker::check_text;
use crate::{BrokerState, Catalog};
use danube_core::fault::Fault;
use danube_core::ids::NodeId;
use serde::{Deserialize, Serialize};

/// Labels for the possible outcomes of this change. Tests check that each one is reached.
pub(super) const OUTCOMES: &[&str] = &["set", "too long: invalid", "unknown broker: not_found"];

/// Sets whether a broker accepts topics. A draining broker then moves its topics away one by one.
///
/// ```
/// # use danube_catalog::{BrokerState, Catalog, change::*};
/// # use danube_core::{FaultKind, NodeId, WallMs};
/// let state = BrokerState::Draining;
/// let drain = SetBrokerState { broker: NodeId(7), state, reason: "a new disk".into() };
/// let applied = Catalog::default().apply(&Command::new(drain.into(), WallMs(5)));
/// let fault = applied.expect_err("no such broker");
/// assert_eq!(fault.kind, FaultKind::NotFound);
/// ```
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct SetBrokerState {
    pub broker: NodeId,
    pub state: BrokerState,
    /// Human-readable reason for the state change.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub reason: String,
}

impl SetBrokerState {
    pub(super) fn apply(&self, catalog: &mut Catalog, _: Stamp) -> Result<Outcome, Fault> {
        check_text("the reason", &self.reason)?;
        let broker =
            catalog.brokers.get_mut(&self.broker).ok_or_else(|| unknown_broker(self.broker))?;
        broker.state = self.state;
        broker.reason.clone_from(&self.reason);
        Ok(Outcome::BrokerChanged { moved: 0 })
    }
}

pub(super) fn unknown_broker(broker: NodeId) -> Fault {
    Fault::not_found(format!(
        "broker {broker} does not belong to this cluster; `danube ctl brokers list` lists the \
         members"
    ))
}
