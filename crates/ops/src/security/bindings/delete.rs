//! `security bindings delete`: deletes a role binding.

use super::BindingArg;
use crate::admin_client::AdminClient;
use crate::channel::{self, call};
use crate::error::OpError;
use crate::operation::{Operation, Output, Spec};
use danube_catalog::access::{self, Effect};
use danube_wire::proto::danube_admin::DeleteBindingRequest;
use schemars::JsonSchema;
use serde::Serialize;

/// Delete a binding, revoking the roles that it grants
#[derive(Debug, clap::Args)]
pub struct Delete {
    #[command(flatten)]
    binding: BindingArg,
}

/// The binding that was deleted.
#[derive(Debug, Serialize, JsonSchema)]
pub struct Deleted {
    deleted: String,
}

impl Operation for Delete {
    type Output = Deleted;
    const SPEC: Spec = Spec {
        path: ("security bindings", "delete"),
        access: access::of("/danube_admin.SecurityAdmin/DeleteBinding"),
        effect: Effect::Destructive,
        example: "shop-writes --scope topic --resource /shop/**",
    };

    fn warning(&self) -> Option<String> {
        let id = self.binding.id.escape_debug();
        Some(format!(
            "binding `{id}` will be deleted, and the access that it grants ends immediately"
        ))
    }

    async fn run(self, admin: &AdminClient) -> Result<Deleted, OpError> {
        let BindingArg { id, scope, resource } = self.binding;
        let request =
            DeleteBindingRequest { scope, resource_name: resource, binding_id: id.clone() };
        let mut security = admin.security().await?;
        call(security.delete_binding(admin.request(request))).await.map_err(|status| {
            channel::error(&format!("binding `{id}` cannot be deleted"), &status)
        })?;
        Ok(Deleted { deleted: id })
    }
}

impl Output for Deleted {
    fn text(&self) -> String {
        format!("deleted binding {}", self.deleted)
    }
}
