//! `security bindings create`: grants roles to a principal.

use super::{Binding, BindingArg};
use crate::admin_client::AdminClient;
use crate::channel::{self, call};
use crate::choices;
use crate::error::OpError;
use crate::operation::{Operation, Spec};
use danube_catalog::access::{self, Effect};
use danube_wire::proto::danube_admin::{BindingDefinition, CreateBindingRequest};

/// Grant roles to a principal on the cluster, in a namespace, or on topics
#[derive(Debug, clap::Args)]
pub struct Create {
    #[command(flatten)]
    binding: BindingArg,
    /// Whether the principal is a person or a program
    #[arg(long, value_name = "TYPE", value_parser = choices::principal_type())]
    principal_type: String,
    /// Name of the principal, as it appears in its tokens
    #[arg(long, value_name = "NAME")]
    principal_name: String,
    /// Roles to grant; `security roles list` shows the available roles
    #[arg(long, value_name = "ROLES", value_delimiter = ',', required = true)]
    roles: Vec<String>,
}

impl Operation for Create {
    type Output = Binding;
    const SPEC: Spec = Spec {
        path: ("security bindings", "create"),
        access: access::of("/danube_admin.SecurityAdmin/CreateBinding"),
        effect: Effect::Write,
        example: "shop-writes --principal-type service_account --principal-name shop --roles \
            producer --scope topic --resource /shop/**",
    };

    async fn run(self, admin: &AdminClient) -> Result<Binding, OpError> {
        let BindingArg { id, scope, resource } = self.binding;
        let binding = BindingDefinition {
            id,
            principal_type: self.principal_type,
            principal_name: self.principal_name,
            role_names: self.roles,
            scope,
            resource_name: resource,
        };
        let request = CreateBindingRequest { binding: Some(binding.clone()) };
        let mut security = admin.security().await?;
        let response = call(security.create_binding(admin.request(request))).await;
        response.map_err(|status| {
            channel::error(&format!("binding `{}` cannot be created", binding.id), &status)
        })?;
        Ok(binding.into())
    }
}
