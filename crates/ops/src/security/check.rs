//! `security check`: explains an authorization decision.

use super::{Grant, format_scope};
use crate::admin_client::AdminClient;
use crate::channel::{self, call};
use crate::choices;
use crate::error::OpError;
use crate::operation::{Operation, Output, Spec};
use danube_catalog::access::{self, Effect};
use danube_wire::proto::control::CheckAccessRequest;
use schemars::JsonSchema;
use serde::Serialize;

/// Check whether a principal has a permission, and show the binding that grants it or the roles
/// that would
#[derive(Debug, clap::Args)]
pub struct Check {
    /// Principal to check: `user:ann` or `service_account:shop`
    #[arg(long, value_name = "PRINCIPAL")]
    principal: String,
    /// Permission to check
    #[arg(long, value_name = "PERMISSION", value_parser = choices::permission())]
    permission: String,
    /// Topic (`/agents/tasks`) or namespace (`agents`) to check on; the cluster if omitted
    #[arg(long, value_name = "RESOURCE", default_value = "")]
    resource: String,
}

/// The result of checking whether a principal has a permission.
#[derive(Debug, Serialize, JsonSchema)]
pub struct AccessDecision {
    /// The principal that was checked.
    principal: String,
    /// The permission that was checked.
    permission: String,
    /// The topic or namespace that was checked; empty for the cluster.
    resource: String,
    /// Whether the principal has the permission.
    allowed: bool,
    /// Whether the broker's configuration gives the principal full access.
    by_configuration: bool,
    /// The bindings that grant the permission.
    grants: Vec<Grant>,
    /// Roles that would grant the permission if they were bound on this resource.
    roles: Vec<String>,
}

impl Operation for Check {
    type Output = AccessDecision;
    const SPEC: Spec = Spec {
        path: ("security", "check"),
        access: access::of("/danube.control.v1.Control/CheckAccess"),
        effect: Effect::Read,
        example: "--principal user:ann --permission Produce --resource /agents/tasks",
    };

    async fn run(self, admin: &AdminClient) -> Result<AccessDecision, OpError> {
        let Check { principal, permission, resource } = self;
        let request = CheckAccessRequest {
            principal: principal.clone(),
            permission: permission.clone(),
            resource: resource.clone(),
        };
        let mut control = admin.control().await?;
        let response =
            call(control.check_access(admin.request(request))).await.map_err(|status| {
                channel::error(
                    &format!("failed to check the permissions of `{principal}`"),
                    &status,
                )
            })?;
        Ok(AccessDecision {
            principal,
            permission,
            resource,
            allowed: response.allowed,
            by_configuration: response.by_configuration,
            grants: response.grants.into_iter().map(Grant::from).collect(),
            roles: response.roles,
        })
    }
}

impl AccessDecision {
    fn resource_label(&self) -> &str {
        if self.resource.is_empty() { "the cluster" } else { &self.resource }
    }
}

impl Output for AccessDecision {
    fn text(&self) -> String {
        if self.by_configuration {
            return "yes: the broker's configuration gives this principal full access".to_owned();
        }
        let by = self.grants.iter().map(|grant| {
            let scope = format_scope(&grant.scope, &grant.resource);
            format!("yes: binding {} gives {} on {scope}", grant.binding, grant.roles.join(", "))
        });
        by.collect::<Vec<_>>().join("\n")
    }

    fn refused(&self) -> Option<String> {
        let AccessDecision { principal, permission, .. } = self;
        (!self.allowed).then(|| {
            format!(
                "no binding gives `{principal}` {permission} on {}; to allow it, bind one of \
                 the roles {}: `danube ctl security bindings create`",
                self.resource_label(),
                self.roles.join(", ")
            )
        })
    }
}
