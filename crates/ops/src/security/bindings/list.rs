//! `security bindings list`: lists role bindings.

use super::Binding;
use crate::admin_client::AdminClient;
use crate::channel::{self, call};
use crate::choices;
use crate::error::OpError;
use crate::operation::{Operation, Output, Spec};
use crate::security::format_scope;
use crate::view::Table;
use danube_catalog::access::{self, Effect};
use danube_catalog::security::{OwnedTarget, Scope};
use danube_wire::proto::danube_admin::{Empty, ListBindingsRequest};
use schemars::JsonSchema;
use serde::Serialize;

/// List bindings: which principals have which roles, and on which resources
#[derive(Debug, clap::Args)]
pub struct List {
    /// Show only bindings with this scope
    #[arg(long, value_name = "SCOPE", value_parser = choices::scope())]
    scope: Option<String>,
    /// Show only bindings on this namespace or topic pattern, written exactly as in the binding
    #[arg(long, value_name = "RESOURCE", default_value = "", requires = "scope")]
    resource: String,
    /// Show only this principal's bindings: `ann` or `user:ann`
    #[arg(long, value_name = "PRINCIPAL")]
    principal: Option<String>,
    /// Show only bindings that apply to this topic (`/agents/tasks`) or namespace (`agents`)
    #[arg(long, value_name = "RESOURCE")]
    on: Option<String>,
}

/// Role bindings, widest scope first.
#[derive(Debug, Serialize, JsonSchema)]
#[serde(transparent)]
pub struct Bindings(Vec<Binding>);

impl Operation for List {
    type Output = Bindings;
    const SPEC: Spec = Spec {
        path: ("security bindings", "list"),
        access: access::of("/danube_admin.SecurityAdmin/ListAllBindings"),
        effect: Effect::Read,
        example: "--scope cluster",
    };

    async fn run(self, admin: &AdminClient) -> Result<Bindings, OpError> {
        let on = self.on.as_deref().map(OwnedTarget::parse).transpose()?;
        let mut security = admin.security().await?;
        let response = match self.scope {
            Some(scope) => {
                let request = ListBindingsRequest { scope, resource_name: self.resource };
                call(security.list_bindings(admin.request(request))).await
            }
            None => call(security.list_all_bindings(admin.request(Empty {}))).await,
        };
        let response =
            response.map_err(|status| channel::error("bindings cannot be read", &status))?;
        let matches_principal = |binding: &Binding| {
            let mut principal = self.principal.iter();
            principal.all(|principal| {
                [&binding.principal_name, &binding.principal()].contains(&principal)
            })
        };
        let applies = |binding: &Binding| {
            let scope = Scope::parse(&binding.scope, &binding.resource_name);
            on.iter().all(|on| scope.as_ref().is_ok_and(|scope| scope.covers(on.target())))
        };
        let all = response.bindings.into_iter().map(Binding::from);
        Ok(Bindings(all.filter(|binding| matches_principal(binding) && applies(binding)).collect()))
    }
}

impl Output for Bindings {
    fn text(&self) -> String {
        let mut table = Table::new(&["PRINCIPAL", "ROLES", "ON", "BINDING"]);
        for binding in &self.0 {
            table.row([
                binding.principal(),
                binding.role_names.join(", "),
                format_scope(&binding.scope, &binding.resource_name),
                binding.id.clone(),
            ]);
        }
        table.render()
    }
}
