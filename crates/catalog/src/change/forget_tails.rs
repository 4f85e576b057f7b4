//! Clears a broker's unreplicated suffixes after failover.

use super::set_broker_state::unknown_broker;
use super::{Outcome, Stamp};
use crate::Catalog;
use danube_core::fault::Fault;
use danube_core::ids::TopicId;
use serde::{Deserialize, Serialize};

/// Labels for the possible outcomes of this change. Tests check that each one is reached.
pub(super) const OUTCOMES: &[&str] = &["forgotten", "unknown broker: not_found"];

/// Records that the proposing broker has republished the unreplicated suffixes of these topics, so
/// they may be assigned to it again.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ForgetTails {
    pub topics: Vec<TopicId>,
}

impl ForgetTails {
    pub(super) fn apply(&self, catalog: &mut Catalog, stamp: Stamp) -> Result<Outcome, Fault> {
        let broker =
            catalog.brokers.get_mut(&stamp.node).ok_or_else(|| unknown_broker(stamp.node))?;
        for topic in &self.topics {
            broker.unreplicated_suffixes.remove_mut(topic);
        }
        Ok(Outcome::BrokerChanged { moved: 0 })
    }
}
