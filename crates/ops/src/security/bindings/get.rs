//! `security bindings get`: shows one role binding.

use super::{Binding, BindingArg};
use crate::admin_client::AdminClient;
use crate::channel::{self, call};
use crate::error::OpError;
use crate::operation::{Operation, Spec};
use danube_catalog::access::{self, Effect};
use danube_wire::proto::danube_admin::GetBindingRequest;

/// Show a binding's principal, roles and scope
#[derive(Debug, clap::Args)]
pub struct Get {
    #[command(flatten)]
    binding: BindingArg,
}

impl Operation for Get {
    type Output = Binding;
    const SPEC: Spec = Spec {
        path: ("security bindings", "get"),
        access: access::of("/danube_admin.SecurityAdmin/GetBinding"),
        effect: Effect::Read,
        example: "shop-writes --scope topic --resource /shop/**",
    };

    async fn run(self, admin: &AdminClient) -> Result<Binding, OpError> {
        let BindingArg { id, scope, resource } = self.binding;
        let context = format!("binding `{id}` cannot be read");
        let request = GetBindingRequest { scope, resource_name: resource, binding_id: id };
        let mut security = admin.security().await?;
        let response = call(security.get_binding(admin.request(request))).await;
        let response = response.map_err(|status| channel::error(&context, &status))?;
        let binding = response.binding;
        let binding = binding.ok_or_else(|| {
            OpError::refused(format!("{context}: the broker's response is empty"))
        })?;
        Ok(binding.into())
    }
}
