//! Says what a broker's load is, and whether topics move by it.

use super::{Outcome, Stamp};
use crate::{Catalog, LoadManager};
use danube_core::fault::Fault;
use serde::{Deserialize, Serialize};

/// Every way this change can end.
pub(super) const OUTCOMES: &[&str] = &["set", "unknown strategy: invalid", "no interval: invalid"];

/// Puts these settings in the place of those that the load manager had.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ConfigureLoadManager {
    /// All of them.
    pub set: LoadManager,
}

impl ConfigureLoadManager {
    pub(super) fn apply(&self, catalog: &mut Catalog, _: Stamp) -> Result<Outcome, Fault> {
        self.set.check()?;
        catalog.load_manager = self.set.clone().into();
        Ok(Outcome::BrokerChanged { moved: 0 })
    }
}
