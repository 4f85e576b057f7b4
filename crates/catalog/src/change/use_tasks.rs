//! Says that the log may have the steps of tasks from now on.

use super::{Outcome, Stamp};
use crate::Catalog;
use danube_core::fault::Fault;
use serde::{Deserialize, Serialize};

/// Every way this change can end.
pub(super) const OUTCOMES: &[&str] = &["raised"];

/// The format level that knows tasks.
pub const TASKS_LEVEL: u32 = 13;

/// Changes nothing but the catalog's level. An older version then refuses the data with a sentence, where it would take those
/// steps for damage. A broker that is alone proposes it when it starts; a cluster is [raised](super::FinalizeUpgrade).
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct UseTasks {}

impl UseTasks {
    pub(super) fn apply(&self, _: &mut Catalog, _: Stamp) -> Result<Outcome, Fault> {
        Ok(Outcome::LogOpened)
    }
}
