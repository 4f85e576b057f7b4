//! Creates or updates a role.

use super::{Outcome, Stamp};
use crate::Catalog;
use crate::security::Role;
use danube_core::fault::Fault;
use danube_core::name::PrincipalName;
use serde::{Deserialize, Serialize};

/// Labels for the possible outcomes of this change. Tests check that each one is reached.
pub(super) const OUTCOMES: &[&str] = &[
    "created",
    "changed",
    "no permission: invalid",
    "built in: precondition",
    "last administrator: precondition",
];

/// Creates a role, or replaces the permissions of an existing one.
///
/// ```
/// # use danube_catalog::{Catalog, access::Permission, change::*, security::{Permissions, Role}};
/// # use danube_core::{RoleName, WallMs};
/// let permissions = Permissions::of(&[Permission::Lookup, Permission::ReadPayload]);
/// let role = Role { name: RoleName::parse("support")?, permissions };
/// let change = CreateRole { role: role.clone(), super_admins: vec![] };
/// let mut catalog = Catalog::default();
/// catalog.apply(&Command::new(change.into(), WallMs(5)))?;
/// assert!(catalog.roles().any(|stored| stored == role));
/// # Ok::<(), danube_core::Fault>(())
/// ```
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct CreateRole {
    pub role: Role,
    /// Super admins from the proposing broker's configuration, used to check that an administrator
    /// remains.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub super_admins: Vec<PrincipalName>,
}

impl CreateRole {
    pub(super) fn apply(&self, catalog: &mut Catalog, _: Stamp) -> Result<Outcome, Fault> {
        catalog.update_security(&self.super_admins, |security| security.set_role(&self.role))?;
        Ok(Outcome::Secured)
    }
}
