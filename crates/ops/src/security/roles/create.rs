//! `security roles create`: creates or replaces a role.

use super::Role;
use crate::admin_client::AdminClient;
use crate::channel::{self, call};
use crate::choices;
use crate::error::OpError;
use crate::operation::{Operation, Spec};
use danube_catalog::access::{self, Effect};
use danube_wire::proto::danube_admin::{CreateRoleRequest, RoleDefinition};

/// Create a role, or replace the permissions of an existing role for every principal that has it
#[derive(Debug, clap::Args)]
pub struct Create {
    /// Role name
    #[arg(value_name = "NAME")]
    name: String,
    /// Permissions that the role grants
    #[arg(
        long,
        value_name = "PERMISSIONS",
        value_delimiter = ',',
        required = true,
        value_parser = choices::permission()
    )]
    permissions: Vec<String>,
}

impl Operation for Create {
    type Output = Role;
    const SPEC: Spec = Spec {
        path: ("security roles", "create"),
        access: access::of("/danube_admin.SecurityAdmin/CreateRole"),
        effect: Effect::Write,
        example: "support --permissions Lookup,ReadPayload",
    };

    async fn run(self, admin: &AdminClient) -> Result<Role, OpError> {
        let Create { name, permissions } = self;
        let role = RoleDefinition { name, permissions, system: false };
        let request = CreateRoleRequest { role: Some(role.clone()) };
        let mut security = admin.security().await?;
        let response = call(security.create_role(admin.request(request))).await;
        response.map_err(|status| {
            channel::error(&format!("role `{}` cannot be created", role.name), &status)
        })?;
        Ok(role.into())
    }
}
