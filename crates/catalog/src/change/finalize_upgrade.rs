//! Raises the format level of a cluster.

use super::{Outcome, Stamp};
use crate::Catalog;
use danube_core::fault::Fault;
use serde::{Deserialize, Serialize};

/// Labels for the possible outcomes of this change. Tests check that each one is reached.
pub(super) const OUTCOMES: &[&str] = &["raised", "a broker is older: precondition"];

/// Raises the cluster's format level to the one that all brokers support. This enables newer
/// features and rules out a downgrade.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct FinalizeUpgrade {}

impl FinalizeUpgrade {
    pub(super) fn apply(&self, catalog: &mut Catalog, _: Stamp) -> Result<Outcome, Fault> {
        let level = catalog.brokers().map(|(_, broker)| broker.level).fold(catalog.level, u32::max);
        if let Some((node, older)) = catalog.brokers().find(|(_, broker)| broker.level < level) {
            return Err(Fault::precondition(format!(
                "the cluster cannot be upgraded to format level {level}: broker {node} supports \
                 only level {}; restart it with the new version, or remove it",
                older.level
            )));
        }
        catalog.raise_level(level);
        Ok(Outcome::BrokerChanged { moved: 0 })
    }
}
