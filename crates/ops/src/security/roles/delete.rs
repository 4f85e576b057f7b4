//! `security roles delete`: deletes a role.

use crate::admin_client::AdminClient;
use crate::channel::{self, call};
use crate::error::OpError;
use crate::operation::{Operation, Output, Spec};
use danube_catalog::access::{self, Effect};
use danube_wire::proto::danube_admin::DeleteRoleRequest;
use schemars::JsonSchema;
use serde::Serialize;

/// Delete a role that no binding uses
#[derive(Debug, clap::Args)]
pub struct Delete {
    /// Role name
    #[arg(value_name = "NAME")]
    name: String,
}

/// The role that was deleted.
#[derive(Debug, Serialize, JsonSchema)]
pub struct Deleted {
    deleted: String,
}

impl Operation for Delete {
    type Output = Deleted;
    const SPEC: Spec = Spec {
        path: ("security roles", "delete"),
        access: access::of("/danube_admin.SecurityAdmin/DeleteRole"),
        effect: Effect::Destructive,
        example: "support",
    };

    fn warning(&self) -> Option<String> {
        Some(format!("role `{}` will be deleted", self.name.escape_debug()))
    }

    async fn run(self, admin: &AdminClient) -> Result<Deleted, OpError> {
        let mut security = admin.security().await?;
        let request = DeleteRoleRequest { name: self.name.clone() };
        call(security.delete_role(admin.request(request))).await.map_err(|status| {
            channel::error(&format!("role `{}` cannot be deleted", self.name), &status)
        })?;
        Ok(Deleted { deleted: self.name })
    }
}

impl Output for Deleted {
    fn text(&self) -> String {
        format!("deleted role {}", self.deleted)
    }
}
