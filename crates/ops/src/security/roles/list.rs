//! `security roles list`: lists roles.

use super::Role;
use crate::admin_client::AdminClient;
use crate::channel::{self, call};
use crate::error::OpError;
use crate::operation::{Operation, Output, Spec};
use crate::view::Table;
use danube_catalog::access::{self, Effect};
use danube_wire::proto::danube_admin::Empty;
use schemars::JsonSchema;
use serde::Serialize;

/// List all roles, built-in roles first
#[derive(Debug, clap::Args)]
pub struct List {}

/// All roles, built-in roles first.
#[derive(Debug, Serialize, JsonSchema)]
#[serde(transparent)]
pub struct Roles(Vec<Role>);

impl Operation for List {
    type Output = Roles;
    const SPEC: Spec = Spec {
        path: ("security roles", "list"),
        access: access::of("/danube_admin.SecurityAdmin/ListRoles"),
        effect: Effect::Read,
        example: "",
    };

    async fn run(self, admin: &AdminClient) -> Result<Roles, OpError> {
        let mut security = admin.security().await?;
        let response = call(security.list_roles(admin.request(Empty {}))).await;
        let response =
            response.map_err(|status| channel::error("roles cannot be read", &status))?;
        Ok(Roles(response.roles.into_iter().map(Role::from).collect()))
    }
}

impl Output for Roles {
    fn text(&self) -> String {
        let mut table = Table::new(&["ROLE", "PERMISSIONS"]);
        for role in &self.0 {
            table.row([role.name.clone(), role.permissions.join(", ")]);
        }
        table.render()
    }
}
