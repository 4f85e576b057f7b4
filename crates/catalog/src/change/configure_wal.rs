//! Configures the brokers' local write-ahead log.

use super::{Outcome, Stamp};
use crate::{Catalog, Wal};
use danube_core::fault::Fault;
use serde::{Deserialize, Serialize};

/// Labels for the possible outcomes of this change. Tests check that each one is reached.
pub(super) const OUTCOMES: &[&str] = &["set", "out of range: invalid"];

/// Replaces all write-ahead log settings except [`Wal::erase_after_ms`], which a proposer with an
/// outdated catalog must not reset.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ConfigureWal {
    pub set: Wal,
}

impl ConfigureWal {
    pub(super) fn apply(&self, catalog: &mut Catalog, _: Stamp) -> Result<Outcome, Fault> {
        self.set.check()?;
        catalog.wal = Wal { erase_after_ms: catalog.wal.erase_after_ms, ..self.set };
        Ok(Outcome::StorageConfigured)
    }
}
