//! `security roles get`: shows one role.

use super::Role;
use crate::admin_client::AdminClient;
use crate::channel::{self, call};
use crate::error::OpError;
use crate::operation::{Operation, Spec};
use danube_catalog::access::{self, Effect};
use danube_wire::proto::danube_admin::GetRoleRequest;

/// Show the permissions of a role
#[derive(Debug, clap::Args)]
pub struct Get {
    /// Role name
    #[arg(value_name = "NAME")]
    name: String,
}

impl Operation for Get {
    type Output = Role;
    const SPEC: Spec = Spec {
        path: ("security roles", "get"),
        access: access::of("/danube_admin.SecurityAdmin/GetRole"),
        effect: Effect::Read,
        example: "producer",
    };

    async fn run(self, admin: &AdminClient) -> Result<Role, OpError> {
        let mut security = admin.security().await?;
        let context = format!("role `{}` cannot be read", self.name);
        let response = call(security.get_role(admin.request(GetRoleRequest { name: self.name })));
        let response = response.await.map_err(|status| channel::error(&context, &status))?;
        let role = response.role.ok_or_else(|| {
            OpError::refused(format!("{context}: the broker's response is empty"))
        })?;
        Ok(role.into())
    }
}
