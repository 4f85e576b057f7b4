//! Configures how broker load is measured and whether topics are rebalanced.

use super::{Outcome, Stamp};
use crate::{Catalog, LoadManager};
use danube_core::fault::Fault;
use serde::{Deserialize, Serialize};

/// Labels for the possible outcomes of this change. Tests check that each one is reached.
pub(super) const OUTCOMES: &[&str] = &["set", "unknown strategy: invalid", "no interval: invalid"];

/// Replaces all load manager settings.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ConfigureLoadManager {
    pub set: LoadManager,
}

impl ConfigureLoadManager {
    pub(super) fn apply(&self, catalog: &mut Catalog, _: Stamp) -> Result<Outcome, Fault> {
        self.set.check()?;
        catalog.load_manager = self.set.clone().into();
        Ok(Outcome::BrokerChanged { moved: 0 })
    }
}
