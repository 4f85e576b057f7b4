//! Deletes a role that no binding uses.

use super::{Outcome, Stamp};
use crate::Catalog;
use danube_core::fault::Fault;
use danube_core::name::RoleName;
use serde::{Deserialize, Serialize};

/// Labels for the possible outcomes of this change. Tests check that each one is reached.
pub(super) const OUTCOMES: &[&str] =
    &["deleted", "unknown: not_found", "built in: precondition", "in use: precondition"];

/// Removes a role.
///
/// ```
/// # use danube_catalog::{Catalog, change::*};
/// # use danube_core::{FaultKind, RoleName, WallMs};
/// let delete = DeleteRole { role: RoleName::parse("admin")? };
/// let command = Command::new(delete.into(), WallMs(5));
/// let fault = Catalog::default().apply(&command).expect_err("the role is built in");
/// assert_eq!(fault.kind, FaultKind::Precondition);
/// # Ok::<(), danube_core::Fault>(())
/// ```
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct DeleteRole {
    pub role: RoleName,
}

impl DeleteRole {
    pub(super) fn apply(&self, catalog: &mut Catalog, _: Stamp) -> Result<Outcome, Fault> {
        catalog.update_security(&[], |security| security.remove_role(&self.role))?;
        Ok(Outcome::Secured)
    }
}
