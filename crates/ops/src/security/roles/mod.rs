//! Operations on roles, which are named sets of permissions.

mod create;
mod delete;
mod get;
mod list;

pub use create::Create;
pub use delete::Delete;
pub use get::Get;
pub use list::List;

use crate::operation::Output;
use danube_wire::proto::danube_admin::RoleDefinition;
use schemars::JsonSchema;
use serde::Serialize;

/// A named set of permissions.
#[derive(Debug, Serialize, JsonSchema)]
pub struct Role {
    name: String,
    /// The permissions that the role grants.
    permissions: Vec<String>,
    /// Whether the role is built in and cannot be changed.
    system: bool,
}

impl From<RoleDefinition> for Role {
    fn from(wire: RoleDefinition) -> Role {
        Role { name: wire.name, permissions: wire.permissions, system: wire.system }
    }
}

impl Output for Role {
    fn text(&self) -> String {
        format!("role {} allows {}", self.name, self.permissions.join(", "))
    }
}
