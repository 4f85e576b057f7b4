//! Deletes a role binding.

use super::{Outcome, Stamp};
use crate::Catalog;
use crate::security::BindingKey;
use danube_core::fault::Fault;
use danube_core::name::PrincipalName;
use serde::{Deserialize, Serialize};

/// Labels for the possible outcomes of this change. Tests check that each one is reached.
pub(super) const OUTCOMES: &[&str] =
    &["deleted", "unknown: not_found", "last administrator: precondition"];

/// Deletes a role binding, revoking the roles that it granted.
///
/// ```
/// # use danube_catalog::{Catalog, change::*, security::{BindingKey, Scope}};
/// # use danube_core::{BindingId, FaultKind, WallMs};
/// let binding = BindingKey { scope: Scope::Cluster, id: BindingId::parse("ann")? };
/// let delete = DeleteBinding { binding, super_admins: vec![] };
/// let command = Command::new(delete.into(), WallMs(5));
/// let fault = Catalog::default().apply(&command).expect_err("no such binding");
/// assert_eq!(fault.kind, FaultKind::NotFound);
/// # Ok::<(), danube_core::Fault>(())
/// ```
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct DeleteBinding {
    /// Scope and ID of the binding to delete.
    pub binding: BindingKey,
    /// Super admins from the proposing broker's configuration, used to check that an administrator
    /// remains.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub super_admins: Vec<PrincipalName>,
}

impl DeleteBinding {
    pub(super) fn apply(&self, catalog: &mut Catalog, _: Stamp) -> Result<Outcome, Fault> {
        catalog.update_security(&self.super_admins, |security| security.unbind(&self.binding))?;
        Ok(Outcome::Secured)
    }
}
