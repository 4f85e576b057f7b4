//! Operations on authentication and authorization: roles, bindings, tokens and the audit log.

pub mod audit;
pub mod bindings;
mod check;
pub mod roles;
pub mod tokens;
mod whoami;

pub use check::Check;
pub use whoami::WhoAmI;

use danube_wire::proto::control;
use schemars::JsonSchema;
use serde::Serialize;

/// The roles and permissions that one binding grants.
#[derive(Debug, Serialize, JsonSchema)]
pub struct Grant {
    /// The binding's id.
    binding: String,
    /// Scope of the binding: `cluster`, `namespace` or `topic`.
    scope: String,
    /// The namespace or topics that the binding applies to; empty for cluster scope.
    resource: String,
    /// The roles that the binding grants.
    roles: Vec<String>,
    /// The permissions that the granted roles contain.
    permissions: Vec<String>,
}

impl From<control::Grant> for Grant {
    fn from(wire: control::Grant) -> Grant {
        let control::Grant { binding, scope, resource, roles, permissions } = wire;
        Grant { binding, scope, resource, roles, permissions }
    }
}

/// Formats a binding's scope and resource for display.
fn format_scope(scope: &str, resource: &str) -> String {
    if resource.is_empty() { scope.to_owned() } else { format!("{scope} {resource}") }
}
