//! Records messages that a topic's owner has given up, for the former owners that may have them.

use super::{Outcome, Stamp};
use crate::{Catalog, LostOffsets};
use danube_core::fault::Fault;
use danube_core::ids::{NodeId, TopicId};
use serde::{Deserialize, Serialize};

/// The format level of [`RecordLostOffsets`].
pub const LOST_OFFSETS_LEVEL: u32 = 22;

/// Labels for the possible outcomes of this change. Tests check that each one is reached.
pub(super) const OUTCOMES: &[&str] = &["recorded or skipped"];

/// Records that a repair has removed messages of a topic. Each broker that still keeps the topic's
/// log since a failover republishes them before it deletes that log.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct RecordLostOffsets {
    pub topic: TopicId,
    pub lost: LostOffsets,
}

impl RecordLostOffsets {
    pub(super) fn apply(&self, catalog: &mut Catalog, stamp: Stamp) -> Result<Outcome, Fault> {
        let holders: Vec<NodeId> = catalog.former_owners(self.topic).collect();
        for node in holders.iter().filter(|node| **node != stamp.node) {
            if let Some(broker) = catalog.brokers.get_mut(node)
                && let Some(suffix) = broker.unreplicated_suffixes.get_mut(&self.topic)
            {
                let earlier = suffix.lost.unwrap_or(self.lost);
                suffix.lost = Some(LostOffsets {
                    first: earlier.first.min(self.lost.first),
                    end: earlier.end.max(self.lost.end),
                });
            }
        }
        Ok(Outcome::BrokerChanged { moved: 0 })
    }
}
