//! `namespaces create`: creates a namespace.

use crate::admin_client::AdminClient;
use crate::channel::{self, call};
use crate::error::OpError;
use crate::operation::{Operation, Output, Spec};
use danube_catalog::access::{self, Effect};
use danube_core::NamespaceName;
use danube_wire::proto::danube_admin::NamespaceRequest;
use schemars::JsonSchema;
use serde::Serialize;

/// Create a namespace
#[derive(Debug, clap::Args)]
pub struct Create {
    /// Namespace name
    #[arg(value_name = "NAMESPACE")]
    name: String,
    /// Succeed without changes if the namespace already exists, whatever its settings
    #[arg(long)]
    if_not_exists: bool,
}

/// The result of creating a namespace.
#[derive(Debug, Serialize, JsonSchema)]
pub struct Created {
    /// Name of the new namespace; absent if it already existed.
    #[schemars(with = "Option<String>")]
    created: Option<NamespaceName>,
    #[schemars(with = "String")]
    namespace: NamespaceName,
}

impl Operation for Create {
    type Output = Created;
    const SPEC: Spec = Spec {
        path: ("namespaces", "create"),
        access: access::of("/danube_admin.NamespaceAdmin/CreateNamespace"),
        effect: Effect::Write,
        example: "agents",
    };

    async fn run(self, admin: &AdminClient) -> Result<Created, OpError> {
        let name = NamespaceName::parse(&self.name)?;
        let mut namespaces = admin.namespaces().await?;
        let request = NamespaceRequest { name: name.to_string() };
        let response = call(namespaces.create_namespace(admin.request(request))).await;
        let context = format!("namespace `{name}` cannot be created");
        let outcome = channel::created_unless_exists(&context, self.if_not_exists, response)?;
        Ok(Created { created: outcome.map(|_| name.clone()), namespace: name })
    }
}

impl Output for Created {
    fn text(&self) -> String {
        match self.created {
            Some(_) => format!("created namespace {}", self.namespace),
            None => format!("namespace {} already exists", self.namespace),
        }
    }
}
