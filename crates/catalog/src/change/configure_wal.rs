//! Says how brokers keep the log on their own disks.

use super::{Outcome, Stamp};
use crate::{Catalog, Wal};
use danube_core::fault::Fault;
use serde::{Deserialize, Serialize};

/// Every way this change can end.
pub(super) const OUTCOMES: &[&str] = &["set", "out of range: invalid"];

/// Puts these settings in the place of those that there were.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ConfigureWal {
    /// All of them.
    pub set: Wal,
}

impl ConfigureWal {
    pub(super) fn apply(&self, catalog: &mut Catalog, _: Stamp) -> Result<Outcome, Fault> {
        self.set.check()?;
        catalog.wal = self.set;
        Ok(Outcome::StorageConfigured)
    }
}
