//! Changes the settings and the state of replication between brokers.

use super::set_broker_state::unknown_broker;
use super::{Outcome, Stamp};
use crate::broker::check_text;
use crate::{Catalog, ReplicaSet};
use danube_core::fault::Fault;
use danube_core::ids::NodeId;

use serde::{Deserialize, Serialize};

/// Labels for the possible outcomes of this change. Tests check that each one is reached.
pub(super) const OUTCOMES: &[&str] =
    &["updated", "outdated: precondition", "too long: invalid", "unknown broker: not_found"];

/// Changes the settings or the state of replication between brokers.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case", deny_unknown_fields)]
pub enum UpdateReplication {
    /// Replaces the replica set of the log of `owner`, unless it has changed from `before`.
    Replicas { owner: NodeId, before: ReplicaSet, after: ReplicaSet },
    /// Sets the proposing broker's failure zone.
    Zone { zone: Option<String> },
    /// Declares the disk of a broker lost, if that broker is unreachable.
    Lost { broker: NodeId },
    /// Turns replication on or off. With `force`, turning it off sets replicated topics to `wal`.
    Enabled { is_enabled: bool, force: bool },
}

impl UpdateReplication {
    pub(super) fn apply(&self, catalog: &mut Catalog, stamp: Stamp) -> Result<Outcome, Fault> {
        match self {
            UpdateReplication::Replicas { owner, before, after } => {
                let are_brokers =
                    after.members.iter().chain([owner]).all(|node| catalog.broker(*node).is_some());
                if !catalog.replicates()
                    || !are_brokers
                    || catalog.recorded_replica_set(*owner) != *before
                {
                    return Err(Fault::precondition(format!(
                        "the replicas of broker {owner} have changed meanwhile"
                    )));
                }
                catalog.set_replicas(*owner, after.clone());
            }
            UpdateReplication::Zone { zone } => {
                catalog.broker(stamp.node).ok_or_else(|| unknown_broker(stamp.node))?;
                check_text("the name of a zone", zone.as_deref().unwrap_or_default())?;
                let zones = &mut catalog.replication_mut().zones;
                zones.remove(&stamp.node);
                zones.extend(zone.clone().map(|zone| (stamp.node, zone)));
            }
            UpdateReplication::Lost { broker } => catalog.declare_lost(*broker),
            UpdateReplication::Enabled { is_enabled, force } => {
                if !is_enabled && catalog.replicates() {
                    stop_replicating(catalog, *force)?;
                }
                catalog.replication_mut().is_disabled = !is_enabled;
            }
        }
        Ok(Outcome::BrokerChanged { moved: 0 })
    }
}

fn stop_replicating(catalog: &mut Catalog, force: bool) -> Result<(), Fault> {
    catalog.check_replicas_unneeded()?;
    let names = catalog.topics_in_remote_logs();
    if let Some(first) = names.first().filter(|_| !force) {
        return Err(Fault::precondition(format!(
            "{} topics, such as `{first}`, are replicated; forcing the change leaves each with one \
             copy, on its owner's disk",
            names.len()
        )));
    }
    catalog.lower_persistence_to_wal();
    catalog.replication_mut().dissolve();
    Ok(())
}
