//! Raises the format level, and does nothing else.

use super::{Outcome, Stamp};
use crate::Catalog;
use danube_core::fault::Fault;
use serde::{Deserialize, Serialize};

/// Labels for the possible outcomes of this change. Tests check that each one is reached.
pub(super) const OUTCOMES: &[&str] = &["raised"];

/// First format level that supports tasks.
pub const TASKS_LEVEL: u32 = 13;

/// Raises the catalog's format level to that of its command, which is at least [`TASKS_LEVEL`]. A
/// starting cluster member proposes it at [`MIN_LEVEL`](crate::MIN_LEVEL), and a standalone broker
/// at [`LEVEL`](super::LEVEL). Unlike [`FinalizeUpgrade`](super::FinalizeUpgrade), it ignores the
/// levels that brokers have registered.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct UseTasks {}

impl UseTasks {
    pub(super) fn apply(&self, _: &mut Catalog, _: Stamp) -> Result<Outcome, Fault> {
        Ok(Outcome::LogOpened)
    }
}
