//! Says that a broker has nothing left of topics that failed over from it.

use super::set_broker_state::unknown;
use super::{Outcome, Stamp};
use crate::Catalog;
use danube_core::fault::Fault;
use danube_core::ids::TopicId;
use serde::{Deserialize, Serialize};

/// Every way this change can end.
pub(super) const OUTCOMES: &[&str] = &["forgotten", "unknown broker: not_found"];

/// Says that the proposer has published again what only its disk had of these topics. From now on they may come back to it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ForgetTails {
    /// The topics or topic partitions.
    pub topics: Vec<TopicId>,
}

impl ForgetTails {
    pub(super) fn apply(&self, catalog: &mut Catalog, stamp: Stamp) -> Result<Outcome, Fault> {
        let broker = catalog.brokers.get_mut(&stamp.node).ok_or_else(|| unknown(stamp.node))?;
        for topic in &self.topics {
            broker.tails.remove_mut(topic);
        }
        Ok(Outcome::BrokerChanged { moved: 0 })
    }
}
