//! Operations on bindings, which grant roles to a principal within a scope.

mod create;
mod delete;
mod get;
mod list;

pub use create::Create;
pub use delete::Delete;
pub use get::Get;
pub use list::List;

use super::format_scope;
use crate::choices;
use crate::operation::Output;
use danube_wire::proto::danube_admin::BindingDefinition;
use schemars::JsonSchema;
use serde::Serialize;

/// A grant of roles to a principal on a resource.
#[derive(Debug, Serialize, JsonSchema)]
pub struct Binding {
    /// The binding's ID, unique within its scope and resource.
    id: String,
    /// Type of the principal: `user` or `service_account`.
    principal_type: String,
    /// Name of the principal that receives the roles.
    principal_name: String,
    /// The roles that the binding grants.
    role_names: Vec<String>,
    /// Scope of the binding: `cluster`, `namespace` or `topic`.
    scope: String,
    /// The namespace or topics that the binding applies to; empty for cluster scope.
    resource_name: String,
}

impl From<BindingDefinition> for Binding {
    fn from(wire: BindingDefinition) -> Binding {
        Binding {
            id: wire.id,
            principal_type: wire.principal_type,
            principal_name: wire.principal_name,
            role_names: wire.role_names,
            scope: wire.scope,
            resource_name: wire.resource_name,
        }
    }
}

impl Binding {
    fn principal(&self) -> String {
        format!("{}:{}", self.principal_type, self.principal_name)
    }
}

impl Output for Binding {
    fn text(&self) -> String {
        format!(
            "binding {}: {} has {} on {}",
            self.id,
            self.principal(),
            self.role_names.join(", "),
            format_scope(&self.scope, &self.resource_name)
        )
    }
}

/// The binding that an operation acts on.
#[derive(Debug, clap::Args)]
struct BindingArg {
    /// Binding ID
    #[arg(value_name = "ID")]
    id: String,
    /// Scope in which the binding applies
    #[arg(long, value_name = "SCOPE", value_parser = choices::scope())]
    scope: String,
    /// Namespace or topics that the binding applies to; `/agents/**` means all topics in a
    /// namespace
    #[arg(long, value_name = "RESOURCE", default_value = "")]
    resource: String,
}
