//! Records the last broker incarnation (process start) that opened the message log.

use super::{Outcome, Stamp};
use crate::Catalog;
use danube_core::fault::Fault;
use danube_core::ids::Incarnation;
use serde::{Deserialize, Serialize};

/// Labels for the possible outcomes of this change. Tests check that each one is reached.
pub(super) const OUTCOMES: &[&str] = &["recorded", "unknown incarnation: precondition"];

/// Records that a broker incarnation (process start) opened its message log. The broker proposes
/// this after writing the same number to its log directory, so a lower number on disk at a later
/// start reveals a missing or outdated log.
///
/// ```
/// # use danube_catalog::{Catalog, change::*};
/// # use danube_core::{Incarnation, WallMs};
/// let mut catalog = Catalog::default();
/// catalog.apply(&Command::new(StartIncarnation {}.into(), WallMs(5)))?;
/// let open = OpenLog { incarnation: Incarnation(1), log_id: None };
/// catalog.apply(&Command::new(open.into(), WallMs(5)))?;
/// assert_eq!(catalog.log_opened(), Incarnation(1));
/// # Ok::<(), danube_core::Fault>(())
/// ```
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct OpenLog {
    pub incarnation: Incarnation,
    /// The id that the standalone broker's log has, if any. Needs format level 23.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub log_id: Option<u64>,
}

impl OpenLog {
    pub(super) fn apply(&self, catalog: &mut Catalog, stamp: Stamp) -> Result<Outcome, Fault> {
        if self.incarnation > catalog.incarnation {
            return Err(Fault::precondition(format!(
                "process start {} was never granted; the last one is {}",
                self.incarnation, catalog.incarnation
            )));
        }
        if self.incarnation > catalog.log_opened_by(stamp.node) {
            catalog.clear_log_end(stamp.node);
        }
        if stamp.node.is_alone() && self.incarnation >= catalog.log_opened {
            catalog.log_id = self.log_id;
        }
        match catalog.brokers.get_mut(&stamp.node).filter(|_| !stamp.node.is_alone()) {
            Some(broker) => broker.log_opened = broker.log_opened.max(self.incarnation),
            None => catalog.log_opened = catalog.log_opened.max(self.incarnation),
        }
        Ok(Outcome::LogOpened)
    }
}
