//! `namespaces delete`: deletes an empty namespace.

use crate::admin_client::AdminClient;
use crate::channel::{self, call};
use crate::error::OpError;
use crate::operation::{Operation, Output, Spec};
use danube_catalog::access::{self, Effect};
use danube_core::NamespaceName;
use danube_wire::proto::danube_admin::NamespaceRequest;
use schemars::JsonSchema;
use serde::Serialize;

/// Delete a namespace that holds no topics
#[derive(Debug, clap::Args)]
pub struct Delete {
    /// Namespace name
    #[arg(value_name = "NAMESPACE")]
    name: String,
}

/// The namespace that was deleted.
#[derive(Debug, Serialize, JsonSchema)]
pub struct Deleted {
    #[schemars(with = "String")]
    deleted: NamespaceName,
}

impl Operation for Delete {
    type Output = Deleted;
    const SPEC: Spec = Spec {
        path: ("namespaces", "delete"),
        access: access::of("/danube_admin.NamespaceAdmin/DeleteNamespace"),
        effect: Effect::Destructive,
        example: "agents",
    };

    fn warning(&self) -> Option<String> {
        Some(format!("namespace `{}` and its limits will be deleted", self.name.escape_debug()))
    }

    async fn run(self, admin: &AdminClient) -> Result<Deleted, OpError> {
        let name = NamespaceName::parse(&self.name)?;
        let mut namespaces = admin.namespaces().await?;
        let request = NamespaceRequest { name: name.to_string() };
        call(namespaces.delete_namespace(admin.request(request))).await.map_err(|status| {
            channel::error(&format!("namespace `{name}` cannot be deleted"), &status)
        })?;
        Ok(Deleted { deleted: name })
    }
}

impl Output for Deleted {
    fn text(&self) -> String {
        format!("deleted namespace {}", self.deleted)
    }
}
