//! Allocates an incarnation number for a starting broker.

use super::{Outcome, Stamp};
use crate::Catalog;
use danube_core::fault::Fault;
use serde::{Deserialize, Serialize};

/// Labels for the possible outcomes of this change. Tests check that each one is reached.
pub(super) const OUTCOMES: &[&str] = &["started"];

/// Allocates a unique incarnation number for a starting broker process.
///
/// ```
/// # use danube_catalog::{Catalog, change::*};
/// # use danube_core::{Incarnation, WallMs};
/// let mut catalog = Catalog::default();
/// let outcome = catalog.apply(&Command::new(StartIncarnation {}.into(), WallMs(5)))?;
/// assert_eq!(outcome, Outcome::IncarnationStarted { incarnation: Incarnation(1) });
/// # Ok::<(), danube_core::Fault>(())
/// ```
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct StartIncarnation {}

impl StartIncarnation {
    pub(super) fn apply(&self, catalog: &mut Catalog, _: Stamp) -> Result<Outcome, Fault> {
        Ok(Outcome::IncarnationStarted { incarnation: catalog.start_incarnation()? })
    }
}
