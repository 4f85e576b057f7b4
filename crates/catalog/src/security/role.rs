//! Roles: named sets of permissions.

use super::Permissions;
use crate::access::Permission;
use danube_core::name::RoleName;
use serde::{Deserialize, Serialize};

/// The built-in roles. They are not stored in the catalog, so a later version may extend them.
pub const BUILT_IN_ROLES: [(&str, Permissions); 3] = [
    ("admin", Permissions::ALL),
    ("producer", Permissions::of(&[Permission::Lookup, Permission::Produce])),
    ("consumer", Permissions::of(&[Permission::Lookup, Permission::Consume])),
];

/// A named set of permissions that bindings can grant to principals.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Role {
    pub name: RoleName,
    pub permissions: Permissions,
}

impl Role {
    pub(super) fn new(name: RoleName, permissions: Permissions) -> Role {
        Role { name, permissions }
    }

    pub(super) fn built_in(name: &RoleName) -> Option<Permissions> {
        let found = BUILT_IN_ROLES.into_iter().find(|(built_in, _)| *built_in == name.as_str());
        found.map(|(_, permissions)| permissions)
    }

    pub(super) fn all_built_in() -> impl Iterator<Item = Role> {
        BUILT_IN_ROLES.into_iter().map(|(name, permissions)| {
            Role::new(RoleName::parse(name).expect("built-in names are valid"), permissions)
        })
    }

    /// Returns whether this is a built-in role, which cannot be changed or deleted.
    pub fn is_built_in(&self) -> bool {
        Role::built_in(&self.name).is_some()
    }
}
